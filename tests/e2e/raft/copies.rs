//! A copy of a member's data, as on a cloned machine, must not disturb that member.

use std::process::Command;

use dsync_harness::process::node::Node;
use dsync_harness::process::{Cluster, machines};
use rustix::process::Signal;

use super::growing::LONG;
use crate::security::cluster_tokens::enable_cluster_secret;

const ORIGINAL: usize = 2;
const COPY: usize = 3;

/// Starts three members. Then stops the last one, and prepares a copy of it at another address.
async fn copy_a_stopped_member() -> Cluster {
    let mut cluster = machines::start(3, &enable_cluster_secret()).await;
    machines::put(&cluster, "before").await;
    cluster.node(ORIGINAL).signal(Signal::TERM);
    assert_eq!(cluster.node(ORIGINAL).exit_code(LONG).await, 0);
    let settings = std::fs::read_to_string(&cluster.nodes[ORIGINAL].env_file).unwrap();
    let (_, shared) = settings.split_once("JOIN=").unwrap();
    let (port, metrics) = (cluster.spare_port(), cluster.spare_port());
    let mut copy =
        Node::prepare(cluster.folder(), "copy", port, metrics, &format!("JOIN={shared}"));
    copy.edit_env_file("NODE_ID=copy", "NODE_ID=m3");
    copy.has_all_roles = true;
    let folders = [&cluster.nodes[ORIGINAL].data_dir, &copy.data_dir];
    assert!(Command::new("cp").arg("-a").args(folders).status().unwrap().success());
    cluster.nodes.push(copy);
    cluster
}

/// Checks that the original takes part in every role: without it, there would be no majority.
async fn assert_original_serves(cluster: &mut Cluster) {
    cluster.node(0).kill();
    machines::put(cluster, "after").await;
    assert_eq!(machines::has(cluster, "before").await, [true; 3]);
    assert!(cluster.node(ORIGINAL).is_running(), "{}", cluster.node(ORIGINAL).tail(5));
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_copy_that_has_missed_the_original_at_its_start_stops_alone() {
        let mut cluster = copy_a_stopped_member().await;
        // While the others are down, neither the copy nor the original can get ahead.
        cluster.kill_all();
        cluster.node(COPY).spawn();
        cluster.nodes[COPY].wait_until_logged("listening").await;
        // If the copy won the first election, the original would be the one that is behind.
        cluster.node(COPY).signal(Signal::STOP);
        for at in [ORIGINAL, 0, 1] {
            cluster.node(at).spawn();
        }
        let copy = cluster.nodes.pop().unwrap();
        machines::wait_until_all_roles_serve(&cluster).await;
        machines::put(&cluster, "both").await;
        cluster.nodes.push(copy);
        cluster.node(COPY).signal(Signal::CONT);
        assert_eq!(cluster.node(COPY).exit_code(LONG).await, 70);
        assert_original_serves(&mut cluster).await;
    }

    #[tokio::test]
    async fn a_copy_refuses_to_start_while_the_original_runs() {
        let mut cluster = copy_a_stopped_member().await;
        cluster.node(ORIGINAL).spawn();
        machines::wait_until_all_roles_serve(&cluster).await;
        let original = format!("m3, which is running at {}", cluster.nodes[ORIGINAL].listen);
        // A service manager tries again.
        for _ in 0..2 {
            cluster.node(COPY).spawn();
            assert_eq!(cluster.node(COPY).exit_code(LONG).await, 78);
            assert!(
                cluster.node(COPY).tail(3).contains(&original),
                "{}",
                cluster.node(COPY).tail(3)
            );
        }
        assert_original_serves(&mut cluster).await;
    }

    #[tokio::test]
    async fn a_copy_replaces_an_original_that_has_stopped() {
        let mut cluster = copy_a_stopped_member().await;
        cluster.node(COPY).spawn();
        cluster.node(0).kill();
        machines::put(&cluster, "after").await;
        assert_eq!(machines::has(&cluster, "before").await, [true; 3]);
    }
}
