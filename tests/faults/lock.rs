//! Kills, suspends and disconnects nodes under load, and checks that every lock invariant holds.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync_harness::load::{Load, Mix};
use dsync_harness::process::proxy::Rule;
use dsync_harness::process::{Cluster, Plan};
use rustix::process::Signal;
use tokio::time::sleep;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_invariants_hold_when_the_leader_is_killed_repeatedly() {
    let mut cluster = Cluster::start(3).await;
    let load = Load::start(&cluster, 1, Mix::default(), &["kill -9 of the leader"]);
    for kills in 0..60 {
        // A busy machine grants fewer locks between kills, so it runs more rounds.
        if kills >= 11 && load.grants() > 500 {
            break;
        }
        // Give the clients time to work, and let a lease or two expire.
        sleep(Duration::from_secs(2)).await;
        let leader = cluster.wait_for_leader().await;
        let fault = load.now();
        cluster.node(leader.at).kill();
        load.record_recovery(&cluster, "kill -9 of the leader", fault).await;
        cluster.node(leader.at).spawn();
    }
    sleep(Duration::from_secs(2)).await;
    let report = load.finish(&cluster).await;
    assert!(report.grants > 500, "hardly any work was done: {report}");
}

/// Sets the wall clock offset of node `at`, in a file that libfaketime keeps rereading.
fn set_clock_offset(cluster: &Cluster, at: usize, seconds: i64) {
    let file = cluster.folder().join(format!("clock-{at}"));
    let fresh = cluster.folder().join(format!("clock-{at}.new"));
    let written = std::fs::write(&fresh, format!("{seconds:+}\n"));
    written.and_then(|()| std::fs::rename(fresh, file)).unwrap_or_else(|e| panic!("{e}"));
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn lock_invariants_hold_when_the_leader_is_suspended_and_resumed() {
        let cluster = Cluster::start(3).await;
        let load = Load::start(&cluster, 2, Mix::default(), &["SIGSTOP of the leader"]);
        for _ in 0..4 {
            sleep(Duration::from_secs(2)).await;
            let leader = cluster.wait_for_leader().await;
            let Some(node) = cluster.nodes.get(leader.at) else { continue };
            let fault = load.now();
            node.signal(Signal::STOP);
            // Wait longer than the workers' session lease, so that the old leader's state is stale.
            sleep(Duration::from_secs(5)).await;
            node.signal(Signal::CONT);
            load.record_recovery(&cluster, "SIGSTOP of the leader", fault).await;
        }
        load.finish(&cluster).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn lock_invariants_hold_under_partitions_delays_resets_and_corruption() {
        let plan = Plan { proxied: true, seed: 3, ..Plan::default() };
        let cluster = Cluster::start_plan(plan).await;
        let kinds = ["isolated leader", "one-way cut", "delay", "resets", "altered bytes"];
        let load = Load::start(&cluster, 3, Mix::default(), &kinds);
        let names: Vec<&str> = cluster.nodes.iter().map(|n| n.name.as_str()).collect();
        for kind in kinds {
            sleep(Duration::from_secs(2)).await;
            let leader = cluster.wait_for_leader().await;
            let leader = names.get(leader.at).copied().unwrap_or_default();
            let fault = load.now();
            for other in names.iter().filter(|n| **n != leader) {
                let hold = Rule { hold: true, ..Rule::default() };
                match kind {
                    "isolated leader" => cluster.faults.set_both(leader, other, hold),
                    "one-way cut" => cluster.faults.set(leader, other, hold),
                    "delay" => {
                        let delay = Duration::from_millis(60);
                        cluster.faults.set_both(leader, other, Rule { delay, ..Rule::default() });
                    }
                    "resets" => {
                        cluster.faults.set_both(
                            leader,
                            other,
                            Rule { reset: 0.05, ..Rule::default() },
                        );
                    }
                    _ => {
                        let altered = Rule { corrupt: 0.05, ..Rule::default() };
                        cluster.faults.set_both(leader, other, altered);
                    }
                }
            }
            sleep(Duration::from_secs(5)).await;
            cluster.faults.heal();
            load.record_recovery(&cluster, kind, fault).await;
        }
        let fired = cluster.faults.fired();
        for (what, count) in [
            ("held", &fired.held),
            ("delayed", &fired.delayed),
            ("reset", &fired.reset),
            ("altered", &fired.corrupted),
        ] {
            let count = count.load(Ordering::Relaxed);
            println!("{what}: {count} pieces");
            load.recorder.record_fault_count(&format!("{what} pieces"), count);
        }
        load.finish(&cluster).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn wall_clocks_that_jump_by_an_hour_break_no_lock_invariant() {
        let mut cluster = Cluster::prepare(Plan::default());
        for at in 0..3 {
            set_clock_offset(&cluster, at, 0);
            let file = cluster.folder().join(format!("clock-{at}"));
            cluster.node(at).environment = dsync_harness::process::clock::environment(&file);
        }
        cluster.spawn_all().await;
        cluster.wait_for_leader().await;
        let jumps = AtomicU64::new(0);
        let load =
            Load::start(&cluster, 4, Mix::default(), &["clock jump", "kill -9 of the leader"]);
        for (at, seconds) in [(0, 3_600), (1, -3_600), (2, 3_600), (0, -3_600), (1, 3_600), (2, 0)]
        {
            sleep(Duration::from_secs(2)).await;
            set_clock_offset(&cluster, at, seconds);
            sleep(Duration::from_millis(200)).await;
            let node = cluster.node(at);
            let told = dsync_harness::process::clock::observed_unix_time(&node.environment);
            let off = told - dsync_harness::process::clock::observed_unix_time(&[]);
            assert!((off - seconds).abs() < 60, "the clock is off by {off} s, not by {seconds} s");
            load.recorder.fired("clock jump");
            jumps.fetch_add(1, Ordering::Relaxed);
            if seconds == 0 {
                let leader = cluster.wait_for_leader().await;
                let fault = load.now();
                cluster.node(leader.at).kill();
                load.record_recovery(&cluster, "kill -9 of the leader", fault).await;
                cluster.node(leader.at).spawn();
            }
        }
        sleep(Duration::from_secs(2)).await;
        load.finish(&cluster).await;
    }
}
