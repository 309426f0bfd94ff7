//! A hundred connections request large replies and never read them. Every node must stay within 512
//! MiB and keep answering.

use std::time::Duration;

use dsync::api::{CacheRequest, Explain, KeyRequest, NodeRequest, QueueRequest, RequestHeader};
use dsync_core::cache::op::Key;
use dsync_core::node::Role;
use dsync_core::queue::Command;
use dsync_harness::jobs::test_client::job;
use dsync_harness::process::resp::{Resp, frame};
use dsync_harness::process::stats::Usage;
use dsync_harness::process::web::{ask, ask_with};
use dsync_harness::wire::{Raw, name, request_frame};
use serde_json::json;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Nodes;

const CONNECTIONS: usize = 100;
const MEMORY_KIB: u64 = 512 * 1024;
const VALUES: usize = 64;
/// A value that grows sixfold in JSON, because every byte must be escaped.
static VALUE: [u8; 500_000] = [1; 500_000];

fn keys() -> impl Iterator<Item = String> {
    (0..VALUES).map(|at| format!("k{at}"))
}

async fn start_with_large_values() -> Nodes {
    let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
    let mut client = Resp::open(nodes.entry_address()).await;
    for key in keys() {
        assert_eq!(client.call([b"SET", key.as_bytes(), &VALUE]).await, "+OK");
    }
    nodes
}

