//! Nodes that have all roles: `NODE_TYPE=all`.

use std::collections::BTreeSet;
use std::time::Duration;

use dsync::CallOptions;
use dsync::api::{AdminRequest, request_target};
use dsync_core::node::Role;
use dsync_core::raft::change::MemberRequest;
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::machines::{self, has, put, wait_until_all_roles_serve};
use dsync_harness::process::node::http_get;
use dsync_harness::process::resp::Resp;
use dsync_harness::process::{Cluster, Node, Plan, Redis, RedisPlan, dsctl, web};

use crate::docs::manual::{MAJORITY_OF_ALL, procedure_commands, run_shell_commands};
use crate::security::cluster_tokens::{accepts_token, create_admin_token, enable_cluster_secret};

const SQS: &str = "application/x-amz-json-1.0";
const ENDS_WITHIN: Duration = Duration::from_secs(30);

async fn assert_healthy(endpoints: &str) {
    let health = ["doctor", "cluster", "health", "--wait", "45s"];
    Diagnosis::run_command(endpoints, &health).await.expect_healthy();
}

/// Returns the names of the voters of each role.
async fn voters(cluster: &Cluster) -> Vec<BTreeSet<String>> {
    let mut all = Vec::new();
    for role in Role::ALL {
        let members = ["cluster", "members", "--role", role.as_str(), "-o", "name"];
        all.push(cluster.dsctl(&members).await.expect(0).stdout.lines().map(Into::into).collect());
    }
    all
}

fn same_voters_for_every_role(names: &[&str]) -> Vec<BTreeSet<String>> {
    vec![names.iter().map(|name| (*name).to_owned()).collect(); 3]
}

/// Starts a membership change in one role only, as an interrupted `dsctl` command would.
async fn change_members_of_one_role(cluster: &Cluster, role: Role, request: MemberRequest) {
    let client = cluster.client("admin");
    let begins = async || {
        let options =
            CallOptions { target: request_target(None, Some(role)), ..CallOptions::default() };
        client.admin(AdminRequest::Members(request.clone()), options).await.ok()?.result.ok()
    };
    cluster.wait_until("the change to begin", begins).await;
}

/// Uses two single-role clusters that do not know each other.
#[tokio::test]
async fn clients_try_the_next_endpoint_if_a_node_cannot_reach_the_role() {
    let of =
        |role| Plan { size: 1, role: Some(role), lines: "STORE=raft".into(), ..Plan::default() };
    let locks = Cluster::start(1).await;
    let mut jobs = Cluster::start_plan(of(Role::Queue)).await;
    let both = [locks.endpoints(), jobs.endpoints()];
    for endpoints in [both.join(","), format!("{},{}", both[1], both[0])] {
        for command in [&["queue", "push", "q", "x"][..], &["queue", "stats"], &["lock", "list"]] {
            dsctl::run(&endpoints, command).await.expect(0);
        }
        dsctl::run(&endpoints, &["cache", "get", "k"]).await.expect(76);
    }
    // Unreachable queue nodes are reported as an outage (69), not as wrong endpoints (76).
    jobs.kill_all();
    dsctl::run(&both.join(","), &["queue", "stats"]).await.expect(69);
}

/// Returns the CPU time used by the node's threads called `name`, in clock ticks.
fn cpu_of_threads(node: &Node, name: &str) -> u64 {
    let threads = std::fs::read_dir(format!("/proc/{}/task", node.pid().unwrap())).unwrap();
    let ticks = threads.flatten().filter_map(|thread| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).ok()?;
        let (_, fields) = stat.split_once(&format!("({name}) "))?;
        fields.split(' ').skip(11).take(2).map(|it| it.parse::<u64>().ok()).sum::<Option<u64>>()
    });
    ticks.sum()
}

