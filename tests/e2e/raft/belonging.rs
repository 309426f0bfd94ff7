//! Which nodes belong to a cluster and receive its requests: explicit `cluster init`, stray
//! clusters, nodes waiting to be added, and duplicate names.

use std::time::Duration;

use dsync::CallOptions;
use dsync::api::LockRequest;
use dsync_core::node::Role;
use dsync_harness::process::cluster::client_of;
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::node::Node;
use dsync_harness::process::{Cluster, Plan, dsctl};
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use super::growing::{
    EXIT_REMOVED, LONG, assert_lock_still_held, change_members, spawn_and_add, wait_for_voters,
};

const WAITING_TO_BE_ADDED: &str = "waits for `dsctl cluster add";
const ACQUIRE_KEPT_LOCK: [&str; 7] = ["lock", "acquire", "kept", "--ttl", "1h", "--timeout", "30s"];

fn addresses(cluster: &Cluster, places: &[usize]) -> String {
    places.iter().map(|at| cluster.nodes[*at].advertise.as_str()).collect::<Vec<_>>().join(",")
}

/// Prepares an additional node outside the cluster, without starting it.
fn prepare_extra_node(cluster: &mut Cluster, name: &str, lines: &str) -> Node {
    let (port, metrics) = (cluster.spare_port(), cluster.spare_port());
    let folder = cluster.folder().join(port.to_string());
    std::fs::create_dir(&folder).unwrap();
    Node::prepare(&folder, name, port, metrics, lines)
}

/// Starts a queue node that lists the lock nodes at `places`. All lock nodes list the queue node
/// after their next restart.
async fn start_queue_node(cluster: &mut Cluster, places: &[usize]) -> Node {
    let lines = format!("STORE=raft\nCLUSTER_ADDRESSES={}\n", addresses(cluster, places));
    let mut queue = prepare_extra_node(cluster, "node-queue-1", &lines);
    queue.role = Role::Queue;
    queue.spawn();
    for node in &cluster.nodes {
        node.edit_env_file(
            "NODE_ADVERTISE=",
            &format!("CLUSTER_ADDRESSES={}\nNODE_ADVERTISE=", queue.listen),
        );
    }
    queue.wait_until_logged("leader elected").await;
    dsctl::run(&queue.listen, &ACQUIRE_KEPT_LOCK).await.expect(0);
    queue
}

async fn wait_until_serving(cluster: &Cluster, node: &Node) {
    let served =
        async || (dsctl::run(&node.listen, &["lock", "list"]).await.code == 0).then_some(());
    cluster.wait_until("it to serve", served).await;
}

async fn restart(node: &mut Node) {
    node.signal(Signal::TERM);
    assert_eq!(node.exit_code(LONG).await, 0);
    node.spawn();
}

async fn remove(cluster: &mut Cluster, places: &[usize]) {
    change_members(cluster, "remove", places, "40s").await.ok();
    for at in places {
        assert_eq!(cluster.node(*at).exit_code(LONG).await, EXIT_REMOVED);
    }
}

/// Waits until the doctor reports the finding `id`.
async fn wait_for_finding(cluster: &Cluster, endpoints: &str, id: &str) -> Diagnosis {
    let found = async || {
        Some(Diagnosis::of(endpoints).await)
            .filter(|it| it.findings().iter().any(|(its, ..)| its == id))
    };
    cluster.wait_until(&format!("the doctor to find {id}"), found).await
}

fn failed_check_ids(found: &Diagnosis) -> Vec<String> {
    found
        .findings()
        .into_iter()
        .filter(|(_, status, _)| status == "fail")
        .map(|(id, ..)| id)
        .collect()
}

#[tokio::test]
async fn a_cluster_switched_to_join_still_replaces_a_wiped_node() {
    let mut cluster = Cluster::start(3).await;
    cluster.dsctl(&ACQUIRE_KEPT_LOCK).await.expect(0);
    let join = format!("JOIN={}", addresses(&cluster, &[0, 1, 2]));
    for at in 0..3 {
        cluster.nodes[at].replace_peers(&join);
        restart(cluster.node(at)).await;
        cluster.wait_for_convergence().await;
        assert_eq!(failed_check_ids(&Diagnosis::of(&cluster.endpoints()).await), [""; 0]);
    }
    let old = cluster.raft_id(1).await;
    cluster.node(1).kill();
    cluster.node(1).wipe();
    cluster.node(1).spawn();
    cluster.wait_for_rejoin("node-lock-2", old).await;
    assert_lock_still_held(&cluster.nodes[1].listen).await;
}

