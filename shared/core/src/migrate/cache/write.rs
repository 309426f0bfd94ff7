//! Replays the writes, loads and evictions of formats 1 to 6.

use crate::cache::command::{CommandResult, WriteId};
use crate::cache::edit::{Edit, EditKind};
use crate::cache::eviction::Policy;
use crate::cache::item::{Expiry, Item};
use crate::cache::machine::BackingMachine;
use crate::cache::marks::{Load, Mark};
use crate::cache::op::{Condition, Key, Outcome, Value};
use crate::cache::records::{LastWrite, Record, Traits};
use crate::cache::removal::{REMOVALS_MAX, Removal, Scope};
use crate::migrate::Replay;
use crate::node::RaftId;
use crate::protocol::name::Name;

/// Maximum size of a value that may be a lock.
pub(crate) const LOCK_BYTES_MAX: usize = 128;
/// The substring that identifies Django's session keys, which are created like locks.
const SESSION_NAME: &str = "django.contrib.sessions.cache";
/// Minimum TTL of a Django session key. A shorter-lived key may be a lock named after a session.
const SESSION_TTL_MIN_MS: u64 = 3_600_000;
/// Once pins use this percentage of the limit, new fences and long-lived locks are refused.
const PINNED_PERCENT: u64 = 50;
/// The same for short-lived locks.
const PINNED_PERCENT_MAX: u64 = 75;
/// Maximum TTL of a short-lived lock.
const SHORT_TTL_MAX_MS: u64 = 3_600_000;

impl Record {
    /// Returns whether the record could be a lock, because its value is small and expires.
    fn could_be_lock(&self) -> bool {
        self.until.is_some() && self.value.bytes.as_slice().len() <= LOCK_BYTES_MAX
    }
}

impl Traits {
    /// Returns the traits of a record that was written before format 3, when the condition of the
    /// write was not stored.
    pub(crate) fn unknown(record: &Record) -> Self {
        Self { is_pinned: record.could_be_lock(), stale_ms: 0 }
    }
}

/// Where and when an [ordered write](super::ordered) was accepted.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Acceptance {
    /// The node that accepted the write.
    pub(super) sender: RaftId,
    /// The time by the leader's clock, or 0 if it is unknown.
    pub(super) at_ms: u64,
    /// Whether the value counts as new although its edit has a condition, like that of `SET XX`.
    pub(super) overwrites: bool,
}

impl BackingMachine {
    /// Removes a key that has expired, unless its value is kept for readers who wait for a load.
    pub(crate) fn remove_key_if_expired(&mut self, key: &Key) {
        let now = self.now_ms;
        if self.records.next_due().is_some_and(|due| due <= now)
            && self.records.get_stale(now, key).is_none()
        {
            self.records.remove_if_expired(now, key);
        }
    }

    /// Returns whether `edit` is a `Remove` that must keep the current value, because the value is
    /// too new or is not evictable.
    pub(crate) fn is_remove_of_protected_value(&self, key: &Key, edit: &Edit) -> bool {
        let EditKind::Remove { up_to, if_evictable } = edit.kind else { return false };
        let is_evictable = self.policy == Some(Policy::Evict)
            && (self.format.has(Replay::EvictOutdatedPins) || !self.records.traits(key).is_pinned)
            && self.marks.get(self.now_ms, key).fence.is_none();
        let is_beyond =
            |it: &Record| it.last_overwrite_version() > up_to || (if_evictable && !is_evictable);
        self.records.get(self.now_ms, key).is_some_and(is_beyond)
    }

