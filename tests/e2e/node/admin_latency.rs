//! Regression tests for admin queries and commands that once stalled other clients or failed.

use std::process::Stdio;
use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::process::{Cluster, Plan, Run, dsctl};
use rustix::process::Signal;
use tempfile::NamedTempFile;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

async fn start_queue_cluster(size: usize) -> Cluster {
    let role = Some(Role::Queue);
    Cluster::start_plan(Plan { size, role, ..Plan::default() }).await
}

/// Pushes one job for each JSON line in `lines`.
async fn push_jsonl(cluster: &Cluster, arguments: &[&str], lines: &str) -> Run {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(file.path(), lines).unwrap();
    let all = [&["queue", "push"], arguments, &["--jsonl"]].concat();
    let mut command = dsctl::command(&cluster.endpoints(), &all);
    command.stdin(Stdio::from(std::fs::File::open(file.path()).unwrap()));
    dsctl::run_command(command).await
}

/// A status request encodes and hashes the node's state only if the state is small.
#[tokio::test]
async fn raft_status_does_not_hash_a_large_state() {
    let cluster = start_queue_cluster(1).await;
    let hash = async || {
        let status = cluster.dsctl(&["raft", "status", "-o", "json"]).await.ok();
        status["state_hash"].clone()
    };
    push_jsonl(&cluster, &["q"], "{\"payload\":\"x\"}\n").await.expect(0);
    let small = hash().await;
    assert!(!small.as_str().unwrap().trim_matches('0').is_empty(), "{small}");
    let large = format!("{{\"payload\":\"{}\"}}\n", "x".repeat(400_000)).repeat(12);
    push_jsonl(&cluster, &["q"], &large).await.expect(0);
    let large = hash().await;
    assert!(large.as_str().unwrap().trim_matches('0').is_empty(), "{large}");
}

/// Jobs with long payloads and errors exceed the size of one reply, so listing them takes several.
#[tokio::test]
async fn job_lists_larger_than_one_reply_are_complete() {
    const JOBS: usize = 150;
    let cluster = start_queue_cluster(1).await;
    let headers = format!("{{\"h\":\"{}\"}}", "h".repeat(5_000));
    let payload = "x".repeat(4_096);
    let job = format!("{{\"payload\":\"{payload}\",\"headers\":{headers},\"max_attempts\":3}}\n");
    push_jsonl(&cluster, &["q"], &job.repeat(JOBS)).await.expect(0);
    for _ in 0..3 {
        let mut popped = Vec::new();
        while popped.len() < JOBS {
            let pop = ["queue", "pop", "q", "-n", "150", "--lease", "1m", "-o", "json"];
            let some = cluster.dsctl(&pop).await.ok();
            popped.extend(some["items"].as_array().unwrap().iter().cloned());
        }
        let receipts = popped.iter().map(|job| job["receipt"].as_str().unwrap());
        let error = "e".repeat(1_000);
        let nack = ["queue", "nack", "q", "--delay", "0s", "--error", &error, "-o", "json"];
        cluster.dsctl(&nack.into_iter().chain(receipts).collect::<Vec<_>>()).await.ok();
    }
    let dead = cluster.dsctl(&["queue", "dlq", "list", "q", "--max", "150", "-o", "json"]).await;
    assert_eq!(dead.ok()["items"].as_array().unwrap().len(), JOBS);
    cluster.dsctl(&["queue", "dlq", "redrive", "q", "--all", "-o", "json"]).await.ok();
    let ready = cluster.dsctl(&["queue", "peek", "q", "--max", "150", "-o", "json"]).await;
    assert_eq!(ready.ok()["items"].as_array().unwrap().len(), JOBS);
}

/// A slow handshake succeeds as long as it finishes within `--timeout`.
#[tokio::test]
async fn a_node_behind_a_slow_link_is_reached() {
    let cluster = Cluster::start(1).await;
    let node = cluster.nodes[0].listen.clone();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let slow = listener.local_addr().unwrap().to_string();
    let link = tokio::spawn(async move {
        while let Ok((mut from, _)) = listener.accept().await {
            let node = node.clone();
            tokio::spawn(async move {
                sleep(Duration::from_millis(1_800)).await;
                let mut to = TcpStream::connect(node).await.unwrap();
                drop(copy_bidirectional(&mut from, &mut to).await);
            });
        }
    });
    let acquire = ["lock", "acquire", "far", "--timeout", "20s", "-o", "json"];
    dsctl::run(&slow, &acquire).await.ok();
    link.abort();
}

mod long {
    use super::*;

    /// A leadership transfer blocks writes until a new leader is elected, so its target must respond.
    #[tokio::test]
    async fn leadership_transfer_to_an_unresponsive_node_is_refused() {
        let mut cluster = Cluster::start(3).await;
        let leader = cluster.wait_for_leader().await;
        let silent = cluster.node((leader.at + 1) % 3);
        let name = silent.name.clone();
        silent.signal(Signal::STOP);
        // Give the leader time to notice that the node does not respond.
        sleep(Duration::from_secs(2)).await;
        let run = cluster.dsctl(&["raft", "transfer", &name, "-o", "json"]).await;
        let said = run.expect(69).json().to_string();
        assert!(said.contains("does not answer; nothing was changed"), "{said}");
        cluster.dsctl(&["lock", "acquire", "other", "-o", "json"]).await.ok();
        assert_eq!(cluster.wait_for_leader().await, leader);
        cluster.node((leader.at + 1) % 3).signal(Signal::CONT);
    }
}
