//! The commands that need room or make it: writes, loads and evictions.

use super::BackingMachine;
use crate::cache::backing::WriteDecision;
use crate::cache::command::{CommandResult, EVICTING, WriteId, WritePayload, Writer};
use crate::cache::edit::{Edit, EditKind, WITH_EDITS};
use crate::cache::eviction::Policy;
use crate::cache::item::Item;
use crate::cache::line_events::Change;
use crate::cache::marks::{Load, Mark};
use crate::cache::merge::{Merged, WITH_BATCHES, ends_with};
use crate::cache::op::{Condition, Key, Outcome, Value};
use crate::cache::records::{LastWrite, Record, Traits};
use crate::cache::view::partition_of;
use crate::format::Format;

impl BackingMachine {
    pub(super) fn write(
        &mut self,
        key: &Key,
        by: &Writer,
        id: WriteId,
        write: &WritePayload,
    ) -> CommandResult {
        let now = self.now_ms;
        if self.records.next_due().is_some_and(|due| due <= now)
            && self.records.expired(now, key).is_none()
        {
            self.records.drop_if_over(now, key);
        }
        let known = self.records.known(now, self.gate.versions(), key);
        let (change, edit) = match write {
            WritePayload::Apply(op) | WritePayload::Merged(Merged { op, .. }) => {
                (Change::Apply(op.clone()), op.action.edit())
            }
            WritePayload::Put { value, version } => (
                Change::Put(Item { version: *version, value: Some(value.clone()) }),
                Edit::new(EditKind::Set(value.clone())),
            ),
        };
        let id = match known.last {
            Some((last, _)) if self.format >= WITH_BATCHES && ends_with(last, id) => last,
            Some(_) | None => id,
        };
        let decision = self.gate.decide_write((&partition_of(key), by), &known, &id, &change);
        let outcome = match decision {
            WriteDecision::Fenced => return CommandResult::Fenced,
            WriteDecision::Repeated(outcome) => outcome,
            WriteDecision::Take { mut changed, outcome } => {
                if let Some(item) = &mut changed {
                    item.version = item.version.saturating_add(write.skip());
                }
                match self.take(key, &edit, changed, (id, outcome)) {
                    Ok(outcome) => outcome,
                    Err(full) => return full,
                }
            }
        };
        let (item, ttl_ms) = self.item(now, key);
        CommandResult::Written { item, outcome, ttl_ms }
    }

    /// Executes an edit that leads to this item, if the mark of the key lets it pass and there is room.
    fn take(
        &mut self,
        key: &Key,
        edit: &Edit,
        changed: Option<Item<Value>>,
        last: LastWrite,
    ) -> Result<Option<Outcome>, CommandResult> {
        let now = self.now_ms;
        let mut mark = self.marks.get(now, key);
        if let Err(why) = mark.pass(edit, |ticket, of| self.invalidations.cover(ticket, key, of)) {
            self.marks.put(key, mark);
            return Ok(Some(why));
        }
        let before = self.records.get(now, key).map(|record| record.until);
        match changed {
            // A write that changed nothing may be executed again, but the previous one may not.
            None => {
                if edit.fence.is_some() {
                    mark.outlive(before.unwrap_or(Some(now)));
                }
                self.make_room(key, None, &mark)?;
                if edit.kind != EditKind::Touch {
                    self.records.drop_if_over(now, key);
                }
            }
            Some(Item { version, value: None }) => {
                mark.outlive(Some(now));
                self.records.remove(key);
                self.records.remember(now, key, last);
                self.gate.took(version);
            }
            Some(Item { version, value: Some(value) }) => {
                let until = edit.expiry.until(now, before.flatten());
                let record = Record { value, version, until, last };
                mark.outlive(until);
                if let Err(full) = self.make_room(key, Some(&record), &mark) {
                    // The source has changed all the same.
                    if !matches!(edit.kind, EditKind::Fill { .. }) {
                        let known = self.marks.get(now, key);
                        self.marks.put(key, Mark { load: mark.load, ..known });
                    }
                    return Err(full);
                }
                let traits = self.traits(key, edit, &record);
                self.records.put(key.clone(), &record, traits);
                self.gate.took(version);
            }
        }
        self.marks.put(key, mark);
        Ok(last.1)
    }

