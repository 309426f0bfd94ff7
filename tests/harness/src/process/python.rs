//! Python environments with third-party libraries.

use std::path::PathBuf;

/// Returns the interpreter of the named environment of `tests/scripts/servers`.
pub fn interpreter_with(libraries: &str) -> PathBuf {
    super::binaries::run_installer("servers", libraries).join("python")
}
