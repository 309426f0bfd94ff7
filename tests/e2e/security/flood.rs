//! Under connection floods, a node reserves the resources that it and its cluster need.

use std::time::Duration;

use dsync::NodeConnection;
use dsync::api::{AdminReply, AdminRequest, LockReply, LockRequest, LogLevel, RequestHeader};
use dsync::preamble::Plane;
use dsync_core::lock::{Command, Outcome, Request, RequestKey};
use dsync_harness::load::holdings::name;
use dsync_harness::process::node::{Node, http_get};
use dsync_harness::process::ports::listeners;
use dsync_harness::process::stats::Usage;
use dsync_harness::process::{Cluster, Plan};
use dsync_harness::wire::{
    Raw, net, open_idle_connections, raise_open_file_limit, test_client_hello,
};
use futures::future::join_all;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use tokio::time::sleep;

/// Maximum allowed growth of a node's resident memory during a flood.
const GROWTH_KIB: u64 = 50 * 1024;
const LONG: Duration = Duration::from_secs(60);

async fn connect(address: &str) -> NodeConnection {
    NodeConnection::open(&net(), address, &test_client_hello(Plane::Client), LONG).await.unwrap()
}

/// Returns whether the node leads with a recent quorum, asked over an existing connection.
async fn is_leader(held: &NodeConnection) -> Option<bool> {
    let limit = Duration::from_secs(5);
    let answer =
        held.admin(RequestHeader::default(), AdminRequest::RaftStatus, limit).await.ok()?;
    let AdminReply::Raft(status) = answer.result.ok()? else { return None };
    let fresh = status.quorum_ack_age_ms.is_some_and(|age| age <= status.election_timeout_ms.1);
    Some(status.state == "leader" && fresh)
}

/// Opens a session over `held`. This is a write, so a follower must forward it to the leader.
async fn try_open_session(held: &NodeConnection) -> Option<()> {
    let command = Command::OpenSession {
        ttl_ms: 60_000,
        owner: name("good"),
        meta: String::new(),
        ephemeral: false,
    };
    let key = RequestKey::Detached(rand::random());
    let request = LockRequest::Do(Request { key, first_outstanding: 0, command });
    let answer = held.lock(RequestHeader::default(), request, Duration::from_secs(5)).await.ok()?;
    let opened = answer.result.ok()?;
    matches!(opened, LockReply::Outcome(Outcome::SessionOpened { .. })).then_some(())
}

/// Returns the current soft limit on open files of the process `pid`.
fn soft_limit(pid: u32) -> u64 {
    let limits = std::fs::read_to_string(format!("/proc/{pid}/limits")).unwrap();
    let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    line.split_whitespace().nth(3).unwrap().parse().unwrap()
}

/// Requests `/livez` on the metrics port, and returns the response.
async fn livez(address: &str) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    stream.write_all(b"GET /livez HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    let read = tokio::time::timeout(Duration::from_secs(60), stream.read_to_string(&mut answer));
    read.await.unwrap().unwrap();
    answer
}

#[tokio::test]
async fn a_low_soft_limit_of_open_files_is_raised() {
    let mut cluster = Cluster::prepare(Plan { size: 1, ..Plan::default() });
    cluster.node(0).ulimit = Some("-Sn 100".to_owned());
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
    let pid = cluster.nodes[0].pid().unwrap();
    assert!(soft_limit(pid) > 100, "{}", soft_limit(pid));
}

/// A node stops if its Raft log cannot open the next file.
#[tokio::test]
async fn client_connections_leave_file_descriptors_for_the_raft_log() {
    let mut cluster = Cluster::prepare(Plan { size: 1, ..Plan::default() });
    cluster.node(0).ulimit = Some("-n 300".to_owned());
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
    let address = cluster.endpoints();
    let pid = cluster.nodes[0].pid().unwrap();
    assert_eq!(soft_limit(pid), 300);
    let mut held = open_idle_connections(&address, 300).await;
    let open = Usage::of(pid).descriptors;
    assert!(held.len() > 50 && held.len() < 200, "{} found a seat", held.len());
    assert!(open < 250, "{open} of 300 descriptors are used, by {} clients", held.len());
    assert!(livez(&cluster.nodes[0].metrics.clone()).await.starts_with("HTTP/1.1 200"));
    // Close a few idle connections to make room for `dsctl`.
    held.truncate(held.len() - 5);
    cluster.dsctl(&["lock", "acquire", "a", "--timeout", "30s", "-o", "json"]).await.ok();
    let file = cluster.folder().join("copy").display().to_string();
    cluster.dsctl(&["raft", "snapshot", "save", &file]).await.expect(0);
    let log = cluster.nodes[0].logged();
    assert!(log.contains("allows fewer clients"), "{log}");
    assert!(!log.contains("Too many open files"), "{log}");
    drop(held);
}

