//! Each shipped alert rule fires on its own fault and on no other, mostly tested on real nodes. The
//! dashboard must also agree with `dsctl`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dsd::raft::EngineOptions;
use dsd::raft::storage::fs::{Fs, SimFs};
use dsync_core::node::Role;
use dsync_harness::process::local::Local;
use dsync_harness::process::node::{Node, http_get};
use dsync_harness::process::rules::{STEP, Watch};
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan, dsctl, machines};
use dsync_harness::source::root;
use rustix::process::Signal;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

const NONE: [&str; 0] = [];

#[track_caller]
fn assert_alerts(watch: &Watch, expected: &[&str]) {
    let expected: BTreeSet<String> = expected.iter().map(|name| (*name).to_owned()).collect();
    assert_eq!(watch.alerts(), expected);
}

fn nodes(cluster: &Cluster) -> Vec<&Node> {
    cluster.nodes.iter().collect()
}

/// Returns the current value of one of the node's metric series.
async fn metric(node: &Node, series: &str) -> f64 {
    let page = http_get(&node.metrics, "/metrics").await;
    let line = page.lines().find_map(|line| line.strip_prefix(series));
    line.unwrap_or_else(|| panic!("no {series} in {page}")).trim().parse().unwrap()
}

/// Returns the dashboard's `PromQL` queries, keyed by panel title and legend.
fn dashboard_queries() -> BTreeMap<(String, String), String> {
    let text = std::fs::read_to_string(root().join("docker/observability/grafana/dsync.json"));
    let board: Value = serde_json::from_str(&text.unwrap()).unwrap();
    let words = |value: &Value| value.as_str().unwrap().to_owned();
    let panels = board["panels"].as_array().unwrap().iter();
    let asked = panels.flat_map(|panel| {
        let targets = panel["targets"].as_array().unwrap().iter();
        targets.map(move |one| {
            ((words(&panel["title"]), words(&one["legendFormat"])), words(&one["expr"]))
        })
    });
    asked.collect()
}

#[test]
fn every_alert_rule_is_covered_by_a_test() {
    let rules = std::fs::read_to_string(root().join("docker/observability/alerts.yml")).unwrap();
    let names: Vec<&str> =
        rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(names.len() > 5, "{names:?}");
    for name in names {
        let tests = [include_str!("alerts.rs"), include_str!("../raft/replicas.rs")];
        assert!(tests.iter().any(|test| test.contains(&format!("\"{name}\""))), "{name}");
    }
}

fn run_redis_command(redis: &Redis, words: &[&str]) {
    let (name, arguments) = words.split_first().unwrap();
    redis::cmd(name).arg(arguments).exec(&mut redis.connection()).unwrap();
}

#[tokio::test]
async fn strangers_that_keep_using_a_foreign_protocol_raise_an_alert() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let mut watch = Watch::default();
    watch.scrape(&[node]).await;
    watch.scrape(&[node]).await;
    for _ in 0..20 {
        let mut stranger = TcpStream::connect(&node.listen).await.unwrap();
        stranger.write_all(b"SSH-2.0-OpenSSH_9.6\r\n").await.unwrap();
    }
    let series = "dsync_connections_refused_total{why=\"foreign\"}";
    let counted = async || (metric(node, series).await >= 20.0).then_some(());
    cluster.wait_until("all of them to be counted", counted).await;
    watch.scrape(&[node]).await;
    assert_alerts(&watch, &["DsyncRefusesConnections"]);
}

/// Without a role label, the other rules cannot distinguish node types and would never fire.
#[tokio::test]
async fn a_scrape_target_without_a_role_label_raises_an_alert() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let mut watch = Watch::default();
    for _ in 0..3 {
        let page = http_get(&node.metrics, "/metrics").await;
        watch.add([((node.name.clone(), String::new()), Some(page))].into());
    }
    assert_alerts(&watch, &["DsyncNoRole"]);
}

#[tokio::test]
async fn a_backlog_that_fills_memory_raises_an_alert() {
    let cluster = Cluster::start_plan(crate::raft::memory::small_queue_plan(1)).await;
    let mut watch = Watch::default();
    for _ in 0..3 {
        watch.scrape(&nodes(&cluster)).await;
    }
    assert_alerts(&watch, &NONE);
    crate::raft::memory::fill_backlog(&cluster).await;
    let figure = async |name: &str| metric(&cluster.nodes[0], &format!("dsync_raft_{name} ")).await;
    let is_full =
        async || (figure("memory_bytes").await >= figure("memory_limit_bytes").await).then_some(());
    cluster.wait_until("the metric to tell", is_full).await;
    watch.scrape(&nodes(&cluster)).await;
    watch.scrape(&nodes(&cluster)).await;
    assert_alerts(&watch, &["DsyncMemoryNearlyFull"]);
}

