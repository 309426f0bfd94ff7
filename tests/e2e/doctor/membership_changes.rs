//! Tests what an operator is told when nodes start without their data, move, or leave for good.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use dsync_core::node::Role;
use dsync_harness::process::{Cluster, Node, Plan, Redis, RedisPlan, binaries, dsctl};
use rustix::process::Signal;

/// A node process that was started in a given working directory. Dropping this kills it.
struct Started(Child);

impl Started {
    fn spawn_in_folder(node: &Node, folder: &Path) -> Self {
        let log = std::fs::File::create(&node.log).unwrap();
        let mut command = Command::new(binaries::dsd());
        command.args(["--node-type", "lock", "--data-dir", &node.name, "--env-file"]);
        command.arg(&node.env_file).current_dir(folder).env_clear().stdin(Stdio::null());
        Self(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[tokio::test]
async fn nodes_started_in_another_directory_report_their_new_data_dir() {
    let cluster = Cluster::prepare(Plan::default());
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [first, second] = folders.each_ref().map(|folder| folder.path().canonicalize().unwrap());
    let dir =
        |folder: &Path, node: &Node| format!("DATA_DIR {}", folder.join(&node.name).display());
    let is_new = |folder: &Path, node: &Node| format!("{} is new", dir(folder, node));
    let running: Vec<_> =
        cluster.nodes.iter().map(|node| Started::spawn_in_folder(node, &first)).collect();
    cluster.dsctl(&["cluster", "wait", "--for", "all-up", "--timeout", "30s"]).await.expect(0);
    let forms =
        |node: &Node| node.logged().contains(&format!("new and empty, in {}", dir(&first, node)));
    assert!(cluster.nodes.iter().any(forms));
    assert!(cluster.nodes.iter().all(|node| node.logged().contains(&is_new(&first, node))));
    drop(running);

    let places = cluster.nodes.iter().zip([&first, &second, &second]);
    let _running: Vec<_> =
        places.map(|(node, folder)| Started::spawn_in_folder(node, folder)).collect();
    let (kept, moved) = cluster.nodes.split_first().unwrap();
    let is_told = async || {
        let said = cluster.dsctl(&["doctor", "cluster", "health", "-o", "json"]).await.stdout;
        let names = |node| said.contains(&is_new(&second, node));
        (said.contains("DS-RAFT-013") && moved.iter().all(names)).then_some(())
    };
    cluster.wait_until("the doctor to name both folders", is_told).await;
    assert!(!kept.logged().contains(" is new"), "{}", kept.logged());
}

#[tokio::test]
async fn a_moved_member_is_diagnosed_as_outdated_peer_lists() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_for_convergence().await;
    let old = cluster.nodes[2].listen.clone();
    let port = cluster.spare_port();
    cluster.node(2).kill();
    cluster.node(2).move_to(port);
    cluster.node(2).spawn();
    let fix =
        format!("replace {old} with {} in PEER_ADDRESSES of node-lock-1", cluster.nodes[2].listen);
    let files =
        cluster.nodes.iter().flat_map(|node| ["--env-file", node.env_file.to_str().unwrap()]);
    let doctor: Vec<_> =
        ["doctor", "cluster", "health", "-o", "json"].into_iter().chain(files).collect();
    let advice =
        async || Some(cluster.dsctl(&doctor).await.stdout).filter(|said| said.contains(&fix));
    let said = cluster.wait_until("the doctor to name the outdated lists", advice).await;
    assert!(!said.contains("two nodes have the NODE_ID"), "{said}");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn cluster_wait_notices_a_dead_voter_even_if_another_role_answers_first() {
        let queue = Plan {
            size: 1,
            role: Some(Role::Queue),
            lines: "STORE=raft".into(),
            ..Plan::default()
        };
        let (queues, mut locks) = tokio::join!(Cluster::start_plan(queue), Cluster::start(3));
        let wait = async |endpoints: String, time| {
            dsctl::run(&endpoints, &["cluster", "wait", "--for", "all-up", "--timeout", time]).await
        };
        let all = format!("{},{}", queues.endpoints(), locks.endpoints());
        let few = format!("{},{}", queues.endpoints(), locks.nodes[0].listen);
        for endpoints in [&all, &few] {
            let said = wait(endpoints.clone(), "30s").await;
            assert!(said.expect(0).stdout.contains("4 of 4"), "{said}");
        }
        locks.node(1).kill();
        // Repeat, because the endpoint that is asked for the node directory is chosen at random.
        for endpoints in [&all, &few].repeat(4) {
            wait(endpoints.clone(), "500ms").await.expect(75);
        }
        // No reachable node knows of the node that is down.
        let down = &locks.nodes[1].listen;
        let said = wait(format!("{},{down}", queues.endpoints()), "30s").await;
        assert!(
            said.expect(0).stdout.contains(&format!("nothing has answered yet at {down}")),
            "{said}"
        );
    }

    #[tokio::test]
    async fn cluster_wait_ignores_an_unlisted_node_that_stopped_gracefully() {
        let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
        let mut cluster = Cluster::start_plan(Plan { size: 1, ..Plan::default() }).await;
        let port = redis.port();
        let lines = format!(
            "REDIS_HOST=127.0.0.1\nREDIS_PORT={port}\nCLUSTER_ADDRESSES={}\n",
            cluster.endpoints()
        );
        let [_stays, mut stops, mut dies] = ["stays", "stops", "dies"].map(|name| {
            let (port, metrics) = (cluster.spare_port(), cluster.spare_port());
            let mut node = Node::prepare(cluster.folder(), name, port, metrics, &lines);
            node.role = Role::Queue;
            node.spawn();
            node
        });
        let wait = async |goal, time| {
            cluster.dsctl(&["cluster", "wait", "--for", goal, "--timeout", time]).await
        };
        wait("nodes=4", "30s").await.expect(0);
        stops.signal(Signal::TERM);
        assert_eq!(stops.exit_code(std::time::Duration::from_secs(30)).await, 0);
        // A node that had left without notice would be waited for during a whole minute.
        let left = wait("all-up", "20s").await;
        assert!(left.expect(0).stdout.contains("3 of 3"), "{left:?}");
        stops.spawn();
        wait("nodes=4", "30s").await.expect(0);

        // A frozen node uses up the whole timeout of a check, so the overall timeout interrupts the
        // last check.
        dies.signal(Signal::STOP);
        for time in ["1400ms", "2600ms"] {
            let said = wait("all-up", time).await;
            assert!(said.expect(75).stderr.contains("3 of 4 nodes serve; dies:"), "{said:?}");
        }
        dies.kill();
    }
}
