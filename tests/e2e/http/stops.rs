//! Planned stops of nodes, as their HTTP clients see them.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::process::local::wait_until;
use dsync_harness::process::web::{Answer, Web, ask, ask_with};
use dsync_harness::process::{Cluster, Plan};
use dsync_harness::source::root;
use futures::future::join_all;
use parking_lot::Mutex;
use rustix::process::Signal;
use serde_json::Value;

/// Starts three nodes, and returns the cluster and their addresses.
async fn start_cluster(role: Role) -> (Cluster, Arc<Vec<String>>) {
    let cluster = Cluster::start_plan(Plan { role: Some(role), ..Plan::default() }).await;
    let nodes = cluster.nodes.iter().map(|node| node.listen.clone()).collect();
    (cluster, Arc::new(nodes))
}

/// Tries a request on each node, starting at index `first`. Returns the first response with a
/// status below 500, if there is one.
async fn ask_any(nodes: &[String], first: usize, line: &str, key: &str) -> Option<Answer> {
    for at in 0..nodes.len() {
        let node = &nodes[(first + at) % nodes.len()];
        let Ok(mut web) = Web::try_open(node).await else { continue };
        web.send_request(line, &[("Idempotency-Key", key)][..usize::from(!key.is_empty())], b"")
            .await;
        match web.read_response().await {
            Some(answer) if answer.status < 500 => return Some(answer),
            _ => {}
        }
    }
    None
}

/// Gracefully restarts each node in turn.
async fn restart_each_node(cluster: &mut Cluster) {
    for at in 0..cluster.nodes.len() {
        cluster.nodes[at].signal(Signal::TERM);
        assert_eq!(cluster.nodes[at].exit_code(Duration::from_secs(30)).await, 0);
        let log = cluster.nodes[at].logged();
        assert!(!log.contains("had no answer"), "{}", cluster.nodes[at].tail(20));
        cluster.nodes[at].spawn();
        cluster.wait_for_convergence().await;
    }
}

/// A pop with `ack` removes the jobs at once, so they would be lost if the response were lost.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_loses_no_auto_acknowledged_job() {
    let (mut cluster, nodes) = start_cluster(Role::Queue).await;
    let ended = Arc::new(AtomicBool::new(false));
    let pushed = Arc::new(AtomicUsize::new(0));
    let taken = Arc::new(Mutex::new(BTreeSet::new()));
    let consumers = (0..16).map(|first| {
        let nodes = Arc::clone(&nodes);
        let ended = Arc::clone(&ended);
        let taken = Arc::clone(&taken);
        tokio::spawn(async move {
            while !ended.load(Ordering::Relaxed) {
                let answer = ask_any(&nodes, first, "POST /v1/queue/pop/q?wait=1s&ack", "").await;
                let Some(answer) = answer else { continue };
                let jobs = answer.expect(200)["items"].as_array().unwrap().clone();
                taken.lock().extend(jobs.iter().map(|job| job["id"].as_str().unwrap().to_owned()));
            }
        })
    });
    let consumers: Vec<_> = consumers.collect();
    let producers = (0..4).map(|number| {
        let nodes = Arc::clone(&nodes);
        let ended = Arc::clone(&ended);
        let pushed = Arc::clone(&pushed);
        tokio::spawn(async move {
            for job in 0.. {
                if ended.load(Ordering::Relaxed) {
                    return;
                }
                let id = format!("{number}-{job}");
                let line = format!("POST /v1/queue/push/q?id={id}");
                while ask_any(&nodes, number, &line, &id).await.is_none() {}
                pushed.fetch_add(1, Ordering::Relaxed);
            }
        })
    });
    let producers: Vec<_> = producers.collect();
    restart_each_node(&mut cluster).await;
    ended.store(true, Ordering::Relaxed);
    for client in consumers.into_iter().chain(producers) {
        client.await.unwrap();
    }
    let rest = ask(&nodes[0], "GET /v1/queue/stats/q", b"").await.expect(200);
    let pushed = pushed.load(Ordering::Relaxed);
    let taken = taken.lock().len();
    assert!(taken > 0);
    assert_eq!(pushed, taken + usize::try_from(rest["ready"].as_u64().unwrap()).unwrap(), "{rest}");
}