/// These faults would take minutes or days to develop, so the metrics are synthetic. The doctor's
/// tests check that real nodes export these series.
#[test]
fn work_that_stays_stuck_and_dwindling_resources_raise_alerts() {
    let alerts = |bad: u64| {
        let mut watch = Watch::default();
        for step in 0..3 {
            let count = bad * step * 100;
            let days = 60 - 50 * bad;
            let page = format!(
                "dsync_raft_state{{state=\"leader\"}} 1\ndsync_queue_warning{{queue=\"q\",reason=\"paused\"}} {bad}\n\
                 dsync_lock_warnings {bad}\ndsync_raft_changing_members {bad}\ndsync_cache_store_keys 10\n\
                 dsync_cache_store_evictions_total {count}\n\
                 dsync_refusals_total{{protocol=\"http\",reason=\"denied\"}} {count}\n\
                 dsync_certificate_left_seconds{{source=\"file\"}} {}\n",
                days * 86_400
            );
            watch.add([(("n".to_owned(), "lock".to_owned()), Some(page))].into());
        }
        watch.alerts().into_iter().collect::<Vec<_>>()
    };
    assert_eq!(alerts(0), [""; 0]);
    assert_eq!(
        alerts(1),
        [
            "DsyncCacheTooSmall",
            "DsyncCertificateExpires",
            "DsyncLockStuck",
            "DsyncMembersChanging",
            "DsyncQueueStuck",
            "DsyncRefusesClients"
        ]
    );
}

mod long {
    use super::*;

    #[tokio::test]
    async fn lock_nodes_without_a_quorum_raise_alerts_and_the_dashboard_is_accurate() {
        let mut cluster = Cluster::start(3).await;
        // A series only appears with its first event, which rate queries miss. Create the series
        // first.
        for node in &cluster.nodes {
            let lock = format!("first-at-{}", node.name);
            dsctl::run(&node.listen, &["lock", "acquire", &lock, "--ttl", "1h"]).await.expect(0);
        }
        let mut watch = Watch::default();
        watch.scrape(&nodes(&cluster)).await;
        watch.scrape(&nodes(&cluster)).await;
        // Send requests to every node, so that two thirds of them are forwarded to the leader.
        for (number, node) in (0..9).zip(cluster.nodes.iter().cycle()) {
            let lock = format!("lock-{number}");
            dsctl::run(&node.listen, &["lock", "acquire", &lock, "--ttl", "1h"]).await.expect(0);
        }
        cluster
            .dsctl(&["lock", "acquire", "lock-1", "--wait", "50ms", "--ttl", "1h"])
            .await
            .expect(75);
        cluster.wait_for_convergence().await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        watch.scrape(&nodes(&cluster)).await;
        assert_alerts(&watch, &NONE);
        let board = dashboard_queries();
        let figure = |panel: &str, line: &str, label: &str| {
            watch.dashboard_value(&board[&(panel.to_owned(), line.to_owned())], label)
        };
        let is = |found: f64, expected: f64, what: &str| {
            assert!((found - expected).abs() < 0.001, "{what}: {found}, not {expected}");
        };
        is(figure("Leaders", "{{role}}", "role=\"lock\""), 1.0, "leaders");
        is(figure("Locks granted", "granted", "") * STEP, 9.0, "locks granted");
        is(figure("Locks granted", "timed out", "") * STEP, 1.0, "waits that ran out");
        is(figure("Requests", "{{kind}}", "kind=\"acquire\"") * STEP, 10.0, "requests");
        let list = cluster.dsctl(&["lock", "list", "-o", "json"]).await.ok();
        let held = list["items"].as_array().unwrap().len();
        is(figure("Locks", "locks", ""), f64::from(u32::try_from(held).unwrap()), "locks held");

        // Kill both followers. The leader keeps running, but cannot commit anything.
        let leader = cluster.wait_for_leader().await.at;
        for at in (0..3).filter(|at| *at != leader) {
            cluster.node(at).kill();
        }
        let series = "dsync_raft_state{state=\"leader\"}";
        let alone = async || (metric(&cluster.nodes[leader], series).await == 0.0).then_some(());
        cluster.wait_until("the leader to count no more", alone).await;
        watch.scrape(&nodes(&cluster)).await;
        watch.scrape(&nodes(&cluster)).await;
        assert_alerts(&watch, &["DsyncNoLeader", "DsyncNodeDown"]);
        assert!(
            watch.dashboard_value(&board[&("Leaders".to_owned(), "{{role}}".to_owned())], "lock")
                < 0.5
        );

        // Pause the leader for a while, as a slow disk or machine would, to cause an election.
        cluster.spawn_all().await;
        cluster.wait_for_leader().await;
        // The election only shows as an increase if the next scrape reaches both followers.
        cluster.wait_for_convergence().await;
        let leader = cluster.wait_for_leader().await.at;
        watch.scrape(&nodes(&cluster)).await;
        cluster.nodes[leader].signal(Signal::STOP);
        let next = async || cluster.leader().await.filter(|next| next.at != leader);
        cluster.wait_until("another leader", next).await;
        cluster.nodes[leader].signal(Signal::CONT);
        cluster.wait_for_convergence().await;
        watch.scrape(&nodes(&cluster)).await;
        assert_alerts(&watch, &["DsyncElections"]);
        cluster.kill_all();
        watch.scrape(&nodes(&cluster)).await;
        watch.scrape(&nodes(&cluster)).await;
        assert_alerts(&watch, &["DsyncNodeDown", "DsyncRoleDown"]);
    }

