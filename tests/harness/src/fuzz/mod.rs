//! Fuzz targets for all code that parses external input. Each target takes arbitrary bytes, and
//! panics if a guarantee is violated.
//!
//! `tests/suites/fuzz/run` drives them with cargo-fuzz; `tests/fuzz` replays `tests/suites/fuzz/corpus` with every run of
//! the suite.

mod cost;
mod disk;
mod gateways;
mod jobs;
mod machines;
mod resp;
mod scripts;
mod texts;
mod wire;

use std::path::PathBuf;

pub use cost::{Cost, Meter};
pub use disk::{log_segments, snapshots};
pub use gateways::{http_requests, sqs_requests};
pub use jobs::{exports, schedules};
pub use machines::{backups, commands, state_after};
pub use resp::redis_commands;
pub use scripts::script_libraries;
pub use texts::{compose_files, credentials, dockerfiles, env_files};
pub use wire::{first_bytes, frames, greetings, peer_requests, requests};

/// A fuzz target.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// The name of the target's function, and of its folder in the corpus.
    pub name: &'static str,
    /// The function that processes one input.
    read: fn(&[u8]),
}

/// Builds the list of targets, so that each name always matches its function.
macro_rules! targets {
    ($($name:ident)+) => { &[$(Target { name: stringify!($name), read: $name }),+] };
}

/// All fuzz targets.
pub const TARGETS: &[Target] = targets![
    greetings first_bytes frames requests peer_requests commands backups log_segments snapshots
    env_files credentials dockerfiles compose_files redis_commands http_requests sqs_requests exports
    schedules script_libraries
];

/// Returns the corpus folder, which has a subfolder of saved inputs for each target.
pub fn corpus() -> PathBuf {
    crate::source::root().join("tests/suites/fuzz/corpus")
}
