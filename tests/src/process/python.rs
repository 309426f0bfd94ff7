//! Pythons with the libraries of others.

use std::path::PathBuf;

/// The interpreter that `tests/scripts/servers` has under this name. It is installed at its first use.
pub fn with(libraries: &str) -> PathBuf {
    super::binaries::installed_by("servers", libraries).join("python")
}
