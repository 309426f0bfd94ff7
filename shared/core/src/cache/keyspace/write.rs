//! Changes keys and their marks in the overlay, and logs the effects.

use super::{Entry, Keyspace};
use crate::cache::collection::Collection;
use crate::cache::cost;
use crate::cache::effect::{Cause, Content, Effect, Stamp};
use crate::cache::eviction::Policy;
use crate::cache::item::Expiry;
use crate::cache::marks::Mark;
use crate::cache::op::Key;
use crate::cache::pins::{self, LOCK_BYTES_MAX, Method, Pin};
use crate::cache::records::{LastWrite, Record, Traits};

/// A change of a key that leaves it in existence.
#[derive(Debug)]
pub(in crate::cache) struct Change {
    pub(in crate::cache) content: Content,
    pub(in crate::cache) method: Method,
    pub(in crate::cache) expiry: Expiry,
    /// The request, if it has an id.
    pub(in crate::cache) last: LastWrite,
}

impl Entry {
    pub(in crate::cache) fn pin(&self) -> Option<Pin> {
        self.traits.is_lock.then_some(if self.record.is_counter { Pin::Counter } else { Pin::Lock })
    }
}

impl Keyspace<'_> {
    /// Creates or changes a key.
    pub(in crate::cache) fn write(&mut self, key: &Key, change: Change) {
        let Change { content, method, expiry, last } = change;
        let source =
            if let Content::Copy(from) = &content { self.entry(from).cloned() } else { None };
        let before = self.entry(key);
        let (exists, pin) = (before.is_some(), source.as_ref().or(before).and_then(Entry::pin));
        let mut stamp = self.next_stamp(key, exists, method, expiry);
        stamp.last = last;
        if !exists {
            // The value may have expired, and still be kept for readers who wait for a load.
            self.remove(key, Cause::Expired);
        }
        let before = source.or(self.take(key)).map(|entry| entry.record);
        let Some(mut record) = content.apply(before) else {
            return;
        };
        stamp.apply(&mut record);
        let ttl_ms = self.time_left(&record);
        let pin = if let Some(collection) = &record.collection {
            ttl_ms.and_then(|_| self.pin_of_collection(key, collection, method, pin))
        } else {
            let small = Some(record.value.bytes.as_slice()).filter(|it| it.len() <= LOCK_BYTES_MAX);
            // Refusing to increment an unpinned number would not protect it from eviction either.
            let was_plain = exists && pin.is_none() && ttl_ms.is_none();
            pins::pin_after(method, pin, key, small, ttl_ms)
                .filter(|_| !(was_plain && self.lasting_pins_exceed_share(record.cost(key))))
        };
        (stamp.traits.is_lock, stamp.is_counter) = (pin.is_some(), pin == Some(Pin::Counter));
        record.is_counter = stamp.is_counter;
        self.put(key, content, stamp, record, method != Method::Touch);
    }

    /// Returns the pin of a collection with a time to live after a write.
    fn pin_of_collection(
        &self,
        key: &Key,
        collection: &Collection,
        method: Method,
        before: Option<Pin>,
    ) -> Option<Pin> {
        let takes = method == Method::Touch
            && self.running.as_ref().is_some_and(|script| script.inspected.contains(key));
        ((takes || before.is_some()) && pins::may_list_holders(collection)).then_some(Pin::Lock)
    }

    /// Gives a key an entry that it had in a transaction that was undone. Its content must be a
    /// string, or the one that the key has now.
    pub(in crate::cache) fn write_again(&mut self, key: &Key, Entry { mut record, traits }: Entry) {
        let is_same =
            self.record(key).is_some_and(|it| it.value_version() == record.value_version());
        let content = if is_same { Content::Same } else { Content::Value(record.value.clone()) };
        // The versions of the undone transaction are used again.
        let known = |version| if version > self.checkpoint.totals.version { 0 } else { version };
        let stamp = Stamp {
            version: self.totals.version + 1,
            until: record.until,
            is_moment: record.is_moment,
            last: record.last,
            set_at: known(record.set_at),
            value_at: known(record.value_at),
            accepted_ms: record.accepted_ms,
            sender: record.sender,
            is_counter: record.is_counter,
            traits,
        };
        stamp.apply(&mut record);
        self.take(key);
        self.put(key, content, stamp, record, !is_same);
    }

    fn put(&mut self, key: &Key, content: Content, stamp: Stamp, record: Record, ends_load: bool) {
        let end = self.setup.clocks.expiry_time(&record);
        self.totals.version = self.totals.version.max(stamp.version);
        self.totals.sizes.add(key, &record, stamp.traits);
        self.totals.changes += 1;
        self.totals.additions += usize::from(content.adds_data());
        *self.stored(key) = Some(Entry { record, traits: stamp.traits });
        let bytes = key.as_str().len() + content.size();
        self.log(Effect::Write { key: key.clone(), content, stamp }, bytes);
        self.update_mark(key, |mark| {
            mark.load.take_if(|_| ends_load);
            mark.set_fence_expiry_after_key(end);
        });
    }

    /// Returns the attributes that a write gives a key, apart from its pin and its request.
    fn next_stamp(&mut self, key: &Key, exists: bool, method: Method, expiry: Expiry) -> Stamp {
        let (setup, acceptance, version) = (self.setup, self.acceptance, self.totals.version + 1);
        let entry = self.stored(key).as_ref().filter(|_| exists);
        let before = entry.map(|entry| &entry.record);
        let is_moment = match expiry {
            Expiry::At(_) => true,
            Expiry::Kept | Expiry::AfterIfNone(_) => before.is_some_and(|record| record.is_moment),
            Expiry::Never | Expiry::After(_) => false,
        };
        let now = setup.now.saturating_add(setup.clocks.offset(is_moment));
        let until = expiry.until(now, before.and_then(|record| record.until));
        let continued = before.filter(|_| !matches!(method, Method::Overwrite | Method::Replace));
        let touched = entry.filter(|_| method == Method::Touch);
        let is_shared = continued.is_some_and(|record| record.sender != acceptance.sender);
        let sender = if is_shared { 0 } else { acceptance.sender };
        let kept_ms = touched.map_or(0, |entry| entry.traits.stale_ms);
        let stale_ms = if let Method::Fill(stale_ms) = method { stale_ms } else { kept_ms };
        Stamp {
            version,
            until,
            is_moment,
            last: LastWrite::default(),
            set_at: continued.map_or(0, Record::last_overwrite_version),
            value_at: touched.map_or(0, |entry| entry.record.value_version()),
            accepted_ms: continued.map_or(acceptance.at_ms, |record| record.accepted_ms),
            sender: touched.map_or(sender, |entry| entry.record.sender),
            is_counter: false,
            traits: Traits { is_lock: false, stale_ms: until.map_or(0, |_| stale_ms) },
        }
    }

    /// Takes a key's entry out of the overlay, and keeps it for an undo.
    fn take(&mut self, key: &Key) -> Option<Entry> {
        let entry = self.stored(key).take();
        // A record of this transaction is not kept, so that it can be changed in place.
        if entry.as_ref().is_none_or(|it| it.record.version <= self.checkpoint.totals.version) {
            self.checkpoint.entries.push((key.clone(), entry.clone()));
        }
        entry.inspect(|entry| self.totals.sizes.subtract(key, &entry.record, entry.traits))
    }

    /// Removes a key's record if it has one, even if that has expired.
    pub(in crate::cache) fn remove(&mut self, key: &Key, cause: Cause) {
        if self.stored(key).is_none() {
            return;
        }
        let Some(entry) = self.take(key) else { return };
        self.removed.push((key.clone(), entry.record.version));
        self.log(Effect::Remove { key: key.clone(), cause }, key.as_str().len());
        if cause != Cause::Expired {
            let now = self.setup.now;
            self.update_mark(key, |mark| mark.set_fence_expiry_after_key(Some(now)));
        }
    }

    /// Deletes a key for a client, and returns whether it existed.
    pub(in crate::cache) fn delete_for(&mut self, key: &Key, last: Option<LastWrite>) -> bool {
        let exists = self.entry(key).is_some();
        if exists {
            self.totals.version += 1;
            self.totals.changes += 1;
        }
        self.remove(key, if exists { Cause::Deleted(last) } else { Cause::Expired });
        self.cancel_load(key);
        exists
    }

    /// Returns whether a key's value may be evicted because a write that failed has outdated it.
    pub(in crate::cache) fn may_evict_outdated(&mut self, key: &Key) -> bool {
        self.policy == Policy::Evict
            && !self.is_exempt(key)
            && self.mark(key).fence.is_none()
            && self.entry(key).is_none_or(|entry| entry.pin() != Some(Pin::Counter))
    }

    /// Removes a value that a write that failed has outdated, if the cache may evict it.
    pub(crate) fn evict_outdated(&mut self, key: &Key) {
        if self.may_evict_outdated(key) {
            self.delete_for(key, None);
        }
        self.cancel_load(key);
    }

    /// Ends the load of a key, because an attempt to change the key shows that its source has
    /// changed.
    pub(crate) fn cancel_load(&mut self, key: &Key) {
        self.update_mark(key, |mark| mark.load = None);
    }

    fn stored_mark(&self, key: &Key) -> Mark {
        if self.totals.mark_bytes == 0 {
            return Mark::default();
        }
        let applied = || self.source.read(|machine| machine.marks.by_key.get(key).copied());
        self.marks.get(key).copied().or_else(applied).unwrap_or_default()
    }

    /// Returns the mark of a key, without a fence or load that has expired.
    pub(in crate::cache) fn mark(&self, key: &Key) -> Mark {
        self.stored_mark(key).unexpired(self.setup.now)
    }

    pub(in crate::cache) fn update_mark(&mut self, key: &Key, change: impl FnOnce(&mut Mark)) {
        let before = self.stored_mark(key);
        let mut mark = before.unexpired(self.setup.now);
        change(&mut mark);
        if mark == before {
            return;
        }
        let size = |mark: Mark| if mark.is_empty() { 0 } else { cost::mark_bytes(key) };
        self.totals.mark_bytes = (self.totals.mark_bytes + size(mark)).saturating_sub(size(before));
        self.checkpoint.marks.push((key.clone(), before));
        self.marks.insert(key.clone(), mark);
        self.log(Effect::Mark { key: key.clone(), mark }, key.as_str().len());
    }
}
