//! The ids of recently acknowledged jobs and the request ids of recent pops. Their number follows
//! the rate of jobs, so a busy queue holds millions.
//!
//! An entry stores a hash instead of the id, and entries that expire at about the same time share a
//! *slice*, which is dropped as a whole. That needs no index by time.

use serde::{Deserialize, Serialize};

use super::JobId;
use super::acked_ids::AckedId;
use super::machine::Step;
use super::state::Queue;
use crate::collections::tree::{Slot, Tree};
use crate::limits::memory::records_size;
use crate::migrate::Replay;

/// The bytes of an entry, including its part of the tree's nodes and unused slots.
const ENTRY_BYTES: u64 = 36;
/// The approximate number of slices that a lookup searches. More slices free memory sooner.
const SLICES: u64 = 4;
/// A slice with more entries is freed where that blocks no request.
const FREED_INLINE_MAX: usize = 10_000;
/// How often a queue checks whether the reply to a pop still has a leased job.
const POP_CHECK_MS: u64 = 2_000;

/// 96 bits of a hash. Among ten million entries, a new id collides with a probability of 10⁻²².
type Key = [u32; 3];

fn key_of(id: &[u8]) -> Key {
    let hash = xxhash_rust::xxh3::xxh3_128(id);
    [0, 32, 64].map(|shift| u32::try_from(hash >> shift & 0xffff_ffff).unwrap_or_default())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    /// How long before the end of its slice the entry expires.
    early_ms: u32,
    /// A `u64` would add four bytes of padding.
    value: [u8; 8],
}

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
    /// When the last entry expires.
    until_ms: u64,
    entries: Tree<Key, Entry, Entry>,
}

impl Slice {
    /// Returns the value of a key and its expiry, unless it has expired.
    fn get(&self, now: u64, key: &Key) -> Option<(u64, u64)> {
        let entry = self.entries.get(key)?;
        let until_ms = self.end_ms.saturating_sub(entry.early_ms.into());
        (until_ms > now).then_some((u64::from_le_bytes(entry.value), until_ms))
    }
}

/// A map from ids to numbers, whose entries expire.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct ExpiringMap(Vec<Slice>);

impl ExpiringMap {
    fn len(&self) -> usize {
        self.0.iter().map(|slice| slice.entries.len()).sum()
    }

    fn get(&self, now: u64, id: &[u8]) -> Option<(u64, u64)> {
        let key = key_of(id);
        self.0.iter().rev().find_map(|slice| slice.get(now, &key))
    }

    /// Adds an id that is absent or has expired.
    fn insert(&mut self, now: u64, id: &[u8], value: u64, until_ms: u64) {
        let width = (until_ms.saturating_sub(now) / SLICES).clamp(1, 1 << 31).next_power_of_two();
        let end_ms = until_ms | (width - 1);
        if self.0.iter().all(|slice| slice.end_ms != end_ms) {
            self.0.push(Slice { end_ms, ..Slice::default() });
        }
        if let Some(slice) = self.0.iter_mut().find(|slice| slice.end_ms == end_ms) {
            let early_ms = u32::try_from(end_ms - until_ms).unwrap_or_default();
            slice.until_ms = slice.until_ms.max(until_ms);
            slice.entries.insert(key_of(id), Entry { early_ms, value: value.to_le_bytes() });
        }
    }

    /// Sets bits in the value of an id. Returns whether the id is present.
    fn set_bits(&mut self, now: u64, id: &[u8], bits: u64) -> bool {
        let key = key_of(id);
        let slice = self.0.iter_mut().rev().find(|slice| slice.get(now, &key).is_some());
        let Some(entry) = slice.and_then(|slice| slice.entries.get_mut(&key)) else { return false };
        entry.value = (u64::from_le_bytes(entry.value) | bits).to_le_bytes();
        true
    }

    fn remove(&mut self, now: u64, id: &[u8]) -> Option<(u64, u64)> {
        let key = key_of(id);
        self.0.iter_mut().rev().find_map(|slice| {
            let found = slice.get(now, &key)?;
            slice.entries.remove(&key);
            Some(found)
        })
    }

    fn take_expired(&mut self, now: u64) -> Self {
        Self(self.0.extract_if(.., |slice| slice.until_ms <= now).collect())
    }
}

/// What a queue remembers of recent acks and pops. Since format 7.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Recent {
    /// The tokens of acknowledged jobs, by job id.
    acked: ExpiringMap,
    /// By request id, 1 if the pop was retried and otherwise 0.
    pops: ExpiringMap,
}

impl Recent {
    pub(super) fn len(&self) -> usize {
        self.acked.len() + self.pops.len()
    }

    pub(super) fn memory(&self) -> u64 {
        records_size(self.len(), ENTRY_BYTES)
    }

