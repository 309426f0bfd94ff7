//! Cache nodes under simulation: many seeds, what clients see of each key is linearizable, and the
//! nodes come together again.
#![expect(clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::print_stdout, reason = "what a run checked belongs to its output")]

use dsync_core::cache::line_events::WritePolicy;
use dsync_tests::cache::load::Mix;
use dsync_tests::sim::{CacheRunStats, CacheSetup, Faults, run_cache};

use super::{WITH_MEMBERS, assert_members_changed, check_apart, founding, logs, report, seeds};

/// Kinds of faults that some seeds have together at least. There are two more: that of two nodes at once, for
/// which three are too few, and one that may be missing in so few seeds.
const FAULTS: usize = 10;

/// Nodes share their connections, also after a fault. Far fewer than this are usual.
const CONNECTS: usize = 1_000;

/// The setup of that name, for a seed. Odd seeds use the directory, and even ones ordered writes.
fn setup(kind: &str, seed: u64) -> CacheSetup {
    CacheSetup { keeps_directory: seed % 2 == 1, ..setup_of_kind(kind, seed) }
}

fn setup_of_kind(kind: &str, seed: u64) -> CacheSetup {
    let usual = CacheSetup::new(seed);
    match kind {
        "three" => usual,
        "five" => CacheSetup { nodes: 5, clients: 5, until_ms: 26_000, ..usual },
        // Leases run out often, by what messages take on their way alone.
        "short" => CacheSetup { lease_ms: 300, until_ms: 12_000, ..usual },
        "moves" => {
            let lease_ms = 1_500;
            let until_ms = 28_000;
            let faults = Faults::Moves;
            CacheSetup { lease_ms, until_ms, faults, clients: 4, ..usual }
        }
        // Each key is had by one node alone for a while, which writes it.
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
        // Short enough that each node stops a few times, and long enough to leave.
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
            founding(other).unwrap_or_else(|| panic!("there is no setup {other}")),
        ),
    }
}

/// Runs a seed and holds everything against it.
fn check(kind: &str, seed: u64) -> CacheRunStats {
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
    // There are seven nodes, and each that is removed starts again.
    let most = if founding(kind).is_some() { 3 * CONNECTS } else { CONNECTS };
    assert!(connects < most, "{kind}, seed {seed}: nodes connected {connects} times");
    let seen = run.figures.seen;
    assert!(
        seen.reads > 300 && seen.writes > 100,
        "{kind}, seed {seed}: hardly any work: {seen:?}"
    );
    run.figures
}

/// Checks so many seeds: together they must show `enough`.
fn check_many(kind: &str, wanted: u64, enough: fn(&CacheRunStats) -> bool) -> CacheRunStats {
    let folder = tempfile::TempDir::new().unwrap();
    let mut total = CacheRunStats::default();
    for seed in 0..seeds(wanted).max(2) {
        total.add(check_apart("cache", kind, seed, folder.path()));
    }
    println!("{kind}: {total:#?}");
    assert!(total.local > 0, "nodes answer from their own memory");
    assert!(enough(&total), "they did not show what they must: {total:?}");
    total
}

/// One seed need not have every fault and a change of the view; all of them together must.
fn all_faults(total: &CacheRunStats) -> bool {
    total.faults.len() >= FAULTS && total.views > 2
}

/// Whatever happens, nothing can be lost that is written through.
fn check_through(kind: &str, seeds: u64) {
    assert_eq!(check_many(kind, seeds, all_faults).lost, 0);
}

#[test]
fn three_nodes_are_linearizable() {
    check_through("three", 25);
}

#[test]
fn with_hang_ups_invalidations_and_merged_writes_they_are_linearizable() {
    check_many("impatient", 10, |total| total.seen.unknown > 10 && total.lost == 0);
}

#[test]
fn five_nodes_are_linearizable() {
    check_through("five", 8);
}

#[test]
fn members_change_with_peer_addresses() {
    assert_members_changed(&check_many("members", WITH_MEMBERS, |total| total.lost == 0).faults);
}

#[test]
fn members_change_with_join() {
    assert_members_changed(&check_many("join", WITH_MEMBERS, |total| total.lost == 0).faults);
}

#[test]
fn with_short_leases_they_are_linearizable() {
    check_through("short", 25);
}

#[test]
fn with_a_store_for_few_keys_they_are_linearizable_and_lose_no_lock() {
    let is_small = |total: &CacheRunStats| total.evicted > 50 * total.seeds;
    check_many("evict", 10, is_small);
    assert_eq!(check_many("back-evict", 2, is_small).lost, 0);
}

#[test]
fn while_keys_move_they_are_linearizable() {
    check_many("moves", 10, |total| total.views > 20);
}

#[test]
fn with_bad_links_they_are_linearizable() {
    let total = check_many("links", 3, |total| total.faults.len() == 3);
    assert_eq!(total.lost, 0);
}

#[test]
fn with_writes_that_come_late_they_are_linearizable() {
    check_many("late", 10, |_| true);
}

#[test]
fn without_faults_write_back_is_linearizable() {
    let total = check_many("back", 10, |_| true);
    assert_eq!(total.lost, 0, "nothing was lost: {total:?}");
}

#[test]
fn with_write_back_planned_stops_lose_nothing() {
    let total = check_many("back-stops", 3, |total| total.faults.contains_key("stop"));
    assert_eq!(total.lost, 0, "a node that is told to stop has time to write: {total:?}");
}

/// No node dies: each knows what it acknowledged and could not write, and tells. Of all other keys
/// nothing is lost.
#[test]
fn with_write_back_what_is_lost_is_listed() {
    check_many("back-cut", 20, |total| total.lost > 0);
}

#[test]
fn one_seed_that_is_asked_for() {
    // A seed that failed elsewhere is repeated by naming it; else any one will do.
    let seed = std::env::var("DSYNC_SIM_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or(1_000);
    let kind = std::env::var("DSYNC_SIM_KIND").unwrap_or_else(|_| "three".to_owned());
    logs();
    let figures = check(&kind, seed);
    println!("{kind}, seed {seed}: {figures:?}");
    report(&figures);
}