#[tokio::test]
async fn a_connection_that_mixes_roles_shares_no_thread_with_producers_or_handshakes() {
    let cluster = machines::start(1, "").await;
    let node = &cluster.nodes[0];
    let used = || ["dsd", "overflow", "mixed"].map(|name| cpu_of_threads(node, name));
    let mut client = web::Web::open(&node.listen).await;
    let before = used();
    for request in ["GET /v1/lock/list", "GET /v1/queue/list"].repeat(1_000) {
        client.send_request(request, &[], b"").await;
        client.read_response().await.unwrap().expect(200);
    }
    let [main, overflow, mixed] = [0, 1, 2].map(|at| used()[at] - before[at]);
    assert!(main + overflow <= mixed / 2 + 2, "ticks: {main} main, {overflow}, {mixed} mixed");
}

mod basic {
    use super::*;

    #[tokio::test]
    async fn one_port_serves_every_role_and_protocol() {
        let mut cluster = machines::start(3, "").await;
        put(&cluster, "a").await;
        for node in &cluster.nodes {
            let at = &node.listen;
            web::ask(at, "GET /v1/lock/show/a", b"").await.expect(200);
            assert_eq!(web::ask(at, "GET /v1/queue/stats/a", b"").await.expect(200)["ready"], 1);
            assert_eq!(web::ask(at, "GET /", b"").await.status / 100, 2, "the page");
            let mut redis = Resp::open(at).await;
            assert!(redis.ask("GET a").await.contains('a'));
            let target = [("X-Amz-Target", "AmazonSQS.GetQueueUrl"), ("Content-Type", SQS)];
            let url = web::ask_with(at, "POST /", &target, br#"{"QueueName": "a"}"#).await;
            assert!(url.expect(200)["QueueUrl"].as_str().unwrap().ends_with("/a"));

            let is_ready =
                async || http_get(&node.metrics, "/readyz").await.starts_with("HTTP/1.1 200");
            cluster.wait_until("it to be ready", async || is_ready().await.then_some(())).await;
            let metrics = http_get(&node.metrics, "/metrics").await;
            for role in Role::ALL {
                let of_role = |line: &&str| line.contains(&format!("role=\"{role}\""));
                let mut lines = metrics.lines().filter(of_role);
                assert!(lines.any(|line| line.starts_with("dsync_raft_term")), "{role}: {metrics}");
            }
            assert_eq!(metrics.matches("# TYPE dsync_raft_term ").count(), 1);
        }
        assert_healthy(&cluster.endpoints()).await;

        // Losing a machine produces a single finding, and every role keeps serving.
        cluster.node(0).kill();
        put(&cluster, "b").await;
        let found = Diagnosis::of(&cluster.endpoints()).await;
        assert_eq!((&*found.verdict, &*found.root_cause().1), ("failed", "m1"), "{}", found.run);
        let down = found.findings().into_iter().filter(|(id, ..)| id == "DS-NET-002");
        assert_eq!(down.count(), 1, "{}", found.run);

        cluster.kill_all();
        cluster.spawn_all().await;
        wait_until_all_roles_serve(&cluster).await;
        assert_eq!([has(&cluster, "a").await, has(&cluster, "b").await], [[true; 3]; 2]);
        assert_eq!(cluster.stop_all().await, [0, 0, 0]);
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_single_node_keeps_its_data_and_grows_to_three_and_five_nodes() {
        let mut cluster = machines::prepare(5, 1, "");
        let join = format!("JOIN={}\n", cluster.nodes[0].listen);
        cluster.node(0).edit_env_file(&join, "# no JOIN\n");
        cluster.node(0).spawn();
        wait_until_all_roles_serve(&cluster).await;
        put(&cluster, "a").await;
        cluster.node(0).kill();
        cluster.spawn_all().await;
        assert_eq!(has(&cluster, "a").await, [true; 3]);

        let [first, second] = [0, 1].map(|at| cluster.nodes[at].listen.clone());
        let refused = dsctl::run(&first, &["cluster", "add", &second, "--timeout", "60s"]).await;
        let hint = format!("restart m1 with JOIN={first},{second}");
        assert!(refused.expect(73).stderr.contains(&hint), "{refused}");
        cluster.node(0).kill();
        cluster.node(0).edit_env_file("# no JOIN", &format!("JOIN={first},{second}"));
        cluster.node(0).spawn();

        for (new, all) in [(1..3, &["m1", "m2", "m3"][..]), (3..5, &["m1", "m2", "m3", "m4", "m5"])]
        {
            let mut add = vec!["cluster", "add", "--timeout", "60s"];
            add.extend(cluster.nodes[new].iter().map(|node| node.listen.as_str()));
            dsctl::run(&cluster.nodes[0].listen, &add).await.expect(0);
            assert_eq!(voters(&cluster).await, same_voters_for_every_role(all));
        }

        cluster.dsctl(&["raft", "transfer", "m2", "--timeout", "30s"]).await.expect(0);
        for role in Role::ALL {
            let leader =
                cluster.dsctl(&["raft", "leader", "--role", role.as_str(), "-o", "name"]).await;
            assert_eq!(leader.expect(0).stdout.trim(), "m2", "{role}");
        }

        cluster.dsctl(&["cluster", "remove", "m1", "m2", "--timeout", "60s"]).await.expect(0);
        for at in [0, 1] {
            assert_eq!(cluster.node(at).exit_code(ENDS_WITHIN).await, 77);
        }
        assert_eq!(voters(&cluster).await, same_voters_for_every_role(&["m3", "m4", "m5"]));
        assert_eq!(has(&cluster, "a").await, [true; 3]);
        let rest: Vec<_> = cluster.nodes[2..].iter().map(|node| node.listen.as_str()).collect();
        assert_healthy(&rest.join(",")).await;
    }

    #[tokio::test]
    async fn a_lost_node_is_still_reported_when_a_new_node_reuses_its_address() {
        let mut cluster = machines::start(3, "").await;
        let node = cluster.node(2);
        node.kill();
        node.wipe();
        node.edit_env_file("NODE_ID=m3", "NODE_ID=typo");
        node.spawn();
        node.wait_until_logged("node{id=typo}").await;
        node.kill();
        node.edit_env_file("NODE_ID=typo", "NODE_ID=new3");
        node.spawn();

        let address = node.listen.clone();
        let add =
            async || (cluster.dsctl(&["cluster", "add", &address]).await.code == 0).then_some(());
        cluster.wait_until("it to be added", add).await;
        let wait = cluster.dsctl(&["cluster", "wait", "--for", "all-up"]).await;
        assert!(wait.expect(75).stderr.contains("m3"), "{wait}");
        cluster.dsctl(&["cluster", "remove", "m3", "--timeout", "60s"]).await.expect(0);
        assert_eq!(voters(&cluster).await, same_voters_for_every_role(&["m1", "m2", "new3"]));
    }

    #[tokio::test]
    async fn a_wiped_node_recovers_the_data_of_every_role() {
        let mut cluster = machines::start(3, "").await;
        put(&cluster, "a").await;
        for at in [2, 0] {
            cluster.node(at).kill();
            cluster.node(at).wipe();
            cluster.node(at).spawn();
            wait_until_all_roles_serve(&cluster).await;
        }
        cluster.node(1).kill();
        assert_eq!(has(&cluster, "a").await, [true; 3]);
    }

    #[tokio::test]
    async fn all_role_and_single_role_nodes_do_not_form_a_cluster() {
        let mut cluster = machines::prepare(3, 3, "");
        cluster.node(2).has_all_roles = false;
        cluster.spawn_all().await;
        cluster.nodes[0].wait_until_logged(dsync::dial::MIXED).await;
        let init = cluster.dsctl(&["cluster", "init", "--timeout", "3s"]).await;
        assert!(init.code != 0 && init.stderr.contains(dsync::dial::MIXED), "{init}");
    }

    #[tokio::test]
    async fn a_partially_added_node_blocks_neither_clients_nor_removals() {
        let mut cluster = machines::prepare(4, 3, "");
        let mut newcomer = cluster.nodes.pop().unwrap();
        machines::start_and_initialize(&mut cluster).await;
        newcomer.spawn();
        change_members_of_one_role(
            &cluster,
            Role::Lock,
            MemberRequest::Add(vec![newcomer.listen.clone()]),
        )
        .await;
        let votes = async || {
            let all =
                cluster.dsctl(&["cluster", "members", "--role", "lock", "-o", "json"]).await.ok();
            (all["items"][3]["state"] == "voter").then_some(())
        };
        cluster.wait_until("it to vote", votes).await;
        let endpoints = format!("{},{}", newcomer.listen, cluster.endpoints());
        dsctl::run(&endpoints, &["cache", "set", "k", "v", "--timeout", "20s"]).await.expect(0);

        let partial = cluster.dsctl(&["raft", "transfer", "m4", "--timeout", "20s"]).await;
        assert!(
            partial.stderr.contains("part of the request was carried out"),
            "{}",
            partial.stderr
        );

        cluster.dsctl(&["cluster", "remove", "m3", "m4", "--timeout", "60s"]).await.expect(0);
        assert_eq!(voters(&cluster).await, same_voters_for_every_role(&["m1", "m2"]));
    }

    #[tokio::test]
    async fn a_node_removed_from_one_role_keeps_serving_its_other_roles() {
        let mut cluster = machines::start(3, "").await;
        let remove = ["cluster", "remove", "m3", "--timeout", "60s"];
        cluster.dsctl(&[&remove[..], &["--role", "queue"]].concat()).await.expect(64);
        change_members_of_one_role(
            &cluster,
            Role::Queue,
            MemberRequest::Remove(vec!["m3".to_owned()]),
        )
        .await;
        let is_told = async || {
            let found = Diagnosis::of(&cluster.endpoints()).await;
            let is_of_m3 =
                |one: &_| ["DS-RAFT-016", "m3"].iter().all(|it| format!("{one:?}").contains(it));
            found.findings().iter().any(is_of_m3).then_some(())
        };
        cluster.wait_until("the doctor to tell", is_told).await;
        assert!(cluster.node(2).is_running());
        put(&cluster, "a").await;

        cluster.dsctl(&remove).await.expect(0);
        assert_eq!(cluster.node(2).exit_code(ENDS_WITHIN).await, 77);
        assert_eq!(voters(&cluster).await, same_voters_for_every_role(&["m1", "m2"]));
    }

    #[tokio::test]
    async fn all_roles_and_tokens_are_restored_from_the_last_surviving_disk() {
        let mut cluster = machines::start(3, &enable_cluster_secret()).await;
        let token = create_admin_token(&cluster.endpoints(), "ci", &[]).await;
        cluster.dsctl(&["raft", "transfer", "m1", "--timeout", "30s"]).await.expect(0);
        put(&cluster, "a").await;
        cluster.stop_all().await;
        cluster.nodes[1..].iter_mut().for_each(Node::wipe);
        let data = cluster.nodes[0].data_dir.display().to_string();
        let folder = cluster.folder().to_owned();
        let file = |role: Role| folder.join(format!("{role}.snap")).display().to_string();
        let whole =
            dsctl::run("", &["raft", "snapshot", "save", "--from", &data, &file(Role::Lock)]).await;
        assert!(whole.expect(65).stderr.contains("each of its folders"), "{whole}");
        let steps = procedure_commands(MAJORITY_OF_ALL).replace("/var/lib/dsync/node", &data);
        run_shell_commands(&folder, "", &steps.replace("systemctl", "true"));
        machines::start_and_initialize(&mut cluster).await;
        for role in Role::ALL {
            cluster.dsctl(&["restore", &file(role), "--yes"]).await.expect(0);
        }
        assert_eq!(has(&cluster, "a").await, [true; 3]);
        assert_eq!(accepts_token(&cluster.nodes[2], &token).await, Some(true));
    }

    #[tokio::test]
    async fn only_jobs_are_in_redis_when_it_is_configured() {
        let redis = Redis::start(RedisPlan { append_only: true, ..RedisPlan::default() }).await;
        let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}", redis.port());
        let mut cluster = machines::prepare(4, 3, &lines);
        let newcomer = cluster.nodes.pop().unwrap();
        machines::start_and_initialize(&mut cluster).await;
        put(&cluster, "a").await;
        let keys: u64 = redis::cmd("DBSIZE").query(&mut redis.connection()).unwrap();
        assert!(keys > 0);
        cluster.dsctl(&["raft", "leader", "--role", "queue"]).await.expect(76);
        cluster.dsctl(&["raft", "leader", "--role", "cache"]).await.expect(0);

        cluster.nodes.push(newcomer);
        cluster.spawn_all().await;
        cluster.nodes[3].wait_until_logged("dsctl cluster add").await;
        cluster.dsctl(&["cluster", "add", "m4", "--timeout", "60s"]).await.expect(0);
        cluster.dsctl(&["cluster", "remove", "m1", "--timeout", "60s"]).await.expect(0);
        assert_eq!(cluster.node(0).exit_code(ENDS_WITHIN).await, 77);
        assert_eq!(has(&cluster, "a").await, [true; 3]);
    }

    #[tokio::test]
    async fn all_role_and_single_role_nodes_refuse_each_others_data_directory() {
        let mut one = Cluster::start(1).await;
        let mut all = machines::start(1, "").await;
        for cluster in [&mut one, &mut all] {
            cluster.dsctl(&["lock", "acquire", "kept", "--ttl", "1h"]).await.expect(0);
            cluster.stop_all().await;
            let node = cluster.node(0);
            node.has_all_roles ^= true;
            node.spawn();
            assert_eq!(node.exit_code(ENDS_WITHIN).await, 78, "{}", node.tail(20));
            assert!(node.tail(5).contains("DATA_DIR"), "{}", node.tail(20));
            node.has_all_roles ^= true;
            node.spawn();
            wait_until_all_roles_serve(cluster).await;
            cluster.dsctl(&["lock", "show", "kept"]).await.expect(0);
        }
    }

    #[tokio::test]
    async fn clients_are_served_by_the_thread_of_their_role() {
        let cluster = machines::start(1, "").await;
        for role in Role::ALL.map(Role::as_str) {
            let used = || ["dsd", role].map(|name| cpu_of_threads(&cluster.nodes[0], name));
            let before = used();
            cluster.dsctl(&["bench", role, "--duration", "1s"]).await.expect(0);
            let [main, own] = [0, 1].map(|at| used()[at] - before[at]);
            assert!(
                main <= own / 4 + 2,
                "{role}: {main} ticks on the main thread, {own} on its own"
            );
        }
    }

    #[tokio::test]
    async fn many_producers_do_not_load_the_thread_that_accepts_connections() {
        let cluster = machines::start(1, "").await;
        let node = &cluster.nodes[0];
        let mut producers = Vec::new();
        // The first 128 connections move to the queue thread, and the rest to the overflow thread.
        for _ in 0..160 {
            let mut producer = web::Web::open(&node.listen).await;
            producer.send_request("POST /v1/queue/push/q", &[], b"x").await;
            assert!(producer.read_response().await.unwrap().status < 300);
            producers.push(producer);
        }
        let used = || ["dsd", "overflow"].map(|name| cpu_of_threads(node, name));
        let before = used();
        let push = async |producer: &mut web::Web| {
            for _ in 0..150 {
                producer.send_request("POST /v1/queue/push/q", &[], b"x").await;
                assert!(producer.read_response().await.unwrap().status < 300);
            }
        };
        futures::future::join_all(producers[128..].iter_mut().map(push)).await;
        let [main, overflow] = [0, 1].map(|at| used()[at] - before[at]);
        assert!(
            main <= overflow / 2 + 2,
            "{main} ticks on the main thread, {overflow} on the other"
        );
    }
}