    /// Stores the result of an edit, if the key's fence and load allow the edit and there is room.
    pub(crate) fn store_edit_result(
        &mut self,
        key: &Key,
        edit: &Edit,
        changed: Option<Item<Value>>,
        last: LastWrite,
        acceptance: Acceptance,
    ) -> Result<Option<Outcome>, CommandResult> {
        let now = self.now_ms;
        let mut mark = self.marks.get(now, key);
        let is_new_fence = edit.fence.is_some() && mark.fence.is_none();
        if let Err(why) =
            mark.pass(edit, |ticket, of| self.invalidations.may_cover_key_since(ticket, key, of))
        {
            self.marks.put(key, mark);
            return Ok(Some(why));
        }
        let before = self.records.get(now, key);
        match changed {
            // Do not record a write that changed nothing. It is safe to execute again, whereas the
            // previous write is not.
            None => {
                if edit.fence.is_some() {
                    mark.set_fence_expiry_after_key(
                        before.map_or(Some(now), |record| self.records.expiry_time(record)),
                    );
                }
                if is_new_fence && self.pinned_usage_reaches(PINNED_PERCENT) {
                    self.cancel_load(key, edit, &mark);
                    return Ok(Some(Outcome::PinsFull));
                }
                self.make_room(key, None, &mark)?;
                if edit.kind != EditKind::Touch {
                    self.records.remove_if_expired(now, key);
                }
            }
            Some(Item { version, value: None }) => {
                mark.set_fence_expiry_after_key(Some(now));
                self.records.remove(key);
                self.records.add_tombstone(now, key, last);
                self.record_version(version);
            }
            Some(Item { version, value: Some(value) }) => {
                let new = Record { value, version, last, ..Record::default() };
                let record = self.build_next_record(before, edit, new, acceptance);
                let mut traits = self.traits_after_edit(key, edit, &record);
                mark.set_fence_expiry_after_key(self.records.expiry_time(&record));
                let is_new_lock = traits.is_pinned && before.is_none();
                if (is_new_lock || is_new_fence) && self.pinned_usage_reaches(PINNED_PERCENT) {
                    traits.is_pinned = self.records.ttl_ms(now, &record) <= Some(SHORT_TTL_MAX_MS);
                    if is_new_fence
                        || !self.format.has(Replay::PinReserve)
                        || (traits.is_pinned && self.pinned_usage_reaches(PINNED_PERCENT_MAX))
                    {
                        self.cancel_load(key, edit, &mark);
                        return Ok(Some(Outcome::PinsFull));
                    }
                }
                self.make_room(key, Some(&record), &mark)
                    .inspect_err(|_| self.cancel_load(key, edit, &mark))?;
                self.records.put(key.clone(), &record, traits);
                self.record_version(version);
            }
        }
        self.marks.put(key, mark);
        Ok(last.1)
    }

    /// Cancels the key's load when a write is refused for lack of space, because the source data
    /// has changed even though the write was not stored. A `Fill` or a `Touch` cancels nothing.
    fn cancel_load(&mut self, key: &Key, edit: &Edit, passed: &Mark) {
        if !matches!(edit.kind, EditKind::Fill { .. }) {
            let known = self.marks.get(self.now_ms, key);
            self.marks.put(key, Mark { load: passed.load, ..known });
        }
    }

    /// Completes the record `new` with its expiry time and the fields inherited from `before`.
    fn build_next_record(
        &self,
        before: Option<&Record>,
        edit: &Edit,
        new: Record,
        acceptance: Acceptance,
    ) -> Record {
        let is_moment = match edit.expiry {
            Expiry::At(_) => true,
            Expiry::Kept | Expiry::AfterIfNone(_) => before.is_some_and(|record| record.is_moment),
            Expiry::Never | Expiry::After(_) => false,
        };
        let now = self.now_ms.saturating_add(if is_moment { self.records.clock } else { 0 });
        let until = edit.expiry.until(now, before.and_then(|record| record.until));
        let overwrites = edit.is_unconditional_write() || acceptance.overwrites;
        let continued = before.filter(|_| self.format.has(Replay::DurableRemovals) && !overwrites);
        let touched = before
            .filter(|_| self.format.has(Replay::ValueVersions) && edit.kind == EditKind::Touch);
        let is_shared = continued.is_some_and(|record| record.sender != acceptance.sender);
        let sender = if is_shared { 0 } else { acceptance.sender };
        Record {
            until,
            is_moment,
            set_at: continued.map_or(0, Record::last_overwrite_version),
            value_at: touched.map_or(0, Record::value_version),
            sender: touched.map_or(sender, |record| record.sender),
            accepted_ms: continued.map_or(acceptance.at_ms, |record| record.accepted_ms),
            ..new
        }
    }

    /// Returns whether unexpired locks, fences and loads use at least `percent` of an evicting
    /// cache. Removes expired entries as needed to decide that.
    fn pinned_usage_reaches(&mut self, percent: u64) -> bool {
        let has_share = self.format.has(Replay::PinnedShare)
            && self.policy == Some(Policy::Evict)
            && self.limit > 0;
        while has_share && self.pinned_bytes() >= self.limit / 100 * percent {
            if !self.sweep_one() {
                return true;
            }
        }
        false
    }

    /// Removes an expired key, fence or load, and returns false if there is none. Before format 2,
    /// keys are not removed here.
    fn sweep_one(&mut self) -> bool {
        let now = self.now_ms;
        if self.format.has(Replay::SweepWhenFull)
            && self.records.next_due().is_some_and(|due| due <= now)
        {
            self.records.sweep(now, 1);
            return true;
        }
        self.marks.sweep_one(now)
    }