    /// The traits of a key after an edit. A lock stays one when it is renewed, in whatever way.
    fn traits(&self, key: &Key, edit: &Edit, record: &Record) -> Traits {
        if self.format < WITH_EDITS {
            return Traits::unknown(record);
        }
        let is_taken = matches!(edit.kind, EditKind::Set(_)) && edit.condition == Condition::Absent;
        let is_lock = record.could_be_lock() && (is_taken || self.records.traits(key).is_lock);
        match (&edit.kind, record.until) {
            (EditKind::Fill { stale_ms, .. }, Some(_)) => {
                Traits { is_lock: false, stale_ms: *stale_ms }
            }
            (EditKind::Touch, Some(_)) => Traits { is_lock, ..self.records.traits(key) },
            _ => Traits { is_lock, stale_ms: 0 },
        }
    }

    /// Checks that this mark of a key fits, and this record if it gets one. Only what has expired is removed for it.
    fn make_room(
        &mut self,
        key: &Key,
        record: Option<&Record>,
        mark: &Mark,
    ) -> Result<(), CommandResult> {
        let (now, is_legacy) = (self.now_ms, self.is_legacy());
        let size = |record: &Record| if is_legacy { record.size(key) } else { record.cost(key) };
        loop {
            let (mut before, mut after) =
                if is_legacy { (0, 0) } else { self.marks.sizes(key, mark) };
            if let Some(record) = record {
                before += self.records.by_key.get(key).map_or(0, size);
                after += size(record);
            }
            let (used, limit) = (self.used(), self.limit);
            if after <= before || limit == 0 || used.saturating_add(after - before) <= limit {
                return Ok(());
            }
            // Expired keys do not count, even if the entry does not remove all of them. Since format 2.
            if self.format > Format::FIRST && self.records.next_due().is_some_and(|due| due <= now)
            {
                self.records.sweep(now, 1);
            } else if !self.marks.sweep_one(now) {
                let evicts = self.policy == Some(Policy::Evict);
                let full = CommandResult::Full { used, limit };
                return Err(if evicts { CommandResult::NoRoom(after) } else { full });
            }
        }
    }

    pub(super) fn claim(&mut self, key: &Key, id: WriteId, lease_ms: u64) -> CommandResult {
        let now = self.now_ms;
        // Before a view serves, the versions that may be lost are not skipped yet.
        if self.gate.serving() == 0 || self.gate.serving() != self.view.epoch {
            return CommandResult::Fenced;
        }
        let mut mark = self.marks.get(now, key);
        if self.records.get(now, key).is_some() || mark.load.is_some_and(|load| load.holder != id) {
            return CommandResult::Is(false);
        }
        let next = self.gate.versions().saturating_add(1);
        let ticket = mark.load.map_or(next, |load| load.ticket);
        mark.load = Some(Load { ticket, holder: id, until: now.saturating_add(lease_ms) });
        if let Err(full) = self.make_room(key, None, &mark) {
            return full;
        }
        self.gate.took(ticket);
        self.marks.put(key, mark);
        CommandResult::Claimed(ticket)
    }

    pub(super) fn renew_load(&mut self, key: &Key, ticket: u64, lease_ms: u64) -> bool {
        let mut mark = self.marks.get(self.now_ms, key);
        let Some(load) = mark.load.filter(|load| load.ticket == ticket) else { return false };
        let until = self.now_ms.saturating_add(lease_ms);
        mark.load = (lease_ms > 0).then_some(Load { until, ..load });
        self.marks.put(key, mark);
        true
    }

    /// Evicted keys get no record of their last write: thousands may go in a second.
    pub(super) fn evict(&mut self, by: &Writer, keys: &[(Key, u64)]) -> CommandResult {
        if !self.gate.takes(&EVICTING, by) {
            return CommandResult::Fenced;
        }
        let before = self.evicted;
        for (key, version) in keys {
            let is_same = self.records.by_key.get(key).is_some_and(|one| one.version == *version);
            if self.policy == Some(Policy::Evict) && is_same && !self.records.traits(key).is_lock {
                self.records.remove(key);
                let mut mark = self.marks.get(self.now_ms, key);
                mark.outlive(Some(self.now_ms));
                self.marks.put(key, mark);
                self.evicted = self.evicted.saturating_add(1);
            }
        }
        CommandResult::Evicted(self.evicted - before)
    }
}