/// The limit is lowered until the node can neither open a file nor accept a connection.
#[tokio::test]
async fn a_node_out_of_file_descriptors_serves_its_existing_connections() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let address = cluster.endpoints();
    let held = connect(&address).await;
    let pid = node.pid().and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
    let few = Rlimit { current: Some(3), maximum: getrlimit(Resource::Nofile).maximum };
    let before = prlimit(pid, Resource::Nofile, few).unwrap();
    let waiting = tokio::spawn(async move { connect(&address).await });
    let logged = async |words: &str| node.logged().contains(words).then_some(());
    cluster.wait_until("a failed accept", async || logged("cannot accept connections").await).await;
    assert_eq!(is_leader(&held).await, Some(true));
    try_open_session(&held).await.unwrap();
    prlimit(pid, Resource::Nofile, before).unwrap();
    assert_eq!(is_leader(&waiting.await.unwrap()).await, Some(true));
    assert!(node.logged().contains("accepting connections again"));
}

/// Every node is at its limit of client connections when the leader dies.
#[tokio::test]
async fn idle_clients_do_not_block_connections_between_nodes() {
    let mut cluster = Cluster::prepare(Plan::default());
    for node in &mut cluster.nodes {
        node.ulimit = Some("-n 300".to_owned());
    }
    cluster.spawn_all().await;
    cluster.wait_for_leader().await;
    // The next election needs both followers, and one of them may not have joined yet.
    cluster.wait_for_convergence().await;
    let leader = cluster.wait_for_leader().await;
    let mut held = Vec::new();
    let mut idle = Vec::new();
    for node in &cluster.nodes {
        held.push(connect(&node.listen).await);
        idle.extend(open_idle_connections(&node.listen, 300).await);
    }
    cluster.node(leader.at).kill();
    held.remove(leader.at);
    cluster
        .wait_until("a leader among the crowded", async || {
            let leads = [is_leader(&held[0]).await?, is_leader(&held[1]).await?];
            leads.contains(&true).then_some(())
        })
        .await;
    // Write through both nodes, because the follower must be able to reach the new leader.
    for connection in &held {
        let write = async || try_open_session(connection).await;
        cluster.wait_until("a write through a crowded node", write).await;
    }
    drop(idle);
}

/// Returns a node's number of client and forwarding connections, after its metrics have updated.
async fn connection_count(metrics: &str) -> u64 {
    sleep(Duration::from_millis(1_200)).await;
    let page = http_get(metrics, "/metrics").await;
    let line = page.lines().find(|line| line.starts_with("dsync_connections{plane=\"client\"}"));
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).unwrap()
}

/// Waits until each node's memory and file descriptors are back near the values in `before`.
async fn wait_for_resources_to_be_freed(cluster: &Cluster, before: &[(u32, Usage)]) {
    cluster
        .wait_until("memory and descriptors to be given back", async || {
            let calm = before.iter().all(|(pid, before)| {
                let now = Usage::of(*pid);
                now.descriptors < before.descriptors + 32
                    && now.resident_kib < before.resident_kib + GROWTH_KIB
            });
            calm.then_some(())
        })
        .await;
}

