//! The version that this process shows and announces.

use std::sync::OnceLock;

static OF_PROGRAM: OnceLock<&'static str> = OnceLock::new();

/// Sets the version, with the commit. Only the program knows that, so that this library is not
/// compiled again after every commit.
pub fn set(version: &'static str) {
    OF_PROGRAM.get_or_init(|| version);
}

/// The version of the program, or that of this library if none was set.
pub fn get() -> &'static str {
    OF_PROGRAM.get().copied().unwrap_or(env!("CARGO_PKG_VERSION"))
}
