//! How a node in a real cluster handles valid and invalid messages from peers and impostors.

use std::time::Duration;

use bytes::Bytes;
use dsync::api::{AdminReply, AdminRequest, HOPS_MAX, LockRequest, RequestHeader};
use dsync::peer::{
    Destination, Entry, LogId, Member, Membership, Payload, RaftCall, RaftReply, Vote,
};
use dsync::preamble::{ClientHello, Plane};
use dsync::{CallOptions, NodeConnection, PeerConnection};
use dsync_core::Code;
use dsync_core::node::{ClusterId, DIRECTORY_MAX, DirectoryEntry, Hello, RaftId, Role};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_harness::process::cluster::client_of;
use dsync_harness::process::node::Node;
use dsync_harness::process::{Cluster, clock, dsctl, net};
use futures::future::join_all;
use tokio::task::unconstrained;

const WITHIN: Duration = Duration::from_secs(10);

/// Opens a peer connection as a node called `stranger`.
async fn connect_as_peer(address: &str) -> PeerConnection {
    let id = "stranger".to_owned();
    let version = "0.1.0".to_owned();
    let client_hello = ClientHello { plane: Plane::Peer, id, version, auth: None };
    PeerConnection::open(&net(), address, &client_hello, WITHIN).await.unwrap()
}

/// Returns the cluster id and the Raft id of a node.
async fn identity(cluster: &Cluster, at: usize) -> (ClusterId, RaftId) {
    // The other nodes can elect a leader before this one has learned the cluster id.
    let ids = async || {
        let view = cluster.raft().await.swap_remove(at)?;
        Some((view.cluster?, view.id))
    };
    cluster.wait_until(&format!("node {at} to report its cluster id"), ids).await
}

/// Sends one Raft call on a new connection, because a rejected call may close the connection.
async fn send_raft_call(
    cluster: &Cluster,
    at: usize,
    to: Destination,
    call: RaftCall,
) -> Result<RaftReply, CausedFault> {
    let address = cluster.nodes.get(at).map(|node| node.listen.clone()).unwrap();
    connect_as_peer(&address).await.raft(to, call, WITHIN).await.unwrap()
}

fn vote(term: u64, committed: bool) -> Vote {
    Vote { term, node: Some(7), committed }
}

fn vote_request(term: u64, last: LogId) -> RaftCall {
    RaftCall::Vote { vote: vote(term, false), last: Some(last), pre: false, transfer: true }
}

fn snapshot_request(term: u64, last: LogId, at: LogId) -> RaftCall {
    let member = Member { node: "stranger".to_owned(), address: "127.0.0.1:1".to_owned() };
    RaftCall::Snapshot {
        vote: vote(term, true),
        id: 1,
        last: Some(last),
        membership_at: Some(at),
        membership: Membership { configs: vec![[7].into()], nodes: [(7, member)].into() },
        offset: 0,
        data: Bytes::from_static(b"no state"),
        done: true,
    }
}

fn append_request(
    term: u64,
    prev: Option<LogId>,
    commit: Option<LogId>,
    entries: Vec<(LogId, u64)>,
    t_ms: u64,
) -> RaftCall {
    let entry = |(id, t_ms)| Entry {
        id,
        payload: Payload::Normal { t_ms, nonce: 1, data: Bytes::from_static(b"x") },
    };
    let entries = entries.into_iter().map(entry).collect();
    RaftCall::Append { vote: vote(term, true), prev, commit, entries, t_ms }
}

