//! Checks random histories on each store against the guarantees in the manual.

use std::collections::BTreeMap;

use dsync_core::compat::format::Format;
use dsync_core::limits::tunable_limit::override_limits_from_seed;
use dsync_harness::process::{Redis, RedisPlan};
use dsync_harness::queue::promises::memory::check_recovery;
use dsync_harness::queue::promises::neighbours::check_neighbours;
use dsync_harness::queue::promises::{Broken, InMachine, InRedis, Promise, history};

/// Returns the seeds to run. `DSYNC_QUEUE_SEEDS` overrides their `usual` number.
fn seeds(usual: u64) -> std::ops::Range<u64> {
    0..std::env::var("DSYNC_QUEUE_SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(usual)
}

fn run_on_state_machine(seed: u64, format: Format) -> Result<u64, Broken> {
    let _small_pages = override_limits_from_seed(seed);
    history(seed, &mut InMachine::new(format))
}

fn assert_no_promise_is_broken(verdicts: impl Iterator<Item = Result<u64, Broken>>) {
    let (kept, broken): (Vec<_>, Vec<_>) = verdicts.partition(Result::is_ok);
    let texts: Vec<_> = broken.into_iter().filter_map(|one| Some(one.err()?.text)).collect();
    let last_lines: Vec<_> = texts.iter().filter_map(|text| text.lines().last()).collect();
    let shortest = texts.iter().min_by_key(|text| text.len()).map_or("", String::as_str);
    assert!(texts.is_empty(), "{}\n\nThe shortest history:\n{shortest}", last_lines.join("\n"));
    let histories = u64::try_from(kept.len()).unwrap_or(0);
    let deliveries = kept.into_iter().flatten().sum::<u64>();
    assert!(deliveries > histories * 20, "{deliveries} deliveries in {histories} histories");
}

#[test]
fn the_state_machine_keeps_the_documented_guarantees() {
    assert_no_promise_is_broken(seeds(200).map(|seed| run_on_state_machine(seed, Format::LATEST)));
}

#[test]
fn a_full_state_machine_recovers_without_an_operator() {
    for seed in seeds(40).step_by(10) {
        check_recovery(&mut InMachine::new(Format::LATEST), seed);
    }
}

#[tokio::test]
async fn a_full_queue_closes_no_other_in_redis() {
    for payload_bytes in [1, 30_000] {
        let server = Redis::start(RedisPlan::default()).await;
        check_neighbours(&mut InRedis::new(&server), payload_bytes);
    }
}

#[test]
fn the_checker_detects_that_format_5_starves_jobs() {
    let mut broken = (0..200).filter_map(|seed| run_on_state_machine(seed, Format(5)).err());
    assert!(broken.any(|it| it.promise == Promise::NotStarved));
}

#[test]
fn the_checker_detects_that_format_6_loses_jobs_and_blocks_ids() {
    for promise in [Promise::NeverLost, Promise::IdIsFreed] {
        let mut broken = (0..200).filter_map(|seed| run_on_state_machine(seed, Format(6)).err());
        assert!(broken.any(|it| it.promise == promise), "{promise:?}");
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_full_redis_recovers_without_an_operator() {
        for seed in seeds(40).step_by(10) {
            let server = Redis::start(RedisPlan::default()).await;
            check_recovery(&mut InRedis::new(&server), seed);
        }
    }

    #[tokio::test]
    async fn redis_keeps_the_documented_guarantees() {
        let server = Redis::start(RedisPlan::default()).await;
        let mut store = InRedis::new(&server);
        assert_no_promise_is_broken(seeds(40).map(|seed| history(seed, &mut store)));
    }

    #[test]
    fn a_full_queue_closes_no_other_in_the_state_machine() {
        for payload_bytes in [1, 30_000] {
            check_neighbours(&mut InMachine::new(Format::LATEST), payload_bytes);
        }
    }

    /// Format 3 has the rules of release 0.1.1, and the simulated callers behave like that release's
    /// clients.
    #[test]
    fn the_checker_detects_the_known_bugs_of_format_3() {
        let mut found = BTreeMap::<Promise, u32>::new();
        for broken in (0..1_000).filter_map(|seed| run_on_state_machine(seed, Format(3)).err()) {
            *found.entry(broken.promise).or_default() += 1;
        }
        println!("{found:#?}");
        for promise in [
            Promise::SettingStays,
            Promise::OwnEnd,
            Promise::ResultOrError,
            Promise::GivenBack,
            Promise::Replaced,
            Promise::GroupOrder,
            Promise::GroupLimit,
            Promise::NotStuck,
            Promise::DropsOldest,
            Promise::DiesForACause,
            Promise::WholeExport,
        ] {
            assert!(found.contains_key(&promise), "{promise:?} is not in {found:#?}");
        }
    }
}
