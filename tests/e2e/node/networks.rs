//! Network faults: dropped packets, failing new connections, and slow or unavailable DNS servers.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dsync::CallOptions;
use dsync::api::AdminRequest;
use dsync_core::node::Role;
use dsync_harness::process::cluster::client_of;
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::namespace::{Answers, NameServer, Namespace};
use dsync_harness::process::node::Node;
use dsync_harness::process::proxy::Rule;
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan, dsctl, web};
use dsync_harness::source::root;
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

/// Timeout for recovery: generous for a busy machine, but shorter than TCP takes to give up on a
/// connection. The simulation checks the real bound of five seconds.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(18);

/// Retries a write at `node` until it succeeds.
async fn wait_until_serving(node: &Node) {
    static LOCKS: AtomicU32 = AtomicU32::new(0);
    let served = async {
        loop {
            let lock = format!("l{}", LOCKS.fetch_add(1, Ordering::Relaxed));
            let arguments: &[&str] = match node.role {
                Role::Lock => &["lock", "acquire", &lock, "--ttl", "1h"],
                Role::Queue => &["queue", "push", "q", "x"],
                Role::Cache => &["cache", "set", &lock, "v"],
            };
            if dsctl::run(&node.listen, arguments).await.code == 0 {
                return;
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    assert!(timeout(RECOVERY_TIMEOUT, served).await.is_ok(), "{} does not serve", node.name);
}

async fn wait_until_others_serve(cluster: &Cluster, but: usize) {
    let others = cluster.nodes.iter().enumerate().filter(|(at, _)| *at != but);
    join_all(others.map(|(_, node)| wait_until_serving(node))).await;
}

async fn wait_until_all_serve(cluster: &Cluster) {
    join_all(cluster.nodes.iter().map(wait_until_serving)).await;
}

/// Waits until the doctor reports the check `id` as the root cause.
async fn wait_for_root_cause(cluster: &Cluster, id: &str) -> Diagnosis {
    let until = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        let diagnosis = Diagnosis::of(&cluster.endpoints()).await;
        if diagnosis.root_cause().0 == id {
            return diagnosis;
        }
        assert!(Instant::now() < until, "the doctor does not find {id}: {}", diagnosis.run);
    }
}

#[tokio::test]
async fn a_dead_leader_is_not_logged_as_a_one_way_link_failure() {
    let mut cluster = Cluster::start(3).await;
    for _ in 0..2 {
        wait_until_all_serve(&cluster).await;
        let leader = cluster.wait_for_leader().await.at;
        cluster.node(leader).kill();
        wait_until_others_serve(&cluster, leader).await;
        cluster.node(leader).spawn();
    }
    for node in &cluster.nodes {
        assert!(!node.logged().contains("still reaches this node"), "{}", node.name);
    }
}

fn host(at: usize) -> String {
    format!("n{at}.dsync.test")
}

/// Starts three lock nodes that address each other by DNS names, with `dot` appended to each name.
async fn start_with_dns_names(names: &NameServer, dot: &str) -> Cluster {
    let mut cluster = Cluster::prepare(Plan::default());
    let listen: Vec<String> = cluster.nodes.iter().map(|node| node.listen.clone()).collect();
    for (at, address) in listen.iter().enumerate() {
        names.set(&host(at), Ipv4Addr::LOCALHOST);
        let name = address.replace("127.0.0.1", &format!("{}{dot}", host(at)));
        for node in &cluster.nodes {
            node.edit_env_file(address, &name);
        }
        // In a container, the doctor would complain about names that resolve only to loopback.
        cluster
            .node(at)
            .edit_env_file("NODE_HOST=127.0.0.1", "DSYNC_INSECURE=true\nNODE_HOST=0.0.0.0");
    }
    cluster.spawn_all().await;
    cluster.wait_for_convergence().await;
    cluster
}

/// A stopped container loses its DNS name, which must not be blamed on DNS.
#[tokio::test]
async fn a_stopped_node_whose_dns_name_disappears_is_reported_as_down() {
    let Some(network) = Namespace::enter() else { return };
    let names = network.start_name_server(1);
    let mut cluster = start_with_dns_names(&names, ".").await;
    wait_for_healthy_dns(&cluster).await;
    cluster.node(0).kill();
    names.remove(&host(0));
    network.filter(&cluster.nodes[0].listen, "-j DROP");
    wait_until_others_serve(&cluster, 0).await;
    let diagnosis = Diagnosis::of(&cluster.nodes[1].listen).await;
    diagnosis.expect("failed", "DS-NET-002", &cluster.nodes[0].name);
    assert!(diagnosis.run.stdout.contains("does not resolve"), "{}", diagnosis.run);
}

/// Waits until the doctor reports healthy lookup times, so every node has resolved every name.
async fn wait_for_healthy_dns(cluster: &Cluster) {
    let told = async || {
        let said = Diagnosis::of(&cluster.endpoints()).await.run.stdout;
        (said.contains("the slowest look-up took") && said.contains("6 connections")).then_some(())
    };
    cluster.wait_until("the time of look-ups", told).await;
}

#[tokio::test]
async fn the_name_of_redis_keeps_its_trailing_dot_and_survives_dns_outages() {
    let Some(network) = Namespace::enter() else { return };
    let names = network.start_name_server(5);
    names.set(&host(0), Ipv4Addr::LOCALHOST);
    let mut redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
    let lines = format!("STORE=redis\nREDIS_HOST={}.\nREDIS_PORT={}\n", host(0), redis.port());
    let plan = Plan { size: 1, role: Some(Role::Queue), lines, ..Plan::default() };
    let mut cluster = Cluster::prepare(plan);
    cluster.node(0).spawn();
    wait_until_serving(&cluster.nodes[0]).await;
    for answers in [Answers::Failure, Answers::Never] {
        names.set_answer_mode(answers);
        redis.kill9();
        redis.restart().await;
        wait_until_serving(&cluster.nodes[0]).await;
    }
}

/// A Python script that takes a lock on a new connection for each line of its input.
const PYTHON: &str = "import sys
from dsync_client import Client
for name in sys.stdin:
    with Client(sys.argv[1]) as client, client.lock(name.strip()):
        print('held', flush=True)";

#[tokio::test]
async fn the_python_client_uses_its_cached_address_while_dns_is_down() {
    let Some(network) = Namespace::enter() else { return };
    let names = network.start_name_server(1);
    let cluster = Cluster::start(1).await;
    names.set("dsync.default.svc", Ipv4Addr::LOCALHOST);
    let endpoint = cluster.nodes[0].listen.replace("127.0.0.1", "dsync.default.svc");
    let mut python = Command::new("python3")
        .args(["-B", "-c", PYTHON, &endpoint])
        .env("PYTHONPATH", root().join("shared/python/src"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = BufReader::new(python.stdout.take().unwrap()).lines();
    let mut input = python.stdin.take().unwrap();
    for answers in [Answers::Well, Answers::Failure, Answers::NoSuchName, Answers::Never] {
        names.set_answer_mode(answers);
        writeln!(input, "{answers:?}").unwrap();
        assert_eq!(said.next().transpose().unwrap().as_deref(), Some("held"), "{answers:?}");
    }
    drop(input);
    assert!(python.wait().unwrap().success());
}

#[tokio::test]
async fn a_trailing_dot_skips_search_domains_and_is_ignored_in_comparisons() {
    let Some(network) = Namespace::enter() else { return };
    let cluster = start_with_dns_names(&network.start_name_server(5), ".").await;
    wait_until_all_serve(&cluster).await;
    // Members' addresses are stored without the trailing dot, as earlier versions store them.
    for status in cluster.raft().await.into_iter().flatten() {
        assert!(status.voters.iter().all(|(_, at, _)| at.contains(".test:")), "{status:?}");
    }
    wait_for_healthy_dns(&cluster).await;
}

#[tokio::test]
async fn a_node_without_a_secret_accepts_kubernetes_and_consul_host_headers() {
    let cluster = Cluster::start(1).await;
    for (host, status) in
        [("dsync.default.svc", 200), ("dsync.service.consul", 200), ("dsync.example.org", 421)]
    {
        let mut node = web::Web::open(&cluster.nodes[0].listen).await;
        node.send(format!("GET /v1/lock/list HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes()).await;
        assert_eq!(node.read_response().await.unwrap().status, status, "{host}");
    }
}

#[tokio::test]
async fn cluster_status_reports_a_second_process_with_the_same_node_id() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.wait_for_leader().await.at;
    let others = [1, 2].map(|step| cluster.nodes[(leader + step) % 3].listen.clone());
    let folder = tempfile::tempdir().unwrap();
    let lines = format!("PEER_ADDRESSES={}\n", others.join(","));
    let (port, metrics) = (cluster.spare_port(), cluster.spare_port());
    let real = &cluster.nodes[leader];
    let mut twin = Node::prepare(folder.path(), &real.name, port, metrics, &lines);
    twin.spawn();
    let shown = async || {
        let shown = dsctl::run(&others[0], &["cluster", "status"]).await.stdout;
        (shown.contains("two nodes have the NODE_ID") && shown.contains(&twin.listen)).then_some(())
    };
    cluster.wait_until("the second process", shown).await;
    let peers = dsctl::run(&others[0], &["raft", "peers"]).await.to_string();
    assert!(peers.contains(&real.listen) && peers.contains("3 of 3 voters up"), "{peers}");
}

#[tokio::test]
async fn an_unbracketed_ipv6_address_that_seems_to_have_a_port_warns() {
    let folder = tempfile::tempdir().unwrap();
    for (advertise, warns) in
        [("fd00::1:8001", true), ("[fd00::1]:8001", false), ("fd00::1:2", false)]
    {
        let node =
            Node::prepare(folder.path(), "a", 8001, 8002, &format!("NODE_ADVERTISE={advertise}\n"));
        let output = Command::new(dsync_harness::process::binaries::dsd())
            .env_clear()
            .args(["--node-type", "lock", "--check-config", "--env-file"])
            .arg(&node.env_file)
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.success(), "{said}");
        assert_eq!(said.contains("write [fd00::1]:"), warns, "{said}");
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_leader_whose_packets_are_dropped_is_replaced() {
        let Some(network) = Namespace::enter() else { return };
        for role in [Role::Lock, Role::Queue, Role::Cache] {
            let cluster = Cluster::start_plan(Plan { role: Some(role), ..Plan::default() }).await;
            wait_until_all_serve(&cluster).await;
            let leader = cluster.wait_for_leader().await.at;
            network.filter(&cluster.nodes[leader].listen, "-j DROP");
            wait_until_others_serve(&cluster, leader).await;
            network.heal();
            wait_until_all_serve(&cluster).await;
        }
    }

    #[tokio::test]
    async fn a_leader_is_elected_while_all_new_connections_between_nodes_fail() {
        let Some(network) = Namespace::enter() else { return };
        for how in ["REJECT", "DROP"] {
            // Nodes connect to the advertised ports, clients to the others.
            let mut cluster = Cluster::start_plan(Plan { proxied: true, ..Plan::default() }).await;
            cluster.wait_for_convergence().await;
            // Followers connect to each other in the background.
            sleep(Duration::from_secs(3)).await;
            let leader = cluster.wait_for_leader().await.at;
            for node in &cluster.nodes {
                network.filter(&node.advertise, &format!("--syn -j {how}"));
            }
            cluster.node(leader).kill();
            wait_until_others_serve(&cluster, leader).await;
            network.heal();
        }
    }

    #[tokio::test]
    async fn a_leader_is_elected_while_dns_is_slow_or_down() {
        let Some(network) = Namespace::enter() else { return };
        let names = network.start_name_server(1);
        let mut cluster = start_with_dns_names(&names, "").await;
        for (answers, said) in [
            (Answers::After(Duration::from_millis(350)), "the look-up of the name"),
            (Answers::Failure, "the look-up of the name failed after"),
            (Answers::NoSuchName, "the look-up of the name failed after"),
            (Answers::Never, "the look-up of the name has no answer after"),
        ] {
            names.set_answer_mode(answers);
            let leader = cluster.wait_for_leader().await.at;
            cluster.node(leader).kill();
            wait_until_others_serve(&cluster, leader).await;
            names.set_answer_mode(Answers::Well);
            cluster.node(leader).spawn();
            wait_until_all_serve(&cluster).await;
            wait_for_healthy_dns(&cluster).await;
            names.set_answer_mode(answers);
            let diagnosis = wait_for_root_cause(&cluster, "DS-NET-013").await;
            assert!(diagnosis.run.stdout.contains(said), "{}", diagnosis.run);
        }
        // A node that starts while DNS is down has no cached addresses.
        names.set_answer_mode(Answers::Failure);
        cluster.node(0).kill();
        cluster.node(0).spawn();
        let blind = async || {
            let diagnosis = Diagnosis::of(&cluster.endpoints()).await;
            let root = ("DS-NET-013".to_owned(), cluster.nodes[0].name.clone());
            (diagnosis.verdict == "failed" && diagnosis.root_cause() == root).then_some(())
        };
        cluster.wait_until("the doctor to blame DNS", blind).await;
    }

    #[tokio::test]
    async fn followers_serve_while_new_connections_to_the_leader_fail() {
        let Some(network) = Namespace::enter() else { return };
        let mut cluster = Cluster::start(3).await;
        cluster.wait_for_convergence().await;
        let leader = cluster.wait_for_leader().await.at;
        let [one, other] = [1, 2].map(|step| (leader + step) % 3);
        // One follower has already forwarded a non-blocking request. The other has forwarded nothing.
        wait_until_serving(&cluster.nodes[one]).await;
        sleep(Duration::from_secs(1)).await;
        network.filter(&cluster.nodes[leader].listen, "--syn -j REJECT");
        wait_until_others_serve(&cluster, leader).await;
        let at = cluster.nodes[one].listen.clone();
        dsctl::run(&at, &["lock", "acquire", "w", "--ttl", "2s", "--owner", "a"]).await.expect(0);
        dsctl::run(&at, &["lock", "acquire", "w", "--wait", "20s", "--owner", "b"]).await.expect(0);
        let diagnosis = wait_for_root_cause(&cluster, "DS-NET-009").await;
        diagnosis.expect("failed", "DS-NET-009", &cluster.nodes[leader].name);
        // A restarted follower loses its connection to the leader. Restart one, and then the other too.
        for at in [one, other] {
            cluster.node(at).kill();
            cluster.node(at).spawn();
            wait_until_others_serve(&cluster, leader).await;
        }
    }

    #[tokio::test]
    async fn a_leader_whose_large_packets_are_dropped_is_replaced_and_reported() {
        let Some(network) = Namespace::enter() else { return };
        let cluster =
            Cluster::start_plan(Plan { role: Some(Role::Queue), ..Plan::default() }).await;
        wait_until_all_serve(&cluster).await;
        let leader = cluster.wait_for_leader().await.at;
        for follower in [1, 2].map(|step| &cluster.nodes[(leader + step) % 3]) {
            network.filter(&follower.listen, "-m length --length 1401:65535 -j DROP");
        }
        let large = ["queue", "push", "q", &"x".repeat(3_000), "--timeout", "1s"];
        dsctl::run(&cluster.nodes[leader].listen, &large).await.expect(75);
        wait_until_others_serve(&cluster, leader).await;
        let diagnosis = wait_for_root_cause(&cluster, "DS-NET-009").await;
        diagnosis.expect("failed", "DS-NET-009", &cluster.nodes[leader].name);
        assert!(diagnosis.run.stdout.contains("check the MTU"), "{}", diagnosis.run);
        network.heal();
        let repaired = async || {
            (!Diagnosis::of(&cluster.endpoints()).await.run.stdout.contains("MTU")).then_some(())
        };
        cluster.wait_until("the end of the finding", repaired).await;
    }

    #[tokio::test]
    async fn a_follower_cut_off_from_the_leader_serves_through_another_follower() {
        for role in [Role::Lock, Role::Queue] {
            let plan = Plan { role: Some(role), proxied: true, ..Plan::default() };
            let mut cluster = Cluster::start_plan(plan).await;
            wait_until_all_serve(&cluster).await;
            let leader = cluster.wait_for_leader().await.at;
            let cut = (leader + 1) % 3;
            let [one, other] = [leader, cut].map(|at| cluster.nodes[at].name.clone());
            cluster.faults.set_both(&one, &other, Rule { hold: true, ..Rule::default() });
            // Give the follower time to notice the missing heartbeats.
            sleep(Duration::from_millis(1_500)).await;
            wait_until_serving(&cluster.nodes[cut]).await;
            cluster.node(cut).kill();
            cluster.node(cut).spawn();
            wait_until_serving(&cluster.nodes[cut]).await;
        }
    }

    #[tokio::test]
    async fn a_client_caches_addresses_during_dns_outages_and_follows_changes() {
        let Some(network) = Namespace::enter() else { return };
        let names = network.start_name_server(1);
        let mut cluster = Cluster::start(1).await;
        names.set(&host(0), Ipv4Addr::LOCALHOST);
        let endpoint = cluster.nodes[0].listen.replace("127.0.0.1", &host(0));
        // Each ping uses a new client, and so a new connection.
        let ping = async || {
            let client = client_of(vec![endpoint.clone()], "client");
            client.admin(AdminRequest::Ping, CallOptions::default()).await.map(drop)
        };
        for answers in [Answers::Well, Answers::Failure, Answers::NoSuchName, Answers::Never] {
            names.set_answer_mode(answers);
            assert_eq!(ping().await, Ok(()), "{answers:?}");
        }
        for (from, to, answers) in
            [(1, 2, Answers::Well), (2, 3, Answers::After(Duration::from_secs(3)))]
        {
            let node = cluster.node(0);
            node.kill();
            node.edit_env_file(
                &format!("NODE_HOST=127.0.0.{from}"),
                &format!("NODE_HOST=127.0.0.{to}"),
            );
            node.spawn();
            names.set(&host(0), Ipv4Addr::new(127, 0, 0, to));
            names.set_answer_mode(answers);
            cluster.wait_until("the new address", async || ping().await.ok()).await;
        }
    }
}