#[tokio::test]
async fn other_roles_do_not_report_a_removed_voter_as_down() {
    let mut cluster = Cluster::start(4).await;
    let queue = start_queue_node(&mut cluster, &[1]).await;
    remove(&mut cluster, &[0]).await;
    assert!(cluster.nodes[0].tail(3).contains(&cluster.nodes[1].listen), "it names the members");
    dsctl::run(&queue.listen, &["cluster", "wait", "--for", "all-up", "--timeout", "30s"])
        .await
        .expect(0);
}

/// Starts three voters, a queue node, and two nodes that wait to be added.
async fn start_with_waiting_nodes() -> (Cluster, Node, [Node; 2]) {
    let mut cluster = Cluster::start(3).await;
    let queue = start_queue_node(&mut cluster, &[0, 1, 2]).await;
    let lines = format!(
        "PEER_ADDRESSES={}\nCLUSTER_ADDRESSES={}\n",
        addresses(&cluster, &[0, 1, 2]),
        queue.listen
    );
    let mut newcomers =
        ["new-1", "new-2"].map(|name| prepare_extra_node(&mut cluster, name, &lines));
    for node in &mut newcomers {
        node.spawn();
        node.wait_until_logged(WAITING_TO_BE_ADDED).await;
    }
    (cluster, queue, newcomers)
}

#[tokio::test]
async fn nodes_that_wait_to_be_added_need_not_list_each_other() {
    let (cluster, _queue, newcomers) = start_with_waiting_nodes().await;
    let endpoints =
        format!("{},{},{}", cluster.endpoints(), newcomers[0].listen, newcomers[1].listen);
    let found = Diagnosis::of(&endpoints).await;
    assert!(found.findings().iter().all(|(id, ..)| id != "DS-NET-004"), "{}", found.run);
}

