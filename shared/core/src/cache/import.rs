//! The one-time import of a cache that an earlier version kept in Redis.
//!
//! The leader of a new group reads Redis, and logs what it finds as [`Step`]s. The store stays
//! closed until the last step, because a partial copy could grant a lock that is held.
//!
//! 1. The leader checks that the data [fits](Footprint), before it changes anything in Redis.
//! 2. It [claims](layout::Heir) the data, which also keeps the old nodes from writing.
//! 3. It copies the policy and the version counter, the keys, and then the fences. Loads are dropped.
//! 4. It opens the store once the leases of the old nodes have ended.
//! 5. It marks the claim as done, so that no later group imports outdated values, and deletes the
//!    old keys.
//!
//! A step applies only at the position for which it was made. So a new leader resumes the import,
//! and a repeated or delayed step has no effect.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::command::WriteId;
use super::cost;
use super::eviction::Policy;
use super::op::{Key, Outcome, Value};
pub use crate::migrate::cache::redis as layout;

/// An upper bound for the encoded numbers and lengths of one key or fence.
const ENTRY_OVERHEAD: usize = 96;

/// A key as it was found in Redis.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    pub(crate) key: Key,
    pub(crate) value: Value,
    pub(crate) version: u64,
    /// The version of the last unconditional write, or 0 if that is `version`.
    pub(crate) set_at: u64,
    /// The version at which the value was stored, or 0 if that is `version`.
    pub(crate) value_at: u64,
    /// The last write, so that its retry is not executed again.
    pub(crate) last: (WriteId, Option<Outcome>),
    /// The time until the record is removed, which includes `stale_ms`.
    pub(crate) kept_ms: Option<u64>,
    /// How long the value is kept after it has expired.
    pub(crate) stale_ms: u64,
    pub(crate) is_pinned: bool,
}

/// A key and the largest fencing token that it has seen.
pub type Fence = (Key, u64);

/// A log entry of the import.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Step {
    /// The [`Progress::position`] at which the step applies. [`Change::Skip`] ignores it.
    pub position: u64,
    /// What the step does.
    pub change: Change,
}

/// The effect of a [`Step`]. Append only: the variant's number is stored on disk.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Change {
    /// Begins an attempt, and drops what an earlier one has copied.
    Begin,
    /// Records why the import cannot continue, so that every node can report it.
    Block(Obstacle),
    /// Copies the state, after the data has been claimed.
    State {
        /// The eviction policy, or `None` if Redis has no cache.
        policy: Option<Policy>,
        /// The version counter in Redis.
        version: u64,
        /// The number of further versions that write-back may have used.
        unstored_versions: u64,
        /// The number of keys to copy.
        keys: u64,
    },
    /// Copies a page of keys.
    Keys {
        /// The keys.
        entries: Vec<Entry>,
        /// The key after which the next page starts, or `None` on the last page.
        cursor: Option<Key>,
    },
    /// Copies a page of fences. Pages may overlap.
    Fences(Vec<Fence>),
    /// Opens the store.
    Finish,
    /// Drops what has been copied, and opens the store.
    Skip,
    /// Records that nothing is left to do in Redis.
    Release,
}

impl Step {
    /// Returns the approximate size of the step in a log entry.
    pub fn size(&self) -> usize {
        let entry_size = |entry: &Entry| {
            let tags: usize = entry.value.tags.iter().map(|tag| tag.as_str().len() + 2).sum();
            entry.key.as_str().len() + entry.value.bytes.as_slice().len() + tags + ENTRY_OVERHEAD
        };
        match &self.change {
            Change::Keys { entries, .. } => entries.iter().map(entry_size).sum(),
            Change::Fences(fences) => {
                fences.iter().map(|(key, _)| key.as_str().len() + ENTRY_OVERHEAD).sum()
            }
            Change::Block(obstacle) => obstacle.reason.len() + obstacle.fix.len(),
            Change::Begin
            | Change::State { .. }
            | Change::Finish
            | Change::Skip
            | Change::Release => 0,
        }
    }
}

/// The stage of an import. Append only: the variant's number is stored on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub enum Phase {
    /// No import has begun.
    #[default]
    NotBegun,
    /// The leader measures the data, and claims it.
    Checking,
    /// The leader copies the keys.
    Keys,
    /// The leader copies the fences, and waits for the leases of the old nodes.
    Fences,
    /// The store was opened with the data from Redis.
    Imported,
    /// The store was opened without it.
    Skipped,
}

impl Phase {
    /// Returns the name of the phase in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NotBegun => "none",
            Self::Checking => "checking",
            Self::Keys | Self::Fences => "copying",
            Self::Imported => "imported",
            Self::Skipped => "skipped",
        }
    }
}

