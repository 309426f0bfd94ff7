//! Pythons with the libraries of others.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::source::root;

/// The interpreter that `tests/scripts/servers` has under this name. It is installed at its first use.
pub fn with(libraries: &str) -> PathBuf {
    let installed = Command::new(root().join("tests/scripts/servers")).arg(libraries).output();
    let installed = installed.expect("tests/scripts/servers can be run");
    let why = String::from_utf8_lossy(&installed.stderr);
    assert!(installed.status.success(), "`tests/scripts/servers {libraries}` failed: {why}");
    let bin = String::from_utf8_lossy(&installed.stdout);
    Path::new(bin.trim_end()).canonicalize().expect("it prints a folder").join("python")
}
