//! Tests `dsctl --version`.
//!
//! Because this package has an integration test, `cargo nextest run` builds `dsctl` for all tests.

use std::process::Command;

#[test]
fn the_version_names_the_package_and_its_git_commit() {
    let output = Command::new(env!("CARGO_BIN_EXE_dsctl")).arg("--version").output().unwrap();
    let line = String::from_utf8(output.stdout).unwrap();
    let version = line.trim_end().strip_prefix("dsctl ").unwrap();
    let (number, commit) = version.split_once('+').unwrap_or((version, ""));
    assert_eq!(number, env!("CARGO_PKG_VERSION"));
    let is_commit = |name: &str| {
        let git = Command::new("git").args(["cat-file", "commit", name]).output();
        git.is_ok_and(|git| git.status.success())
    };
    // Not compared with HEAD, which may have moved since the build.
    if is_commit("HEAD") && option_env!("DSYNC_COMMIT").is_none() {
        assert!(is_commit(commit), "{version}");
    }
}
