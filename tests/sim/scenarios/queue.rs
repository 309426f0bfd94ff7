//! Simulates queue nodes. Whatever the faults, no job is lost, leased twice at the same time, or
//! run after it was acknowledged.

use dsync_sim::{QueueRun, run_late_copies, run_queue};

use super::{
    MEMBERSHIP_SEEDS, assert_members_changed, founding_for, init_logging, report_to_parent,
    run_in_subprocess, seed_count,
};

/// Number of fault kinds that the seeds must cover together.
const FAULT_KINDS: usize = 13;

fn check_seeds(kind: &str, wanted: u64) -> QueueRun {
    let folder = tempfile::TempDir::new().unwrap();
    let mut total = QueueRun::default();
    for seed in 0..seed_count(wanted) {
        let run: QueueRun = run_in_subprocess("queue", kind, seed, folder.path());
        total.found.pushed += run.found.pushed;
        total.found.acked += run.found.acked;
        total.found.deliveries += run.found.deliveries;
        total.found.again += run.found.again;
        total.simulated += run.simulated;
        for (fault, count) in run.faults {
            *total.faults.entry(fault).or_insert(0) += count;
        }
    }
    println!("{total:#?}");
    total
}

#[test]
fn no_job_is_lost_or_leased_twice() {
    let total = check_seeds("", 40);
    assert!(total.found.again > 0, "jobs are delivered again");
    assert_eq!(total.faults.len(), FAULT_KINDS, "every kind of fault");
}

#[test]
fn with_bad_links_no_job_is_lost_or_leased_twice() {
    assert_eq!(check_seeds("links", 6).faults.len(), 3, "every kind of bad link");
}

#[test]
fn behind_a_proxy_that_retries_a_frozen_node_repeats_no_request() {
    assert!(check_seeds("frozen", 9).found.acked > 0);
}

mod basic {
    use super::*;

    #[test]
    fn one_seed_that_is_asked_for() {
        // Set `DSYNC_SIM_SEED` to reproduce a failure. The default seed is arbitrary.
        let seed =
            std::env::var("DSYNC_SIM_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or(1_000);
        let kind = std::env::var("DSYNC_SIM_KIND").unwrap_or_default();
        init_logging();
        let run = if kind == "frozen" {
            run_late_copies(seed)
        } else {
            run_queue(seed, kind == "links", founding_for(&kind))
        };
        println!("seed {seed}: {run:?}");
        report_to_parent(&run);
    }
}

mod long {
    use super::*;

    mod membership {
        use super::*;

        #[test]
        fn members_change_with_peer_addresses() {
            assert_members_changed(&check_seeds("members", MEMBERSHIP_SEEDS).faults);
        }

        #[test]
        fn members_change_with_join() {
            assert_members_changed(&check_seeds("join", MEMBERSHIP_SEEDS).faults);
        }
    }
}
