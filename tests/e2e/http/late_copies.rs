//! A change to a queue takes effect at most once, however late a copy of its request arrives.

use std::time::Duration;

use dsync::api::{QueueRequest, RequestHeader};
use dsync::preamble::Plane;
use dsync::{CallOptions, NodeConnection};
use dsync_core::Effect;
use dsync_core::node::Role;
use dsync_core::protocol::expiry::LIFETIME;
use dsync_core::queue::{Command, JobChange, JobId, State};
use dsync_harness::jobs::QueueTestClient;
use dsync_harness::jobs::test_client::job;
use dsync_harness::process::cluster::client_of;
use dsync_harness::process::proxy::{Faults, Proxy, Rule};
use dsync_harness::process::web::{Answer, Web, ask, ask_with};
use dsync_harness::process::{Cluster, Node, Plan, Redis, RedisPlan};
use dsync_harness::wire::{net, test_client_hello};
use rustix::process::Signal;
use serde_json::json;
use tokio::time::sleep;

use super::stores::{Nodes, Store};

/// Both stores have forgotten a request id after this time.
const FORGOTTEN: Duration = Duration::from_secs(29);
const PATIENCE: Duration = Duration::from_secs(120);
const POP: &str = "POST /v1/queue/pop/q?ack=true&owner=worker";
const PAUSE: &str = "POST /v1/queue/pause/q";
const KEY: [(&str, &str); 1] = [("Idempotency-Key", "key")];

async fn open_and_use(address: &str) -> Web {
    let mut web = Web::open(address).await;
    web.send_request("GET /livez", &[], b"").await;
    assert_eq!(web.read_response().await.unwrap().status, 200);
    web
}

fn assert_expired(answer: &Answer) {
    let problem = answer.expect(503);
    let fields = ["/cause/kind", "/outcome", "/retryable"].map(|field| problem.pointer(field));
    assert_eq!(fields, [json!("expired"), json!("none"), json!(true)].each_ref().map(Some));
}

/// Waits beside the frozen node: a pop outlasts its first lifetime, and an idle connection stays
/// usable.
async fn check_long_waits(address: &str) {
    let mut idle = open_and_use(address).await;
    let mut waiting = open_and_use(address).await;
    ask(address, "POST /v1/queue/push/later?delay=15s", b"late").await.expect(201);
    waiting.send_request("POST /v1/queue/pop/later?ack=true&wait=20s", &[], b"").await;
    let popped = waiting.read_response().await.unwrap().expect(200);
    assert_eq!(popped.pointer("/items/0/payload"), Some(&json!("late")));
    for web in [&mut idle, &mut waiting] {
        web.send_request("POST /v1/queue/push/later", &[], b"new").await;
        web.read_response().await.unwrap().expect(201);
    }
}

/// Freezes `node`, and sends it a pop on an open connection, a pause on a new one, and an SQS
/// message.
async fn freeze_with_http_requests(node: &Node) -> [Web; 3] {
    let mut kept_alive = open_and_use(&node.listen).await;
    let mut sqs = open_and_use(&node.listen).await;
    node.signal(Signal::STOP);
    kept_alive.send_request(POP, &KEY, b"").await;
    let message = json!({"QueueUrl": "q", "MessageBody": "x"}).to_string();
    let target = [("X-Amz-Target", "AmazonSQS.SendMessage")];
    sqs.send_request("POST /", &target, message.as_bytes()).await;
    let mut in_backlog = Web::open(&node.listen).await;
    in_backlog.send_request(PAUSE, &KEY, b"").await;
    [kept_alive, in_backlog, sqs]
}