/// Why an import cannot continue.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Obstacle {
    /// What is wrong.
    pub reason: String,
    /// What the operator can do, other than skipping the import.
    pub fix: String,
}

impl Obstacle {
    /// Creates an obstacle.
    pub fn new(reason: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { reason: reason.into(), fix: fix.into() }
    }

    /// Returns the fix, followed by the alternative that always exists.
    pub fn fix_or_skip(&self) -> String {
        format!("{}; or start with an empty cache: `dsctl cache import --skip`", self.fix)
    }
}

/// The progress of an import, as an operator sees it.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Status {
    /// The stage.
    pub phase: Phase,
    /// The number of keys that Redis had when it was checked.
    pub keys: u64,
    /// The number of keys that were copied so far.
    pub copied: u64,
    /// How many of those were evicted again, because they did not fit.
    pub left_out: u64,
    /// Why the import is waiting, if it is.
    pub obstacle: Option<Obstacle>,
    /// Whether the cache has no further use for Redis.
    pub is_released: bool,
}

impl Status {
    /// Returns whether the import keeps the store closed.
    pub const fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Checking | Phase::Keys | Phase::Fences)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { keys, copied, left_out, .. } = self;
        match self.phase {
            Phase::NotBegun => f.write_str("the cache has not imported from Redis")?,
            Phase::Checking => f.write_str("the cache is checking its values in Redis")?,
            Phase::Keys | Phase::Fences => {
                write!(f, "the cache has copied {copied} of {keys} keys from Redis")?;
            }
            Phase::Imported => {
                let kept = copied.saturating_sub(*left_out);
                write!(f, "the cache has imported {kept} keys from Redis")?;
            }
            Phase::Skipped => f.write_str("the cache has skipped the import from Redis")?,
        }
        if *left_out > 0 {
            write!(f, ", and left out {left_out} that did not fit")?;
        }
        match &self.obstacle {
            Some(obstacle) => write!(f, ", but cannot continue: {}", obstacle.reason),
            None => Ok(()),
        }
    }
}

/// The replicated state of the import.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Progress {
    /// What an operator sees.
    pub status: Status,
    /// The number of steps that were applied.
    pub position: u64,
    /// The number of the current attempt, from 1.
    pub attempt: u64,
    /// The highest version counter that any attempt has claimed. A Redis with a lower one has lost
    /// writes since.
    pub claimed_version: u64,
    /// The key after which the next page starts.
    pub cursor: Option<Key>,
}

impl Progress {
    /// Returns whether the import keeps the store closed.
    pub const fn is_running(&self) -> bool {
        self.status.is_running()
    }
}

/// The memory that keys and fences take in a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Footprint {
    /// The number of keys.
    pub keys: u64,
    /// The memory of all keys and fences.
    pub bytes: u64,
    /// The part of `bytes` that cannot be evicted.
    pub pinned_bytes: u64,
}

impl Footprint {
    /// Adds a key.
    pub fn add_key(&mut self, entry: &Entry) {
        let bytes = cost::record_bytes(&entry.key, &entry.value, entry.kept_ms.is_some());
        self.keys += 1;
        self.bytes += bytes;
        self.pinned_bytes += if entry.is_pinned { bytes } else { 0 };
    }

    /// Adds the fence of a key.
    pub fn add_fence(&mut self, key: &Key) {
        self.bytes += cost::mark_bytes(key);
        self.pinned_bytes += cost::mark_bytes(key);
    }

    /// Returns the memory that `policy` cannot free, if that exceeds `limit`. A limit of 0 means
    /// that there is none.
    pub fn needed_above(&self, limit: u64, policy: Policy) -> Option<u64> {
        let needed = if policy == Policy::Evict { self.pinned_bytes } else { self.bytes };
        (limit > 0 && needed > limit).then_some(needed)
    }

    /// Checks that the import would leave out nothing but what `policy` evicts.
    ///
    /// # Errors
    /// The obstacle names the memory that is needed.
    pub fn check_fits(&self, limit: u64, policy: Policy) -> Result<(), Obstacle> {
        let Some(needed) = self.needed_above(limit, policy) else { return Ok(()) };
        let what = match policy {
            Policy::Evict => "the locks and fences in Redis, which are never evicted,".to_owned(),
            Policy::Legacy | Policy::Refuse => {
                format!("the keys in Redis, which the policy {} never evicts,", policy.as_str())
            }
        };
        Err(Obstacle::new(
            format!("{what} need {needed} bytes, but the limit is {limit}"),
            format!(
                "restart the cache nodes with a CACHE_MEMORY_BYTES above {needed}, and with a \
                 MAX_MEMORY_BYTES that allows it"
            ),
        ))
    }
}
