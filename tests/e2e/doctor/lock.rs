//! Tests that `dsctl doctor` identifies the single fault in a cluster of real processes.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::time::Duration;

use dsync_core::node::Role;
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::node::http_get;
use dsync_harness::process::proxy::{Proxy, Rule};
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan, dsctl};
use dsync_harness::timeouts::assert_within;
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

/// The maximum duration of a diagnosis, even if nodes hang.
const LONGEST: Duration = Duration::from_secs(7);

fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// A server that is not a dsync node. It listens until it is dropped.
struct ForeignServer {
    _stop: std::sync::Arc<()>,
}

impl ForeignServer {
    /// Listens at `listen`, replies to each connection with `answer`, and closes it. With `None`,
    /// it keeps connections open and never replies.
    fn at(listen: &str, answer: Option<&'static [u8]>) -> Self {
        let listener = TcpListener::bind(listen).expect("the port is free");
        let stop = std::sync::Arc::new(());
        let here = std::sync::Arc::downgrade(&stop);
        std::thread::spawn(move || {
            let mut kept = Vec::new();
            for stream in listener.incoming() {
                if here.upgrade().is_none() {
                    return;
                }
                let Ok(mut stream) = stream else { continue };
                match answer {
                    Some([]) => {}
                    Some(answer) => {
                        let mut asked = [0; 512];
                        drop(stream.read(&mut asked));
                        drop(stream.write_all(answer));
                    }
                    None => kept.push(stream),
                }
            }
        });
        Self { _stop: stop }
    }
}

#[tokio::test]
async fn a_healthy_cluster_raises_no_false_alarm_in_twenty_runs() {
    let cluster = Cluster::start(3).await;
    cluster.wait_for_convergence().await;
    for _ in 0..20 {
        Diagnosis::of(&cluster.endpoints()).await.expect_healthy();
    }
    let one = cluster.nodes.first().expect("three nodes").listen.clone();
    Diagnosis::of(&one).await.expect_healthy();
    for part in ["network", "raft", "redis", "write"] {
        Diagnosis::run_command(&one, &["doctor", "cluster", part]).await.expect_healthy();
    }
    Diagnosis::run_command(&one, &["doctor", "cluster", "health", "--no-write"])
        .await
        .expect_healthy();
    // A very short client timeout must not make the nodes look hung.
    let impatient = ["--timeout", "1ms", "doctor", "cluster", "health"];
    Diagnosis::run_command(&one, &impatient).await.expect_healthy();
}

/// Messages quote node names, which may contain words that also occur in other messages.
#[tokio::test]
async fn node_names_do_not_affect_the_diagnosis() {
    let mut cluster = Cluster::prepare(Plan::default());
    for (node, number) in cluster.nodes.iter_mut().zip(1..) {
        let name = format!("sentinel-{number}");
        node.edit_env_file(&format!("NODE_ID={}", node.name), &format!("NODE_ID={name}"));
        node.name = name;
    }
    cluster.spawn_all().await;
    cluster.wait_for_convergence().await;
    cluster.node(0).kill();
    cluster.node(1).kill();
    let probed = async || {
        let report = Diagnosis::of(&cluster.endpoints()).await;
        report.findings().iter().any(|(id, ..)| id == "DS-WRITE-007").then_some(report)
    };
    let report = cluster.wait_until("a probe to fail", probed).await;
    report.expect("failed", "DS-NET-002", "sentinel-1");
    let is_of_redis = |(id, ..): &(String, _, _)| id.starts_with("DS-REDIS");
    assert!(!report.findings().iter().any(is_of_redis), "{}", report.run);
}

/// The reason why the node is not ready quotes the name of a peer, which contains "stopping".
#[tokio::test]
async fn node_names_do_not_affect_readiness() {
    let mut cluster = Cluster::prepare(Plan::default());
    let first = cluster.node(0);
    first.edit_env_file(&format!("NODE_ID={}", first.name), "NODE_ID=a-stopping");
    "a-stopping".clone_into(&mut first.name);
    // Give the first node the queue role, so that the lock cluster cannot form.
    first.role = Role::Queue;
    first.environment.push(("STORE".to_owned(), "raft".to_owned()));
    cluster.node(0).spawn();
    cluster.node(1).spawn();
    let listen = cluster.nodes[1].listen.clone();
    let metrics = cluster.nodes[1].metrics.clone();
    let answers =
        async || (cluster.dsctl(&["node", "ping", &listen]).await.code == 0).then_some(());
    cluster.wait_until("the second node to answer", answers).await;
    let says = async |text| http_get(&metrics, "/readyz").await.contains(text).then_some(());
    cluster.wait_until("the name in the reason", async || says("a-stopping").await).await;
    let first = cluster.node(0);
    first.kill();
    first.wipe();
    first.role = Role::Lock;
    cluster.spawn_all().await;
    cluster.wait_until("readiness", async || says(" 200 ").await).await;
}

