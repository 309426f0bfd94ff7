//! Under lasting network faults, the majority must serve again within seconds.

use std::time::Duration;

use dsync_sim::{WAY_BACK_KINDS, measure_recovery_time};

use super::{init_logging, report_to_parent, run_in_subprocess, seed_count};

/// The recovery time that the manual promises, in simulated time.
const WITHIN: Duration = Duration::from_secs(5);

/// Runs every kind of fault, with three nodes and with five.
#[test]
fn a_majority_serves_within_five_seconds() {
    let folder = tempfile::TempDir::new().unwrap();
    for seed in 0..seed_count(2 * WAY_BACK_KINDS) {
        let took: Duration = run_in_subprocess("recovery_time", "", seed, folder.path());
        println!("seed {seed}: {took:?}");
    }
}

mod basic {
    use super::*;

    #[test]
    fn one_seed_that_is_asked_for() {
        // Set `DSYNC_SIM_SEED` to reproduce a failure. The default seed is arbitrary.
        let seed =
            std::env::var("DSYNC_SIM_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or(1_000);
        init_logging();
        let (faults, took) = measure_recovery_time(seed);
        assert!(took <= WITHIN, "seed {seed}: {faults:?}: served after {took:?}");
        report_to_parent(&took);
    }
}