    #[tokio::test]
    async fn jobs_that_die_and_a_full_or_unreachable_redis_raise_alerts() {
        let mut redis = Redis::start(RedisPlan::default()).await;
        let lines = format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port());
        let plan = Plan { size: 2, role: Some(Role::Queue), lines, ..Plan::default() };
        let mut queue = Cluster::prepare(plan);
        queue.spawn_all().await;
        let endpoints = queue.endpoints();
        let ask = async |words: &[&str]| dsctl::run(&endpoints, words).await;
        let pushed = async || (ask(&["queue", "push", "q", "first"]).await.code == 0).then_some(());
        queue.wait_until("the first push", pushed).await;
        let mut watch = Watch::default();
        let look = async |watch: &mut Watch, queue: &Cluster| {
            // Some metrics are only updated once a second.
            tokio::time::sleep(Duration::from_millis(1_500)).await;
            watch.scrape(&nodes(queue)).await;
        };
        look(&mut watch, &queue).await;
        look(&mut watch, &queue).await;
        // A job that expires unclaimed must not raise an alert, because that is the purpose of a
        // TTL.
        ask(&["queue", "push", "short", "x", "--ttl", "100ms"]).await.expect(0);
        let died = async || {
            let stats = ask(&["queue", "stats", "short", "-o", "json"]).await.ok();
            (stats["dead"] == 1).then_some(())
        };
        queue.wait_until("the job to outlive its time", died).await;
        look(&mut watch, &queue).await;
        assert_alerts(&watch, &NONE);

        ask(&["queue", "push", "bad", "x", "--max-attempts", "1"]).await.expect(0);
        ask(&["queue", "work", "bad", "--drain", "--", "false"]).await;
        look(&mut watch, &queue).await;
        assert_alerts(&watch, &["DsyncDeadJobs"]);

        // A new watch has not seen the job die.
        let mut watch = Watch::default();
        look(&mut watch, &queue).await;
        run_redis_command(&redis, &["CONFIG", "SET", "maxmemory", "900kb"]);
        let first = &queue.nodes[0];
        let told = async || {
            let ready = http_get(&first.metrics, "/readyz").await;
            ready.contains("its Redis accepts no writes").then_some(ready)
        };
        let ready = queue.wait_until("a node to tell", told).await;
        assert!(ready.starts_with("HTTP/1.1 200"), "what it has can be read: {ready}");
        look(&mut watch, &queue).await;
        look(&mut watch, &queue).await;
        assert_alerts(&watch, &["DsyncRedisTakesNoWrites"]);
        run_redis_command(&redis, &["CONFIG", "SET", "maxmemory", "0"]);
        let well =
            async || http_get(&first.metrics, "/readyz").await.ends_with("ok\n").then_some(());
        queue.wait_until("there to be room again", well).await;

