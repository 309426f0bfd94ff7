//! Simulations of whole clusters in virtual time. A seed determines each run.

mod cache;
mod cut_link;
mod deployment;
mod lock;
mod queue;
mod recovery_time;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use dsync_sim::Founding;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Use the same allocator as `dsd`. It also makes the simulations faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Returns the number of seeds to run: `DSYNC_SIM_SEEDS` if it is set, otherwise `wanted` times
/// `DSYNC_SIM_TIMES`.
fn seed_count(wanted: u64) -> u64 {
    env_number("DSYNC_SIM_SEEDS").unwrap_or(wanted * env_number("DSYNC_SIM_TIMES").unwrap_or(1))
}

/// Default number of seeds for simulations with membership changes.
const MEMBERSHIP_SEEDS: u64 = 3;

/// Returns how the cluster is founded, if this kind of run has membership changes.
fn founding_for(kind: &str) -> Option<Founding> {
    [("members", Founding::Peers), ("join", Founding::Join)]
        .into_iter()
        .find(|(name, _)| *name == kind)
        .map(|(_, it)| it)
}

fn assert_members_changed(faults: &BTreeMap<String, u64>) {
    for fault in ["members added", "members removed", "new address", "lost disk"] {
        assert!(faults.contains_key(fault), "never seen: {fault}");
    }
}

/// Parses an environment variable as a number.
fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().and_then(|text| text.parse().ok())
}

/// Prints the nodes' logs at the level in `DSYNC_SIM_LOG`, if it is set.
fn init_logging() {
    let level = std::env::var("DSYNC_SIM_LOG").ok().and_then(|text| text.parse().ok());
    if let Some(level) = level {
        let level: tracing::Level = level;
        tracing_subscriber::fmt().with_max_level(level).without_time().with_ansi(false).init();
    }
}

/// Returns a command that runs one test of this binary in a new process. It has the lowest CPU
/// priority, because delays affect other tests but not simulated time.
fn subprocess_command(test: &str) -> Command {
    let program = std::env::current_exe().expect("a test knows its own path");
    let mut command = Command::new("nice");
    command.args(["-n", "19"]).arg(program).args(["--exact", test, "--nocapture"]);
    command
}

/// Runs a seed in a new process and returns its report.
///
/// In a process that has already run other seeds, tokio drops the tasks of a crashed host in a
/// different order, so the seed would not reproduce the same run.
fn run_in_subprocess<T: DeserializeOwned>(role: &str, kind: &str, seed: u64, folder: &Path) -> T {
    let file = folder.join(seed.to_string());
    let output = subprocess_command(&format!("{role}::basic::one_seed_that_is_asked_for"))
        .env("DSYNC_SIM_KIND", kind)
        .env("DSYNC_SIM_SEED", seed.to_string())
        .env("DSYNC_SIM_REPORT_TO", &file)
        .output()
        .expect("a test can run itself");
    if !output.status.success() {
        let said = [output.stdout, output.stderr].concat();
        let again = format!(
            "DSYNC_SIM_KIND={kind} DSYNC_SIM_SEED={seed} cargo nextest run --test sim {role}::basic"
        );
        panic!("seed {seed}:\n{}\nto repeat: {again}", String::from_utf8_lossy(&said));
    }
    let report = std::fs::read(file).expect("it reports");
    serde_json::from_slice(&report).expect("what it reports can be read")
}

/// Writes the result to `DSYNC_SIM_REPORT_TO`, where the parent process reads it.
fn report_to_parent(shown: &impl Serialize) {
    if let Ok(file) = std::env::var("DSYNC_SIM_REPORT_TO") {
        let text = serde_json::to_vec(shown).expect("a report can be written");
        std::fs::write(file, text).expect("there is room for a report");
    }
}