/// The lock nodes know of queue nodes, of which first one and then all are killed. Another address
/// in their lists has never answered.
#[tokio::test]
async fn dead_nodes_of_another_role_are_diagnosed() {
    let lines = "STORE=raft\n".to_owned();
    let plan = Plan { role: Some(Role::Queue), lines, ..Plan::default() };
    let mut queues = Cluster::start_plan(plan).await;
    let mut cluster = Cluster::prepare(Plan::default());
    let heard = queues.nodes[0].listen.clone();
    let never = address(cluster.spare_port());
    let others = format!("CLUSTER_ADDRESSES={heard},{never}\nPEER_ADDRESSES=");
    cluster.nodes.iter().for_each(|node| node.edit_env_file("PEER_ADDRESSES=", &others));
    cluster.spawn_all().await;
    cluster.wait_for_convergence().await;
    cluster.dsctl(&["cluster", "wait", "--for", "nodes=6", "--timeout", "20s"]).await.expect(0);
    let report = Diagnosis::of(&cluster.endpoints()).await;
    report.expect("degraded", "DS-NET-002", &never);
    assert!(report.run.stdout.contains("6 nodes answer"), "{}", report.run);
    queues.node(0).kill();
    let endpoints = cluster.endpoints();
    Diagnosis::of(&endpoints).await.expect("failed", "DS-NET-002", "node-queue-1");
    queues.kill_all();
    Diagnosis::of(&endpoints).await.expect("failed", "DS-NET-002", "node-queue-1");
}

#[tokio::test]
async fn peers_that_never_started_are_diagnosed() {
    let mut cluster = Cluster::prepare(Plan::default());
    cluster.node(0).spawn();
    let listen = cluster.nodes[0].listen.clone();
    cluster
        .wait_until("the node to answer", async || {
            (dsctl::run(&listen, &["node", "ping", &listen]).await.code == 0).then_some(())
        })
        .await;
    let report = Diagnosis::of(&listen).await;
    let missing = cluster.nodes[1].listen.clone();
    report.expect("failed", "DS-NET-002", &missing);
    assert!(report.findings().iter().any(|(id, ..)| id == "DS-RAFT-004"), "{}", report.run);
}

#[tokio::test]
async fn a_node_that_moved_to_another_port_is_diagnosed() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_for_convergence().await;
    let leader = cluster.wait_for_leader().await.at;
    let moved = (leader + 1) % 3;
    let port = cluster.spare_port();
    cluster.node(moved).kill();
    cluster.node(moved).move_to(port);
    cluster.node(moved).spawn();
    let name = cluster.nodes[moved].name.clone();
    let here = cluster.nodes[moved].listen.clone();
    cluster
        .wait_until("the node to answer", async || {
            (dsctl::run(&here, &["node", "ping", &here]).await.code == 0).then_some(())
        })
        .await;
    let endpoints = format!("{},{here}", cluster.nodes[leader].listen);
    Diagnosis::of(&endpoints).await.expect("failed", "DS-NET-003", &name);
}

#[tokio::test]
async fn a_node_that_lists_itself_as_a_peer_is_diagnosed() {
    let mut cluster = Cluster::prepare(Plan::default());
    let alias = address(cluster.spare_port());
    let node = cluster.nodes[1].listen.clone();
    let name = cluster.nodes[1].name.clone();
    let faults = cluster.faults.clone();
    let _way = Proxy::start(&name, &alias, &node, faults).await.expect("the port is free");
    cluster.node(1).edit_env_file("PEER_ADDRESSES=", &format!("PEER_ADDRESSES={alias},"));
    cluster.spawn_all().await;
    cluster
        .wait_until("the node to answer", async || {
            (dsctl::run(&node, &["node", "ping", &node]).await.code == 0).then_some(())
        })
        .await;
    Diagnosis::of(&cluster.endpoints()).await.expect("failed", "DS-NET-005", &name);
}

