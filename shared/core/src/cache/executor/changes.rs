//! Executes the changes of dsync's own protocol, which have request ids, versions, tags and fences.

use super::Executor;
use crate::cache::command::WriteId;
use crate::cache::edit::{Edit, EditKind};
use crate::cache::effect::{Cause, Content, Effect};
use crate::cache::item::{Changed, Expiry, Item};
use crate::cache::keyspace::{Change, Keyspace, Method, Purpose, Setup, Stop};
use crate::cache::op::{Condition, Key, Op, Outcome};
use crate::cache::remembered::id_for_key;
use crate::cache::stream::late::{self, Position};
use crate::cache::stream::{Refusal, Seen, WriteResult};

/// The memory that the ids of recent requests may take in any case. Beyond that, they may take half
/// as much as the cached values.
const REQUEST_ID_BYTES_MIN: u64 = 32 << 20;

impl Executor<'_> {
    pub(super) fn execute_change(
        &mut self,
        key: &Key,
        op: &Op,
        seen: Seen,
        late: Option<Position>,
    ) -> Result<WriteResult, Stop> {
        if let Some((outcome, version)) = self.earlier_outcome(key, op.request) {
            return Ok(WriteResult::Changed(outcome, version));
        }
        let edit = op.action.edit();
        let (forgotten, id_bytes) =
            self.source.read(|it| (it.writes.remembered.forgotten, it.request_id_bytes()));
        let is_unchanged = self.keyspace.record(key).is_some_and(|it| it.version <= seen.version);
        if forgotten > seen.index && !is_unchanged {
            return Err(Stop::Refused(Refusal::Expired));
        }
        let Setup { limit, cached_limit, .. } = self.keyspace.setup;
        let limit = if cached_limit > 0 { limit.min(cached_limit) } else { limit };
        if limit > 0 && id_bytes > REQUEST_ID_BYTES_MIN.max(limit / 2) && late.is_none() {
            return Err(Stop::Refused(Refusal::TooManyRequests));
        }
        self.execute_edit(key, &edit, op.request, late.filter(|_| !late::is_guarded(&edit)))
    }

    /// Returns the outcome of an earlier copy of a change, and the version that it gave the key.
    fn earlier_outcome(&mut self, key: &Key, id: WriteId) -> Option<(Outcome, u64)> {
        let keyed = id_for_key(key, id);
        let applied = || self.source.read(|machine| machine.writes.remembered.get(keyed));
        if let Some(known) = self.remembered.get(&keyed).copied().or_else(applied) {
            return Some(known);
        }
        // A key also remembers its last change, for callers who repeat a request much later.
        let (now, counter) = (self.keyspace.setup.now, self.keyspace.totals.version);
        let last = self.keyspace.record(key).map(|record| (record.last, record.version));
        let deleted = || Some((self.source.read(|it| it.records.last_delete(now, key))?, counter));
        let ((known, outcome), version) = last.or_else(deleted)?;
        Some((outcome.filter(|_| known == id)?, version))
    }

    fn execute_edit(
        &mut self,
        key: &Key,
        edit: &Edit,
        id: WriteId,
        late: Option<Position>,
    ) -> Result<WriteResult, Stop> {
        // An eviction in place of a write is not remembered, so that the caller can repeat the write.
        let is_eviction = matches!(edit.kind, EditKind::Remove { if_evictable: true, .. });
        let id = if is_eviction { 0 } else { id };
        let done = self.keyspace.atomically(|keyspace| {
            let outcome = keyspace.apply_edit(key, edit, id);
            if let Some(position) = late {
                let purpose = Purpose { is_plain_delete: edit.deletes(), returns_data: false };
                keyspace.check_late(position, purpose);
            }
            outcome
        });
        let outcome = match done {
            Err(refused @ Stop::Refused(_))
                if !matches!(edit.kind, EditKind::Fill { .. } | EditKind::Touch) =>
            {
                // The source of the value has changed, even though the write was not stored.
                self.keyspace.cancel_load(key);
                return Err(refused);
            }
            outcome => outcome?,
        };
        let version = self.keyspace.held(key).version;
        if !is_eviction {
            let id = id_for_key(key, id);
            self.remembered.insert(id, (outcome, version));
            self.keyspace.log(Effect::Remember { id, outcome, version }, 0);
        }
        Ok(WriteResult::Changed(outcome, version))
    }
}

impl Keyspace<'_> {
    /// Applies an edit, if the key's fence and load allow it.
    pub(crate) fn apply_edit(&mut self, key: &Key, edit: &Edit, id: WriteId) -> Outcome {
        let held = self.held(key);
        let item = Item { version: held.version, value: held.value };
        if self.is_protected_from(key, edit) {
            return Outcome::Unmet(Some(item.version));
        }
        let mut mark = self.mark(key);
        let passed =
            mark.pass(edit, |ticket, value| self.is_invalidated(ticket..u64::MAX, key, value));
        let (changed, outcome) =
            passed.map_or_else(|why| (Changed::Not, why), |()| edit.apply(&item));
        if edit.fence.is_some() && passed.is_ok() {
            let left = if item.value.is_some() { held.ttl_ms } else { Some(0) };
            mark.set_fence_expiry_after_key(left.map(|ms| self.setup.now.saturating_add(ms)));
        }
        self.update_mark(key, |known| *known = mark);
        let last = (id, Some(outcome));
        match changed {
            Changed::Not if outcome == Outcome::Deleted(false) => drop(self.delete(key)),
            Changed::Not
                if passed.is_ok() && item.value.is_none() && edit.kind != EditKind::Touch =>
            {
                self.remove(key, Cause::Expired);
            }
            Changed::Not => {}
            Changed::Gone => drop(self.delete_for(key, (id != 0).then_some(last))),
            Changed::To(value) => {
                let method = method_of(edit);
                let content =
                    if method == Method::Touch { Content::Same } else { Content::Value(value) };
                self.write(key, Change { content, method, expiry: edit.expiry, last });
            }
        }
        outcome
    }

    /// Returns whether `edit` is a `Remove` that must keep the current value, because the value is
    /// too new or is not evictable.
    fn is_protected_from(&mut self, key: &Key, edit: &Edit) -> bool {
        let EditKind::Remove { up_to, if_evictable } = edit.kind else { return false };
        let is_kept = if_evictable && !self.may_evict(key);
        self.record(key).is_some_and(|record| is_kept || record.last_overwrite_version() > up_to)
    }
}

/// Returns how an edit writes its key. Only a plain set or a load stores a cached value.
fn method_of(edit: &Edit) -> Method {
    let is_plain = edit.fence.is_none() && edit.expiry != Expiry::Kept;
    match (&edit.kind, edit.condition) {
        (EditKind::Set(_), Condition::Always) if is_plain => Method::Cache(0),
        (EditKind::Fill { stale_ms, .. }, _) if is_plain => Method::Cache(*stale_ms),
        (EditKind::Set(_) | EditKind::Store(_), Condition::Always | Condition::Present) => {
            Method::Overwrite
        }
        (EditKind::Set(_), Condition::Absent) => Method::Take,
        (EditKind::Touch, _) => Method::Touch,
        _ => Method::Edit,
    }
}
