//! Keeps transactions within their limits, and the cache within its own.

use super::{Entry, Keyspace, Stop, Totals};
use crate::cache::collection::Kind;
use crate::cache::effect::Cause;
use crate::cache::eviction::Policy;
use crate::cache::exempt::{
    self, EXEMPT_PERCENT, Exempt, NEW_COLLECTION_MS, NEWLY_EXEMPT_PERCENT, RESERVE_PERCENT,
    database_of,
};
use crate::cache::op::Key;
use crate::cache::pins::{self, ALL_PINS_PERCENT, LASTING_PERCENT, PINNED_PERCENT, Pin};
use crate::cache::stream::Refusal;
use crate::limits::tunable_limit::TunableLimit;

/// Maximum size of the effects of a transaction.
const EFFECT_BYTES_MAX: usize = 16 << 20;
/// Maximum number of keys and elements that a transaction changes. Replicas answer no reads while
/// they apply it.
const CHANGES_MAX: usize = 250_000;
/// Number of expired keys that a transaction removes before it leaves the rest to the sweep.
static EXPIRED_MAX: TunableLimit = TunableLimit::new("cache: removals of a write", 1, 4_096);

/// A transaction that drains a collection may exceed the limit by one part in this many.
const DRAINING_DIVISOR: u64 = 10;