/// Without peers, each node forms a cluster of its own.
#[tokio::test]
async fn nodes_that_formed_separate_clusters_are_diagnosed() {
    let mut cluster = Cluster::prepare(Plan::default());
    for node in &cluster.nodes {
        let file = std::fs::read_to_string(&node.env_file).expect("it was written");
        let peers = file.lines().find(|line| line.starts_with("PEER_ADDRESSES="));
        node.edit_env_file(peers.expect("each node has peers"), "PEER_ADDRESSES=");
    }
    cluster.spawn_all().await;
    let endpoints = cluster.endpoints();
    cluster
        .wait_until("each node to serve", async || {
            let wait = ["cluster", "wait", "--for", "nodes=3", "--timeout", "1s"];
            (dsctl::run(&endpoints, &wait).await.code == 0).then_some(())
        })
        .await;
    Diagnosis::of(&endpoints).await.expect("failed", "DS-NET-008", "node-lock-2");
    let peers = dsctl::run(&endpoints, &["raft", "peers"]).await;
    assert!(peers.expect(0).stdout.contains("belong to 3 clusters"), "{peers}");
}

#[tokio::test]
async fn a_queue_node_listed_as_a_lock_peer_is_diagnosed() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_for_convergence().await;
    let lines = "STORE=raft\n".to_owned();
    let plan = Plan { size: 1, role: Some(Role::Queue), lines, ..Plan::default() };
    let queue = Cluster::start_plan(plan).await;
    let stranger = queue.nodes[0].listen.clone();
    cluster.node(0).kill();
    cluster.node(0).edit_env_file("PEER_ADDRESSES=", &format!("PEER_ADDRESSES={stranger},"));
    cluster.spawn_all().await;
    // The other two nodes can have a leader before the restarted one listens.
    let answers = async || cluster.raft().await.swap_remove(0).map(drop);
    cluster.wait_until("the restarted node to answer", answers).await;
    cluster.wait_for_leader().await;
    let endpoints = format!("{},{stranger}", cluster.endpoints());
    Diagnosis::of(&endpoints).await.expect("failed", "DS-NET-008", "node-lock-1");
}

/// The doctor identifies the other server from the way it responds.
#[tokio::test]
async fn a_foreign_server_at_a_node_address_is_diagnosed() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_for_convergence().await;
    let leader = cluster.wait_for_leader().await.at;
    let gone = (leader + 1) % 3;
    let name = cluster.nodes[gone].name.clone();
    let listen = cluster.nodes[gone].listen.clone();
    let endpoint = cluster.nodes[leader].listen.clone();
    cluster.node(gone).kill();
    // Imitates a node that completes the handshake, and then answers nothing.
    let greeting =
        format!("DSYNC/1 OK id={name} role=lock cluster=- proto=1..1 ver=0.2.0 format=7\r\n");
    let greeting: &[u8] = greeting.into_bytes().leak();
    let http: &[u8] = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n";
    for (answer, id) in [
        (Some(http), "DS-NET-011"),
        (Some(&b""[..]), "DS-NET-012"),
        (Some(greeting), "DS-NET-012"),
        (None, "DS-NET-012"),
    ] {
        let other = ForeignServer::at(&listen, answer);
        Diagnosis::of(&endpoint).await.expect("failed", id, &name);
        drop(other);
        // Wake the listener thread, so that it notices that it has been dropped.
        drop(std::net::TcpStream::connect(&listen));
        let is_free = async || TcpListener::bind(&listen).is_ok().then_some(());
        cluster.wait_until("the listener to release its port", is_free).await;
    }
    let redis = Redis::start(RedisPlan::default()).await;
    let target = address(redis.port());
    let _way = Proxy::start("redis", &listen, &target, cluster.faults.clone()).await;
    Diagnosis::of(&endpoint).await.expect("failed", "DS-NET-011", &name);
}

#[tokio::test]
async fn a_one_way_network_partition_is_diagnosed() {
    let plan = Plan { proxied: true, ..Plan::default() };
    let mut cluster = Cluster::start_plan(plan).await;
    cluster.wait_for_convergence().await;
    let leader = cluster.wait_for_leader().await.at;
    let from = (leader + 1) % 3;
    let to = (leader + 2) % 3;
    let names: Vec<String> = cluster.nodes.iter().map(|node| node.name.clone()).collect();
    cluster.faults.set(&names[from], &names[to], Rule { hold: true, ..Rule::default() });
    let report = Diagnosis::of(&cluster.endpoints()).await;
    cluster.faults.heal();
    report.expect("failed", "DS-NET-009", &names[from]);
    assert!(cluster.node(from).is_running());
}

