//! Eviction, in which the shard proposes entries to evict and its owner accepts or declines each.

use super::shard::Shard;
use super::slab::{NONE, Segment};

/// The decision of the shard's owner about an entry that was proposed for eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Verdict {
    /// Evict the entry.
    Evict,
    /// Keep the entry.
    Decline,
}

/// Why an entry was proposed for eviction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Cause {
    /// The shard needs to free space.
    Evicted,
    /// The entry is new, and was not used more often than the entry it would displace.
    Rejected,
}

/// The result of proposing an entry for eviction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Proposed<K, V> {
    /// The entry was evicted.
    Gone {
        /// The key of the evicted entry.
        key: K,
        /// The value of the evicted entry.
        value: V,
        /// Freed bytes.
        weight: u64,
        /// Why the entry was proposed.
        cause: Cause,
    },
    /// The shard's owner declined to evict the entry.
    Declined,
}

impl<K, V> Shard<K, V> {
    /// Proposes the next entry to evict to `decide`, which may change the value. Returns `None` if
    /// the shard is within its limits, or if all entries were declined.
    ///
    /// The owner calls this until it returns `None`, which ends the round. Each entry is proposed
    /// at most once per round, so the round ends even if everything is declined. The owner may also
    /// stop earlier. A declined entry becomes the most recently used one of its segment, so that
    /// the next round starts with others. An insertion, a use, a new weight or new limits also
    /// start a new round.
    pub fn propose(
        &mut self,
        decide: impl FnOnce(&K, &mut V) -> Verdict,
    ) -> Option<Proposed<K, V>> {
        let Some((slot, cause)) = self.next_proposal() else {
            self.begin_round();
            return None;
        };
        let entry = self.slab.entry_mut(slot)?;
        match decide(&entry.key, &mut entry.value) {
            Verdict::Evict => self.evict_slot(slot, cause),
            Verdict::Decline => {
                self.mark_declined(slot);
                Some(Proposed::Declined)
            }
        }
    }

    /// Passes the entries in the next `most` slots to `decide`, regardless of their use, and
    /// removes those that it rejects. This removes useless entries before space is needed.
    pub fn sweep_slots(
        &mut self,
        most: usize,
        mut decide: impl FnMut(&K, &mut V) -> Verdict,
    ) -> Vec<(K, V)> {
        let mut gone = Vec::new();
        for _ in 0..most.min(self.slab.slots().len()) {
            self.hand = (self.hand + 1).checked_rem(self.slab.slots().len()).unwrap_or(0);
            let Ok(slot) = u32::try_from(self.hand) else { return gone };
            let Some(entry) = self.slab.entry_mut(slot) else { continue };
            if decide(&entry.key, &mut entry.value) == Verdict::Evict {
                gone.extend(self.take(slot));
            }
        }
        gone
    }

    fn evict_slot(&mut self, slot: u32, cause: Cause) -> Option<Proposed<K, V>> {
        let weight = self.slab.get(slot)?.weight;
        let (key, value) = self.take(slot)?;
        match cause {
            Cause::Evicted => self.counters.evictions += 1,
            Cause::Rejected => self.counters.rejections += 1,
        }
        Some(Proposed::Gone { key, value, weight, cause })
    }

    fn mark_declined(&mut self, slot: u32) {
        let round = self.round;
        let Some(entry) = self.slab.get_mut(slot) else { return };
        entry.declined = round;
        let segment = entry.segment;
        self.slab.move_to_head(slot, segment);
    }

    fn next_proposal(&mut self) -> Option<(u32, Cause)> {
        if !self.is_over_limit() {
            self.drain_window();
            return None;
        }
        let victim = self
            .oldest_undeclined(Segment::Probation)
            .or_else(|| self.oldest_undeclined(Segment::Protected));
        let candidate = if self.is_window_over_limit() {
            self.oldest_undeclined(Segment::Window)
        } else {
            None
        };
        match (candidate, victim) {
            (Some(candidate), Some(victim))
                if self.frequency(candidate) > self.frequency(victim) =>
            {
                Some((victim, Cause::Evicted))
            }
            (Some(candidate), Some(_)) => Some((candidate, Cause::Rejected)),
            (None, Some(victim)) => Some((victim, Cause::Evicted)),
            (_, None) => self.oldest_undeclined(Segment::Window).map(|slot| (slot, Cause::Evicted)),
        }
    }

    /// Returns the least recently used entry of a segment that was not declined. Declined entries
    /// move to the head, so if the last one was declined, all were.
    fn oldest_undeclined(&self, segment: Segment) -> Option<u32> {
        let slot = self.slab.list(segment).tail;
        (slot != NONE && self.slab.get(slot)?.declined != self.round).then_some(slot)
    }

    /// Returns the estimated number of recent uses of the key in a slot.
    pub(super) fn frequency(&self, slot: u32) -> u64 {
        let hash = self.slab.get(slot).map_or(0, |slot| slot.hash);
        self.sketch.as_ref().map_or(0, |sketch| sketch.count(hash))
    }
}
