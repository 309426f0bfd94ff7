//! Data of formats 1 to 6 is raised to the oldest served format as soon as a majority runs this
//! version, and is not served before.

use dsync::net::{Network as _, TcpNetwork};
use dsync_core::compat::format::Format;
use dsync_core::node::Role;
use dsync_harness::process::web::ask;
use dsync_harness::released::data::Opened;
use dsync_harness::released::releases;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;

async fn prepare(commit: &str) -> Opened {
    let release = releases().into_iter().find(|folder| folder.ends_with(commit)).unwrap();
    Opened::prepare(&release, Role::Lock, false).await
}

/// Answers handshakes at `address` as version 0.1.4 does. Nothing else is ever sent to such a node.
async fn answer_as_old_node(name: String, address: String) {
    let listener = TcpNetwork.listen(&address).await.unwrap();
    let line =
        format!("DSYNC/1 OK id={name} role=lock cluster=- proto=1..1 ver=0.1.4 format=6\r\n");
    loop {
        let (mut stream, _) = listener.accept().await.unwrap();
        drop(stream.read(&mut [0; 512]).await);
        drop(stream.write_all(line.as_bytes()).await);
    }
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_new_node_among_old_ones_serves_nothing_and_names_them() {
        let mut nodes = prepare("25d4ce4").await;
        let cluster = &mut nodes.cluster;
        let mut old = JoinSet::new();
        for node in &cluster.nodes[1..] {
            old.spawn(answer_as_old_node(node.name.clone(), node.listen.clone()));
        }
        cluster.node(0).spawn();
        let fix = format!(
            "upgrade the nodes at {}, {}",
            cluster.nodes[1].listen, cluster.nodes[2].listen
        );
        cluster.nodes[0].wait_until_logged(&fix).await;

        let refused = cluster.dsctl(&["lock", "show", "config", "--timeout", "3s"]).await;
        assert!(refused.expect(69).stderr.contains(&fix), "{refused}");
        let says_why = async || {
            let ready = ask(&cluster.nodes[0].metrics, "GET /readyz", b"").await;
            assert_eq!(ready.status, 503);
            ready.text().contains(&fix).then_some(())
        };
        cluster.wait_until("the probe to give the reason", says_why).await;
        let report = cluster.dsctl(&["doctor", "cluster", "health", "-o", "json"]).await.json();
        let advice = report["root_cause"]["fix"].as_str().unwrap_or_default();
        assert!(advice.starts_with("upgrade every node that runs the older version"), "{report:#}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_majority_raises_the_format_and_each_node_takes_a_snapshot() {
        for commit in ["af809c8", "25d4ce4"] {
            let mut nodes = prepare(commit).await;
            nodes.cluster.node(0).spawn();
            nodes.cluster.node(1).spawn();
            nodes.cluster.wait_for_leader().await;
            let shown = nodes.dsctl_json(&["lock", "show", "config", "--timeout", "30s"]).await;
            assert_eq!(shown["holders"][0]["token"], nodes.facts["locks"]["config"], "{shown:#}");
            let upgrade = nodes.dsctl_json(&["cluster", "upgrade"]).await;
            assert_eq!(upgrade["items"][0]["format"], Format::OLDEST_SERVED.0, "{upgrade:#}");

            nodes.cluster.node(2).spawn();
            nodes.cluster.wait_for_convergence().await;
            for node in &nodes.cluster.nodes {
                node.wait_until_logged("the data is upgraded").await;
            }
            // With a snapshot in the new format, a start replays no old entry.
            let is_covered = async || {
                let all = nodes.cluster.raft().await.into_iter().collect::<Option<Vec<_>>>()?;
                all.iter().all(|node| node.snapshot > 0).then_some(())
            };
            nodes.cluster.wait_until("a snapshot on every node", is_covered).await;
            nodes.restart().await;
            for node in &nodes.cluster.nodes {
                let log = node.logged();
                assert_eq!(log.matches("the data is upgraded").count(), 1, "{log}");
            }
        }
    }
}
