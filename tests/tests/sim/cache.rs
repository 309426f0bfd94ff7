//! Simulates cache nodes with many seeds. The history of each key must be linearizable, and the
//! nodes must converge after faults.
#![expect(clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::print_stdout, reason = "what a run checked belongs to its output")]

use dsync_core::cache::line_events::WritePolicy;
use dsync_tests::cache::load::Mix;
use dsync_tests::sim::{CacheRunStats, CacheSetup, Faults, run_cache};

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

/// Returns the setup named `kind` for a seed. Odd seeds use the directory, and even ones use
/// ordered writes.
fn setup(kind: &str, seed: u64) -> CacheSetup {
    CacheSetup { keeps_directory: seed % 2 == 1, ..setup_of_kind(kind, seed) }
}

fn setup_of_kind(kind: &str, seed: u64) -> CacheSetup {
    let usual = CacheSetup::new(seed);
    match kind {
        "three" => usual,
        "five" => CacheSetup { nodes: 5, clients: 5, until_ms: 26_000, ..usual },
        // The leases are so short that even a brief partition or delay makes them expire.
        "short" => CacheSetup { lease_ms: 300, until_ms: 12_000, ..usual },
        "moves" => {
            let lease_ms = 1_500;
            let until_ms = 28_000;
            let faults = Faults::Moves;
            CacheSetup { lease_ms, until_ms, faults, clients: 4, ..usual }
        }
        // Each key is owned exclusively for a while by the node that writes it.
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
        "back-evict" => {
            let mix = Mix { keys: 16, evicts: true, ..usual.mix };
            let faults = Faults::None;
            CacheSetup { write: WritePolicy::Back, faults, until_ms: 6_000, mix, ..usual }
        }
        "back" => {
            let faults = Faults::None;
            CacheSetup { write: WritePolicy::Back, faults, until_ms: 8_000, ..usual }
        }
        // The run is long enough for each node to stop a few times and to leave cleanly.
        "back-stops" => {
            let faults = Faults::Stops;
            CacheSetup { write: WritePolicy::Back, faults, until_ms: 40_000, ..usual }
        }
        "links" => CacheSetup { faults: Faults::Links, until_ms: 30_000, ..usual },
        "back-cut" => {
            let mix = Mix { keys: 20, counters: 4, pause_ms: 15, ..usual.mix };
            let faults = Faults::Cuts;
            let until_ms = 12_000 + 3 * usual.lease_ms;
            CacheSetup { write: WritePolicy::Back, faults, until_ms, mix, ..usual }
        }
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
            "DSYNC_SIM_KIND={kind} DSYNC_SIM_SEED={seed} cargo nextest run --test sim cache::one_seed"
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

/// Returns whether the seeds together covered enough fault kinds and view changes.
fn covers_faults_and_view_changes(total: &CacheRunStats) -> bool {
    total.faults.len() >= MIN_FAULT_KINDS && total.views > 2
}

/// Checks that no write is lost in write-through mode, whatever the faults.
fn check_write_through(kind: &str, seeds: u64) {
    assert_eq!(check_seeds(kind, seeds, covers_faults_and_view_changes).lost, 0);
}

#[test]
fn three_nodes_are_linearizable() {
    check_write_through("three", 25);
}

#[test]
fn with_hang_ups_invalidations_and_merged_writes_the_cache_is_linearizable() {
    check_seeds("impatient", 10, |total| total.seen.unknown > 10 && total.lost == 0);
}

#[test]
fn five_nodes_are_linearizable() {
    check_write_through("five", 8);
}

#[test]
fn members_change_with_peer_addresses() {
    assert_members_changed(
        &check_seeds("members", MEMBERSHIP_SEEDS, |total| total.lost == 0).faults,
    );
}

#[test]
fn members_change_with_join() {
    assert_members_changed(&check_seeds("join", MEMBERSHIP_SEEDS, |total| total.lost == 0).faults);
}

#[test]
fn with_short_leases_the_cache_is_linearizable() {
    check_write_through("short", 25);
}

#[test]
fn with_a_store_that_evicts_the_cache_is_linearizable_and_loses_no_lock() {
    let is_small = |total: &CacheRunStats| total.evicted > 50 * total.seeds;
    check_seeds("evict", 10, is_small);
    assert_eq!(check_seeds("back-evict", 2, is_small).lost, 0);
}

#[test]
fn while_keys_move_between_nodes_the_cache_is_linearizable() {
    check_seeds("moves", 10, |total| total.views > 20);
}

#[test]
fn with_bad_links_the_cache_is_linearizable() {
    let total = check_seeds("links", 3, |total| total.faults.len() == 3);
    assert_eq!(total.lost, 0);
}

#[test]
fn with_delayed_writes_the_cache_is_linearizable() {
    check_seeds("late", 10, |_| true);
}

#[test]
fn without_faults_write_back_is_linearizable() {
    let total = check_seeds("back", 10, |_| true);
    assert_eq!(total.lost, 0, "nothing was lost: {total:?}");
}

#[test]
fn with_write_back_planned_stops_lose_nothing() {
    let total = check_seeds("back-stops", 3, |total| total.faults.contains_key("stop"));
    assert_eq!(total.lost, 0, "a node that is told to stop has time to write: {total:?}");
}

/// No node crashes, so each can report the writes that it acknowledged but could not store. No
/// other key may lose a write.
#[test]
fn with_write_back_every_key_that_loses_a_write_is_reported() {
    check_seeds("back-cut", 20, |total| total.lost > 0);
}

#[test]
fn one_seed_that_is_asked_for() {
    // Set `DSYNC_SIM_SEED` to reproduce a failure. The default seed is arbitrary.
    let seed = std::env::var("DSYNC_SIM_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or(1_000);
    let kind = std::env::var("DSYNC_SIM_KIND").unwrap_or_else(|_| "three".to_owned());
    init_logging();
    let figures = check_seed(&kind, seed);
    println!("{kind}, seed {seed}: {figures:?}");
    report_to_parent(&figures);
}
