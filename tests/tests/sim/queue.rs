//! Queues under simulation: whatever happens to the nodes, no job is lost, leased twice at one time or
//! carried out after it was acknowledged.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::print_stdout, reason = "what a run checked belongs to its output")]

use dsync_tests::sim::{QueueRun, run_queue};

use super::{WITH_MEMBERS, assert_members_changed, check_apart, founding, logs, report, seeds};

/// Kinds of faults.
const FAULTS: usize = 13;

fn check_many(kind: &str, wanted: u64) -> QueueRun {
    let folder = tempfile::TempDir::new().unwrap();
    let mut total = QueueRun::default();
    for seed in 0..seeds(wanted) {
        let run: QueueRun = check_apart("queue", kind, seed, folder.path());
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
    let total = check_many("", 40);
    assert!(total.found.again > 0, "jobs are delivered again");
    assert_eq!(total.faults.len(), FAULTS, "every kind of fault");
}

#[test]
fn with_bad_links_no_job_is_lost_or_leased_twice() {
    assert_eq!(check_many("links", 6).faults.len(), 3, "every kind of bad link");
}

#[test]
fn members_change_with_peer_addresses() {
    assert_members_changed(&check_many("members", WITH_MEMBERS).faults);
}

#[test]
fn members_change_with_join() {
    assert_members_changed(&check_many("join", WITH_MEMBERS).faults);
}

#[test]
fn one_seed_that_is_asked_for() {
    // A seed that failed elsewhere is repeated by naming it; else any one will do.
    let seed = std::env::var("DSYNC_SIM_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or(1_000);
    let kind = std::env::var("DSYNC_SIM_KIND").unwrap_or_default();
    logs();
    let run = run_queue(seed, kind == "links", founding(&kind));
    println!("seed {seed}: {run:?}");
    report(&run);
}
