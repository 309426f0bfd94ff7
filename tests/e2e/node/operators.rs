//! The doctor and other commands report the real cause of a problem, mostly on three nodes with all
//! roles and a cluster secret.

use std::fs;
use std::process::Command;

use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::namespace::Namespace;
use dsync_harness::process::{Background, Cluster, Dev, Run, dsctl, machines, web};
use rustix::process::Signal;

use super::three_machines::{run_at_terminal, run_script};
use crate::security::cluster_tokens::enable_cluster_secret;

async fn create_writer_token(cluster: &Cluster, name: &str) -> String {
    let run = cluster.dsctl(&["token", "create", name, "--role", "writer", "-o", "name"]).await;
    run.expect(0).stdout.trim().to_owned()
}

async fn run_with_token(cluster: &Cluster, token: &str, arguments: &[&str]) -> Run {
    let mut command = dsctl::command(&cluster.nodes[0].listen, arguments);
    command.env("DSCTL_TOKEN", token);
    dsctl::run_command(command).await
}

#[tokio::test]
async fn status_of_single_role_nodes_shows_hints_only_at_a_terminal() {
    let mut cluster = Cluster::start(3).await;
    cluster.node(2).signal(Signal::STOP);
    let status = run_at_terminal(&cluster, "cluster status").await;
    assert!(status.contains("hint for node-lock-3: "), "{status}");
    let for_scripts = cluster.dsctl(&["cluster", "status"]).await;
    assert!(!for_scripts.expect(0).stdout.contains("hint for"), "{for_scripts}");
}

#[tokio::test]
async fn token_hints_handle_a_leading_dash_and_list_every_role() {
    let cluster = machines::start(1, &enable_cluster_secret()).await;
    let create = ["token", "create", "--role", "writer", "-o", "name", "--", "-ci"];
    let token = cluster.dsctl(&create).await.expect(0).stdout.trim().to_owned();
    let again = cluster.dsctl(&create).await;
    let suggested = again.stderr.split('`').nth(1).unwrap_or_else(|| panic!("{again}"));
    let words: Vec<_> = suggested.split(' ').skip(1).map(|word| word.trim_matches('\'')).collect();
    cluster.dsctl(&words).await.expect(0);

    let refused = run_with_token(&cluster, &token, &["lock", "list"]).await;
    for role in ["reader", "writer", "admin"] {
        assert!(refused.stderr.contains(&format!("--role {role}")), "{refused}");
    }
}

#[tokio::test]
async fn the_http_doctor_route_supports_skipping_checks() {
    let dev = Dev::start();
    let health = async |query: &str| {
        web::ask(&dev.lock, &format!("GET /v1/doctor/cluster/health{query}"), b"").await
    };
    assert!(health("").await.text().contains("DS-RAFT-001"));
    let skipped = health("?skip=ds-raft").await.text();
    assert!(skipped.contains("DS-NET-001") && !skipped.contains("DS-RAFT-"), "{skipped}");
    assert_eq!(health("?skip=nonsense").await.status, 400);
}

#[tokio::test]
async fn doctor_checks_the_env_file_of_the_installed_node() {
    let Some(_network) = Namespace::enter() else { return };
    let cluster = machines::start(3, "").await;
    run_script(cluster.folder(), "mkdir -p etc/dsync; mount --bind etc /etc").await.expect(0);
    let (_, port) = cluster.nodes[0].listen.split_once(':').unwrap();
    let report_with = async |lines: String| {
        let file = format!("NODE_TYPE=all\nNODE_HOST=127.0.0.1\nNODE_PORT={port}\n{lines}\n");
        fs::write("/etc/dsync/node.env", file).unwrap();
        run_script(cluster.folder(), "dsctl doctor cluster health -o json").await.stdout
    };
    let join = format!("JOIN={}", cluster.endpoints());
    let good = report_with(join.clone()).await;
    assert!(good.contains("DS-NET-001") && !good.contains("node.env"), "{good}");
    let invalid = report_with(format!("{join}\nMAX_MEMORY_BYTES=lots")).await;
    assert!(invalid.contains("cannot start again") && invalid.contains("=512MiB"), "{invalid}");
    let outdated = report_with("JOIN=127.0.0.1:9".to_owned()).await;
    assert!(outdated.contains("names no other member"), "{outdated}");
}