async fn check_frozen_node(store: Store) {
    let nodes = Nodes::start(Role::Queue, store, 3).await;
    let leader = if store == Store::Raft { nodes.cluster.wait_for_leader().await.at } else { 0 };
    let healthy = &nodes.cluster.nodes[leader].listen;
    let frozen = &nodes.cluster.nodes[(leader + 1) % 3];
    let user = QueueTestClient::new(client_of(vec![healthy.clone()], "user"), "q");
    user.create(["first", "second", "reused"].map(|id| job(id, ""))).await;
    let id = JobId::parse("reused").unwrap();
    let command = Command::ChangeJob { id, change: JobChange::Cancel };
    let cancel =
        QueueRequest::Do { queue: user.queue().clone(), command, wait_ms: 0, durability: None };
    let hello = test_client_hello(Plane::Client);
    let native = NodeConnection::open(&net(), &frozen.listen, &hello, PATIENCE).await.unwrap();
    let [mut kept_alive, mut in_backlog, mut sqs] = freeze_with_http_requests(frozen).await;
    let head = RequestHeader { request_id: 7, ..RequestHeader::default() };
    let retries = async {
        ask_with(healthy, POP, &KEY, b"").await.expect(200);
        let options = CallOptions { timeout: PATIENCE, request_id: 7, target: None };
        user.client().queue(cancel.clone(), options).await.unwrap().result.unwrap();
        ask_with(healthy, PAUSE, &KEY, b"").await.expect(200);
        user.set(Command::Resume).await;
        user.create([job("reused", "")]).await;
        tokio::join!(sleep(FORGOTTEN), check_long_waits(healthy));
        frozen.signal(Signal::CONT);
    };
    let (cancelled, ()) = tokio::join!(native.queue(head, cancel.clone(), PATIENCE), retries);
    let answers = [kept_alive.read_response().await, in_backlog.read_response().await];
    let sent = sqs.read_response().await.unwrap();

    let state = (user.ids(State::Ready).await.join(" "), user.stats().await.paused);
    assert_eq!(state, ("second reused".to_owned(), None));
    let fault = cancelled.unwrap().result.unwrap_err();
    assert_eq!((fault.effect, fault.retryable), (Effect::None, true), "{fault:?}");
    for answer in answers {
        assert_expired(&answer.unwrap());
    }
    assert_eq!(sent.status, 503, "{}", sent.text());
    let serves = async || {
        kept_alive.send_request("POST /v1/queue/push/q?id=last", &[], b"").await;
        (kept_alive.read_response().await?.status < 300).then_some(())
    };
    nodes.cluster.wait_until("the same connection to serve again", serves).await;
}

#[tokio::test]
async fn a_change_that_expires_on_its_way_to_redis_is_not_executed() {
    let redis = Redis::start(RedisPlan::default()).await;
    let mut ports = dsync_harness::process::ports::Ports::claim();
    let (port, faults) = (ports.take(), Faults::new(0));
    let [listen, target] = [port, redis.port()].map(|port| format!("127.0.0.1:{port}"));
    let _proxy = Proxy::start("redis", &listen, &target, faults.clone()).await.unwrap();
    let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={port}");
    let mut cluster =
        Cluster::prepare(Plan { size: 1, role: Some(Role::Queue), lines, ..Plan::default() });
    cluster.spawn_all().await;
    let user = QueueTestClient::new(cluster.client("user"), "q");
    user.create([job("first", "")]).await;

    faults.set("stranger", "redis", Rule { hold: true, ..Rule::default() });
    let (answer, ()) = tokio::join!(
        ask(&cluster.nodes[0].listen, PAUSE, b""),
        sleep(LIFETIME + Duration::from_secs(1))
    );
    assert_eq!(answer.json().get("outcome"), Some(&json!("unknown")));
    faults.heal();
    user.create([job("second", "")]).await;
    // The held call may be on an older connection than that push.
    sleep(Duration::from_millis(500)).await;
    assert_eq!(user.stats().await.paused, None);
}

mod long {
    use super::*;

    #[tokio::test]
    async fn requests_that_waited_in_a_frozen_node_have_no_second_effect_on_raft() {
        check_frozen_node(Store::Raft).await;
    }

    #[tokio::test]
    async fn requests_that_waited_in_a_frozen_node_have_no_second_effect_on_redis() {
        check_frozen_node(Store::Redis).await;
    }
}
