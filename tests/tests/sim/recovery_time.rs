//! Faults of the network that last: the majority serves again within seconds.

use std::time::Duration;

use dsync_tests::sim::{WAY_BACK_KINDS, run_way_back};

use super::{check_apart, report, seeds};

/// What the manual promises, in simulated time.
const WITHIN: Duration = Duration::from_secs(5);

/// Every kind, with three nodes and with five.
#[test]
fn a_majority_serves_within_five_seconds() {
    let folder = tempfile::TempDir::new().unwrap();
    for seed in 0..seeds(2 * WAY_BACK_KINDS) {
        let took: Duration = check_apart("recovery_time", "", seed, folder.path());
        println!("seed {seed}: {took:?}");
    }
}

#[test]
fn one_seed_that_is_asked_for() {
    // A seed that failed elsewhere is repeated by naming it; else any one will do.
    let seed = std::env::var("DSYNC_SIM_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or(1_000);
    super::logs();
    let (faults, took) = run_way_back(seed);
    assert!(took <= WITHIN, "seed {seed}: {faults:?}: served after {took:?}");
    report(&took);
}