/// Returns Raft calls with terms, indexes or times that would crash a node that accepted them.
fn invalid_raft_calls(term: u64) -> Vec<RaftCall> {
    let id = |term, index| LogId { term, index };
    let mut calls = Vec::new();
    for huge in [u64::MAX / 2 + 1, u64::MAX - 1, u64::MAX] {
        calls.extend([
            vote_request(huge, id(1, 1 << 40)),
            vote_request(term, id(huge, 1)),
            vote_request(term, id(1, huge)),
            append_request(huge, None, None, Vec::new(), 0),
            append_request(term, Some(id(1, huge)), None, Vec::new(), 0),
            append_request(term, Some(id(huge, 1)), None, Vec::new(), 0),
            append_request(term, None, Some(id(1, huge)), Vec::new(), 0),
            append_request(term, None, None, vec![(id(1, huge), 0)], 0),
            append_request(term, None, None, vec![(id(huge, 0), 0)], 0),
            append_request(term, None, None, vec![(id(1, 0), huge)], 0),
            append_request(term, None, None, Vec::new(), huge),
            snapshot_request(huge, id(1, 1 << 40), id(1, 0)),
            snapshot_request(term, id(1, huge), id(1, 0)),
            snapshot_request(term, id(huge, 1 << 40), id(1, 0)),
            snapshot_request(term, id(1, 1 << 40), id(1, huge)),
            RaftCall::Transfer { from: vote(huge, true), to: 7, last: None },
            RaftCall::Transfer { from: vote(term, true), to: 7, last: Some(id(1, huge)) },
        ]);
    }
    calls.extend([
        // A gap in the log, an entry and a snapshot from a term later than their leader's, and a
        // snapshot that contradicts committed entries.
        append_request(term, None, None, vec![(id(1, 1 << 40), 0)], 0),
        append_request(term, None, None, vec![(id(term + 1, 0), 0)], 0),
        snapshot_request(term, id(term + 1, 1 << 40), id(1, 0)),
        snapshot_request(term, id(term, 0), id(1, 0)),
    ]);
    calls
}

/// Returns the hello of a node called `node` that belongs to no cluster.
fn hello(node: &str) -> Hello {
    Hello {
        node: Name::parse("node", node).unwrap(),
        role: Role::Lock,
        address: "127.0.0.1:1".to_owned(),
        incarnation: 1,
        version: "0.1.0".to_owned(),
        raft_id: 7,
        fingerprint: 7,
        members: Vec::new(),
        initialized: false,
        cluster: None,
        voters: Vec::new(),
        directory: Vec::new(),
    }
}

fn entry(node: &str) -> DirectoryEntry {
    let Hello { node, role, address, incarnation, version, .. } = hello(node);
    DirectoryEntry { node, role, address, incarnation, version, heard_ms_ago: 0 }
}

/// Returns the nodes that the node with index `at` has discovered.
async fn directory(cluster: &Cluster, at: usize) -> Vec<DirectoryEntry> {
    let address = cluster.nodes.get(at).map(|node| node.listen.clone()).unwrap();
    let client = client_of(vec![address], "directory");
    let answer = client.admin(AdminRequest::Directory, CallOptions::default()).await.unwrap();
    let AdminReply::Directory(known) = answer.result.unwrap() else { panic!("no directory") };
    known
}

#[tokio::test]
async fn an_oversized_hello_is_refused_and_not_propagated() {
    let cluster = Cluster::start(3).await;
    let first = cluster.nodes.first().map(|node| node.listen.clone()).unwrap();
    let peer = connect_as_peer(&first).await;
    let large = "x".repeat(3 << 20);
    let entries = (0..=DIRECTORY_MAX).map(|number| entry(&format!("s-{number}"))).collect();
    for greeting in [
        Hello { version: large.clone(), ..hello("large") },
        Hello { address: large.clone(), ..hello("large") },
        Hello { members: vec![large.clone()], ..hello("large") },
        Hello { members: vec!["127.0.0.1:1".to_owned(); 10_000], ..hello("large") },
        Hello { voters: vec![(large.clone(), 1)], ..hello("large") },
        Hello { directory: entries, ..hello("large") },
    ] {
        let refused = peer.hello(greeting, WITHIN).await.unwrap().unwrap_err();
        assert_eq!(refused.code, Code::InvalidArgument, "{refused}");
    }
    // An oversized directory entry is dropped, while the valid entries are accepted and propagated.
    let large = DirectoryEntry { version: large, ..entry("large") };
    let greeting = Hello { directory: vec![large, entry("small")], ..hello("guest") };
    peer.hello(greeting, WITHIN).await.unwrap().unwrap();
    for at in 0..3 {
        let known = cluster
            .wait_until("the guest to be known everywhere", async || {
                let known = directory(&cluster, at).await;
                known.iter().any(|entry| entry.node.as_str() == "guest").then_some(known)
            })
            .await;
        let mut names: Vec<&str> = known.iter().map(|entry| entry.node.as_str()).collect();
        names.sort_unstable();
        assert_eq!(names, ["guest", "node-lock-1", "node-lock-2", "node-lock-3", "small"]);
    }
}

