//! A hundred connections ask for much, and read nothing. Every node stays within 512 MiB, and goes on answering.
#![expect(clippy::print_stderr, reason = "the figures are shown with --no-capture")]

use std::time::Duration;

use dsync::api::{CacheRequest, Explain, KeyRequest, NodeRequest, QueueRequest, RequestHeader};
use dsync_core::cache::op::Key;
use dsync_core::node::Role;
use dsync_core::queue::Command;
use dsync_tests::jobs::test_client::job;
use dsync_tests::process::resp::{Resp, frame};
use dsync_tests::process::stats::Usage;
use dsync_tests::process::web::{ask, ask_with};
use dsync_tests::wire::{Raw, name, request_frame};
use serde_json::json;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Nodes;

const CONNECTIONS: usize = 100;
const MEMORY_KIB: u64 = 512 * 1024;
const VALUES: usize = 64;
/// In JSON, each of its bytes becomes six.
static VALUE: [u8; 500_000] = [1; 500_000];

fn keys() -> impl Iterator<Item = String> {
    (0..VALUES).map(|at| format!("k{at}"))
}

async fn with_values() -> Nodes {
    let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
    let mut client = Resp::open(nodes.entry()).await;
    for key in keys() {
        assert_eq!(client.call([b"SET", key.as_bytes(), &VALUE]).await, "+OK");
    }
    nodes
}

/// Sends these bytes on each connection to the node of that role.
async fn flood(nodes: &Nodes, role: Role, what: &str, bytes: Vec<u8>) {
    let address = &nodes.of(role).listen;
    let bytes = bytes::Bytes::from(bytes);
    let mut connections = JoinSet::new();
    for _ in 0..CONNECTIONS {
        let mut raw = Raw::silent(address).await.unwrap();
        let bytes = bytes.clone();
        connections.spawn(async move {
            drop(raw.send(&bytes).await);
            std::future::pending::<()>().await;
        });
    }
    let mut slowest = Duration::ZERO;
    for _ in 0..40 {
        let begun = Instant::now();
        assert_eq!(ask(address, "GET /livez", b"").await.status, 200, "{what}");
        slowest = slowest.max(begun.elapsed());
        sleep(Duration::from_millis(100)).await;
    }
    let peaks: Vec<_> = nodes.all().map(|node| Usage::of(node.pid().unwrap()).peak_kib).collect();
    eprintln!("{what} at the {role} node: /livez within {slowest:.1?}, peaks of {peaks:?} KiB");
    assert!(peaks.iter().all(|peak| *peak < MEMORY_KIB), "{what}: {peaks:?}");
    nodes.all().for_each(dsync_tests::process::Node::assert_no_panic);
}