impl Keyspace<'_> {
    /// Stops a transaction that has become too large.
    pub(super) fn check_size(&mut self) {
        let before = self.checkpoint.totals;
        if self.totals.effect_bytes - before.effect_bytes > EFFECT_BYTES_MAX {
            self.abort(format!("it would write more than {EFFECT_BYTES_MAX} bytes"));
        } else if self.totals.changes - before.changes > CHANGES_MAX {
            self.abort(format!("it would change more than {CHANGES_MAX} keys and elements"));
        }
    }

    /// Makes room for the transaction that has just run, or stops it.
    pub(super) fn check_limits(&mut self) {
        self.check_size();
        let before = self.checkpoint.totals;
        let is_beyond_share =
            self.totals.sizes.lasting > before.sizes.lasting && self.lasting_pins_exceed_share(0);
        if self.totals.additions > before.additions && !self.setup.has_room && !self.drains() {
            self.stop(Stop::Refused(Refusal::NodesFull));
        } else if self.totals.sizes.pinned > before.sizes.pinned && self.new_lock_exceeds_share() {
            self.stop(Stop::Refused(Refusal::PinsFull));
        } else if is_beyond_share && self.has_new_lasting_pin() {
            let stop = self.wait_for_sweep().unwrap_or(Stop::Refused(Refusal::LastingFull));
            self.stop(stop);
        } else if self.stop.is_none() && self.setup.limit > 0 {
            self.check_exempt_databases();
            self.make_room(self.used(&before));
        }
    }

    /// Returns whether the transaction has removed elements from a collection. It may then add a
    /// little, so that a full cache can be drained by moving jobs from one key to another.
    pub(in crate::cache) const fn drains(&self) -> bool {
        self.totals.drained > self.checkpoint.totals.drained
    }

    /// Returns whether a key's database is exempt from eviction.
    pub(in crate::cache) fn is_exempt(&self, key: &Key) -> bool {
        self.totals.sizes.tallies.exempt().contains(database_of(key))
    }

    /// Stops a transaction that makes the exempt databases grow beyond their share.
    fn check_exempt_databases(&mut self) {
        let exempt = self.totals.sizes.tallies.exempt();
        if exempt == Exempt::NONE {
            return;
        }
        let (before, after) = (self.checkpoint.totals.sizes.tallies, self.totals.sizes.tallies);
        let has_grown =
            |db: &usize| exempt.contains(*db) && after.unpinned.get(*db) > before.unpinned.get(*db);
        let grown = (0..exempt::COUNT).find(has_grown).filter(|_| !self.drains());
        let Some(db) = grown.filter(|_| after.bytes_of(exempt) > before.bytes_of(exempt)) else {
            return;
        };
        let kept =
            |it: &Totals| it.sizes.pinned + it.mark_bytes + it.sizes.tallies.bytes_of(exempt);
        let percent = match self.share(EXEMPT_PERCENT) {
            Some(share) if kept(&self.totals) <= share => return,
            _ if self.may_use_reserve() => RESERVE_PERCENT,
            _ if self.is_newly_exempt(db) => NEWLY_EXEMPT_PERCENT,
            _ => EXEMPT_PERCENT,
        };
        let Some(share) = self.share(percent) else { return };
        while kept(&self.totals) > share && self.spend(1).is_ok() {
            if !self.remove_expired() {
                let refusal = || Stop::Refused(Refusal::ExemptFull(self.exempting_collection(db)));
                self.stop(self.wait_for_sweep().unwrap_or_else(refusal));
            }
        }
    }

    /// Returns whether the transaction has written only hashes, sets and sorted sets.
    fn may_use_reserve(&self) -> bool {
        let changed = self.checkpoint.entries.iter();
        changed
            .filter_map(|(key, _)| self.entries.get(key))
            .all(|entry| entry.record.kind().is_some_and(|kind| kind != Kind::List))
    }

    /// Returns whether only new collections make a database exempt.
    fn is_newly_exempt(&self, db: usize) -> bool {
        // These times are 0 if they are unknown, and an earlier leader's clock may have been ahead.
        let now = self.acceptance.at_ms;
        let is_new = |created: u64| created > 0 && created.abs_diff(now) < NEW_COLLECTION_MS;
        self.source.read(|machine| {
            machine.records.first_lasting_collections(db).all(|(_, it)| is_new(it.accepted_ms))
        })
    }

    fn exempting_collection(&self, db: usize) -> Option<Key> {
        let is_new = |(key, entry): &(&Key, &Option<Entry>)| {
            database_of(key) == db
                && entry.as_ref().is_some_and(|it| it.record.is_lasting_collection())
        };
        let applied = self.source.read(|machine| machine.records.exempting_collection(db).cloned());
        applied.or_else(|| self.entries.iter().find(is_new).map(|(key, _)| key.clone()))
    }

    /// Returns whether all pins, with `more` bytes, exceed their common share.
    fn all_pins_exceed_share(&self, more: u64) -> bool {
        let pinned = self.totals.sizes.pinned + self.totals.mark_bytes + more;
        self.share(ALL_PINS_PERCENT).is_some_and(|share| pinned > share)
    }

    /// Returns whether the pins without a time to live, with `more` bytes, have too little room.
    pub(super) fn lasting_pins_exceed_share(&self, more: u64) -> bool {
        self.share(LASTING_PERCENT).is_some_and(|share| self.totals.sizes.lasting + more > share)
            || self.all_pins_exceed_share(more)
    }

    /// Returns whether the transaction leaves a new lock for which the pins have no room. Only its
    /// result counts, because a rate limiter's script creates a key like a lock and then counts in it.
    fn new_lock_exceeds_share(&mut self) -> bool {
        let is_lock = |entry: &&Entry| entry.pin() == Some(Pin::Lock);
        let percent = (self.checkpoint.entries.iter())
            .filter(|(_, before)| before.as_ref().and_then(Entry::pin) != Some(Pin::Lock))
            .filter_map(|(key, _)| self.entries.get(key).filter(is_lock))
            .map(|it| {
                pins::percent_for_lock(self.time_left(&it.record), it.record.collection.is_some())
            })
            .min();
        percent.is_some_and(|percent| {
            self.expiring_pins_reach(percent)
                || (percent == PINNED_PERCENT && self.all_pins_exceed_share(0))
        })
    }

    /// Returns whether the transaction has given a key a pin without a time to live.
    fn has_new_lasting_pin(&self) -> bool {
        let is_lasting = |entry: Option<&Entry>| {
            entry.is_some_and(|entry| entry.traits.is_lock && entry.record.until.is_none())
        };
        self.checkpoint
            .entries
            .iter()
            .any(|(key, before)| !is_lasting(before.as_ref()) && is_lasting(self.entries.get(key)))
    }

    fn evicts(&self) -> bool {
        self.policy == Policy::Evict && self.setup.limit > 0
    }

    /// Returns a share of the limit, or `None` if the cache has no shares because it does not evict.
    fn share(&self, percent: u64) -> Option<u64> {
        self.evicts().then_some(self.setup.limit / 100 * percent)
    }

    /// Returns the size of all keys, as counted for the limit.
    fn used(&self, totals: &Totals) -> u64 {
        let Totals { sizes, mark_bytes, .. } = totals;
        if self.policy == Policy::Legacy { sizes.bytes } else { sizes.cost + mark_bytes }
    }

    pub(in crate::cache) fn used_bytes(&self) -> u64 {
        self.used(&self.totals)
    }

    /// Returns how many more bytes fit before keys are evicted, or `None` if none ever are.
    pub(in crate::cache) fn room(&self) -> Option<u64> {
        self.evicts().then(|| self.setup.limit.saturating_sub(self.used_bytes()))
    }

    /// Frees what the transaction has added beyond the limit: by expired keys, then by hidden ones,
    /// and only then by eviction.
    fn make_room(&mut self, before: u64) {
        let (limit, growth) = (self.setup.limit, self.used_bytes().saturating_sub(before));
        // After the limit was lowered, the nodes evict the excess, and a write frees only its part.
        let most = if self.evicts() { limit.max(before) } else { limit };
        while growth > 0 && self.used_bytes() > most && self.spend(1).is_ok() {
            if self.remove_expired() {
                continue;
            }
            let may_exceed = self.drains() && self.used_bytes() <= limit + limit / DRAINING_DIVISOR;
            // A removal of this entry may be tiny, and waiting for each would starve the writes.
            let has_hidden = self.source.read(|machine| !machine.hiding_removals().is_empty());
            let stop = match self.wait_for_sweep() {
                Some(_) if !has_hidden && self.evicts() && self.evict_next() => continue,
                Some(stop) => stop,
                None if self.evicts() && self.evict_next() => continue,
                None if may_exceed => return,
                None if !self.evicts() => Stop::Refused(Refusal::Full { used: before, limit }),
                // The keys that this entry has written can be evicted by the next one.
                None if self.checkpoint.totals.changes > 0 => Stop::Interrupted,
                None => Stop::Refused(Refusal::NoRoom(growth)),
            };
            self.stop(stop);
        }
    }

    /// Returns `Interrupted` if the machine's sweep is about to free room.
    fn wait_for_sweep(&self) -> Option<Stop> {
        let now = self.setup.now;
        let is_sweeping = self.checkpoint.removals > 0
            || self.source.read(|machine| machine.marks.has_expired(now));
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
        let exempt = self.totals.sizes.tallies.exempt();
        let victim = self.source.read(|it| it.records.evictable.victim(exempt, rank).cloned());
        self.totals.next_victim += 1;
        victim.map(|(version, key)| self.evict(&key, version)).is_some()
    }

    /// Evicts a key if it still has this version, and returns whether it did.
    fn evict(&mut self, key: &Key, version: u64) -> bool {
        let is_victim = !self.is_exempt(key)
            && self.entry(key).is_some_and(|it| it.record.version == version && !it.traits.is_lock);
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

    /// Returns whether locks with a time to live, fences and loads use at least `percent` of an
    /// evicting cache. Removes expired keys as needed to decide that.
    pub(in crate::cache) fn expiring_pins_reach(&mut self, percent: u64) -> bool {
        let Some(share) = self.share(percent) else { return false };
        while self.stop.is_none() {
            let Totals { sizes, mark_bytes, .. } = self.totals;
            if sizes.pinned.saturating_sub(sizes.lasting) + mark_bytes < share {
                return false;
            }
            if !self.remove_expired() {
                self.wait_for_sweep().into_iter().for_each(|stop| self.stop(stop));
                break;
            }
        }
        true
    }
}