/// The directory keeps the entry from a node's latest start, so each start must look newer than the
/// previous one, even if the clock was set back.
#[tokio::test]
async fn a_node_that_moves_while_its_clock_is_set_back_is_discovered() {
    let mut cluster = Cluster::start(3).await;
    let port = cluster.spare_port();
    let moved = (cluster.wait_for_leader().await.at + 1) % 3;
    cluster.node(moved).kill();
    let file = cluster.folder().join("clock");
    std::fs::write(&file, "-3600\n").unwrap();
    let address = format!("127.0.0.1:{port}");
    let node = cluster.node(moved);
    let before = std::mem::replace(&mut node.listen, address.clone());
    node.advertise.clone_from(&address);
    node.environment = clock::environment(&file);
    let lines = std::fs::read_to_string(&node.env_file).unwrap();
    let (_, old) = before.split_once(':').unwrap();
    let lines = lines.replace(&format!("NODE_PORT={old}"), &format!("NODE_PORT={port}"));
    let lines =
        lines.replace(&format!("NODE_ADVERTISE={before}"), &format!("NODE_ADVERTISE={address}"));
    std::fs::write(&node.env_file, lines).unwrap();
    node.spawn();
    let name = node.name.clone();
    for at in (0..3).filter(|at| *at != moved) {
        cluster
            .wait_until("the others to know where the node is now", async || {
                let known = directory(&cluster, at).await;
                let found = known.into_iter().find(|entry| entry.node.as_str() == name)?;
                (found.address == address).then_some(())
            })
            .await;
    }
    // With another node down, the quorum depends on the vote of the moved node.
    let other = (moved + 1) % 3;
    cluster.node(other).kill();
    cluster.wait_for_leader().await;
    let acquire = ["lock", "acquire", "a", "--ttl", "1h", "--timeout", "20s", "-o", "json"];
    cluster.dsctl(&acquire).await.ok();
}

#[tokio::test]
async fn a_node_of_another_cluster_cannot_replace_a_member() {
    let mut cluster = Cluster::start(3).await;
    let away = (cluster.wait_for_leader().await.at + 1) % 3;
    cluster.node(away).kill();
    let (name, port, metrics) = {
        let node = cluster.node(away);
        let port = |address: &str| address.rsplit_once(':').unwrap().1.parse::<u16>().unwrap();
        (node.name.clone(), port(&node.listen), port(&node.metrics))
    };
    // A node with the member's name forms its own cluster, then restarts on the member's port.
    let folder = tempfile::TempDir::new().unwrap();
    let first = cluster.spare_port();
    let mut other = Node::prepare(folder.path(), &name, first, metrics, "PEER_ADDRESSES=\n");
    other.spawn();
    let alone = client_of(vec![other.listen.clone()], "alone");
    cluster
        .wait_until("the other node to lead itself", async || {
            let options = CallOptions { timeout: Duration::from_secs(1), ..CallOptions::default() };
            let answer = alone.admin(AdminRequest::RaftStatus, options).await.ok()?;
            let AdminReply::Raft(status) = answer.result.ok()? else { return None };
            (status.state == "leader").then_some(())
        })
        .await;
    other.kill();
    let mut other = Node::prepare(folder.path(), &name, port, metrics, "PEER_ADDRESSES=\n");
    other.spawn();
    let members = cluster.nodes.iter().filter(|node| node.pid().is_some());
    let members: Vec<&str> = members.map(|node| node.listen.as_str()).collect();
    let members = members.join(",");
    cluster
        .wait_until("the replacement to be refused", async || {
            let run = dsctl::run(&members, &["raft", "replace", &name, "-o", "json"]).await;
            assert_ne!(run.code, 0, "{run}");
            run.stdout.contains("has data of another cluster").then_some(())
        })
        .await;
    let leader = cluster.wait_for_leader().await;
    let views = cluster.raft().await;
    let view = views.get(leader.at).and_then(Option::as_ref).unwrap();
    assert!(view.learners.is_empty() && view.voters.len() == 3 && !view.joint, "{view:?}");
    // The real member rejoins normally.
    other.kill();
    cluster.node(away).spawn();
    cluster.wait_for_convergence().await;
}

/// Sends a heartbeat with term 0. The receiver checks the destination before the term.
async fn send_stale_heartbeat(
    cluster: &Cluster,
    at: usize,
    to: Destination,
) -> Result<RaftReply, CausedFault> {
    send_raft_call(cluster, at, to, append_request(0, None, None, Vec::new(), 0)).await
}

