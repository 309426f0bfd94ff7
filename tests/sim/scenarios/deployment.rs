//! Three nodes with all roles, under faults that last for the whole run.

use dsync_sim::{Scenario, run_deployment};

use super::{env_number, init_logging, report_to_parent, run_in_subprocess, seed_count};

fn check_scenario(scenario: Scenario, wanted: u64) {
    let folder = tempfile::TempDir::new().unwrap();
    for seed in 0..seed_count(wanted) {
        run_in_subprocess::<()>("deployment", &format!("{scenario:?}"), seed, folder.path());
    }
}

#[test]
fn a_leader_is_replaced_whichever_disks_are_slow() {
    check_scenario(Scenario::Failover, 10);
}

/// With this seed, a key expires in the failover while its write is being resent.
#[test]
fn a_cache_write_that_outlasts_its_time_to_live_is_seen_only_once() {
    let folder = tempfile::TempDir::new().unwrap();
    run_in_subprocess::<()>("deployment", "Failover", 74, folder.path());
}

#[test]
fn a_cluster_is_founded_on_slow_disks() {
    check_scenario(Scenario::SlowStart, 2);
}

#[test]
fn a_slow_disk_and_bad_links_stop_no_role() {
    check_scenario(Scenario::BadLinks, 3);
}

mod basic {
    use super::*;

    #[test]
    fn one_seed_that_is_asked_for() {
        let kind = std::env::var("DSYNC_SIM_KIND").ok();
        let scenario =
            kind.map_or(Scenario::Failover, |it| serde_json::from_value(it.into()).unwrap());
        init_logging();
        run_deployment(scenario, env_number("DSYNC_SIM_SEED").unwrap_or(1_000));
        report_to_parent(&());
    }
}

mod long {
    use super::*;

    #[test]
    fn a_slow_follower_does_not_grow_the_log_of_the_leader() {
        check_scenario(Scenario::SlowFollower, 2);
    }

    #[test]
    fn a_slow_leader_keeps_its_backlog_bounded() {
        check_scenario(Scenario::SlowLeader, 4);
    }
}
