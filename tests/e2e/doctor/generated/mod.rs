//! Tests the doctor on faults that are generated from the lists of configuration keys, Redis errors
//! and reasons to exit.
//!
//! In every case, the verdict must not be healthy, the root cause must quote the fault and name
//! what was changed, and no fix may be just "check the log". A sample runs by default;
//! `DSYNC_DOCTOR=all` runs every case.

mod exits;
mod keys;
mod redis_errors;

use std::time::Duration;

use dsync::CallOptions;
use dsync::api::{LockReply, LockRequest, QueueRequest};
use dsync_core::node::Role;
use dsync_core::queue::Query;
use dsync_harness::process::doctor::Diagnosis;
use dsync_harness::process::{Cluster, Plan, Redis, RedisPlan, dsctl};
use tokio::time::{Instant, sleep};

/// How long the doctor may take to diagnose a fault.
const PATIENCE: Duration = Duration::from_secs(20);

/// Returns one case in `every`, or all cases if `DSYNC_DOCTOR=all` is set.
fn sample_cases<T>(cases: impl IntoIterator<Item = T>, every: usize) -> Vec<T> {
    let is_all = std::env::var("DSYNC_DOCTOR").is_ok_and(|value| value == "all");
    cases.into_iter().step_by(if is_all { 1 } else { every }).collect()
}

async fn redis(args: &[&str]) -> Redis {
    let args = args.iter().map(|arg| (*arg).to_owned()).collect();
    Redis::start(RedisPlan { append_only: true, args, ..RedisPlan::default() }).await
}

/// Prepares three nodes without starting them. They use `redis` if it is given, and otherwise Raft.
fn prepare_nodes(role: Role, redis: Option<&Redis>) -> Cluster {
    let lines = redis.map_or("STORE=raft\n".to_owned(), |redis| {
        format!("REDIS_HOST=127.0.0.1\nREDIS_PORT={}\n", redis.port())
    });
    Cluster::prepare(Plan { role: Some(role), lines, ..Plan::default() })
}

/// Runs the doctor with the nodes' temporary directory, so that it finds their recorded exit
/// reasons.
async fn doctor(cluster: &Cluster, more: &[&str]) -> Diagnosis {
    let arguments = [&["doctor", "cluster", "health", "-o", "json"], more].concat();
    let mut command = dsctl::command(&cluster.endpoints(), &arguments);
    command.env("TMPDIR", cluster.folder());
    Diagnosis::from(dsctl::run_command(command).await)
}

/// Starts the nodes that are not running, and waits until the doctor reports no failure.
async fn start_until_healthy(cluster: &mut Cluster) {
    cluster.spawn_all().await;
    let report = doctor(cluster, &["--wait", "30s"]).await;
    assert_ne!(report.verdict, "failed", "{}", report.run);
}

/// Waits until the root cause's summary and fix contain all `words`. Returns a description of the
/// failure if they never do, or if the report is otherwise wrong.
async fn check_root_cause(cluster: &Cluster, case: &str, words: &[&str]) -> Option<String> {
    let until = Instant::now() + PATIENCE;
    loop {
        let begun = Instant::now();
        let report = doctor(cluster, &[]).await;
        let root = &report.document["root_cause"];
        let said = format!("{} FIX {}", root["summary"], root["fix"]);
        let is_found = words.iter().all(|word| said.contains(word));
        if is_found || Instant::now() > until {
            println!("{case}: after {} ms: {} {said}", begun.elapsed().as_millis(), root["id"]);
            let checks = report.document["checks"].as_array().expect("a report has checks");
            let is_idle = |fix: &str| fix.starts_with("check the log") || fix.starts_with("see ");
            let has_fixes = !checks.iter().filter_map(|check| check["fix"].as_str()).any(is_idle);
            let is_right = is_found && has_fixes && report.verdict != "healthy";
            return (!is_right).then(|| format!("{case}: wanted {words:?}: {}", report.run));
        }
        sleep(Duration::from_millis(200)).await;
    }
}

#[track_caller]
fn assert_no_failures(wrong: &[String]) {
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

/// The cluster has all roles, both stores, and nodes that forward to each other.
#[tokio::test]
async fn a_healthy_cluster_has_no_findings_and_probe_data_stays_hidden() {
    let redis = redis(&[]).await;
    let mut all = [
        prepare_nodes(Role::Lock, None),
        prepare_nodes(Role::Queue, Some(&redis)),
        prepare_nodes(Role::Cache, None),
    ];
    let firsts = all.each_ref().map(|cluster| cluster.nodes[0].listen.clone());
    for (at, cluster) in all.iter_mut().enumerate() {
        let others = format!("{},{}", firsts[(at + 1) % 3], firsts[(at + 2) % 3]);
        for node in &mut cluster.nodes {
            node.environment.push(("CLUSTER_ADDRESSES".to_owned(), others.clone()));
        }
        cluster.spawn_all().await;
    }
    let locks = &all[0];
    locks.dsctl(&["cluster", "wait", "--for", "nodes=9", "--timeout", "30s"]).await.expect(0);
    let probed = async || {
        let report = doctor(locks, &[]).await;
        (report.run.stdout.matches("through 9 nodes").count() == 3).then_some(())
    };
    locks.wait_until("every role to be used through every node", probed).await;
    for _ in sample_cases(0..20, 4) {
        doctor(locks, &[]).await.expect_healthy();
    }
    locks.dsctl(&["queue", "push", "dsync:doctor", "x"]).await.expect(64);
    locks.dsctl(&["cache", "set", "dsync:doctor/node-cache-1", "x"]).await.expect(64);
    locks.dsctl(&["queue", "push", "mails", "x"]).await.expect(0);
    locks.dsctl(&["cache", "set", "user", "x"]).await.expect(0);
    doctor(locks, &[]).await.expect_healthy();
    for (noun, verb, names) in
        [("queue", "list", "mails\n"), ("cache", "keys", "user\n"), ("lock", "list", "")]
    {
        let listed = locks.dsctl(&[noun, verb, "-o", "name"]).await;
        assert_eq!(listed.expect(0).stdout, names, "{listed}");
    }
    // The reserved name sorts first, and so would fill the first page.
    let page = QueueRequest::Read(Query::Queues { prefix: String::new(), after: None, limit: 1 });
    let answer = locks.client("pages").queue(page, CallOptions::default()).await;
    assert!(format!("{answer:?}").contains("mails"), "{answer:?}");
    let events = LockRequest::Events { from_index: 1, wait_ms: 0 };
    let answer = locks.client("events").lock(events, CallOptions::default()).await;
    let Ok(LockReply::Events(page)) = answer.expect("a node answers").result else {
        panic!("events can be read");
    };
    assert_eq!(page.items, []);
}