#[tokio::test]
async fn nodes_that_wait_to_be_added_get_no_request() {
    let (_cluster, queue, _newcomers) = start_with_waiting_nodes().await;
    let client = client_of(vec![queue.listen.clone()], "lister").fail_fast();
    for _ in 0..40 {
        let list =
            LockRequest::List { prefix: String::new(), waiting: false, after: None, limit: 1 };
        let answer = client.lock(list, CallOptions::default()).await.unwrap();
        assert!(answer.result.is_ok() && answer.served_by.starts_with("node-lock-"), "{answer:?}");
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn doctor_advises_deleting_a_removed_node_from_address_lists() {
    let mut cluster = Cluster::start(4).await;
    let queue = start_queue_node(&mut cluster, &[0, 1, 2, 3]).await;
    remove(&mut cluster, &[0]).await;
    cluster.node(0).spawn();
    assert_eq!(cluster.node(0).exit_code(LONG).await, EXIT_REMOVED);
    let found =
        Diagnosis::of(&format!("{},{}", queue.listen, addresses(&cluster, &[1, 2, 3]))).await;
    let fix =
        format!("remove {} from CLUSTER_ADDRESSES of node-queue-1", cluster.nodes[0].advertise);
    assert!(found.run.expect(0).stdout.contains(&fix), "{}", found.run);
}

mod long {
    use super::*;

    #[tokio::test]
    async fn nodes_with_join_form_one_cluster_on_init_and_never_a_second() {
        let mut cluster = Cluster::prepare(Plan { size: 6, ..Plan::default() });
        let join = format!("JOIN={}", addresses(&cluster, &[0, 1, 2]));
        cluster.nodes.iter().for_each(|node| node.replace_peers(&join));
        for at in [0, 1, 3] {
            cluster.node(at).spawn();
            cluster.nodes[at].wait_until_logged("dsctl cluster init").await;
        }
        let refused = cluster.dsctl(&["cluster", "init", "--timeout", "2s"]).await;
        assert!(refused.expect(69).stderr.contains(&cluster.nodes[2].advertise), "{refused}");
        cluster.node(2).spawn();
        cluster.nodes[2].wait_until_logged("dsctl cluster init").await;
        let found = Diagnosis::of(&addresses(&cluster, &[0, 1, 2])).await;
        assert!(
            found.document["root_cause"]["fix"].to_string().contains("dsctl cluster init"),
            "{}",
            found.run
        );

        // Send `cluster init` to a node that is not listed in `JOIN`.
        dsctl::run(&cluster.nodes[3].listen, &["cluster", "init"]).await.expect(0);
        cluster.dsctl(&ACQUIRE_KEPT_LOCK).await.expect(0);
        cluster.dsctl(&["cluster", "init"]).await.expect(73);
        wait_for_voters(&cluster, &[0, 1, 2]).await;
        cluster.nodes[3].wait_until_logged(WAITING_TO_BE_ADDED).await;
        cluster.spawn_all().await;
        change_members(&cluster, "add", &[3, 4, 5], "40s").await.ok();
        remove(&mut cluster, &[0, 1, 2]).await;
        let found = Diagnosis::of(&addresses(&cluster, &[3, 4, 5])).await;
        found.expect_healthy();

        // None of the addresses in this node's `JOIN` list has a running node any more.
        let port = cluster.spare_port();
        let old = cluster.raft_id(5).await;
        cluster.node(5).kill();
        cluster.node(5).wipe();
        cluster.node(5).move_to(port);
        cluster.node(5).spawn();
        let add = ["cluster", "add", &cluster.nodes[5].listen];
        cluster
            .wait_until("it to be admitted", async || {
                (cluster.dsctl(&add).await.code == 0).then_some(())
            })
            .await;
        assert_ne!(cluster.raft_id(5).await, old);

        for at in 0..3 {
            cluster.node(at).wipe();
            cluster.node(at).spawn();
        }
        // Run `cluster init` immediately after the start, as a script would.
        let init = async || {
            Some(dsctl::run(&cluster.nodes[0].listen, &["cluster", "init"]).await)
                .filter(|run| run.code != 69)
        };
        cluster.wait_until("an answer", init).await.expect(73);
        change_members(&cluster, "add", &[0], "40s").await.ok();
        assert_lock_still_held(&cluster.nodes[0].listen).await;
    }

    #[tokio::test]
    async fn a_removed_node_that_forms_its_own_cluster_is_ignored_and_reported() {
        let mut cluster = Cluster::start_alone(Plan { size: 4, ..Plan::default() }).await;
        spawn_and_add(&mut cluster, &[1, 2, 3]).await;
        let mut queue = start_queue_node(&mut cluster, &[1, 2, 3]).await;
        remove(&mut cluster, &[0]).await;
        let members = addresses(&cluster, &[1, 2, 3]);
        for at in 1..4 {
            cluster.nodes[at].set_peer_addresses(&[&members]);
            restart(cluster.node(at)).await;
            cluster.wait_for_convergence().await;
        }
        queue.kill();
        cluster.node(0).wipe();
        let join = format!("JOIN={}", cluster.nodes[0].advertise);
        cluster.node(0).edit_env_file(&join, "PEER_ADDRESSES=");
        cluster.node(0).spawn();
        wait_until_serving(&cluster, &cluster.nodes[0]).await;
        queue.spawn();
        wait_until_serving(&cluster, &queue).await;
        let status = async || {
            assert_lock_still_held(&queue.listen).await;
            Some(dsctl::run(&queue.listen, &["cluster", "status"]).await)
                .filter(|run| run.code == 1)
        };
        let status = cluster.wait_until("the status to fail", status).await;
        assert!(status.stdout.contains("more than one cluster of lock nodes"), "{status}");
        for _ in 0..40 {
            assert_lock_still_held(&queue.listen).await;
        }
        let found = wait_for_finding(&cluster, &members, "DS-NET-008").await;
        assert!(found.run.expect(1).stdout.contains("node-lock-1"), "{}", found.run);
        dsctl::run(&queue.listen, &["cluster", "accept"]).await.expect(73);

        // A new node discovers both lock clusters, and forwards to neither.
        let lines = format!(
            "STORE=raft\nCLUSTER_ADDRESSES={}\nJOIN={}\n",
            cluster.nodes[0].listen, queue.listen
        );
        let mut new = prepare_extra_node(&mut cluster, "node-queue-2", &lines);
        new.role = Role::Queue;
        new.spawn();
        new.wait_until_logged(WAITING_TO_BE_ADDED).await;
        dsctl::run(&new.listen, &["lock", "acquire", "kept", "--timeout", "2s"]).await.expect(69);
    }

    #[tokio::test]
    async fn a_duplicate_of_a_running_voter_replaces_it_only_with_raft_replace() {
        let mut cluster = Cluster::start(3).await;
        let real = cluster.wait_for_leader().await.at;
        let name = cluster.nodes[real].name.clone();
        let id = cluster.raft_id(real).await;
        let others = addresses(&cluster, &[(real + 1) % 3, (real + 2) % 3]);
        let mut copy =
            prepare_extra_node(&mut cluster, &name, &format!("PEER_ADDRESSES={others}\n"));
        copy.spawn();
        wait_for_finding(&cluster, &cluster.endpoints(), "DS-NET-006").await;
        drop(
            timeout(
                LONG / 4,
                cluster.nodes[real].wait_until_logged("same NODE_ID as a running voter"),
            )
            .await,
        );
        dsctl::run(&others, &["cluster", "members"]).await.expect(0);
        let has_its_seat = async |cluster: &Cluster| {
            let leader = cluster.wait_for_leader().await.at;
            cluster.raft().await[leader].as_ref().unwrap().voters.iter().any(|(.., its)| *its == id)
        };
        cluster.node(real).kill();
        sleep(Duration::from_secs(8)).await;
        assert!(has_its_seat(&cluster).await);
        dsctl::run(&others, &["raft", "replace", &name, "--timeout", "30s"]).await.expect(0);
        assert!(!has_its_seat(&cluster).await);
    }

    #[tokio::test]
    async fn a_node_that_was_down_while_all_voters_changed_finds_the_new_ones() {
        let mut cluster = Cluster::start_alone(Plan { size: 2, ..Plan::default() }).await;
        let [mut stays, mut away] = [
            start_queue_node(&mut cluster, &[0]).await,
            prepare_extra_node(&mut cluster, "node-queue-2", "STORE=raft\n"),
        ];
        away.edit_env_file("STORE=", &format!("JOIN={}\nSTORE=", stays.listen));
        away.role = Role::Queue;
        away.spawn();
        wait_until_serving(&cluster, &away).await;
        away.kill();
        spawn_and_add(&mut cluster, &[1]).await;
        remove(&mut cluster, &[0]).await;
        wait_until_serving(&cluster, &stays).await;
        away.spawn();
        wait_until_serving(&cluster, &away).await;
        stays.kill();
        assert_lock_still_held(&away.listen).await;
    }

    #[tokio::test]
    async fn other_roles_use_a_replacement_cluster_only_after_cluster_accept() {
        let mut cluster = Cluster::start(1).await;
        let mut queue = start_queue_node(&mut cluster, &[0]).await;
        cluster.node(0).kill();
        cluster.node(0).wipe();
        cluster.node(0).spawn();
        cluster.wait_for_leader().await;
        wait_for_finding(&cluster, &queue.listen, "DS-NET-008").await;
        let refused =
            dsctl::run(&queue.listen, &["lock", "acquire", "kept", "--timeout", "1s"]).await;
        assert!(
            refused.expect(69).stderr.contains("dsctl cluster accept --role lock"),
            "{refused}"
        );
        cluster.dsctl(&["cluster", "accept", "--role", "lock"]).await.expect(0);
        dsctl::run(&queue.listen, &ACQUIRE_KEPT_LOCK).await.expect(0);
        queue.kill();
        queue.spawn();
        wait_until_serving(&cluster, &queue).await;
        assert_lock_still_held(&queue.listen).await;
    }
}
