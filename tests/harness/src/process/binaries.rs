//! Finds the binaries under test in the test's target folder, and rejects outdated ones.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

/// Returns the path of `target/<profile>/dsd`, which must be up to date.
pub fn dsd() -> PathBuf {
    program("dsd")
}

/// Returns the path of `target/<profile>/dsctl`, which must be up to date.
pub fn dsctl() -> PathBuf {
    program("dsctl")
}

/// Returns a PATH with the programs under test ahead of the system's.
pub fn search_path() -> OsString {
    let folder = dsd().parent().expect("a program is in a folder").to_owned();
    assert_eq!(dsctl().parent(), Some(folder.as_path()));
    let system = std::env::var_os("PATH").unwrap_or_default();
    let all = [folder].into_iter().chain(std::env::split_paths(&system));
    std::env::join_paths(all).expect("no folder's name has a colon")
}

/// Runs an installer in `tests/scripts`, and returns the folder of programs that it prints.
pub fn run_installer(script: &str, name: &str) -> PathBuf {
    let script = format!("tests/scripts/{script}");
    let output = Command::new(crate::source::root().join(&script)).arg(name).output();
    let output = output.expect("the installer can be run");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "`{script} {name}` failed: {error}");
    let folder = String::from_utf8_lossy(&output.stdout);
    Path::new(folder.trim_end()).canonicalize().expect("the installer prints a folder")
}

fn program(name: &str) -> PathBuf {
    // This allows running the tests against the programs of a release, to see which ones fail.
    if let Some(folder) = std::env::var_os("DSYNC_TEST_PROGRAMS") {
        return Path::new(&folder).join(name);
    }
    let folder = profile_folder();
    let path = folder.join(name);
    let fix = "run `cargo build` with the same profile first (tests/run does)";
    assert!(path.exists(), "{} does not exist: {fix}", path.display());
    // The dependency file that Cargo writes beside a program names every source it was built from.
    if let Ok(list) = std::fs::read_to_string(path.with_extension("d")) {
        let built = modification_time(&path);
        // Ignore git's files, which only supply the commit id and may change while tests run.
        let sources = list.split_whitespace().skip(1).filter(|file| !file.contains("/.git/"));
        for source in sources.map(Path::new) {
            let newer = built < modification_time(source);
            let source = source.display();
            assert!(!newer, "{} is older than {source}: {fix}", path.display());
        }
    }
    path
}

/// Returns `target/<profile>`, derived from the path of the running test.
fn profile_folder() -> PathBuf {
    let exe = std::env::current_exe().expect("a test knows its own path");
    // Cargo's layout below that folder changes between releases.
    let mut folders = exe.ancestors().filter(|folder| folder.join(".cargo-lock").exists());
    folders.next().expect("a test runs from Cargo's target folder").to_owned()
}

fn modification_time(path: &Path) -> Option<SystemTime> {
    std::fs::metadata(path).and_then(|m| m.modified()).ok()
}