        redis.kill9();
        let is_down = async || (metric(first, "dsync_queue_redis_up").await == 0.0).then_some(());
        queue.wait_until("a node to miss its Redis", is_down).await;
        let mut watch = Watch::default();
        for _ in 0..3 {
            look(&mut watch, &queue).await;
        }
        assert_alerts(&watch, &["DsyncRedisDown"]);
    }

    #[tokio::test]
    async fn a_cache_without_a_majority_raises_an_alert() {
        let mut cluster =
            Cluster::start_plan(Plan { role: Some(Role::Cache), ..Plan::default() }).await;
        for (is_broken, serving) in [(false, 1.0), (true, 0.0)] {
            if is_broken {
                cluster.node(1).kill();
                cluster.node(2).kill();
            }
            let first = &cluster.nodes[0];
            let has_settled = async || {
                ((metric(first, "dsync_cache_serving").await - serving).abs() < 0.5).then_some(())
            };
            cluster.wait_until("the metric to follow", has_settled).await;
            let mut watch = Watch::default();
            for _ in 0..3 {
                watch.scrape(&[first]).await;
            }
            assert_eq!(watch.alerts().contains("DsyncCacheServesNothing"), is_broken);
        }
    }

    /// Uses simulated disks, whose syncs can be delayed on demand.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_slow_or_hung_disk_raises_an_alert() {
        let disks = [SimFs::new(), SimFs::new(), SimFs::new()];
        let given = disks.iter().map(|disk| -> Arc<dyn Fs> { Arc::new(disk.clone()) }).collect();
        let local = Local::start_on(Role::Lock, EngineOptions::default(), given).await;
        let slow = (local.leader().await + 1) % 3;
        let mut watch = Watch::default();
        let look = |watch: &mut Watch| {
            let pages = (0..3)
                .map(|at| ((format!("node-{at}"), "lock".to_owned()), Some(local.metrics(at))));
            watch.add(pages.collect());
        };
        let write = async || {
            for number in 0..5 {
                let name = format!("slow-{number}");
                let endpoints = local.endpoints();
                let take = ["lock", "acquire", &name, "--ttl", "1h"];
                dsctl::run(&endpoints, &take).await.expect(0);
                let release = ["lock", "release", &name, "--owner", "tester@bench"];
                dsctl::run(&endpoints, &release).await.expect(0);
            }
            local.wait_for_convergence().await;
        };
        look(&mut watch);
        look(&mut watch);
        write().await;
        look(&mut watch);
        assert_alerts(&watch, &NONE);
        disks[slow].set_sync_delay(Duration::from_millis(150));
        write().await;
        look(&mut watch);
        assert_alerts(&watch, &["DsyncSlowDisk"]);

        // A sync that does not end adds nothing to the histogram.
        disks[slow].set_sync_delay(Duration::from_secs(8));
        dsctl::run(&local.endpoints(), &["lock", "acquire", "hung"]).await.expect(0);
        tokio::time::sleep(Duration::from_secs(4)).await;
        let mut watch = Watch::default();
        (0..3).for_each(|_| look(&mut watch));
        assert_alerts(&watch, &["DsyncSlowDisk"]);
        disks[slow].set_sync_delay(Duration::ZERO);
    }

    #[tokio::test]
    async fn a_node_reports_its_process_disk_connections_and_last_backup() {
        let cluster = machines::start(1, "MAX_MEMORY_BYTES=512MiB").await;
        let node = &cluster.nodes[0];
        assert!(!http_get(&node.metrics, "/metrics").await.contains("\ndsync_last_backup"));
        cluster
            .dsctl(&["backup", cluster.folder().join("saved").to_str().unwrap()])
            .await
            .expect(0);
        let page = http_get(&node.metrics, "/metrics").await;
        let series =
            |name: &str| page.lines().filter(|line| line.starts_with(name)).collect::<Vec<_>>();
        let value = |name| series(name)[0].rsplit(' ').next().unwrap().parse::<u64>().unwrap();
        let started = value("process_start_time_seconds");
        let saved = value("dsync_last_backup");
        assert!((started..started + 600).contains(&saved), "{page}");
        assert_eq!([series("process_resident").len(), series("dsync_last_backup").len()], [1, 3]);
        assert!((1 << 20..512 << 20).contains(&value("process_resident")), "{page}");
        assert!(value("dsync_disk_free") <= value("dsync_disk_size"), "{page}");

        // The real faults would take days or fill this machine, so the test replaces values on the
        // metrics page instead.
        let watch_with = |values: &[(&str, &str)]| {
            let edit = |line: &str| match values.iter().find(|(name, _)| line.starts_with(name)) {
                Some((_, value)) => format!("{} {value}\n", line.rsplit_once(' ').unwrap().0),
                None => format!("{line}\n"),
            };
            // promtool adds a role label of its own.
            let lines = page
                .lines()
                .filter(|line| !line.contains("role=") || line.contains("role=\"lock\""));
            let page: String = lines.map(edit).collect();
            let page = page
                .replace("role=\"lock\",", "")
                .replace(",role=\"lock\"", "")
                .replace("role=\"lock\"", "");
            let mut watch = Watch::default();
            for _ in 0..3 {
                watch.add([(("m1".to_owned(), "lock".to_owned()), Some(page.clone()))].into());
            }
            watch
        };
        assert_alerts(&watch_with(&[]), &NONE);
        let faults = [
            ("dsync_disk_free_bytes", "1000"),
            ("dsync_connections{", "4000"),
            ("process_resident_memory_bytes", "600000000"),
            ("dsync_last_backup", "-200000"),
        ];
        let expected = [
            "DsyncDiskNearlyFull",
            "DsyncTooManyClients",
            "DsyncOverMemoryBudget",
            "DsyncBackupIsOld",
        ];
        assert_alerts(&watch_with(&faults), &expected);
    }
}
