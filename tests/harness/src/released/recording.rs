//! A recorded log as a file: postcard, packed with gzip.
//!
//! These types are append-only, because the logs of old releases must stay readable forever.

use std::fs;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use dsync_core::protocol::unique_numbers::Origin;
use dsync_core::raft::LogPosition;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};

use crate::source;

/// The number of log entries in a part. A replay compares its results after each part.
pub const PART: usize = 100;

/// The recorded log of a state machine, starting with its first entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recording {
    /// The format whose rules the cluster followed.
    pub format: u16,
    /// The entries with their expected results, in parts.
    pub parts: Vec<Part>,
}

/// A sequence of log entries, and hashes of their results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The entries, at least one.
    pub entries: Vec<Entry>,
    /// The xxh3 hash of the snapshot after these entries.
    pub state: u64,
    /// The xxh3 hash of the answers to these entries.
    pub answers: u64,
}

/// A log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The entry's index in the log.
    pub index: u64,
    /// The term of the leader that proposed it.
    pub term: u64,
    /// The entry's cluster time, in milliseconds.
    pub t_ms: u64,
    /// The content of the entry.
    pub asked: Input,
}

/// The content of a log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Input {
    /// A batch of commands, encoded as in the log.
    Batch(Vec<u8>),
    /// A backup that replaces the current state.
    Backup {
        /// The lower bound on all numbers that are issued after the restore.
        floor: u64,
        /// The encoded state in the backup.
        state: Vec<u8>,
    },
    /// The origin to which a new leader advances the counters.
    Origin(Origin),
}

impl Entry {
    /// Returns the entry's index, term and time.
    pub fn at(&self) -> LogPosition {
        LogPosition { index: self.index, term: self.term, t_ms: self.t_ms }
    }
}

impl Recording {
    /// Reads the log of that name which a release recorded.
    pub fn read(release: &Path, name: &str) -> Self {
        let path = file(release, name);
        let packed = fs::read(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        let mut bytes = Vec::new();
        GzDecoder::new(&packed[..]).read_to_end(&mut bytes).expect("the file is whole");
        postcard::from_bytes(&bytes).expect("the file is a recorded log")
    }

    /// Writes the log to the folder of a release.
    pub fn write(&self, release: &Path, name: &str) {
        let bytes = postcard::to_stdvec(self).expect("a log can be encoded");
        let mut packed = GzEncoder::new(Vec::new(), Compression::best());
        packed.write_all(&bytes).expect("memory takes it");
        let packed = packed.finish().expect("memory takes it");
        let path = file(release, name);
        fs::write(&path, packed).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
    }
}

fn file(release: &Path, name: &str) -> PathBuf {
    release.join(format!("{name}.log.gz"))
}

/// Returns the folder of recorded data, which has a subfolder for each release, named after its
/// commit.
pub fn folder() -> PathBuf {
    source::root().join("tests/data/released")
}

/// Returns the folders of all releases, which contain data files as well as logs.
pub fn releases() -> Vec<PathBuf> {
    folders_with_logs().into_iter().filter(|folder| folder.join("facts.json").exists()).collect()
}

/// Returns all folders with logs, which belong to releases or to finalized formats. There is at
/// least one.
pub fn folders_with_logs() -> Vec<PathBuf> {
    let entries = fs::read_dir(folder()).expect("tests/data/released is there");
    let paths = entries.map(|entry| entry.expect("a folder can be listed").path());
    let mut releases: Vec<PathBuf> = paths.filter(|path| path.is_dir()).collect();
    releases.sort();
    assert!(!releases.is_empty(), "tests/data/released is empty");
    releases
}
