//! Records random logs and the results that this commit's state machines produce for them:
//! `record_logs NAME [FORMAT]`.
//!
//! Run it once for each release, at its commit and with nothing changed, and commit what it writes:
//!
//! ```text
//! cargo run --example record_logs -- "$(git rev-parse --short=7 HEAD)"
//! ```
//!
//! It writes `tests/data/released/NAME/{lock,queue,cache}.log.gz`, which
//! `tests/recorded/released.rs` replays with the code of every later commit. A log that
//! lacks a command or an outcome is refused.

use std::path::Path;

use dsync_core::compat::format::Format;
use dsync_harness::released::cache::Values;
use dsync_harness::released::lock::Locks;
use dsync_harness::released::queue::Jobs;
use dsync_harness::released::recording::folder;
use dsync_harness::released::{Machine, Source, record};

/// Seed for the random commands. Any other seed would produce equally good logs.
const SEED: u64 = 1;

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (name, format) = match &arguments[..] {
        [name] => (name, Format::LATEST),
        [name, format] => (name, Format(format.parse().expect("a format is a number"))),
        _ => panic!("usage: record_logs NAME-OF-THE-RELEASE [ITS-FORMAT]"),
    };
    let release = folder().join(name);
    std::fs::create_dir_all(&release).expect("the folder can be made");
    record_and_write_log::<Locks>(&release, format, 50);
    record_and_write_log::<Jobs>(&release, format, 30);
    record_and_write_log::<Values>(&release, format, 40);
}

fn record_and_write_log<S: Source>(release: &Path, format: Format, parts: usize) {
    let name = S::Machine::NAME;
    let log = record::<S>(SEED, format, parts);
    let log = log.unwrap_or_else(|missing| panic!("the {name} log lacks {missing:?}"));
    log.write(release, name);
    let entries: usize = log.parts.iter().map(|part| part.entries.len()).sum();
    println!("{name}: {entries} log entries in {}", release.display());
}
