//! Simulates lock clusters with many seeds, checks every invariant, and checks that a seed always
//! reproduces the same run.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use dsync_harness::history::Report;
use dsync_harness::process::clock;
use dsync_sim::{CheckCounts, Run, Setup, run};
use serde::{Deserialize, Serialize};

use super::{
    MEMBERSHIP_SEEDS, assert_members_changed, env_number, founding_for, init_logging,
    report_to_parent, run_in_subprocess, seed_count, subprocess_command,
};

/// Seeds per test.
const SEEDS: u64 = 96;
/// Number of fault kinds that the seeds of a test must cover together.
const FAULT_KINDS: usize = 12;
/// Kinds of requests and outcomes that the seeds of a test must cover together.
const KINDS: [&str; 11] = [
    "shared",
    "permits",
    "group",
    "re-entry",
    "upgrade",
    "downgrade",
    "would block",
    "timeout",
    "cancelled",
    "deadlock",
    "asked again",
];

/// Runs a seed, and panics if it violates an invariant. Set `DSYNC_SIM_SEED` to reproduce a run.
fn check_seed(kind: &str, seed: u64) -> (Run, Report) {
    let setup = match founding_for(kind) {
        Some(founding) => Setup::with_members(seed, founding),
        None => Setup { links: kind == "links", ..Setup::new(seed) },
    };
    let run = run(setup);
    if let Ok(file) = std::env::var("DSYNC_SIM_TRACE_TO") {
        let asked = run.history.ops.iter().map(|op| format!("{op:?}"));
        let lines: Vec<String> = run.trace.iter().cloned().chain(asked).collect();
        std::fs::write(file, lines.join("\n")).unwrap();
    }
    let report = run.history.check().unwrap_or_else(|found| {
        let lines: Vec<String> = found.iter().take(10).map(ToString::to_string).collect();
        let again = format!(
            "DSYNC_SIM_KIND={kind} DSYNC_SIM_SEED={seed} cargo nextest run --test sim lock::basic"
        );
        panic!("seed {seed}:\n{}\nto repeat: {again}", lines.join("\n"));
    });
    assert!(report.grants > 20, "seed {seed}: hardly any work was done: {report}");
    let nodes = &run.nodes;
    let told = run.trace.iter().filter(|line| line.contains("says at the end"));
    let told: Vec<_> = told.map(String::as_str).collect();
    assert_eq!(
        nodes.len(),
        setup.nodes,
        "seed {seed}: a node did not answer:\n{}",
        told.join("\n")
    );
    let states: BTreeMap<u64, u64> = nodes.iter().map(|n| (n.applied, n.state_hash)).collect();
    assert_eq!(states.len(), 1, "seed {seed}: nodes differ at the end: {states:?}");
    println!("seed {seed}: {report}; {:?} simulated, {:?}", run.simulated, run.looks);
    (run, report)
}

/// The result of one seed, which the subprocess reports to its parent.
#[derive(Debug, Serialize, Deserialize)]
struct SeedResult {
    report: Report,
    simulated: Duration,
    looks: CheckCounts,
    restores: u64,
}

/// The combined results of all seeds of a test.
#[derive(Debug, Default)]
struct Total {
    seeds: u64,
    simulated: Duration,
    operations: usize,
    grants: usize,
    unknown: usize,
    writes: usize,
    states_compared: u64,
    restores: u64,
    kinds: BTreeMap<String, usize>,
    faults: BTreeMap<String, u64>,
}

impl Total {
    fn add(&mut self, SeedResult { report, simulated, looks, restores }: SeedResult) {
        self.seeds += 1;
        self.simulated += simulated;
        self.operations += report.operations;
        self.grants += report.grants;
        self.unknown += report.unknown;
        self.writes += report.writes;
        self.states_compared += looks.states;
        self.restores += restores;
        for (kind, count) in report.kinds {
            *self.kinds.entry(kind).or_insert(0) += count;
        }
        for (fault, count) in report.faults {
            *self.faults.entry(fault).or_insert(0) += count;
        }
    }

    /// Returns the kinds of requests, faults and checks that the seeds together failed to cover.
    fn missing_coverage(&self) -> Vec<&str> {
        let seen = |kind: &str| self.kinds.get(kind).is_some_and(|count| *count > 0);
        let mut missing: Vec<&str> = KINDS.into_iter().filter(|kind| !seen(kind)).collect();
        if self.faults.len() < FAULT_KINDS {
            missing.push("a kind of fault");
        }
        if self.restores == 0 {
            missing.push("a backup that was restored");
        }
        if self.states_compared == 0 {
            missing.push("nodes whose states were compared");
        }
        missing
    }
}