#[tokio::test]
async fn a_read_only_disk_is_not_blamed_on_the_stored_tokens() {
    let Some(_network) = Namespace::enter() else { return };
    let mut cluster = machines::start(1, &enable_cluster_secret()).await;
    create_writer_token(&cluster, "app").await;
    let node = cluster.node(0);
    node.kill();
    let mounted = Command::new("mount")
        .args(["--bind", "-o", "ro"])
        .args([&node.data_dir, &node.data_dir])
        .status();
    assert!(mounted.unwrap().success());
    node.spawn();
    assert_ne!(node.exit_code(std::time::Duration::from_secs(60)).await, 0);
    let log = node.tail(5);
    assert!(log.contains("Read-only") && !log.contains("move it away"), "{log}");
}

mod long {
    use super::*;

    #[tokio::test]
    async fn an_init_that_times_out_reports_the_unresponsive_address() {
        let mut cluster = machines::prepare(3, 3, &enable_cluster_secret());
        cluster.spawn_all().await;
        cluster.node(2).signal(Signal::STOP);
        let init = cluster.dsctl(&["cluster", "init", "--timeout", "7s"]).await;
        let silent = &cluster.nodes[2].listen;
        let cause = format!("cannot reach all addresses of JOIN; {silent}: no answer");
        assert!(init.code != 0 && init.stderr.contains(&cause), "{init}");
    }

    #[tokio::test]
    async fn queue_show_points_out_a_worker_that_polls_a_similar_queue_name() {
        let cluster = machines::start(1, &enable_cluster_secret()).await;
        let _typo =
            Background::start(&cluster.endpoints(), &["queue", "work", "mails", "--", "true"]);
        for queue in ["emails", "orders"] {
            cluster.dsctl(&["queue", "push", queue, "x"]).await.expect(0);
        }
        let shows_clue = async |queue| {
            let shown = cluster.dsctl(&["queue", "show", queue]).await;
            shown.expect(0).stdout.contains("never had a job: mails").then_some(())
        };
        cluster.wait_until("the clue", async || shows_clue("emails").await).await;
        assert_eq!(shows_clue("orders").await, None);

        let create = ["token", "create", "e", "--role", "reader", "--prefix", "e", "-o", "name"];
        let token = cluster.dsctl(&create).await.expect(0).stdout.trim().to_owned();
        let bearer = format!("Bearer {token}");
        let mut http = web::Web::open_tls(&cluster.nodes[0].listen).await;
        http.send_request("GET /v1/queue/show/emails", &[("Authorization", &bearer)], b"").await;
        let limited = http.read_response().await.unwrap().text();
        assert!(
            limited.contains("no_consumer") && !limited.contains("never had a job"),
            "{limited}"
        );
    }

    #[tokio::test]
    async fn an_admin_can_connect_at_the_client_limit_and_sees_who_uses_it_up() {
        let cluster = machines::start(3, &(enable_cluster_secret() + "MAX_CLIENTS=12")).await;
        let token = create_writer_token(&cluster, "leaky").await;
        let waiters: Vec<_> = (0..14)
            .map(|_| {
                let mut command =
                    dsctl::command(&cluster.nodes[0].listen, &["queue", "work", "q", "--", "true"]);
                command.env("DSCTL_TOKEN", &token);
                tokio::process::Command::from(command).kill_on_drop(true).spawn().unwrap()
            })
            .collect();
        let is_turned_away = async || {
            let run = run_with_token(&cluster, &token, &["lock", "list", "--timeout", "1s"]).await;
            run.stderr.contains("MAX_CLIENTS").then_some(run)
        };
        let refused = cluster.wait_until("the node to be full", is_turned_away).await;
        assert!(refused.stderr.contains("too many connections"), "{refused}");
        let report = run_with_token(&cluster, &token, &["doctor", "cluster", "health"]).await;
        assert!(!report.stdout.contains("start the nodes"), "{report}");

        Diagnosis::wait_for_finding(&cluster, "come from 127.0.0.1 with the token leaky").await;
        let report = Diagnosis::of(&cluster.endpoints()).await;
        assert!(report.findings().iter().all(|(id, ..)| id != "DS-NET-009"), "{}", report.run);
        cluster.dsctl(&["cluster", "status"]).await.expect(0);
        cluster
            .dsctl(&["backup", cluster.folder().join("saved").to_str().unwrap()])
            .await
            .expect(0);
        drop(waiters);
    }