    pub(super) fn has_acked_ids(&self, now: u64) -> bool {
        self.acked.0.iter().any(|slice| slice.until_ms > now)
    }

    pub(super) fn shift_timestamps(&mut self, moved: impl Fn(u64) -> u64) {
        for slice in self.acked.0.iter_mut().chain(&mut self.pops.0) {
            (slice.end_ms, slice.until_ms) = (moved(slice.end_ms), moved(slice.until_ms));
        }
    }

    /// Remembers the request id of a pop until `until_ms`. Returns when to check whether its reply
    /// is still needed: once no job of a pop is leased, a retry gets no jobs.
    pub(super) fn add_pop(&mut self, step: &Step<'_>, request: u128, until_ms: u64) -> u64 {
        if !step.format.has(Replay::HashedIds) {
            return until_ms;
        }
        self.pops.insert(step.now_ms, &request.to_le_bytes(), 0, until_ms);
        until_ms.min(Self::next_pop_check(step))
    }

    /// Returns when to check again whether the reply to a pop has a leased job.
    pub(super) fn next_pop_check(step: &Step<'_>) -> u64 {
        let is_hashed = step.format.has(Replay::HashedIds);
        step.now_ms.saturating_add(if is_hashed { POP_CHECK_MS } else { super::POP_MEMORY_MS })
    }

    /// Marks a pop as retried. Returns whether the pop is remembered.
    pub(super) fn claim_pop(&mut self, now: u64, request: u128) -> bool {
        self.pops.set_bits(now, &request.to_le_bytes(), 1)
    }

    pub(super) fn is_pop_claimed(&self, now: u64, request: u128) -> bool {
        self.pops.get(now, &request.to_le_bytes()).is_some_and(|(claimed, _)| claimed > 0)
    }

    pub(super) fn remove_pop(&mut self, now: u64, request: u128) {
        self.pops.remove(now, &request.to_le_bytes());
    }
}

// `Queue::done` holds receipts, and the ids that were acknowledged before format 7.
impl Queue {
    /// Remembers the id of an acknowledged job until `until_ms`.
    pub(super) fn add_acked_id(&mut self, step: &Step<'_>, id: &JobId, token: u64, until_ms: u64) {
        if step.format.has(Replay::HashedIds) {
            self.recent.acked.insert(step.now_ms, id.as_str().as_bytes(), token, until_ms);
        } else {
            self.remember_acked_id(id, token, until_ms);
        }
    }

    /// Returns what is remembered of an acknowledged job. It may have expired.
    pub(super) fn acked_id(&self, now: u64, id: &JobId) -> Option<AckedId> {
        let found = self.recent.acked.get(now, id.as_str().as_bytes());
        found.map(AckedId::from_pair).or_else(|| self.done.get(&id.into()).copied())
    }

    /// Like [`Self::acked_id`], but also forgets the id.
    pub(super) fn take_acked_id(&mut self, now: u64, id: &JobId) -> Option<AckedId> {
        let found = self.recent.acked.remove(now, id.as_str().as_bytes());
        found.map(AckedId::from_pair).or_else(|| self.remove_acked_id(id.into()))
    }

    /// Sets a flag in the token that is remembered with an id.
    pub(super) fn flag_acked_id(&mut self, now: u64, id: &JobId, flag: u64) {
        if !self.recent.acked.set_bits(now, id.as_str().as_bytes(), flag)
            && let Some(done) = self.done.get_mut(&id.into())
        {
            done.token |= flag;
        }
    }

    pub(super) fn remove_expired_slices(&mut self, step: &mut Step<'_>) {
        let Recent { acked, pops } = &mut self.recent;
        let recent =
            Recent { acked: acked.take_expired(step.now_ms), pops: pops.take_expired(step.now_ms) };
        if recent.len() > FREED_INLINE_MAX {
            step.dropped.push(Self { recent, ..Self::default() });
        }
    }
}

impl AckedId {
    const fn from_pair((token, until_ms): (u64, u64)) -> Self {
        Self { token, until_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_expire_exactly_and_are_freed_soon_after() {
        const WINDOW: u64 = 120_000;
        let mut map = ExpiringMap::default();
        for now in (0..3 * WINDOW).step_by(100) {
            map.take_expired(now);
            map.insert(now, &now.to_le_bytes(), !now, now + WINDOW);
            if let Some(then) = now.checked_sub(WINDOW) {
                assert_eq!(map.get(now - 1, &(then + 100).to_le_bytes()).unwrap().0, !(then + 100));
                assert_eq!(map.get(now, &then.to_le_bytes()), None);
            }
            assert!(map.0.len() <= 5 && map.len() <= 1_530, "{now}: {}", map.len());
        }
        map.take_expired(4 * WINDOW);
        assert_eq!((map.len(), size_of::<(Key, Entry)>()), (0, 24));
    }
}
