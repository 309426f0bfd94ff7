//! Fakes the clock of a process with libfaketime.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns environment variables that shift a process's wall clock by the offset in `file`, such as
/// `+3600`. The file is reread on every clock access. Monotonic clocks are unaffected.
pub fn environment(file: &Path) -> Vec<(String, String)> {
    let library = library();
    [
        ("LD_PRELOAD", library.display().to_string()),
        ("FAKETIME_TIMESTAMP_FILE", file.display().to_string()),
        ("FAKETIME_NO_CACHE", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]
    .map(|(key, value)| (key.to_owned(), value))
    .to_vec()
}

/// Returns environment variables that freeze all clocks of a process at the start of `year`.
pub fn frozen_clock_environment(year: u32) -> [(&'static str, String); 3] {
    [
        ("LD_PRELOAD", library().display().to_string()),
        ("FAKETIME", format!("{year}-01-01 00:00:00")),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "0".to_owned()),
    ]
}

/// Returns the Unix time, in seconds, that a process with this environment sees.
pub fn observed_unix_time(environment: &[(String, String)]) -> i64 {
    let output = Command::new("date")
        .arg("+%s")
        .envs(environment.iter().map(|(k, v)| (k, v)))
        .output()
        .expect("date can be started");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.trim().parse().unwrap_or_else(|e| panic!("date printed {text:?}: {e}"))
}

fn library() -> PathBuf {
    let found = std::fs::read_dir("/usr/lib")
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path().join("faketime/libfaketimeMT.so.1"))
        .chain([PathBuf::from("/usr/lib/faketime/libfaketimeMT.so.1")])
        .find(|path| path.exists());
    found.unwrap_or_else(|| {
        panic!("libfaketime is missing: apt-get install faketime (tests/run does)")
    })
}