#[tokio::test]
async fn a_raft_call_for_another_node_or_cluster_is_refused() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.wait_for_leader().await;
    let at = (leader.at + 1) % 3;
    let other = (leader.at + 2) % 3;
    let (id, me) = identity(&cluster, at).await;
    let (_, neighbour) = identity(&cluster, other).await;
    let to = Destination { cluster: id, to: me, from: 7 };
    let reply = send_stale_heartbeat(&cluster, at, to).await.unwrap();
    assert!(matches!(reply, RaftReply::HigherVote(_)), "{reply:?}");
    let stranger = ClusterId(id.0 ^ 2);
    for (wrong, says) in [
        (Destination { cluster: stranger, ..to }, "this node belongs to"),
        (Destination { to: neighbour, ..to }, "this node is"),
        (Destination { to: me + 1, ..to }, "this node is"),
    ] {
        let refused = send_stale_heartbeat(&cluster, at, wrong).await.unwrap_err();
        assert_eq!(refused.code, Code::WrongCluster, "{refused}");
        assert!(refused.message.contains(says), "{refused}");
    }
    // A wiped node gets a new Raft id, and must refuse calls for its old id.
    cluster.node(at).kill();
    cluster.node(at).wipe();
    cluster.node(at).spawn();
    cluster
        .wait_until("the wiped node to vote again", async || {
            let leader = cluster.leader().await?;
            let views = cluster.raft().await;
            let view = views.get(leader.at)?.as_ref()?;
            let voters: Vec<RaftId> = view.voters.iter().map(|(_, _, id)| *id).collect();
            (voters.len() == 3 && !voters.contains(&me)).then_some(())
        })
        .await;
    let refused = send_stale_heartbeat(&cluster, at, to).await.unwrap_err();
    assert_eq!(refused.code, Code::WrongCluster, "{refused}");
    assert!(refused.message.contains(&format!("raft call for {me:016x}")), "{refused}");
    let (id, new) = identity(&cluster, at).await;
    send_stale_heartbeat(&cluster, at, Destination { cluster: id, to: new, from: 7 })
        .await
        .unwrap();
}

/// A new node sends its hello to one member only. The others discover it through that member.
#[tokio::test]
async fn requests_can_target_a_node_that_was_discovered_indirectly() {
    let mut cluster = Cluster::start(3).await;
    let [first, second, third] =
        [0, 1, 2].map(|at| cluster.nodes.get(at).map(|node| node.listen.clone()).unwrap());
    let (port, metrics) = (cluster.spare_port(), cluster.spare_port());
    let lines = format!("PEER_ADDRESSES={first}\n");
    let mut guest = Node::prepare(cluster.folder(), "guest", port, metrics, &lines);
    guest.spawn();
    for through in [second, third] {
        cluster
            .wait_until("the guest to be a target everywhere", async || {
                let arguments = ["node", "info", "guest", "-o", "json"];
                let run = dsctl::run(&through, &arguments).await;
                (run.code == 0 && run.stdout.contains(&guest.listen)).then_some(())
            })
            .await;
    }
    let run = dsctl::run(&first, &["node", "info", "nobody", "-o", "json"]).await;
    assert!(run.code != 0 && run.stdout.contains("does not know a node"), "{run}");
}

