//! The shard, and operations on a single key.

use std::borrow::Borrow;
use std::hash::Hash;

use super::config::{Capacities, Config, Counters, Policy, Refused};
use super::hash::hash_of;
use super::index::Index;
use super::sketch::Sketch;
use super::slab::{Entry, NONE, Segment, Slab, Slot};

/// Keys, values and their eviction order.
///
/// After an insertion, a larger weight or smaller limits, the owner calls [`Shard::propose`] until
/// there are no more proposals; until then, the shard may exceed its limits.
#[derive(Debug)]
pub struct Shard<K, V> {
    pub(super) config: Config,
    pub(super) capacities: Capacities,
    pub(super) index: Index,
    pub(super) slab: Slab<K, V>,
    pub(super) sketch: Option<Sketch>,
    pub(super) counters: Counters,
    /// The current round of proposals: entries declined in it are not proposed again.
    pub(super) round: u32,
    /// The next slot to inspect.
    pub(super) hand: usize,
}

impl<K, V> Shard<K, V> {
    /// Overhead of an entry in bytes: its slot, up to 22 bytes of index, up to 16 of the sketch,
    /// the overhead of two allocations, and 16 for the counters of the shared key.
    pub const OVERHEAD: u64 = {
        #[expect(clippy::as_conversions, reason = "no other conversion is possible in a constant")]
        let slot = size_of::<Slot<K, V>>() as u64;
        slot + 80
    };

    /// Creates an empty shard.
    pub fn new(config: Config) -> Self {
        Self {
            config,
            capacities: Capacities::new(config.policy, config.limits),
            index: Index::default(),
            slab: Slab::new(),
            sketch: (config.policy == Policy::TinyLfu).then(Sketch::new),
            counters: Counters::default(),
            round: 1,
            hand: 0,
        }
    }

    /// Returns the configuration, with the current limits.
    pub const fn config(&self) -> Config {
        self.config
    }

    /// Returns the number of entries.
    pub const fn len(&self) -> u64 {
        self.slab.len()
    }

    /// Returns whether there are no entries.
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the total size of all entries, including their overhead.
    pub const fn bytes(&self) -> u64 {
        self.slab.bytes()
    }

    /// Returns whether the shard exceeds a limit, in which case it proposes entries for eviction.
    pub const fn is_over_limit(&self) -> bool {
        self.capacities.all.is_exceeded_by(self.bytes(), self.len())
    }

    /// Returns the counters since the shard was created.
    pub const fn counters(&self) -> Counters {
        self.counters
    }

    /// Enables use counting, sized for at least `keys` keys, whether or not they have an entry.
    pub fn enable_use_counting(&mut self, keys: u64) {
        self.sketch.get_or_insert_with(Sketch::new).ensure_capacity(keys);
    }

    /// Removes all entries and the usage statistics; the counters continue.
    pub fn clear(&mut self) {
        let counters = self.counters;
        let round = self.round;
        *self = Self { counters, round, ..Self::new(self.config) };
    }

    /// Starts a new eviction round, in which declined entries may be proposed again.
    pub(super) const fn begin_round(&mut self) {
        self.round = self.round.wrapping_add(1);
    }

    /// Records a use of the entry in a slot.
    fn touch(&mut self, slot: u32) {
        self.begin_round();
        let Some(segment) = self.slab.get(slot).map(|slot| slot.segment) else { return };
        match segment {
            Segment::Window | Segment::Protected => self.slab.move_to_head(slot, segment),
            Segment::Probation => {
                self.slab.move_to_head(slot, Segment::Protected);
                self.demote_excess_protected();
            }
        }
    }

    /// Moves entries from protected to probation until protected is within its limit.
    fn demote_excess_protected(&mut self) {
        loop {
            let list = *self.slab.list(Segment::Protected);
            if list.tail == NONE || !self.capacities.protected.is_exceeded_by(list.bytes, list.len)
            {
                return;
            }
            self.slab.move_to_head(list.tail, Segment::Probation);
        }
    }

    /// Moves entries from the window to the main part, while there is space.
    pub(super) fn drain_window(&mut self) {
        while !self.is_over_limit() && self.is_window_over_limit() {
            self.slab.move_to_head(self.slab.list(Segment::Window).tail, Segment::Probation);
        }
    }

    pub(super) const fn is_window_over_limit(&self) -> bool {
        let list = self.slab.list(Segment::Window);
        self.capacities.window.is_exceeded_by(list.bytes, list.len)
    }

    fn record_use_in_sketch(&mut self, hash: u64) {
        if let Some(sketch) = &mut self.sketch {
            sketch.add(hash);
        }
    }

    /// Returns the weight of an entry of this size, or an error if the entry alone exceeds the
    /// limit.
    fn weigh(&self, bytes: u64) -> Result<u64, Refused> {
        let weight = bytes.saturating_add(Self::OVERHEAD);
        match self.config.limits.bytes {
            Some(limit) if weight > limit => Err(Refused::TooLarge { weight, limit }),
            Some(_) | None => Ok(weight),
        }
    }
}

impl<K: Hash + Eq, V> Shard<K, V> {
    /// Returns the value of a key, and counts the lookup as a hit or a miss.
    pub fn get<Q>(&mut self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        self.get_if(key, |_| true)
    }