/// The request stays in the lock's queue although the node that received it has stopped.
#[tokio::test]
async fn a_lock_request_with_an_idempotency_key_survives_a_node_shutdown() {
    let (cluster, nodes) = start_cluster(Role::Lock).await;
    let held = ask(&nodes[0], "POST /v1/lock/acquire/a?ttl=5m", b"").await.expect(200);
    let key = [("Idempotency-Key", "one")];
    let line = "POST /v1/lock/acquire/a?wait=20s&ttl=5m&owner=next";
    let mut waits = Web::open(&nodes[2]).await;
    waits.send_request(line, &key, b"").await;
    wait_until("the request to wait", async || {
        let shown = ask(&nodes[0], "GET /v1/lock/show/a", b"").await.expect(200);
        (shown["waiters"].as_array().unwrap().len() == 1).then_some(())
    })
    .await;
    cluster.nodes[2].signal(Signal::TERM);
    let told: Value = waits.read_response().await.unwrap().expect(504);
    assert_eq!((&told["outcome"], &told["retryable"]), (&"unknown".into(), &true.into()), "{told}");
    let release = format!("POST /v1/lock/release/a?token={}", held["token"].as_str().unwrap());
    ask(&nodes[0], &release, b"").await.expect(200);
    let again = ask_with(&nodes[1], line, &key, b"").await.expect(200);
    assert_eq!(again["owner"], "next");
}

/// A stopping node must send its writes and cache misses to the remaining nodes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_cache_node_answers_every_request() {
    let (mut cluster, nodes) = start_cluster(Role::Cache).await;
    let ended = Arc::new(AtomicBool::new(false));
    let clients = (0..12).map(|client| {
        let nodes = Arc::clone(&nodes);
        let ended = Arc::clone(&ended);
        tokio::spawn(async move {
            let mut answers = 0;
            for key in 0.. {
                if ended.load(Ordering::Relaxed) {
                    break;
                }
                let line = match client % 2 {
                    0 => format!("GET /v1/cache/key/{client}/{key}"),
                    _ => format!("POST /v1/cache/incr/{client}"),
                };
                answers += usize::from(ask_any(&nodes, client, &line, "").await.is_some());
            }
            answers
        })
    });
    let clients: Vec<_> = clients.collect();
    restart_each_node(&mut cluster).await;
    ended.store(true, Ordering::Relaxed);
    for client in clients {
        assert!(client.await.unwrap() > 0);
    }
}

/// If a node closed a busy connection without notice, the next request might already be on its
/// way, and its client could not tell whether it was executed.
#[tokio::test]
async fn a_stopping_node_tells_busy_clients_that_their_connection_ends() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let announces_end = async |web: &mut Web| {
        web.send_request("GET /livez", &[], b"").await;
        let answer = web.read_response().await.expect("the connection ended without notice");
        answer.header("connection") == "close"
    };
    let mut connections = join_all((0..8).map(|_| Web::open(&node.listen))).await;
    for web in &mut connections {
        assert!(!announces_end(web).await);
    }
    node.signal(Signal::TERM);
    join_all(connections.iter_mut().map(async |web| {
        while !announces_end(web).await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }))
    .await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_rolling_restart_fails_no_cache_write_of_the_python_client() {
        let (mut cluster, nodes) = start_cluster(Role::Cache).await;
        cluster.wait_for_convergence().await;
        let folder = root().join("shared/python");
        // The program ends with its stdin, so it does not outlive a test that fails.
        let mut python = Command::new("python3")
            .arg(folder.join("tests/steady_writer.py"))
            .args(nodes.iter())
            .env("PYTHONPATH", folder.join("src"))
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let first_line = BufReader::new(python.stdout.take().unwrap()).lines().next();
        if first_line.is_some() {
            restart_each_node(&mut cluster).await;
        }
        let output = python.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