/// Sends `bytes` on many connections to the node with `role`, and checks liveness and peak memory.
async fn flood(nodes: &Nodes, role: Role, what: &str, bytes: Vec<u8>) {
    let address = &nodes.node_with_role(role).listen;
    let bytes = bytes::Bytes::from(bytes);
    let mut connections = JoinSet::new();
    for _ in 0..CONNECTIONS {
        let mut raw = Raw::connect_without_handshake(address).await.unwrap();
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
    nodes.all().for_each(dsync_harness::process::Node::assert_no_panic);
}

fn http_request(line: &str, headers: &str, body: &serde_json::Value) -> Vec<u8> {
    let body = body.to_string();
    format!("{line} HTTP/1.1\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

/// Encodes a handshake of the native protocol, followed by as many requests as may be in flight.
fn native_requests(request: impl Fn(usize) -> NodeRequest) -> Vec<u8> {
    let message =
        |(at, id)| request_frame(id, (30, 0), &postcard::to_stdvec(&request(at)).unwrap());
    let greeting = b"DSYNC/1 plane=client id=raw ver=0.2.0 format=7\r\n".to_vec();
    [greeting].into_iter().chain((0..128).zip(0..).map(message)).flatten().collect()
}

fn cache_get_request(keys: impl Iterator<Item = String>) -> NodeRequest {
    let keys = keys.map(|key| Key::parse("key", &key).unwrap()).collect();
    let request = CacheRequest::Key(KeyRequest::Get { keys, max_stale_ms: None });
    NodeRequest::Cache { head: RequestHeader::default(), request }
}

fn queue_request(command: Command) -> NodeRequest {
    let request = QueueRequest::Do { queue: name("q"), command, wait_ms: 0, durability: None };
    NodeRequest::Queue { head: RequestHeader::default(), request }
}

/// More ways for small requests to use a lot of memory.
mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn values_by_the_redis_protocol_stay_within_the_memory_limit() {
        let nodes = start_with_large_values().await;
        let mget = frame(["MGET".to_owned()].into_iter().chain(keys()));
        flood(&nodes, Role::Queue, "MGET", mget.clone()).await;
        // After the flood, a client can still read all the values.
        super::super::wait_until("the whole reply", async || {
            // A command can time out behind the rest of the flood, which closes its connection.
            let mut client = Resp::open(&nodes.node_with_role(Role::Queue).listen).await;
            client.send(&mget).await;
            client.reply().await.starts_with("*64 $500000").then_some(())
        })
        .await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn http_mgets_stay_within_the_memory_limit() {
        let mget = http_request(
            "POST /v1/cache/mget",
            "",
            &json!({"keys": keys().take(16).collect::<Vec<_>>()}),
        );
        let nodes = start_with_large_values().await;
        flood(&nodes, Role::Lock, "mget", mget.clone()).await;
        flood(&nodes, Role::Cache, "mget", mget).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn large_http_bodies_stay_within_the_memory_limit() {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        let list = json!({"names": vec![[(); 0]; 300_000]});
        flood(
            &nodes,
            Role::Lock,
            "a list",
            http_request("POST /v1/lock/acquire", "", &list).repeat(20),
        )
        .await;
        let message = json!({"QueueUrl": "q", "MessageBody": "\t".repeat(1_500_000)});
        let send =
            http_request("POST /", "X-Amz-Target: AmazonSQS.SendMessage\r\n", &message).repeat(5);
        flood(&nodes, Role::Queue, "SendMessage", send).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn many_resp_arguments_stay_within_the_memory_limit() {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        let words = |first: &[&str], word: fn(usize) -> String| {
            frame(first.iter().map(|word| (*word).to_owned()).chain((0..65_000).map(word)))
                .repeat(3)
        };
        flood(&nodes, Role::Cache, "MGET", words(&["MGET"], |at| format!("{at:x}"))).await;
        flood(&nodes, Role::Lock, "DEL", words(&["DEL"], |at| format!("{at:x}"))).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn transactions_that_edit_large_values_stay_within_the_memory_limit() {
        let edits = "APPEND k0 x\r\nGET k0\r\n".repeat(28);
        let transaction = format!("MULTI\r\n{edits}DEL k0\r\nSETRANGE k0 499999 x\r\nEXEC\r\n");
        flood(&start_with_large_values().await, Role::Lock, "APPEND", transaction.into_bytes())
            .await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn many_keys_in_one_get_stay_within_the_memory_limit() {
        let nodes = start_with_large_values().await;
        let small_then_large = |at| {
            cache_get_request((0..190).map(move |key| format!("none-{at}-{key}")).chain(keys()))
        };
        flood(&nodes, Role::Cache, "256 keys", native_requests(small_then_large)).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn concurrent_flushes_of_one_prefix_stay_within_the_memory_limit() {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        let pairs = (0..3_000).flat_map(|at| [format!("k{at}"), "x".to_owned()]);
        let mut client = Resp::open(nodes.entry_address()).await;
        assert_eq!(client.call(["MSET".to_owned()].into_iter().chain(pairs)).await, "+OK");
        // A flush has no id, so the node cannot merge the flushes of different connections.
        let flush =
            KeyRequest::Flush { prefixes: vec!["k".to_owned()], outside: None, is_async: false };
        let request = |_| NodeRequest::Cache {
            head: RequestHeader::default(),
            request: CacheRequest::Key(flush.clone()),
        };
        flood(&nodes, Role::Cache, "flush", native_requests(request)).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn surveys_of_many_queues_stay_within_the_memory_limit() {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        for at in 0..2_000 {
            ask(nodes.entry_address(), &format!("POST /v1/queue/push/{at:0200}"), b"x")
                .await
                .expect(201);
        }
        let request = |_| NodeRequest::Queue {
            head: RequestHeader::default(),
            request: QueueRequest::Explain(Explain::All { prefixes: None }),
        };
        flood(&nodes, Role::Queue, "survey", native_requests(request)).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn retries_of_one_pop_stay_within_the_memory_limit() {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        for ack in [false, true] {
            ask(nodes.entry_address(), "POST /v1/queue/push/q", &VALUE).await.expect(201);
            let pop = Command::Pop {
                request: 1 + u128::from(ack),
                max: 1,
                lease_ms: 60_000,
                ack,
                consumer: name("c"),
            };
            flood(&nodes, Role::Queue, "pop", native_requests(|_| queue_request(pop.clone())))
                .await;
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn pages_of_jobs_with_many_headers_stay_within_the_memory_limit() {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        let headers: serde_json::Value = (0..2_000).map(|at| (format!("{at:x}"), "")).collect();
        let batch =
            json!({"jobs": vec![json!({"payload": "x", "headers": headers}); 10]}).to_string();
        for _ in 0..10 {
            ask(nodes.entry_address(), "POST /v1/queue/push-batch/q", batch.as_bytes())
                .await
                .expect(200);
        }
        for route in ["search/q?contains=x", "peek/q?max=100"] {
            flood(
                &nodes,
                Role::Queue,
                route,
                http_request(&format!("GET /v1/queue/{route}"), "", &json!({})),
            )
            .await;
        }
    }

    /// This is not a flood: the client does read its replies, but only after they have piled up.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn pops_get_their_jobs_when_the_reply_budget_is_exhausted() {
        check_slow_consumers_get_their_jobs(false, Duration::ZERO).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn auto_ack_pops_get_their_jobs_even_if_read_too_late_for_a_retry() {
        check_slow_consumers_get_their_jobs(true, Duration::from_secs(5)).await;
    }

    async fn check_slow_consumers_get_their_jobs(ack: bool, pause: Duration) {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        let node = nodes.node_with_role(Role::Queue);
        let mut consumers = Vec::new();
        for _ in 0..384 {
            ask(&node.listen, "POST /v1/queue/push/q", &VALUE).await.expect(201);
        }
        for _ in 0..3 {
            let mut raw = Raw::connect_with_handshake(&node.listen).await;
            for id in 0..128 {
                let request = rand::random();
                let consumer = name("c");
                let pop = Command::Pop { request, max: 1, lease_ms: 600_000, ack, consumer };
                raw.request(id, &queue_request(pop)).await.unwrap();
            }
            consumers.push(raw);
        }
        node.wait_until_logged("the memory budget for client replies is exhausted").await;
        sleep(pause).await;
        let read = async |mut raw: Raw| {
            for _ in 0..128 {
                assert!(
                    dsync::codec::Size::of(&raw.read_reply().await.unwrap()).bytes > VALUE.len()
                );
            }
        };
        futures::future::join_all(consumers.into_iter().map(read)).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn many_headers_in_pushed_jobs_stay_within_the_memory_limit() {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        let mut one = job("a", "");
        one.headers = (0..2_000).map(|at| (format!("{at:x}"), String::new())).collect();
        let push = |jobs| queue_request(Command::push(vec![one.clone(); jobs]));
        flood(&nodes, Role::Lock, "push", native_requests(|_| push(6))).await;
        flood(
            &nodes,
            Role::Queue,
            "full batches",
            native_requests(|at| push(if at < 3 { 99 } else { 1 })),
        )
        .await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn large_transaction_replies_stay_within_the_memory_limit() {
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
    async fn sqs_polls_with_many_attribute_names_stay_within_the_memory_limit() {
        let nodes = Nodes::start(TempDir::new().unwrap(), "").await;
        let sqs = async |action: &str, body: serde_json::Value| {
            let target = format!("AmazonSQS.{action}");
            ask_with(
                nodes.entry_address(),
                "POST /",
                &[("X-Amz-Target", &target)],
                body.to_string().as_bytes(),
            )
            .await
        };
        // Push through the HTTP API, because SQS clients can send only ten attributes.
        let headers: serde_json::Value = (0..1_800).map(|at| (format!("{at:x}"), "v")).collect();
        let job = json!({"jobs": [{"payload": "x", "headers": headers}]}).to_string();
        for _ in 0..30 {
            ask_with(nodes.entry_address(), "POST /v1/queue/push-batch/q", &[], job.as_bytes())
                .await
                .expect(200);
        }
        let poll = |names: usize| {
            let names: Vec<_> = (0..names).map(|at| format!("{at:x}*")).collect();
            json!({"QueueUrl": "q", "MaxNumberOfMessages": 10, "VisibilityTimeout": 0, "MessageAttributeNames": names})
        };
        let refused = sqs("ReceiveMessage", poll(5_000)).await.expect(400);
        assert!(refused.to_string().contains("more than 100 items"), "{refused}");
        let polls =
            http_request("POST /", "X-Amz-Target: AmazonSQS.ReceiveMessage\r\n", &poll(100))
                .repeat(20);
        flood(&nodes, Role::Queue, "ReceiveMessage", polls).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn native_protocol_gets_stay_within_the_memory_limit() {
        flood(
            &start_with_large_values().await,
            Role::Lock,
            "get",
            native_requests(|at| cache_get_request(keys().skip(at % VALUES).take(1))),
        )
        .await;
    }
}
