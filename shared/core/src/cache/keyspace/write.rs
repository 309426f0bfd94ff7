//! Changes keys and their marks in the overlay, and logs the effects.

use super::{Entry, Keyspace};
use crate::cache::cost;
use crate::cache::effect::{Cause, Content, Effect, Stamp};
use crate::cache::item::Expiry;
use crate::cache::marks::Mark;
use crate::cache::op::Key;
use crate::cache::records::{LastWrite, Record, Trace, Traits};
use crate::compat::format::Rule;
use crate::migrate::cache::LOCK_BYTES_MAX;

/// How a write relates to the previous value of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Method {
    /// Replaces the value, whatever it is.
    Overwrite,
    /// The same for a cached value, which is kept for this many milliseconds after it expires.
    Cache(u64),
    /// Creates the key on condition that it is missing.
    Take,
    /// Stores a value that depends on the previous one.
    Edit,
    /// Changes only the time to live.
    Touch,
}

impl Method {
    const fn overwrites(self) -> bool {
        matches!(self, Self::Overwrite | Self::Cache(_))
    }
}

/// A change of a key that leaves it in existence.
#[derive(Debug)]
pub(in crate::cache) struct Change {
    pub(in crate::cache) content: Content,
    pub(in crate::cache) method: Method,
    pub(in crate::cache) expiry: Expiry,
    /// The request, if it has an id.
    pub(in crate::cache) last: LastWrite,
}

impl Keyspace<'_> {
    /// Creates or changes a key.
    pub(in crate::cache) fn write(&mut self, key: &Key, change: Change) {
        let Change { content, method, expiry, last } = change;
        let source =
            if let Content::Copy(from) = &content { self.entry(from).cloned() } else { None };
        let before = self.entry(key);
        let (exists, name) = (before.is_some(), before.and_then(|it| it.record.name.clone()));
        let mut may_be_lock = before.is_some_and(|it| it.traits.is_pinned);
        let mut stamp = self.next_stamp(key, exists, method, expiry);
        stamp.last = last;
        if !exists {
            // The value may have expired, and still be kept for readers who wait for a load.
            self.remove(key, Cause::Expired);
            // A script tests its conditions itself.
            let was_read = self.running.as_ref().is_some_and(|it| it.inspected.contains(key));
            may_be_lock = method == Method::Take || was_read;
            self.totals.claims += usize::from(may_be_lock);
        }
        let before = source.or(self.take(key)).map(|entry| entry.record);
        let Some(mut record) = content.apply(before) else {
            return;
        };
        stamp.apply(&mut record);
        record.name = self.names.get(key).cloned().or(name);
        record.is_evictable = self.declared.is_cached(key, &record, stamp.traits);
        // A leader of format 7 evicts locks and counters without a pin, and has little room for pins.
        let needs_pin = (may_be_lock || (method == Method::Edit && record.collection.is_none()))
            && record.value.bytes.as_slice().len() <= LOCK_BYTES_MAX;
        stamp.traits.is_pinned =
            needs_pin && !record.is_evictable && !self.format.has(Rule::DeclaredPlaces);
        self.totals.produced += usize::from(method.overwrites());
        self.put(key, content, stamp, record, method != Method::Touch);
    }

    fn put(&mut self, key: &Key, content: Content, stamp: Stamp, record: Record, ends_load: bool) {
        let (end, name) = (self.setup.clocks.expiry_time(&record), record.name.clone());
        self.totals.version = self.totals.version.max(stamp.version);
        self.totals.sizes.add(key, &record, stamp.traits);
        self.totals.changes += 1;
        self.totals.additions += usize::from(content.adds_data());
        *self.stored(key) = Some(Entry { record, traits: stamp.traits });
        let bytes = key.as_str().len() + content.size();
        self.log(Effect::Write { key: key.clone(), content, stamp }, bytes);
        if let Some(name) = name {
            let bytes = key.as_str().len() + name.as_slice().len();
            self.log(Effect::Name { key: key.clone(), name }, bytes);
        }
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
        let continued = before.filter(|_| !method.overwrites());
        let touched = entry.filter(|_| method == Method::Touch);
        let is_shared = continued.is_some_and(|record| record.sender != acceptance.sender);
        let sender = if is_shared { 0 } else { acceptance.sender };
        let kept_ms = touched.map_or(0, |entry| entry.traits.stale_ms);
        let stale_ms = if let Method::Cache(stale_ms) = method { stale_ms } else { kept_ms };
        Stamp {
            version,
            until,
            is_moment,
            last: LastWrite::default(),
            set_at: continued.map_or(0, Record::last_overwrite_version),
            value_at: touched.map_or(0, |entry| entry.record.value_version()),
            accepted_ms: touched.map_or(acceptance.at_ms, |entry| entry.record.accepted_ms),
            sender: touched.map_or(sender, |entry| entry.record.sender),
            is_marked: matches!(method, Method::Cache(_))
                || (expiry != Expiry::Never
                    && touched.is_some_and(|it| it.record.was_written_as_cached(it.traits))),
            traits: Traits { is_pinned: false, stale_ms: until.map_or(0, |_| stale_ms) },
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
        self.removed.push((key.clone(), Trace::of_record(&entry.record)));
        self.log(Effect::Remove { key: key.clone(), cause }, key.as_str().len());
        if cause != Cause::Expired {
            let now = self.setup.now;
            self.update_mark(key, |mark| mark.set_fence_expiry_after_key(Some(now)));
        }
    }

    /// Deletes a key for a client, and returns whether it existed.
    pub(in crate::cache) fn delete_for(&mut self, key: &Key, last: Option<LastWrite>) -> bool {
        let exists = self.entry(key).is_some();
        self.totals.version += 1;
        self.totals.changes += 1;
        self.remove(key, if exists { Cause::Deleted(last) } else { Cause::Expired });
        if !exists {
            // The replicas note this, so that no late write creates the key afterwards.
            let cause = Cause::Deleted(None);
            self.log(Effect::Remove { key: key.clone(), cause }, key.as_str().len());
        }
        let trace = Trace::of_delete(self.totals.version, self.acceptance.sender);
        self.removed.push((key.clone(), trace));
        self.cancel_load(key);
        exists
    }

    /// Ends the load of a key, because an attempt to change the key shows that its source has
    /// changed.
    pub(in crate::cache) fn cancel_load(&mut self, key: &Key) {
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
