//! The outcomes of recent changes, by request id. Their number follows the rate of writes, so an
//! entry stores only a hash of its id, and entries are dropped in *slices* of time.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::command::WriteId;
use super::op::{Key, Outcome};
use crate::collections::tree::{Slot, Tree};
use crate::limits::memory::records_size;
use crate::protocol::expiry::LIFETIME_MS;

/// How long clients retry a change.
const RETRY_WINDOW_MS: u64 = 8_000;
/// The length of a slice. Shorter ones free memory sooner, but a lookup searches them all.
const SLICE_MS: u64 = 7_000;
/// The bytes of an entry, including its part of the tree's nodes and unused slots.
const ENTRY_BYTES: u64 = 52;

/// 96 bits of a hash. Among ten million entries, a new id collides with a probability of 10⁻²².
type Hash = [u32; 3];

/// Returns the id under which a change is remembered. It includes the key, because callers may use
/// one request id for several keys.
pub(super) fn id_for_key(key: &Key, id: WriteId) -> WriteId {
    id ^ xxhash_rust::xxh3::xxh3_128(key.as_str().as_bytes())
}

fn hash_of(id: WriteId) -> Hash {
    let hash = xxhash_rust::xxh3::xxh3_128(&id.to_le_bytes());
    [0, 32, 64].map(|shift| u32::try_from(hash >> shift & 0xffff_ffff).unwrap_or_default())
}

/// An encoded outcome and version, which would take 32 bytes as they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Entry([u8; 22]);

impl Slot<Self> for Entry {
    fn make_mut(&mut self) -> &mut Self {
        self
    }

    fn into_value(self) -> Self {
        self
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Slice {
    end_ms: u64,
    /// The log index of the last entry.
    index: u64,
    entries: Tree<Hash, Entry, Entry>,
}

/// The outcomes of the changes of at least the last retry window plus the lifetime of a request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Remembered {
    /// Oldest first.
    slices: VecDeque<Slice>,
    /// The log index of the last change that was forgotten.
    pub(super) forgotten: u64,
}

impl Remembered {
    /// Returns the outcome of a change, and the version of its key after it.
    pub(super) fn get(&self, id: WriteId) -> Option<(Outcome, u64)> {
        let hash = hash_of(id);
        let entry = self.slices.iter().find_map(|slice| slice.entries.get(&hash))?;
        postcard::from_bytes(&entry.0).ok()
    }

    pub(super) fn insert(&mut self, now: u64, index: u64, id: WriteId, result: (Outcome, u64)) {
        if self.slices.back().is_none_or(|last| last.end_ms <= now) {
            self.slices
                .push_back(Slice { end_ms: now.saturating_add(SLICE_MS), ..Slice::default() });
        }
        let mut entry = Entry([0; 22]);
        if let (Some(slice), Ok(_)) =
            (self.slices.back_mut(), postcard::to_slice(&result, &mut entry.0))
        {
            slice.index = index;
            slice.entries.insert(hash_of(id), entry);
        }
    }

    /// Returns when the oldest slice can be dropped.
    pub(super) fn next_due(&self) -> Option<u64> {
        Some(self.slices.front()?.end_ms.saturating_add(RETRY_WINDOW_MS + LIFETIME_MS))
    }

    pub(super) fn forget_old(&mut self, now: u64) {
        while self.next_due().is_some_and(|due| due <= now)
            && let Some(slice) = self.slices.pop_front()
        {
            self.forgotten = slice.index;
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        records_size(self.slices.iter().map(|slice| slice.entries.len()).sum(), ENTRY_BYTES)
    }
}