    #[tokio::test]
    async fn doctor_finds_a_leader_at_its_client_limit_and_fails_if_all_are_full() {
        let cluster = machines::start(3, &(enable_cluster_secret() + "MAX_CLIENTS=24")).await;
        let token = create_writer_token(&cluster, "leaky").await;
        let leader = cluster.dsctl(&["raft", "leader", "--role", "lock", "-o", "json"]).await.ok();
        let (leaders, followers): (Vec<_>, Vec<_>) =
            cluster.nodes.iter().partition(|node| leader["leader"]["node"] == node.name);
        let with_token = |address: &str, arguments: &[&str]| {
            let mut command = dsctl::command(address, arguments);
            command.env("DSCTL_TOKEN", &token);
            command
        };
        let fill = async |address: &str| {
            let wait = || with_token(address, &["queue", "pop", "q", "--wait", "10m"]);
            let start =
                |_| tokio::process::Command::from(wait()).kill_on_drop(true).spawn().unwrap();
            let waiters: Vec<_> = (0..26).map(start).collect();
            let is_full = async || {
                let list = with_token(address, &["lock", "list", "--timeout", "1s"]);
                dsctl::run_command(list).await.stderr.contains("MAX_CLIENTS").then_some(())
            };
            cluster.wait_until("the node to be full", is_full).await;
            waiters
        };

        let mut waiters = fill(&leaders[0].listen).await;
        let health = ["doctor", "cluster", "health", "--no-write", "-o", "json"];
        let names_the_leader = async || {
            let report = dsctl::run_command(with_token(&cluster.endpoints(), &health)).await;
            report.stdout.contains("leads the lock nodes, according to its followers").then_some(())
        };
        cluster.wait_until("the doctor to name the full leader", names_the_leader).await;

        for node in followers {
            waiters.extend(fill(&node.listen).await);
        }
        let fails = async || {
            let report = cluster.dsctl(&health).await;
            (report.code == 1 && report.stdout.contains("every node refuses new clients"))
                .then_some(())
        };
        cluster.wait_until("the doctor of an admin to fail", fails).await;
    }

    #[tokio::test]
    async fn doctor_shows_only_the_root_cause_when_a_cluster_waits_for_init() {
        let mut cluster = machines::prepare(3, 3, &enable_cluster_secret());
        cluster.spawn_all().await;
        for node in &cluster.nodes {
            node.wait_until_logged("waits for `dsctl cluster init`").await;
        }
        let (_, fix) = Diagnosis::wait_for_finding(&cluster, "have not formed a cluster yet").await;
        assert!(fix.contains("dsctl cluster init"), "{fix}");
        let shown = run_at_terminal(&cluster, "doctor cluster health || :").await;
        assert!(shown.contains("DS-RAFT-004"), "{shown}");
        assert!(!shown.contains("DS-RAFT-001") && !shown.contains("DS-WRITE-001"), "{shown}");
    }

    #[tokio::test]
    async fn doctor_does_not_advise_starting_a_node_that_is_only_paused() {
        let mut cluster = machines::start(3, &enable_cluster_secret()).await;
        cluster.node(2).signal(Signal::STOP);
        let (_, fix) = Diagnosis::wait_for_finding(&cluster, "2 of 3 voting").await;
        assert!(fix.contains("check the process of m3") && !fix.contains("start m3"), "{fix}");
        let status = run_at_terminal(&cluster, "cluster status").await;
        assert!(status.contains("hint for m3: "), "{status}");
    }

    #[tokio::test]
    async fn doctor_reports_a_worker_that_fails_every_job() {
        let cluster = machines::start(3, &enable_cluster_secret()).await;
        let endpoints = cluster.endpoints();
        let _workers = [("good", "true"), ("bad", "false")].map(|(name, command)| {
            Background::start(&endpoints, &["queue", "work", "q", "--owner", name, "--", command])
        });
        let is_named = async || {
            for _ in 0..10 {
                cluster.dsctl(&["queue", "push", "q", "x"]).await.expect(0);
            }
            let report = Diagnosis::of(&endpoints).await;
            report.run.stdout.contains("queue q: worker bad has failed its last").then_some(())
        };
        cluster.wait_until("the doctor to name the worker", is_named).await;
        let shown = cluster.dsctl(&["queue", "show", "q", "-o", "json"]).await.ok();
        for one in shown["consumers"].as_array().unwrap() {
            let (none, some) =
                if one["name"] == "bad" { ("done", "failed") } else { ("failed", "done") };
            assert!(one[none] == 0 && one[some].as_u64() >= Some(3), "{one}");
        }
        let table = cluster.dsctl(&["queue", "show", "q", "-o", "table"]).await;
        assert!(
            table.stdout.contains("worker bad: ") && table.stdout.contains("0 done"),
            "{table}"
        );
    }
}
