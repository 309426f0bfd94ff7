//! Whole clusters in simulated time, by seeds.

mod cache;
mod deployment;
mod lock;
mod queue;
mod recovery_time;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use dsync_tests::sim::Founding;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// That of `dsd`, which is quicker too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// How many seeds a test checks: as many as it wants, `DSYNC_SIM_TIMES` times over; or as `DSYNC_SIM_SEEDS` asks for.
fn seeds(wanted: u64) -> u64 {
    asked("DSYNC_SIM_SEEDS").unwrap_or(wanted * asked("DSYNC_SIM_TIMES").unwrap_or(1))
}

/// Seeds of a simulation of members, unless more are asked for.
const WITH_MEMBERS: u64 = 3;

/// How the cluster is founded, if that is a kind of run in which the members change.
fn founding(kind: &str) -> Option<Founding> {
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

/// The number in that variable.
fn asked(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().and_then(|text| text.parse().ok())
}

/// Shows what the nodes log, from the level on that `DSYNC_SIM_LOG` names.
fn logs() {
    let level = std::env::var("DSYNC_SIM_LOG").ok().and_then(|text| text.parse().ok());
    if let Some(level) = level {
        let level: tracing::Level = level;
        tracing_subscriber::fmt().with_max_level(level).without_time().with_ansi(false).init();
    }
}

/// Runs a test of this program in a process of its own, behind everybody else: simulated time does not
/// care, and tests beside it do.
#[expect(clippy::expect_used, reason = "a test fails by panicking")]
fn apart(test: &str) -> Command {
    let program = std::env::current_exe().expect("a test knows its own path");
    let mut command = Command::new("nice");
    command.args(["-n", "19"]).arg(program).args(["--exact", test, "--nocapture"]);
    command
}

/// Has a seed checked in a process of its own, and gives what that reports: in one that has run others
/// before, tokio drops the tasks of a host that crashes in another order, and the seed would be another run.
#[expect(clippy::expect_used, clippy::panic, reason = "a test fails by panicking")]
fn check_apart<T: DeserializeOwned>(role: &str, kind: &str, seed: u64, folder: &Path) -> T {
    let file = folder.join(seed.to_string());
    let output = apart(&format!("{role}::one_seed_that_is_asked_for"))
        .env("DSYNC_SIM_KIND", kind)
        .env("DSYNC_SIM_SEED", seed.to_string())
        .env("DSYNC_SIM_REPORT_TO", &file)
        .output()
        .expect("a test can run itself");
    if !output.status.success() {
        let said = [output.stdout, output.stderr].concat();
        let again = format!(
            "DSYNC_SIM_KIND={kind} DSYNC_SIM_SEED={seed} cargo nextest run --test sim {role}::one_seed"
        );
        panic!("seed {seed}:\n{}\nto repeat: {again}", String::from_utf8_lossy(&said));
    }
    let report = std::fs::read(file).expect("it reports");
    serde_json::from_slice(&report).expect("what it reports can be read")
}

/// Tells the process that asked for this seed.
#[expect(clippy::expect_used, reason = "a test fails by panicking")]
fn report(shown: &impl Serialize) {
    if let Ok(file) = std::env::var("DSYNC_SIM_REPORT_TO") {
        let text = serde_json::to_vec(shown).expect("a report can be written");
        std::fs::write(file, text).expect("there is room for a report");
    }
}