/// A leader pipelines its appends. Hundreds at once exhaust the scheduling budget of the receiving
/// task, which must still process them in order after it yields.
#[tokio::test]
async fn pipelined_appends_on_one_connection_are_processed_in_order() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_for_leader().await;
    let (id, to) = identity(&cluster, 0).await;
    let to = Destination { cluster: id, to, from: 7 };
    // Kill the other nodes, so that no election interferes.
    cluster.node(1).kill();
    cluster.node(2).kill();
    let view = cluster.raft().await.into_iter().next().flatten().unwrap();
    let mut before = LogId { term: view.term, index: view.last_log_index };
    let connection = connect_as_peer(&cluster.nodes.first().unwrap().listen).await;
    let appends = (0..1_000).map(|_| {
        let next = LogId { term: view.term + 9, index: before.index + 1 };
        let call = RaftCall::Append {
            vote: vote(next.term, true),
            prev: Some(before),
            commit: None,
            entries: vec![Entry { id: next, payload: Payload::Blank }],
            t_ms: 0,
        };
        before = next;
        unconstrained(connection.raft(to, call, WITHIN))
    });
    for (at, reply) in join_all(appends).await.into_iter().enumerate() {
        assert_eq!(reply.unwrap().unwrap(), RaftReply::Appended, "append {at}");
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn forwarding_stops_at_the_hop_limit() {
        let cluster = Cluster::start(3).await;
        let leader = cluster.wait_for_leader().await;
        let follower =
            cluster.nodes.get((leader.at + 1) % 3).map(|node| node.listen.clone()).unwrap();
        let target = cluster.nodes.get(leader.at).map(|node| node.name.clone());
        let id = "stranger".to_owned();
        let version = "0.1.0".to_owned();
        let client_hello = ClientHello { plane: Plane::Forward, id, version, auth: None };
        let node = NodeConnection::open(&net(), &follower, &client_hello, WITHIN).await.unwrap();
        let sessions =
            || LockRequest::Sessions { after: dsync_core::lock::SessionId(0), limit: 10 };
        for hops in [0, HOPS_MAX - 1] {
            let head = RequestHeader {
                request_id: 1,
                hops,
                target: target.clone(),
                ..RequestHeader::default()
            };
            let ping = node.admin(head.clone(), AdminRequest::Ping, WITHIN).await.unwrap();
            assert_eq!(ping.result, Ok(AdminReply::Pong), "{hops} hops");
            assert_eq!(Some(ping.served_by), target, "{hops} hops");
            let head = RequestHeader { target: None, ..head };
            let listed = node.lock(head, sessions(), WITHIN).await.unwrap();
            assert!(listed.result.is_ok(), "{hops} hops: {listed:?}");
        }
        for hops in [HOPS_MAX, u8::MAX] {
            let head = RequestHeader {
                request_id: 1,
                hops,
                target: target.clone(),
                ..RequestHeader::default()
            };
            let ping = node.admin(head, AdminRequest::Ping, WITHIN).await.unwrap();
            let refused = ping.result.unwrap_err();
            assert_eq!(refused.code, Code::Unavailable, "{hops} hops: {refused}");
            assert!(refused.message.contains("the request was forwarded 3 times"), "{refused}");
        }
        // A lock request waits for this node to become the leader itself, up to its own limit of 10 s.
        let head = RequestHeader { request_id: 1, hops: HOPS_MAX, ..RequestHeader::default() };
        let listed = node.lock(head, sessions(), 3 * WITHIN).await.unwrap();
        let refused = listed.result.unwrap_err();
        assert!(refused.message.contains("the request was forwarded 3 times"), "{refused}");
    }

    #[tokio::test]
    async fn raft_calls_with_extreme_numbers_do_not_crash_a_node() {
        let mut cluster = Cluster::start(3).await;
        let acquire = ["lock", "acquire", "kept", "--ttl", "1h", "-o", "json"];
        let held = cluster.dsctl(&acquire).await.ok();
        cluster.wait_for_convergence().await;
        let leader = cluster.wait_for_leader().await;
        for at in 0..3 {
            let (id, to) = identity(&cluster, at).await;
            let to = Destination { cluster: id, to, from: 7 };
            for hostile in invalid_raft_calls(leader.term + 1) {
                let what = format!("{hostile:?}");
                let refused = send_raft_call(&cluster, at, to, hostile).await;
                let refused = refused.expect_err(&what);
                assert_eq!(refused.code, Code::InvalidArgument, "{what}: {refused}");
            }
        }
        let unmoved = cluster.wait_for_leader().await;
        assert_eq!(unmoved, leader, "what is refused changes nothing");
        // Very large but valid terms are accepted, and later elections continue from them.
        let follower = (leader.at + 1) % 3;
        let (id, to) = identity(&cluster, follower).await;
        for term in [u64::MAX / 4, u64::MAX / 2] {
            let to = Destination { cluster: id, to, from: 7 };
            let far = append_request(term, None, None, Vec::new(), 0);
            assert_eq!(
                send_raft_call(&cluster, follower, to, far).await.unwrap(),
                RaftReply::Appended
            );
            let leader = cluster.wait_for_leader().await;
            assert!(leader.term > term, "{leader:?}");
        }
        cluster.dsctl(&["lock", "validate", "kept", "--token", "1"]).await.expect(0);
        for node in &cluster.nodes {
            assert!(!node.logged().contains("panicked at"), "{} panicked", node.name);
        }
        cluster.kill_all();
        cluster.spawn_all().await;
        cluster.wait_for_leader().await;
        let show = cluster.dsctl(&["lock", "show", "kept", "-o", "json"]).await.ok();
        assert_eq!(show.pointer("/holders/0/token"), held.get("token"), "{show:#}");
    }
}
