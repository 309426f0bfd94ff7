//! The version that this process shows and announces.

use std::sync::OnceLock;

static OF_PROGRAM: OnceLock<&'static str> = OnceLock::new();

/// Sets the version, including the commit. The binary passes it in, so that this library need not
/// be recompiled after every commit.
pub fn set(version: &'static str) {
    OF_PROGRAM.get_or_init(|| version);
}

/// Returns the version of the binary, or that of this library if none was set.
pub fn get() -> &'static str {
    OF_PROGRAM.get().copied().unwrap_or(env!("CARGO_PKG_VERSION"))
}