#[tokio::test]
async fn inconsistent_peer_lists_cause_a_warning_and_matching_exit_codes() {
    let mut cluster = Cluster::start(3).await;
    cluster.wait_for_convergence().await;
    let first = cluster.nodes[0].listen.clone();
    let second = cluster.nodes[1].listen.clone();
    cluster.node(2).kill();
    cluster.node(2).edit_env_file(
        &format!("PEER_ADDRESSES={first},{second}"),
        &format!("PEER_ADDRESSES={first}"),
    );
    cluster.spawn_all().await;
    cluster.wait_for_convergence().await;
    let report = Diagnosis::of(&cluster.endpoints()).await;
    report.expect("degraded", "DS-NET-004", "node-lock-3");
    // Nagios plugins exit with 1 for a warning, 2 for a failure, and 3 if they could not run the
    // check.
    let plugin = ["doctor", "cluster", "network", "-o", "nagios"];
    let warned = dsctl::run(&cluster.endpoints(), &plugin).await;
    assert!(warned.expect(1).stdout.starts_with("DSYNC WARNING - DS-NET-004"), "{warned}");
    let unknown = dsctl::run("no endpoint", &plugin).await;
    assert!(unknown.expect(3).stdout.starts_with("DSYNC UNKNOWN - "), "{unknown}");
    cluster.kill_all();
    let failed = dsctl::run(&first, &plugin).await;
    assert!(failed.expect(2).stdout.starts_with("DSYNC CRITICAL - DS-NET-001"), "{failed}");
    cluster.spawn_all().await;
    cluster.wait_for_convergence().await;
    let strict = ["doctor", "cluster", "health", "--fail-on", "warning"];
    assert_eq!(Diagnosis::run_command(&cluster.endpoints(), &strict).await.run.code, 2);
}

/// Checks the output formats for monitoring systems, and the documentation of each finding.
#[tokio::test]
async fn monitoring_formats_work_and_every_finding_is_documented() {
    let cluster = Cluster::start(3).await;
    cluster.wait_for_convergence().await;
    let endpoints = cluster.endpoints();
    // Check only the network, because a slow machine would add a warning to the full report.
    let health = |format: &'static str| {
        let endpoints = endpoints.clone();
        async move { dsctl::run(&endpoints, &["doctor", "cluster", "network", "-o", format]).await }
    };
    let nagios = health("nagios").await;
    assert!(nagios.expect(0).stdout.starts_with("DSYNC OK - healthy"), "{nagios}");
    let junit = health("junit").await;
    assert!(junit.expect(0).stdout.contains("<testsuite name=\"dsctl doctor\""), "{junit}");
    let metrics = health("prometheus").await;
    assert!(metrics.expect(0).stdout.ends_with("dsync_doctor_healthy 1\n"), "{metrics}");
    let table = health("table").await;
    assert!(
        table.expect(0).stdout.lines().last().is_some_and(|l| l.starts_with("healthy:")),
        "{table}"
    );
    let refused = dsctl::run(&endpoints, &["raft", "peers", "-o", "nagios"]).await;
    assert!(refused.expect(64).stderr.contains("only `dsctl doctor` supports"), "{refused}");
    let list = dsctl::run("", &["doctor", "list", "-o", "json"]).await.ok();
    let items = list["items"].as_array().expect("a list").clone();
    let guide = dsync_harness::source::root().join("docs/reference/findings.md");
    let guide = std::fs::read_to_string(guide).expect("the guide is there");
    for item in items {
        let text = |field: &str| item[field].as_str().expect("a text").to_owned();
        let id = text("id");
        let section = format!("## {id}\n\nChecks that {}. {}\n", text("title"), text("page"));
        assert!(
            guide.contains(&section),
            "docs/reference/findings.md has no such section:\n{section}"
        );
        let page = dsctl::run("", &["doctor", "explain", &id.to_lowercase()]).await;
        assert!(page.expect(0).stdout.starts_with(&id), "{page}");
    }
    dsctl::run("", &["doctor", "explain", "DS-NET-999"]).await.expect(66);
}

mod basic {
    use super::*;

