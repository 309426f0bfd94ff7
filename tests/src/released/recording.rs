//! A recorded log as a file: postcard, packed with gzip.
//!
//! Append only: what a release recorded is read for ever.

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

/// Log entries between two comparisons.
pub const PART: usize = 100;

/// The log of a machine, from its first entry on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recording {
    /// The format that the cluster had: the rules by which its machines went.
    pub format: u16,
    /// The entries, and what they came to.
    pub parts: Vec<Part>,
}

/// Some entries, and what they came to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The entries, at least one.
    pub entries: Vec<Entry>,
    /// xxh3 of the state after them, as a snapshot has it.
    pub state: u64,
    /// xxh3 of all that they answered.
    pub answers: u64,
}

/// A log entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its log index.
    pub index: u64,
    /// The term of the leader that proposed it.
    pub term: u64,
    /// Cluster time.
    pub t_ms: u64,
    /// What it asks for.
    pub asked: Input,
}

/// What a log entry asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Input {
    /// A batch of commands, as the log has it.
    Batch(Vec<u8>),
    /// The state of a backup in place of the one that there is.
    Backup {
        /// What no number that is given out afterwards is below.
        floor: u64,
        /// The state.
        state: Vec<u8>,
    },
    /// The origin to which a new leader advances the counters.
    Origin(Origin),
}

impl Entry {
    /// Where and when it applies.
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

    /// Writes it to the folder of a release.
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

/// Where releases have what they left: a folder for each, named like its commit.
pub fn folder() -> PathBuf {
    source::root().join("tests/data/released")
}

/// The folders of all releases, which have their data too.
pub fn releases() -> Vec<PathBuf> {
    recorded().into_iter().filter(|folder| folder.join("facts.json").exists()).collect()
}

/// The folders with logs, at least one: those of releases, and of a format that is closed.
pub fn recorded() -> Vec<PathBuf> {
    let entries = fs::read_dir(folder()).expect("tests/data/released is there");
    let paths = entries.map(|entry| entry.expect("a folder can be listed").path());
    let mut releases: Vec<PathBuf> = paths.filter(|path| path.is_dir()).collect();
    releases.sort();
    assert!(!releases.is_empty(), "tests/data/released is empty");
    releases
}
