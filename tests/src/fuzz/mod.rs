//! Everything that reads bytes from outside, each as a function of any bytes that panics when what it
//! promises does not hold.
//!
//! `tests/suites/fuzz/run` drives them with cargo-fuzz; `tests/tests/fuzz` replays `tests/suites/fuzz/corpus` with every run of
//! the suite.

mod cost;
mod disk;
mod gateways;
mod jobs;
mod machines;
mod resp;
mod texts;
mod wire;

use std::path::PathBuf;

pub use cost::{Cost, Meter};
pub use disk::{log_segments, snapshots};
pub use gateways::{http_requests, sqs_requests};
pub use jobs::{exports, schedules};
pub use machines::{backups, commands, state_after};
pub use resp::redis_commands;
pub use texts::{compose_files, credentials, dockerfiles, env_files};
pub use wire::{first_bytes, frames, greetings, peer_requests, requests};

/// A reader.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// Of the function, and of its folder in the corpus.
    pub name: &'static str,
    /// Reads the bytes.
    read: fn(&[u8]),
}

/// Makes the list, so that no name can differ from its function's.
macro_rules! targets {
    ($($name:ident)+) => { &[$(Target { name: stringify!($name), read: $name }),+] };
}

/// All readers.
pub const TARGETS: &[Target] = targets![
    greetings first_bytes frames requests peer_requests commands backups log_segments snapshots
    env_files credentials dockerfiles compose_files redis_commands http_requests sqs_requests exports
    schedules
];

/// The folder of inputs that are worth trying again, one folder for each reader.
pub fn corpus() -> PathBuf {
    crate::source::root().join("tests/suites/fuzz/corpus")
}