fn http(line: &str, headers: &str, body: &serde_json::Value) -> Vec<u8> {
    let body = body.to_string();
    format!("{line} HTTP/1.1\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

/// A greeting, and as many requests as may be in flight.
fn own(request: impl Fn(usize) -> NodeRequest) -> Vec<u8> {
    let message =
        |(at, id)| request_frame(id, (30, 0), &postcard::to_stdvec(&request(at)).unwrap());
    let greeting = b"DSYNC/1 plane=client id=raw ver=0.1.0\r\n".to_vec();
    [greeting].into_iter().chain((0..128).zip(0..).map(message)).flatten().collect()
}

fn get(keys: impl Iterator<Item = String>) -> NodeRequest {
    let keys = keys.map(|key| Key::parse("key", &key).unwrap()).collect();
    let request = CacheRequest::Key(KeyRequest::Get { keys, max_stale_ms: None });
    NodeRequest::Cache { head: RequestHeader::default(), request }
}

fn of_queue(command: Command) -> NodeRequest {
    let request = QueueRequest::Do { queue: name("q"), command, wait_ms: 0, durability: None };
    NodeRequest::Queue { head: RequestHeader::default(), request }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_of_a_transaction() {
    let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
    let long = "x".repeat(1_024);
    let names = format!("CLIENT SETNAME {long}\r\nCLIENT SETINFO LIB-NAME {long}\r\nMULTI\r\n");
    let infos = "CLIENT INFO\r\n".repeat(20_000);
    flood(
        &nodes,
        Role::Lock,
        "CLIENT INFO",
        format!("{names}GET k\r\n{infos}EXEC\r\n").into_bytes(),
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_by_the_redis_protocol() {
    let nodes = with_values().await;
    let mget = frame(["MGET".to_owned()].into_iter().chain(keys()));
    flood(&nodes, Role::Queue, "MGET", mget.clone()).await;
    // Afterwards one client gets all of them.
    super::wait_until("the whole reply", async || {
        // A command can time out behind what is left of the flood, and that ends its connection.
        let mut client = Resp::open(&nodes.of(Role::Queue).listen).await;
        client.send(&mget).await;
        client.reply().await.starts_with("*64 $500000").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_times_attributes_of_sqs() {
    let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
    let sqs = async |action: &str, body: serde_json::Value| {
        let target = format!("AmazonSQS.{action}");
        ask_with(nodes.entry(), "POST /", &[("X-Amz-Target", &target)], body.to_string().as_bytes())
            .await
    };
    // SQS clients can send only ten.
    let headers: serde_json::Value = (0..1_800).map(|at| (format!("{at:x}"), "v")).collect();
    let job = json!({"jobs": [{"payload": "x", "headers": headers}]}).to_string();
    for _ in 0..30 {
        ask_with(nodes.entry(), "POST /v1/queue/push-batch/q", &[], job.as_bytes())
            .await
            .expect(200);
    }
    let poll = |names: usize| {
        let names: Vec<_> = (0..names).map(|at| format!("{at:x}*")).collect();
        json!({"QueueUrl": "q", "MaxNumberOfMessages": 10, "VisibilityTimeout": 0, "MessageAttributeNames": names})
    };
    let refused = sqs("ReceiveMessage", poll(5_000)).await.expect(400);
    assert!(refused.to_string().contains("more than 100 items"), "{refused}");
    let polls = http("POST /", "X-Amz-Target: AmazonSQS.ReceiveMessage\r\n", &poll(100)).repeat(20);
    flood(&nodes, Role::Queue, "ReceiveMessage", polls).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_by_the_own_protocol() {
    flood(&with_values().await, Role::Lock, "get", own(|at| get(keys().skip(at % VALUES).take(1))))
        .await;
}

/// The other ways to make much of little.
mod seldom {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn values_by_http() {
        let mget =
            http("POST /v1/cache/mget", "", &json!({"keys": keys().take(16).collect::<Vec<_>>()}));
        let nodes = with_values().await;
        flood(&nodes, Role::Lock, "mget", mget.clone()).await;
        flood(&nodes, Role::Cache, "mget", mget).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn long_bodies() {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        let list = json!({"names": vec![[(); 0]; 300_000]});
        flood(&nodes, Role::Lock, "a list", http("POST /v1/lock/acquire", "", &list).repeat(20))
            .await;
        let message = json!({"QueueUrl": "q", "MessageBody": "\t".repeat(1_500_000)});
        let send = http("POST /", "X-Amz-Target: AmazonSQS.SendMessage\r\n", &message).repeat(5);
        flood(&nodes, Role::Queue, "SendMessage", send).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn many_words() {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        let words = |first: &[&str], word: fn(usize) -> String| {
            frame(first.iter().map(|word| (*word).to_owned()).chain((0..65_000).map(word)))
                .repeat(3)
        };
        flood(&nodes, Role::Cache, "MGET", words(&["MGET"], |at| format!("{at:x}"))).await;
        flood(&nodes, Role::Lock, "DEL", words(&["DEL"], |at| format!("{at:x}"))).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn computed_values() {
        let edits = "APPEND k0 x\r\nGET k0\r\n".repeat(28);
        let transaction = format!("MULTI\r\n{edits}DEL k0\r\nSETRANGE k0 499999 x\r\nEXEC\r\n");
        flood(&with_values().await, Role::Lock, "APPEND", transaction.into_bytes()).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn many_keys() {
        let nodes = with_values().await;
        let small_then_large =
            |at| get((0..190).map(move |key| format!("none-{at}-{key}")).chain(keys()));
        flood(&nodes, Role::Cache, "256 keys", own(small_then_large)).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn invalidations_of_the_same_keys() {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        let pairs = (0..3_000).flat_map(|at| [format!("k{at}"), "x".to_owned()]);
        let mut client = Resp::open(nodes.entry()).await;
        assert_eq!(client.call(["MSET".to_owned()].into_iter().chain(pairs)).await, "+OK");
        // It has no id by which the node would join those of different connections.
        let flush =
            KeyRequest::Flush { prefixes: vec!["k".to_owned()], outside: None, is_async: false };
        let request = |_| NodeRequest::Cache {
            head: RequestHeader::default(),
            request: CacheRequest::Key(flush.clone()),
        };
        flood(&nodes, Role::Cache, "flush", own(request)).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn surveys_of_many_queues() {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        for at in 0..2_000 {
            ask(nodes.entry(), &format!("POST /v1/queue/push/{at:0200}"), b"x").await.expect(201);
        }
        let request = |_| NodeRequest::Queue {
            head: RequestHeader::default(),
            request: QueueRequest::Explain(Explain::All { prefixes: None }),
        };
        flood(&nodes, Role::Queue, "survey", own(request)).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn one_pop_again_and_again() {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        for ack in [false, true] {
            ask(nodes.entry(), "POST /v1/queue/push/q", &VALUE).await.expect(201);
            let pop = Command::Pop {
                request: 1 + u128::from(ack),
                max: 1,
                lease_ms: 60_000,
                ack,
                consumer: name("c"),
            };
            flood(&nodes, Role::Queue, "pop", own(|_| of_queue(pop.clone()))).await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn pages_of_jobs_with_many_headers() {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        let headers: serde_json::Value = (0..2_000).map(|at| (format!("{at:x}"), "")).collect();
        let batch =
            json!({"jobs": vec![json!({"payload": "x", "headers": headers}); 10]}).to_string();
        for _ in 0..10 {
            ask(nodes.entry(), "POST /v1/queue/push-batch/q", batch.as_bytes()).await.expect(200);
        }
        for route in ["search/q?contains=x", "peek/q?max=100"] {
            flood(
                &nodes,
                Role::Queue,
                route,
                http(&format!("GET /v1/queue/{route}"), "", &json!({})),
            )
            .await;
        }
    }

    /// It is no flood: the client reads, but later than its replies come.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn pops_beyond_the_budget_get_their_jobs() {
        late_consumers(false, Duration::ZERO).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn pops_that_acknowledge_get_them_also_too_late_for_a_retry() {
        late_consumers(true, Duration::from_secs(5)).await;
    }

    async fn late_consumers(ack: bool, pause: Duration) {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        let node = nodes.of(Role::Queue);
        let mut consumers = Vec::new();
        for _ in 0..384 {
            ask(&node.listen, "POST /v1/queue/push/q", &VALUE).await.expect(201);
        }
        for _ in 0..3 {
            let mut raw = Raw::greeted(&node.listen).await;
            for id in 0..128 {
                let request = rand::random();
                let consumer = name("c");
                let pop = Command::Pop { request, max: 1, lease_ms: 600_000, ack, consumer };
                raw.request(id, &of_queue(pop)).await.unwrap();
            }
            consumers.push(raw);
        }
        node.until_logged("the memory budget for client replies is exhausted").await;
        sleep(pause).await;
        let read = async |mut raw: Raw| {
            for _ in 0..128 {
                assert!(dsync::codec::Size::of(&raw.reply().await.unwrap()).bytes > VALUE.len());
            }
        };
        futures::future::join_all(consumers.into_iter().map(read)).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn many_headers() {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        let mut one = job("a", "");
        one.headers = (0..2_000).map(|at| (format!("{at:x}"), String::new())).collect();
        let push = |jobs| of_queue(Command::Push { jobs: vec![one.clone(); jobs] });
        flood(&nodes, Role::Lock, "push", own(|_| push(6))).await;
        flood(&nodes, Role::Queue, "full batches", own(|at| push(if at < 3 { 99 } else { 1 })))
            .await;
    }
}