fn check_seeds(kind: &str, seeds: Range<u64>) -> Total {
    let folder = tempfile::TempDir::new().unwrap();
    let mut total = Total::default();
    for seed in seeds {
        let shown: SeedResult = run_in_subprocess("lock", kind, seed, folder.path());
        println!("seed {seed}: {}", shown.report);
        total.add(shown);
    }
    println!("{total:#?}");
    total
}

/// Checks the range of seeds numbered `part`. Range 0 starts at `DSYNC_SIM_FROM`, or at seed 0.
fn check_seed_range(part: u64) {
    let seeds = seed_count(SEEDS);
    let first = env_number("DSYNC_SIM_FROM").unwrap_or(0) + part * seeds;
    let total = check_seeds("", first..first + seeds);
    assert_eq!(total.missing_coverage(), [""; 0], "never seen");
}

/// A quicker version of `long::seed_ranges`. It has too few seeds to require every kind of fault.
#[test]
fn the_first_seeds_keep_every_invariant() {
    check_seeds("", 0..SEEDS / 4);
}

/// A majority with working links serves within 3 s, whatever happens to the third node's links.
#[test]
fn with_bad_links_of_one_node_the_others_serve() {
    let total = check_seeds("links", 0..seed_count(6));
    assert_eq!(total.faults.len(), 3, "every kind of bad link");
}

/// Returns the trace file and the seed, if this process was started to record a trace.
fn requested_trace() -> Option<(String, u64)> {
    let file = std::env::var("DSYNC_SIM_TRACE_TO").ok()?;
    Some((file, std::env::var("DSYNC_SIM_TRACE_OF").ok()?.parse().ok()?))
}

/// Runs a seed in a new process and returns its trace. The order in which tokio drops a crashed
/// host's tasks depends on how many tasks the process has had before.
///
/// The process's real clocks are frozen, because tarpc computes deadlines from one of them. If the
/// process were descheduled for longer than `DEADLINE_STEP` during a call, it would send a
/// different deadline.
fn record_trace(seed: u64, folder: &Path, year: u32) -> Vec<String> {
    let file = folder.join(format!("{seed}-{year}"));
    let status = subprocess_command("lock::long::one_seed_gives_one_trace")
        .envs(clock::frozen_clock_environment(year))
        .env("DSYNC_SIM_TRACE_TO", &file)
        .env("DSYNC_SIM_TRACE_OF", seed.to_string())
        .stdout(Stdio::null())
        .status()
        .unwrap();
    assert!(status.success(), "seed {seed} ended with {status}");
    std::fs::read_to_string(file).unwrap().lines().map(ToOwned::to_owned).collect()
}

mod membership {
    use super::*;

    #[test]
    fn members_change_with_peer_addresses() {
        assert_members_changed(&check_seeds("members", 0..seed_count(MEMBERSHIP_SEEDS)).faults);
    }

    #[test]
    fn members_change_with_join() {
        assert_members_changed(&check_seeds("join", 0..seed_count(MEMBERSHIP_SEEDS)).faults);
    }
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
        let (run, seen) = check_seed(&kind, seed);
        let simulated = run.simulated;
        let looks = run.looks;
        let restores = run.restores;
        report_to_parent(&SeedResult { report: seen, simulated, looks, restores });
    }
}

mod long {
    use super::*;

    #[test]
    fn one_seed_gives_one_trace() {
        if let Some((file, seed)) = requested_trace() {
            std::fs::write(file, run(Setup::new(seed)).trace.join("\n")).unwrap();
            return;
        }
        let folder = tempfile::TempDir::new().unwrap();
        for seed in 1..=6 {
            let first = record_trace(seed, folder.path(), 2020);
            let second = record_trace(seed, folder.path(), 2030);
            assert!(first.len() > 1_000, "seed {seed}: {} lines", first.len());
            if let Some(at) = first.iter().zip(&second).position(|(a, b)| a != b) {
                let around = |trace: &[String]| {
                    trace[at.saturating_sub(5)..trace.len().min(at + 12)].join("\n")
                };
                let first = around(&first);
                let second = around(&second);
                panic!("seed {seed} differs at line {at}:\n{first}\n-- and\n{second}");
            }
            assert_eq!(first.len(), second.len(), "seed {seed}");
        }
    }

    mod seed_ranges {
        use super::*;

        #[test]
        fn seeds_of_the_first_part_keep_every_invariant() {
            check_seed_range(0);
        }

        #[test]
        fn seeds_of_the_second_part_keep_every_invariant() {
            check_seed_range(1);
        }
    }
}
