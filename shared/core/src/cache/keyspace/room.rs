//! Keeps transactions within their limits, and the cache within its own.

use super::{Keyspace, Stop, Totals};
use crate::cache::effect::Cause;
use crate::cache::eviction::{DATA_PERCENT, Policy};
use crate::cache::op::Key;
use crate::cache::stream::Refusal;
use crate::limits::memory::percent_of;
use crate::limits::tunable_limit::TunableLimit;

/// Maximum size of the effects of a transaction.
const EFFECT_BYTES_MAX: usize = 16 << 20;
/// Maximum number of keys and elements that a transaction changes. Replicas answer no reads while
/// they apply it.
const CHANGES_MAX: usize = 250_000;
/// Number of expired keys that a transaction removes before it leaves the rest to the sweep.
static EXPIRED_MAX: TunableLimit = TunableLimit::new("cache: removals of a write", 1, 4_096);
/// A transaction that helps to drain the cache may exceed the limit by one part in this many.
const DRAINING_DIVISOR: u64 = 10;

impl Keyspace<'_> {
    /// Stops a transaction that has become too large.
    pub(super) fn check_size(&mut self) {
        let before = self.checkpoint.totals;
        if self.returns_elements() {
            return;
        }
        if self.totals.effect_bytes - before.effect_bytes > EFFECT_BYTES_MAX {
            self.abort(format!("it would write more than {EFFECT_BYTES_MAX} bytes"));
        } else if self.totals.changes - before.changes > CHANGES_MAX {
            self.abort(format!("it would change more than {CHANGES_MAX} keys and elements"));
        }
    }

    /// Makes room for the transaction that has just run, or stops it.
    pub(super) fn check_limits(&mut self) {
        self.check_size();
        if self.stop.is_some() || self.returns_elements() {
            return;
        }
        let adds = self.totals.additions > self.checkpoint.totals.additions;
        if adds && !self.setup.has_room && !self.helps_to_drain() {
            self.stop(Stop::Refused(Refusal::NodesFull));
        } else if self.setup.limit > 0 {
            self.make_room_for_data();
            self.make_room_for_cached_values();
        }
    }

    /// Lets the transaction use the room that is kept for workers.
    pub(crate) const fn count_as_worker(&mut self) {
        self.totals.of_workers += 1;
    }

    /// Returns whether the transaction undoes a pop. No limit refuses that, or its job would be lost.
    const fn returns_elements(&self) -> bool {
        self.totals.returns > self.checkpoint.totals.returns
    }

    /// Returns whether the transaction has removed elements from a collection.
    pub(super) const fn drains(&self) -> bool {
        self.totals.drained > self.checkpoint.totals.drained
    }

    /// Returns whether the transaction sets a whole value or pushes onto a list, as producers do.
    const fn produces(&self) -> bool {
        self.totals.produced > self.checkpoint.totals.produced
    }

    /// Returns whether the transaction moves a job, may record one that was just popped, or only
    /// sets times to live.
    fn helps_to_drain(&self) -> bool {
        let adds = self.totals.additions > self.checkpoint.totals.additions;
        self.drains() || (!self.produces() && (!adds || self.source.read(|it| !it.pops.is_empty())))
    }

    fn evicts(&self) -> bool {
        self.policy == Policy::Evict && self.setup.limit > 0
    }

    /// Returns the size of all keys, as counted for the limit.
    fn used(&self, totals: &Totals) -> u64 {
        let Totals { sizes, mark_bytes, .. } = totals;
        if self.policy == Policy::Legacy { sizes.bytes } else { sizes.cost + mark_bytes }
    }

    /// Returns the size of the keys that may be evicted.
    fn cached(&self, totals: &Totals) -> u64 {
        if self.evicts() { totals.sizes.evictable } else { 0 }
    }

    fn data(&self, totals: &Totals) -> u64 {
        self.used(totals).saturating_sub(self.cached(totals))
    }

    /// Returns how much cached values may take: their own limit, or what the data leaves.
    fn cached_max(&self, totals: &Totals) -> u64 {
        let left = self.setup.limit.saturating_sub(self.data(totals));
        if self.setup.cached_limit > 0 { left.min(self.setup.cached_limit) } else { left }
    }

    pub(in crate::cache) fn used_bytes(&self) -> u64 {
        self.used(&self.totals)
    }

    /// Returns how many more bytes fit before keys are evicted, or `None` if none can be.
    pub(in crate::cache) fn room(&self) -> Option<u64> {
        let cached = self.cached(&self.totals);
        (cached > 0).then(|| self.cached_max(&self.totals).saturating_sub(cached))
    }

    /// Stops a transaction that makes the data grow too far, unless expired keys make up for it.
    fn make_room_for_data(&mut self) {
        let (before, limit) = (self.checkpoint.totals, self.setup.limit);
        let growth = self.data(&self.totals).saturating_sub(self.data(&before));
        let for_producers = percent_of(limit, DATA_PERCENT);
        if growth == 0 || self.data(&self.totals) <= for_producers {
            return;
        }
        let most = match (self.helps_to_drain(), self.produces()) {
            (true, _) => limit.saturating_add(limit / DRAINING_DIVISOR),
            (false, true) if self.totals.of_workers == before.of_workers => for_producers,
            (false, _) => limit,
        };
        while self.data(&self.totals) > most && self.spend(1).is_ok() {
            if !self.remove_expired() {
                let full = Refusal::Full { used: self.used(&before), limit };
                let refusal = if self.evicts() { Refusal::NoRoom(growth) } else { full };
                let wait = self.wait_for_sweep();
                self.has_refused_worker |= wait.is_none() && most > limit && !self.drains();
                self.stop(wait.unwrap_or(Stop::Refused(refusal)));
            }
        }
    }

    /// Frees the cached values that no longer fit: expired ones, then hidden ones, and only then by
    /// eviction.
    fn make_room_for_cached_values(&mut self) {
        let excess =
            |it: &Self, totals: &Totals| it.cached(totals).saturating_sub(it.cached_max(totals));
        // After the limit was lowered, the nodes evict the excess, and a write frees only its part.
        let (before, after) = (self.checkpoint.totals, self.totals);
        let allowed = excess(self, &before);
        while excess(self, &self.totals) > allowed && self.spend(1).is_ok() {
            if self.remove_expired() {
                continue;
            }
            // A removal of this entry may be tiny, and waiting for each would starve the writes.
            let has_hidden = self.source.read(|machine| !machine.hiding_removals().is_empty());
            let stop = match self.wait_for_sweep() {
                Some(stop) if has_hidden => stop,
                _ if self.evict_next() => continue,
                Some(stop) => stop,
                // The keys that this entry has written can be evicted by the next one.
                None if before.changes > 0 => Stop::Interrupted,
                None => {
                    let growth = self.used(&after).saturating_sub(self.used(&before));
                    Stop::Refused(Refusal::NoRoom(growth))
                }
            };
            self.stop(stop);
        }
    }

    /// Returns `Interrupted` if the machine is about to free room, or to find more cached values.
    fn wait_for_sweep(&self) -> Option<Stop> {
        let now = self.setup.now;
        let is_sweeping = self.checkpoint.removals > 0
            || self.source.read(|it| it.marks.has_expired(now) || it.records.is_classifying());
        is_sweeping.then_some(Stop::Interrupted)
    }

    /// Removes the next expired key. Returns false if there is none.
    fn remove_expired(&mut self) -> bool {
        let (now, rank) = (self.setup.now, self.totals.next_due);
        let Some(key) = self.source.read(|it| it.records.due_key(now, rank).cloned()) else {
            return false;
        };
        if rank - self.checkpoint.totals.next_due >= EXPIRED_MAX.get() {
            self.stop(Stop::Interrupted);
        }
        self.totals.next_due += 1;
        // The lookup removes the key, unless it has been written again.
        self.entry(&key);
        true
    }

    /// Tries the next candidate for eviction. Returns false if there is none.
    fn evict_next(&mut self) -> bool {
        let rank = self.totals.next_victim;
        let victim = self.source.read(|it| it.records.evictable.victim(rank).cloned());
        self.totals.next_victim += 1;
        victim.map(|(version, key)| self.evict(&key, version)).is_some()
    }

    /// Returns whether a key holds a cached value, and the policy lets it be evicted.
    pub(in crate::cache) fn may_evict(&mut self, key: &Key) -> bool {
        self.policy == Policy::Evict
            && self.entry(key).is_some()
            && (self.entries.get(key))
                .is_some_and(|it| self.declared.is_cached(key, &it.record, it.traits))
    }

    /// Evicts a key if it still has this version, and returns whether it did.
    fn evict(&mut self, key: &Key, version: u64) -> bool {
        let is_victim =
            self.may_evict(key) && self.record(key).is_some_and(|it| it.version == version);
        if is_victim {
            self.remove(key, Cause::Evicted);
        }
        is_victim
    }

    /// Frees as much room as the keys that a node has chosen take, and evicts them only as far as
    /// expired and hidden keys do not suffice. Returns the number of keys that were evicted.
    pub(in crate::cache) fn evict_chosen(&mut self, keys: &[(Key, u64)]) -> u64 {
        if !self.evicts() || !self.removals.is_empty() {
            return 0;
        }
        let used = self.used_bytes();
        let costs = keys.iter().filter_map(|(key, _)| Some(self.record(key)?.cost(key)));
        let target = used.saturating_sub(costs.sum());
        while self.used_bytes() > target && self.stop.is_none() && self.remove_expired() {}
        let mut evicted = 0;
        for (key, version) in keys {
            evicted += u64::from(self.used_bytes() > target && self.evict(key, *version));
        }
        evicted
    }
}