    #[tokio::test]
    async fn stopped_nodes_are_reported_by_name() {
        let mut cluster = Cluster::start(3).await;
        cluster.wait_for_convergence().await;
        let leader = cluster.wait_for_leader().await.at;
        let first = (leader + 1) % 3;
        let second = (leader + 2) % 3;
        let name = |cluster: &Cluster, at: usize| cluster.nodes[at].name.clone();
        cluster.node(first).kill();
        let down = name(&cluster, first);
        Diagnosis::of(&cluster.endpoints()).await.expect("failed", "DS-NET-002", &down);
        // One endpoint is enough, because the doctor learns of the other nodes from it.
        let one = cluster.nodes[leader].listen.clone();
        Diagnosis::of(&one).await.expect("failed", "DS-NET-002", &down);
        cluster.node(second).kill();
        sleep(Duration::from_secs(2)).await;
        let report = Diagnosis::of(&one).await;
        let both = [down, name(&cluster, second)];
        let (id, node) = report.root_cause();
        assert!(id == "DS-NET-002" && both.contains(&node), "{}", report.run);
        let ids: Vec<String> = report.findings().into_iter().map(|(id, ..)| id).collect();
        for wanted in ["DS-RAFT-001", "DS-RAFT-002", "DS-WRITE-001"] {
            assert!(ids.iter().any(|id| id == wanted), "{wanted}: {}", report.run);
        }
        // With `--wait`, the doctor waits until the cluster is healthy again.
        let waiting = ["doctor", "cluster", "health", "--wait", "40s"];
        let wait = Diagnosis::run_command(&one, &waiting);
        let repair = async {
            sleep(Duration::from_secs(1)).await;
            cluster.spawn_all().await;
        };
        let (report, ()) = tokio::join!(wait, repair);
        report.expect_healthy();
    }

    #[tokio::test]
    async fn a_wrong_port_in_a_peer_list_is_diagnosed_with_its_fix() {
        let mut cluster = Cluster::start(3).await;
        cluster.wait_for_convergence().await;
        let right = cluster.nodes[1].listen.clone();
        let wrong = address(cluster.spare_port());
        cluster.node(2).kill();
        cluster.node(2).edit_env_file(&right, &wrong);
        cluster.spawn_all().await;
        cluster.wait_for_convergence().await;
        let report = Diagnosis::of(&cluster.endpoints()).await;
        report.expect("failed", "DS-NET-003", "node-lock-3");
        let fix = format!("replace {wrong} with {right} in PEER_ADDRESSES of node-lock-3");
        assert!(report.run.stdout.contains(&fix), "{}", report.run);
    }

    #[tokio::test]
    async fn nothing_runs_at_the_endpoint_and_the_doctor_reports_it() {
        let mut cluster = Cluster::prepare(Plan::default());
        let nowhere = address(cluster.spare_port());
        Diagnosis::of(&nowhere).await.expect("failed", "DS-NET-001", "");
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_frozen_node_is_diagnosed_within_the_time_limit() {
        let mut cluster = Cluster::start(3).await;
        cluster.wait_for_convergence().await;
        let leader = cluster.wait_for_leader().await.at;
        let frozen = (leader + 1) % 3;
        cluster.node(frozen).signal(Signal::STOP);
        let begun = Instant::now();
        let report = Diagnosis::of(&cluster.endpoints()).await;
        let took = begun.elapsed();
        // Starting a frozen node would not help, so it must not be reported as down, even if no other
        // node can be asked.
        let listen = cluster.nodes[frozen].listen.clone();
        let alone = Diagnosis::of(&listen).await;
        cluster.nodes.iter().for_each(|node| node.signal(Signal::STOP));
        let all = Diagnosis::of(&cluster.endpoints()).await;
        cluster.nodes.iter().for_each(|node| node.signal(Signal::CONT));
        report.expect("failed", "DS-NET-012", &cluster.nodes[frozen].name);
        alone.expect("failed", "DS-NET-012", &listen);
        all.expect("failed", "DS-NET-012", &cluster.nodes[0].listen);
        assert_within(took, LONGEST);
    }

    #[tokio::test]
    async fn two_nodes_with_the_same_id_are_diagnosed() {
        let mut cluster = Cluster::prepare(Plan::default());
        cluster.node(2).edit_env_file("NODE_ID=node-lock-3", "NODE_ID=node-lock-2");
        cluster.spawn_all().await;
        for at in 0..3 {
            let listen = cluster.nodes[at].listen.clone();
            cluster
                .wait_until("the node to answer", async || {
                    (dsctl::run(&listen, &["node", "ping", &listen]).await.code == 0).then_some(())
                })
                .await;
        }
        Diagnosis::of(&cluster.endpoints()).await.expect("failed", "DS-NET-006", "node-lock-2");
        // Asked through one of the duplicates, the doctor finds the other and must tell them apart.
        let one = &cluster.nodes[1].listen;
        Diagnosis::of(one).await.expect("failed", "DS-NET-006", "node-lock-2");
    }
}