    /// Returns the value of a key if it is `usable`, and counts the lookup as a hit or a miss. An
    /// unusable entry stays in place.
    pub fn get_if<Q>(&mut self, key: &Q, usable: impl FnOnce(&V) -> bool) -> Option<&V>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let hash = self.hash(key);
        let Some(slot) = self.find_usable(hash, key, usable) else {
            self.record_use_in_sketch(hash);
            self.counters.misses += 1;
            return None;
        };
        self.record_hit(hash, slot)
    }

    /// Like `get_if`, but does not count a miss, because the caller will look the key up again.
    pub fn hit_if<Q>(&mut self, key: &Q, usable: impl FnOnce(&V) -> bool) -> Option<&V>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let hash = self.hash(key);
        let slot = self.find_usable(hash, key, usable)?;
        self.record_hit(hash, slot)
    }

    fn find_usable<Q>(&self, hash: u64, key: &Q, usable: impl FnOnce(&V) -> bool) -> Option<u32>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let usable = |slot: &u32| self.slab.entry(*slot).is_some_and(|entry| usable(&entry.value));
        self.find(hash, key).filter(usable)
    }

    fn record_hit(&mut self, hash: u64, slot: u32) -> Option<&V> {
        self.record_use_in_sketch(hash);
        self.counters.hits += 1;
        self.touch(slot);
        self.slab.entry(slot).map(|entry| &entry.value)
    }

    /// Returns the value of a key, without counting a use.
    pub fn peek<Q>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let slot = self.find(self.hash(key), key)?;
        self.slab.entry(slot).map(|entry| &entry.value)
    }

    /// Returns the mutable value of a key, without counting a use. If its size changes, call
    /// [`Shard::reweigh`].
    pub fn get_mut<Q>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let slot = self.find(self.hash(key), key)?;
        self.slab.entry_mut(slot).map(|entry| &mut entry.value)
    }

    /// Inserts a value with the heap size of key and value, and returns the previous value.
    /// Replacing a value counts as a use. The shard may exceed its limits afterwards.
    ///
    /// # Errors
    /// `TooLarge`: the entry alone exceeds the limit. `TooMany`: there are 2³² - 1 entries. The
    /// shard is unchanged, including an older value of the key; the same call fails again until the
    /// limits change or entries are removed.
    pub fn insert(&mut self, key: K, value: V, bytes: u64) -> Result<Option<V>, Refused> {
        let weight = self.weigh(bytes)?;
        let hash = self.hash(&key);
        if let Some(slot) = self.find(hash, &key) {
            self.record_use_in_sketch(hash);
            self.slab.set_weight(slot, weight);
            self.touch(slot);
            self.demote_excess_protected();
            self.drain_window();
            let entry = self.slab.entry_mut(slot);
            return Ok(entry.map(|entry| std::mem::replace(&mut entry.value, value)));
        }
        let added = self.slab.insert(Entry { key, value }, hash, weight);
        let slot = added.ok_or(Refused::TooMany { max: NONE })?;
        self.index.insert(hash, slot);
        self.counters.insertions += 1;
        self.begin_round();
        // A shard that exceeds its limit for a moment does not need a sketch of twice the size.
        let most = self.len().min(self.capacities.all.entries);
        if let Some(sketch) = &mut self.sketch {
            sketch.ensure_capacity(most);
        }
        self.drain_window();
        Ok(None)
    }

    /// Updates the size of an entry (heap size of key and value). Returns false if there is no such
    /// entry. This does not count as a use, and the shard may exceed its limits afterwards.
    ///
    /// # Errors
    /// `TooLarge`: the entry alone would exceed the limit; its weight is unchanged.
    pub fn reweigh<Q>(&mut self, key: &Q, bytes: u64) -> Result<bool, Refused>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let Some(slot) = self.find(self.hash(key), key) else { return Ok(false) };
        let weight = self.weigh(bytes)?;
        self.slab.set_weight(slot, weight);
        self.begin_round();
        self.demote_excess_protected();
        self.drain_window();
        Ok(true)
    }

    /// Removes an entry, without counting an eviction.
    pub fn remove<Q>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let slot = self.find(self.hash(key), key)?;
        self.take(slot)
    }

    /// Records a use of a key only in the policy, for example before a write of an absent key.
    pub fn note_access<Q>(&mut self, key: &Q)
    where
        K: Borrow<Q>,
        Q: Hash + ?Sized,
    {
        self.record_use_in_sketch(self.hash(key));
    }

    /// Returns how often a key was used recently, from 0 to 15. The estimate may be too high.
    pub fn estimated_use_count<Q>(&self, key: &Q) -> u64
    where
        K: Borrow<Q>,
        Q: Hash + ?Sized,
    {
        self.sketch.as_ref().map_or(0, |sketch| sketch.count(self.hash(key)))
    }

    fn hash<Q: Hash + ?Sized>(&self, key: &Q) -> u64
    where
        K: Borrow<Q>,
    {
        hash_of(self.config.seed, key)
    }

    pub(super) fn find<Q>(&self, hash: u64, key: &Q) -> Option<u32>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        self.index
            .find(hash, |slot| self.slab.entry(slot).is_some_and(|entry| entry.key.borrow() == key))
    }
}

impl<K, V> Shard<K, V> {
    /// Removes the entry in a slot.
    pub(super) fn take(&mut self, slot: u32) -> Option<(K, V)> {
        let hash = self.slab.get(slot)?.hash;
        let Entry { key, value } = self.slab.remove(slot)?;
        self.index.remove(hash, slot);
        self.drain_window();
        Some((key, value))
    }
}
