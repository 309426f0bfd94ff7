//! Three nodes with all roles, under faults that last for the whole run.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use dsync_tests::sim::{Scenario, run_deployment};

use super::{asked, check_apart, logs, report, seeds};

fn check(scenario: Scenario, wanted: u64) {
    let folder = tempfile::TempDir::new().unwrap();
    for seed in 0..seeds(wanted) {
        check_apart::<()>("deployment", &format!("{scenario:?}"), seed, folder.path());
    }
}

#[test]
fn a_leader_is_replaced_whichever_disks_are_slow() {
    check(Scenario::Failover, 10);
}

/// With this seed, a key expires in the failover while its write is being resent.
#[test]
fn a_cache_write_that_outlasts_its_time_to_live_is_seen_only_once() {
    let folder = tempfile::TempDir::new().unwrap();
    check_apart::<()>("deployment", "Failover", 74, folder.path());
}

#[test]
fn a_cluster_is_founded_on_slow_disks() {
    check(Scenario::SlowStart, 2);
}

#[test]
fn a_slow_follower_does_not_grow_the_log_of_the_leader() {
    check(Scenario::SlowFollower, 2);
}

#[test]
fn a_slow_leader_queues_a_bounded_amount() {
    check(Scenario::SlowLeader, 4);
}

#[test]
fn a_slow_disk_and_bad_links_stop_no_role() {
    check(Scenario::BadLinks, 3);
}

#[test]
fn one_seed_that_is_asked_for() {
    let kind = std::env::var("DSYNC_SIM_KIND").ok();
    let scenario = kind.map_or(Scenario::Failover, |it| serde_json::from_value(it.into()).unwrap());
    logs();
    run_deployment(scenario, asked("DSYNC_SIM_SEED").unwrap_or(1_000));
    report(&());
}
