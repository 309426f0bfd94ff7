//! A cache node that cannot reach the leader relays its commands, without waiting for a timeout.

use std::time::Duration;

use dsync_sim::measure_cache_over_cut_link;

use super::{env_number, init_logging, report_to_parent, run_in_subprocess, seed_count};

/// In simulated time. A relayed write takes about twenty messages of at most 15 ms each, whereas
/// waiting for a lease takes 500 ms, and for an unanswered call a second.
const WITHIN: Duration = Duration::from_millis(450);

#[test]
fn a_follower_that_is_cut_off_from_the_leader_serves_without_delay() {
    let folder = tempfile::TempDir::new().unwrap();
    for seed in 0..seed_count(4) {
        let slowest: Duration = run_in_subprocess("cut_link", "", seed, folder.path());
        println!("seed {seed}: {slowest:?}");
    }
}

mod basic {
    use super::*;

    #[test]
    fn one_seed_that_is_asked_for() {
        // Set `DSYNC_SIM_SEED` to reproduce a failure. The default seed is arbitrary.
        let seed = env_number("DSYNC_SIM_SEED").unwrap_or(1_000);
        init_logging();
        let slowest = measure_cache_over_cut_link(seed);
        assert!(slowest <= WITHIN, "seed {seed}: a command took {slowest:?}");
        report_to_parent(&slowest);
    }
}
