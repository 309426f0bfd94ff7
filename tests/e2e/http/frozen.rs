//! HTTP requests while a node or its store is suspended with SIGSTOP.

use std::process::Command;

use dsync_core::node::Role;
use dsync_harness::process::local::wait_until;
use dsync_harness::process::node::send;
use dsync_harness::process::web::{Web, ask, ask_with};
use dsync_harness::process::{Cluster, Plan};
use dsync_harness::source::root;
use rustix::process::Signal;
use serde_json::json;

use super::stores::{Nodes, Store};

#[tokio::test]
async fn writes_abandoned_while_the_node_was_suspended_are_not_executed() {
    let plan = Plan { size: 1, role: Some(Role::Queue), ..Plan::default() };
    let cluster = Cluster::start_plan(plan).await;
    let node = &cluster.nodes[0];
    let push = "POST /v1/queue/push/q";
    ask(&node.listen, push, b"first").await.expect(201);
    for size in [0, 100, 4_000, 20_000].repeat(3) {
        node.signal(Signal::STOP);
        let mut gone = Vec::new();
        for _ in 0..5 {
            let mut web = Web::open(&node.listen).await;
            web.send_request(push, &[], &vec![b'o'; size]).await;
            web.half_close().await;
            gone.push(web);
        }
        node.signal(Signal::CONT);
        for web in &mut gone {
            assert_eq!(web.read_response().await.unwrap().expect(400)["code"], "connection_closed");
        }
    }
    // This push is ordered after all the abandoned ones.
    ask(&node.listen, push, b"last").await.expect(201);
    let stats = ask(&node.listen, "GET /v1/queue/stats/q", b"").await.expect(200);
    assert_eq!(stats.get("ready"), Some(&2.into()));
}

async fn check_empty_poll_consumes_no_jobs(store: Store) {
    let nodes = Nodes::start(Role::Queue, store, 3).await;
    let at = if store == Store::Raft { nodes.cluster.wait_for_leader().await.at } else { 0 };
    let listen = nodes.addresses().remove(at);
    let sqs = async |action: &str, body: serde_json::Value| {
        let target = [("X-Amz-Target", &*format!("AmazonSQS.{action}"))];
        ask_with(&listen, "POST /", &target, body.to_string().as_bytes()).await
    };
    for _ in 0..10 {
        sqs("SendMessage", json!({"QueueUrl": "q", "MessageBody": "x"})).await.expect(200);
    }
    let signal = |signal| match &nodes.redis {
        Some(redis) => send(redis.pid().unwrap(), signal),
        None => nodes
            .cluster
            .nodes
            .iter()
            .filter(|node| node.listen != listen)
            .for_each(|node| node.signal(signal)),
    };
    signal(Signal::STOP);
    let poll = json!({"QueueUrl": "q", "MaxNumberOfMessages": 10, "VisibilityTimeout": 1_800});
    let answer = sqs("ReceiveMessage", poll).await;
    assert!(!answer.text().contains("ReceiptHandle"), "{}", answer.text());
    // The outage lasts longer than any single attempt to return the jobs to the queue.
    tokio::time::sleep(std::time::Duration::from_secs(15)).await;
    signal(Signal::CONT);
    // The delayed pop is executed before this push, wherever it was waiting.
    let push = async || {
        (ask(&listen, "POST /v1/queue/push/q?id=last", b"").await.status < 300).then_some(())
    };
    wait_until("the store", push).await;
    let all_ready = async || {
        let peek = ask(&listen, "GET /v1/queue/peek/q?max=20", b"").await.json();
        peek.get("items")?.as_array().filter(|jobs| jobs.len() == 11).cloned()
    };
    let jobs = wait_until("the jobs to be ready", all_ready).await;
    assert!(jobs.iter().all(|job| job.get("attempts") == Some(&json!(0))), "{jobs:?}");
}

/// A script whose command suspends the node, and exits as soon as a renewal is in flight.
const KEEP: &str = r#"
source <(awk '/^```/ { code = /^```bash/; next } code' "$1")
nodes=("$2") lease=9 stops=0
ask "lock/acquire/x?ttl=5m" || exit 1
curl() { [[ ! -e frozen ]] || : >renewing; command curl "$@"; }
job() { kill -STOP "$1"; : >frozen; until [[ -e renewing ]]; do sleep 0.1; done; return 7; }
keep "lock/renew/x?token=$(field .token)&ttl=5m" job "$3"
"#;

mod long {
    use super::*;

    #[tokio::test]
    async fn an_empty_sqs_poll_during_an_outage_consumes_no_jobs_on_redis() {
        check_empty_poll_consumes_no_jobs(Store::Redis).await;
    }

    #[tokio::test]
    async fn an_empty_sqs_poll_during_an_outage_consumes_no_jobs_on_raft() {
        check_empty_poll_consumes_no_jobs(Store::Raft).await;
    }

    #[tokio::test]
    async fn the_recipe_returns_the_exit_code_of_a_command_that_ends_while_a_renewal_hangs() {
        let cluster = Cluster::start(1).await;
        let node = &cluster.nodes[0];
        let mut bash = Command::new("bash");
        bash.args(["-c", KEEP, "keep"])
            .arg(root().join("docs/clients/curl.md"))
            .current_dir(cluster.folder());
        bash.args([&node.listen, &node.pid().unwrap().to_string()]);
        let run = tokio::task::spawn_blocking(move || bash.output().unwrap()).await.unwrap();
        node.signal(Signal::CONT);
        assert_eq!(run.status.code(), Some(7), "{run:?}");
    }
}
