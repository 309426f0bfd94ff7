//! The programs report their version. A node stops at a log entry from a later version, while the
//! other nodes keep running.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use dsync::PeerConnection;
use dsync::peer::{Destination, Entry, LogId, Payload, RaftCall, RaftReply, Vote};
use dsync::preamble::{ClientHello, Plane};
use dsync_harness::process::{Cluster, binaries, dsctl, net};

async fn version_of(program: &Path) -> String {
    let mut command = Command::new(program);
    command.arg("--version");
    let run = dsctl::run_command(command).await;
    run.expect(0).stdout.split_whitespace().last().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn nodes_report_the_same_version_as_dsctl() {
    let version = version_of(&binaries::dsd()).await;
    assert_eq!(version_of(&binaries::dsctl()).await, version);
    let cluster = Cluster::start(3).await;
    for verb in ["status", "upgrade"] {
        let of_all = async || {
            let run = cluster.dsctl(&["cluster", verb]).await;
            (run.stdout.matches(&version).count() == 3).then_some(())
        };
        cluster.wait_until(&format!("{version} thrice in cluster {verb}"), of_all).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_entry_from_a_later_version_makes_only_that_node_exit_70() {
    let mut cluster = Cluster::start(3).await;
    cluster.dsctl(&["lock", "acquire", "kept", "--ttl", "1h", "-o", "json"]).await.ok();
    cluster.wait_for_convergence().await;
    let leader = cluster.wait_for_leader().await;
    let old = (leader.at + 1) % 3;
    let id = cluster.raft_id(old).await;
    let name = cluster.node(old).name.clone();
    let views = cluster.raft().await;
    let view = views.into_iter().nth(leader.at).flatten();
    let view = view.unwrap_or_else(|| panic!("the leader does not answer"));
    let cluster_id = view.cluster.unwrap_or_else(|| panic!("no cluster id: {view:?}"));

    // Act as a leader of a later version, which sends a kind of entry that this version does not
    // know.
    let prev = LogId { term: view.term, index: view.last_log_index };
    let next = LogId { index: prev.index + 1, ..prev };
    let payload = Payload::Normal { t_ms: 0, nonce: 0, data: Bytes::from_static(&[99, 1, 2]) };
    let call = RaftCall::Append {
        vote: Vote { term: view.term, node: Some(view.id), committed: true },
        prev: Some(prev),
        commit: Some(next),
        entries: vec![Entry { id: next, payload }],
        t_ms: 0,
    };
    let hello =
        ClientHello { plane: Plane::Peer, id: view.node, version: "9".to_owned(), auth: None };
    let address = cluster.node(old).listen.clone();
    let within = Duration::from_secs(5);
    let open = PeerConnection::open(&net(), &address, &hello, within).await;
    let open = open.unwrap_or_else(|error| panic!("{address}: {error}"));
    let to = Destination { cluster: cluster_id, to: id, from: view.id };
    // The node may stop before it replies.
    if let Ok(Ok(reply)) = open.raft(to, call, within).await {
        assert_eq!(reply, RaftReply::Appended);
    }
    let node = cluster.node(old);
    assert_eq!(node.exit_code(Duration::from_secs(30)).await, 70, "{}", node.tail(20));
    let said = node.logged();
    let what = format!("this version of dsd cannot read log entry {}", next.index);
    assert!(said.contains(&format!("this node has failed: {what}")), "{said}");
    assert!(said.contains("Run that version") && !said.contains("panicked at"), "{said}");
    cluster.dsctl(&["lock", "acquire", "on", "--timeout", "20s", "-o", "json"]).await.ok();

    // The node cannot restart while the entry is in its log, but it rejoins after its data is
    // wiped.
    let before = said.len();
    let node = cluster.node(old);
    node.spawn();
    assert_eq!(node.exit_code(Duration::from_secs(30)).await, 70, "{}", node.tail(20));
    let said = node.logged();
    assert!(said.get(before..).is_some_and(|new| new.contains(&what)), "{said}");
    node.wipe();
    node.spawn();
    cluster.wait_for_rejoin(&name, id).await;
    cluster.wait_for_convergence().await;
}