    /// Returns whether the key is pinned after `edit`, and how long it is kept after it expires. A
    /// renewed lock stays pinned. Since format 4, an unconditional write unpins the key.
    fn traits_after_edit(&self, key: &Key, edit: &Edit, record: &Record) -> Traits {
        if !self.format.has(Replay::Eviction) {
            return Traits::unknown(record);
        }
        let is_taken = matches!(edit.kind, EditKind::Set(_))
            && edit.condition == Condition::Absent
            && (!self.format.has(Replay::UnpinnedWebSessions)
                || self.records.ttl_ms(self.now_ms, record) < Some(SESSION_TTL_MIN_MS)
                || !key.as_str().contains(SESSION_NAME));
        let ends_pin = self.format.has(Replay::OverwriteEndsPin) && edit.is_unconditional_write();
        let is_pinned = record.could_be_lock()
            && (is_taken || (!ends_pin && self.records.traits(key).is_pinned));
        match (&edit.kind, record.until) {
            (EditKind::Fill { stale_ms, .. }, Some(_)) => {
                Traits { is_pinned: false, stale_ms: *stale_ms }
            }
            (EditKind::Touch, Some(_)) => Traits { is_pinned, ..self.records.traits(key) },
            _ => Traits { is_pinned, stale_ms: 0 },
        }
    }

    /// Checks that a key's new mark, and its new record if it has one, fit within the limit. Only
    /// expired entries are removed to make room.
    fn make_room(
        &mut self,
        key: &Key,
        record: Option<&Record>,
        mark: &Mark,
    ) -> Result<(), CommandResult> {
        let is_legacy = self.is_legacy();
        let size = |record: &Record| if is_legacy { record.size(key) } else { record.cost(key) };
        loop {
            let (mut before, mut after) =
                if is_legacy { (0, 0) } else { self.marks.current_and_new_size(key, mark) };
            if let Some(record) = record {
                before += self.records.by_key.get(key).map_or(0, size);
                after += size(record);
            }
            let used = self.used_bytes();
            let limit = self.limit;
            if after <= before || limit == 0 || used.saturating_add(after - before) <= limit {
                return Ok(());
            }
            // Expired keys must not count against the limit, even if the regular sweep left some.
            if !self.sweep_one() {
                let evicts = self.policy == Some(Policy::Evict);
                let full = CommandResult::Full { used, limit };
                return Err(if evicts { CommandResult::NoRoom(after) } else { full });
            }
        }
    }

    pub(crate) fn replay_claim(&mut self, key: &Key, id: WriteId, lease_ms: u64) -> CommandResult {
        let now = self.now_ms;
        if !self.is_open() && !self.directory.is_serving() {
            return CommandResult::Fenced;
        }
        self.drop_if_hidden(key);
        let mut mark = self.marks.get(now, key);
        if self.records.get(now, key).is_some() || mark.load.is_some_and(|load| load.holder != id) {
            return CommandResult::Is(false);
        }
        let next = self.version.saturating_add(1);
        let ticket = mark.load.map_or(next, |load| load.ticket);
        mark.load = Some(Load { ticket, holder: id, until: now.saturating_add(lease_ms) });
        if let Err(full) = self.make_room(key, None, &mark) {
            return full;
        }
        self.record_version(ticket);
        self.marks.put(key, mark);
        CommandResult::Claimed(ticket)
    }

    pub(crate) fn replay_renewal(&mut self, key: &Key, ticket: u64, lease_ms: u64) -> bool {
        let mut mark = self.marks.get(self.now_ms, key);
        let Some(load) = mark.load.filter(|load| load.ticket == ticket) else { return false };
        let until = self.now_ms.saturating_add(lease_ms);
        mark.load = (lease_ms > 0).then_some(Load { until, ..load });
        self.marks.put(key, mark);
        true
    }

    pub(crate) fn replay_clear_fence(&mut self, key: &Key) -> CommandResult {
        let mark = self.marks.get(self.now_ms, key);
        self.marks.put(key, Mark { fence: None, ..mark });
        CommandResult::Is(mark.fence.is_some())
    }

    pub(crate) fn replay_removal(&mut self, id: u64, by: &Name, scope: &Scope) -> CommandResult {
        if let Some(known) = self.removals.iter().find(|removal| removal.id == id) {
            return CommandResult::Claimed(known.up_to);
        }
        if self.removals.len() >= REMOVALS_MAX {
            return CommandResult::Is(false);
        }
        let up_to = self.version;
        self.begin_removal(Removal { id, by: by.clone(), scope: scope.clone(), up_to }, up_to);
        CommandResult::Claimed(up_to)
    }

    /// Evicts the given keys. Their last writes are not remembered, because thousands of keys may
    /// be evicted per second.
    pub(crate) fn evict(&mut self, keys: &[(Key, u64)]) -> CommandResult {
        let before = self.evicted;
        for (key, version) in keys {
            let is_same = self.records.by_key.get(key).is_some_and(|one| one.version == *version);
            if self.policy == Some(Policy::Evict) && is_same && !self.records.traits(key).is_pinned
            {
                self.evict_key(key);
            }
        }
        CommandResult::Evicted(self.evicted - before)
    }

    pub(super) fn evict_key(&mut self, key: &Key) {
        self.remove_key(key);
        self.evicted = self.evicted.saturating_add(1);
    }
}