fn usage(cluster: &Cluster) -> Vec<(u32, Usage)> {
    let pids = cluster.nodes.iter().filter_map(Node::pid);
    pids.map(|pid| (pid, Usage::of(pid))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_lived_connections_leak_no_memory_or_file_descriptors() {
    raise_open_file_limit();
    let cluster = Cluster::start(1).await;
    let address = cluster.endpoints();
    cluster.dsctl(&["lock", "acquire", "before", "-o", "json"]).await.ok();
    let before = usage(&cluster);
    let flood: Vec<_> = (0..8)
        .map(|_| {
            let address = address.clone();
            tokio::spawn(async move {
                for _ in 0..1_250 {
                    let mut raw = Raw::connect_without_handshake(&address).await.unwrap();
                    // The send may fail, because the node evicts unfinished handshakes to make
                    // room.
                    drop(raw.send(b"DSYNC/1 plane=client id=brief ver=0.2.0 format=7\r\n").await);
                }
            })
        })
        .collect();
    sleep(Duration::from_millis(100)).await;
    let acquire = ["lock", "acquire", "meanwhile", "--timeout", "60s", "-o", "json"];
    cluster.dsctl(&acquire).await.ok();
    for task in flood {
        task.await.unwrap();
    }
    // The flood is over only when the node has taken it from the kernel. Until then it holds few
    // descriptors, and a new connection waits behind thousands.
    let pid = cluster.nodes[0].pid().unwrap();
    let is_over = async || listeners(pid).iter().all(|it| it.backlog == 0).then_some(());
    cluster.wait_until("the node to accept the flood", is_over).await;
    wait_for_resources_to_be_freed(&cluster, &before).await;
    cluster.dsctl(&["lock", "acquire", "after", "-o", "json"]).await.ok();
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn ten_thousand_idle_clients_use_little_memory_and_allow_failover() {
        raise_open_file_limit();
        let mut cluster = Cluster::start(3).await;
        let leader = cluster.wait_for_leader().await;
        cluster.dsctl(&["lock", "acquire", "before", "-o", "json"]).await.ok();
        let mut before = usage(&cluster);
        let crowds =
            cluster.nodes.iter().map(|node| open_idle_connections(&node.listen, 10_000 / 3 + 1));
        let idle: Vec<Raw> = join_all(crowds).await.into_iter().flatten().collect();
        assert!(idle.len() >= 10_000, "{} found a seat", idle.len());
        for (pid, before) in &before {
            let grown = Usage::of(*pid).resident_kib.saturating_sub(before.resident_kib);
            println!("{} clients: grew by {grown} KiB", 10_000 / 3 + 1);
            assert!(grown < GROWTH_KIB, "grew by {grown} KiB");
        }
        let dead = cluster.nodes[leader.at].pid();
        cluster.node(leader.at).kill();
        cluster.wait_for_leader().await;
        let acquire = ["lock", "acquire", "after", "--timeout", "30s", "-o", "json"];
        cluster.dsctl(&acquire).await.ok();
        drop(idle);
        before.retain(|(pid, _)| Some(*pid) != dead);
        wait_for_resources_to_be_freed(&cluster, &before).await;
    }

    /// Connections between nodes are limited, so concurrent forwarded requests must share a few of
    /// them, even if the requests time out quickly.
    #[tokio::test]
    async fn forwarded_requests_share_connections_to_the_leader() {
        let cluster = Cluster::start(3).await;
        let leader = &cluster.nodes[cluster.wait_for_leader().await.at];
        let follower = cluster.nodes.iter().find(|node| node.name != leader.name).unwrap();
        let connection = connect(&follower.listen).await;
        let ask = |limit: u64| {
            let level = LogLevel::Error;
            let head =
                RequestHeader { target: Some(leader.name.clone()), ..RequestHeader::default() };
            let logs = AdminRequest::Logs {
                after: 1 << 40,
                level,
                events_only: false,
                limit: 1,
                wait_ms: 4_000,
            };
            connection.admin(head, logs, Duration::from_millis(limit))
        };
        let before = connection_count(&leader.metrics).await;
        for _ in 0..3 {
            join_all((0..60).map(|_| ask(100))).await;
        }
        let (_, during) = tokio::join!(join_all((0..60).map(|_| ask(6_000))), async {
            sleep(Duration::from_millis(2_500)).await;
            connection_count(&leader.metrics).await
        });
        assert!(during <= before + 4, "{before} connections before, {during} during it");
    }
}
