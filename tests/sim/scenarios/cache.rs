//! Simulates cache nodes with many seeds. The history of each key must be linearizable, and the
//! nodes must converge after faults.

use dsync_harness::load::cache::Mix;
use dsync_sim::{CacheRunStats, CacheSetup, Faults, run_cache};

use super::{
    MEMBERSHIP_SEEDS, assert_members_changed, founding_for, init_logging, report_to_parent,
    run_in_subprocess, seed_count,
};

/// Minimum number of fault kinds that a test's seeds must cover together.
///
/// Two more kinds exist. One affects two nodes at once and needs more than three nodes, and another
/// may not occur in so few seeds.
const MIN_FAULT_KINDS: usize = 10;

/// Upper limit on connections between nodes in one run. Nodes reuse their connections, even after a
/// fault, so the usual number is far lower.
const MAX_CONNECTS: usize = 1_000;

/// Returns the setup named `kind` for a seed.
fn setup(kind: &str, seed: u64) -> CacheSetup {
    let usual = CacheSetup::new(seed);
    match kind {
        "three" => usual,
        "five" => CacheSetup { nodes: 5, clients: 5, until_ms: 26_000, ..usual },
        // The leases are so short that even a brief partition or delay makes them expire.
        "short" => CacheSetup { lease_ms: 300, until_ms: 12_000, ..usual },
        "rejoins" => {
            let lease_ms = 1_500;
            let until_ms = 28_000;
            let faults = Faults::Rejoins;
            CacheSetup { lease_ms, until_ms, faults, clients: 4, ..usual }
        }
        "late" => {
            let mix =
                Mix { keys: 11, pause_ms: 20, reads: 45, deletes: false, ttl_ms: 0, ..usual.mix };
            let (lease_ms, patience_ms, until_ms) = (1_000, 700, 15_000);
            let faults = Faults::Late;
            let setup = CacheSetup { lease_ms, patience_ms, until_ms, faults, mix, ..usual };
            CacheSetup { look_ms: 0, clients: 8, ..setup }
        }
        "impatient" => {
            CacheSetup { mix: Mix { impatient: true, ..usual.mix }, clients: 5, ..usual }
        }
        "evict" => {
            let mix = Mix { keys: 16, evicts: true, ..usual.mix };
            CacheSetup { lease_ms: 700, until_ms: 12_000, mix, ..usual }
        }
        // The run is long enough for each node to stop a few times and to leave cleanly.
        "stops" => CacheSetup { faults: Faults::Stops, until_ms: 40_000, ..usual },
        "links" => CacheSetup { faults: Faults::Links, until_ms: 30_000, ..usual },
        other => CacheSetup::with_members(
            seed,
            founding_for(other).unwrap_or_else(|| panic!("there is no setup {other}")),
        ),
    }
}

/// Runs a seed, and panics if it violates an invariant.
fn check_seed(kind: &str, seed: u64) -> CacheRunStats {
    let run = run_cache(setup(kind, seed));
    if let Ok(file) = std::env::var("DSYNC_SIM_TRACE_TO") {
        std::fs::write(file, run.trace.join("\n")).unwrap();
    }
    if !run.violations.is_empty() {
        let again = format!(
            "DSYNC_SIM_KIND={kind} DSYNC_SIM_SEED={seed} cargo nextest run --test sim cache::basic"
        );
        let count = run.violations.len();
        let some: Vec<String> = run.violations.into_iter().take(12).collect();
        panic!("{kind}, seed {seed}: {count} violations\n{}\nto repeat: {again}", some.join("\n"));
    }
    let is_connect = |line: &&String| line.ends_with(": connected");
    let by_nodes =
        |line: &&String| line.split(' ').nth(1).is_some_and(|who| who.starts_with("node-"));
    let connects = run.trace.iter().filter(is_connect).filter(by_nodes).count();
    // Runs with membership changes connect more often: they have seven nodes, and removed nodes
    // restart.
    let most = if founding_for(kind).is_some() { 3 * MAX_CONNECTS } else { MAX_CONNECTS };
    assert!(connects < most, "{kind}, seed {seed}: nodes connected {connects} times");
    let seen = run.figures.seen;
    assert!(
        seen.reads > 300 && seen.writes > 100,
        "{kind}, seed {seed}: hardly any work: {seen:?}"
    );
    run.figures
}

/// Runs `wanted` seeds and asserts that their combined statistics satisfy `enough`.
fn check_seeds(kind: &str, wanted: u64, enough: fn(&CacheRunStats) -> bool) -> CacheRunStats {
    let folder = tempfile::TempDir::new().unwrap();
    let mut total = CacheRunStats::default();
    for seed in 0..seed_count(wanted).max(2) {
        total.add(run_in_subprocess("cache", kind, seed, folder.path()));
    }
    println!("{kind}: {total:#?}");
    assert!(total.local > 0, "nodes answer from their own memory");
    assert!(enough(&total), "they did not show what they must: {total:?}");
    total
}

/// Returns whether the seeds together covered enough fault kinds and elections.
fn covers_faults_and_elections(total: &CacheRunStats) -> bool {
    total.faults.len() >= MIN_FAULT_KINDS && total.elections > 0
}

#[test]
fn three_nodes_are_linearizable() {
    check_seeds("three", 25, covers_faults_and_elections);
}

#[test]
fn with_hang_ups_invalidations_and_bursts_the_cache_is_linearizable() {
    check_seeds("impatient", 10, |total| total.seen.unknown > 10);
}

#[test]
fn with_a_store_that_evicts_the_cache_is_linearizable_and_loses_no_lock() {
    let is_small = |total: &CacheRunStats| total.evicted > 50 * total.seeds;
    check_seeds("evict", 10, is_small);
}

mod basic {
    use super::*;

    #[test]
    fn one_seed_that_is_asked_for() {
        // Set `DSYNC_SIM_SEED` to reproduce a failure. The default seed is arbitrary.
        let seed =
            std::env::var("DSYNC_SIM_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or(1_000);
        let kind = std::env::var("DSYNC_SIM_KIND").unwrap_or_else(|_| "three".to_owned());
        init_logging();
        let figures = check_seed(&kind, seed);
        println!("{kind}, seed {seed}: {figures:?}");
        report_to_parent(&figures);
    }
}

mod long {
    use super::*;

    #[test]
    fn five_nodes_are_linearizable() {
        check_seeds("five", 8, covers_faults_and_elections);
    }

    #[test]
    fn with_short_leases_the_cache_is_linearizable() {
        check_seeds("short", 25, covers_faults_and_elections);
    }

    #[test]
    fn while_nodes_rejoin_during_partitions_the_cache_is_linearizable() {
        check_seeds("rejoins", 10, |total| total.faults.len() == 2);
    }

    #[test]
    fn with_bad_links_the_cache_is_linearizable() {
        check_seeds("links", 3, |total| total.faults.len() == 3);
    }

    #[test]
    fn with_delayed_writes_the_cache_is_linearizable() {
        check_seeds("late", 10, |_| true);
    }

    #[test]
    fn with_planned_stops_the_cache_is_linearizable() {
        check_seeds("stops", 3, |total| total.faults.contains_key("stop"));
    }

    mod membership {
        use super::*;

        #[test]
        fn members_change_with_peer_addresses() {
            assert_members_changed(&check_seeds("members", MEMBERSHIP_SEEDS, |_| true).faults);
        }

        #[test]
        fn members_change_with_join() {
            assert_members_changed(&check_seeds("join", MEMBERSHIP_SEEDS, |_| true).faults);
        }
    }
}
