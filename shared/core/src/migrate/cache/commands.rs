//! Replays the commands of the [directory](super::directory).

use super::directory::{
    EVICTING, Merged, Session, View, WritePayload, Writer, merged_write_ends_with, partition_of,
};
use super::write::Acceptance;
use crate::cache::command::{CommandResult, WriteId};
use crate::cache::edit::{Edit, EditKind};
use crate::cache::item::{Expiry, Item};
use crate::cache::machine::BackingMachine;
use crate::cache::op::{Condition, Key, Outcome};
use crate::cache::records::Record;
use crate::cache::removal::covers;
use crate::migrate::Replay;
use crate::protocol::name::Name;

impl BackingMachine {
    pub(crate) fn replay_write(
        &mut self,
        key: &Key,
        by: &Writer,
        id: WriteId,
        write: &WritePayload,
    ) -> CommandResult {
        let now = self.now_ms();
        self.remove_key_if_expired(key);
        let last = self.records.last_write(now, key);
        let is_merged_into =
            |last| self.format().has(Replay::MergedWrites) && merged_write_ends_with(last, id);
        let outcome = match last {
            Some((last, outcome)) if last == id || is_merged_into(last) => outcome,
            _ if !self.directory.accepts_writer(partition_of(key), by) => {
                return CommandResult::Fenced;
            }
            _ => match self.replay_new_write(key, id, write) {
                Ok(outcome) => outcome,
                Err(full) => return full,
            },
        };
        let (item, ttl_ms) = self.item_with_ttl(now, key);
        CommandResult::Written { item, outcome, ttl_ms }
    }

    fn replay_new_write(
        &mut self,
        key: &Key,
        id: WriteId,
        write: &WritePayload,
    ) -> Result<Option<Outcome>, CommandResult> {
        let record = self.records.get(self.now_ms(), key);
        let item = Item {
            version: record.map_or(self.latest_version(), |it| it.version),
            value: record.map(|it| it.value.clone()),
        };
        let skipped = if let WritePayload::Merged(merged) = write { merged.earlier } else { 0 };
        let (edit, changed, outcome) = match write {
            WritePayload::Apply(op) | WritePayload::Merged(Merged { op, .. }) => {
                let edit = op.action.edit();
                let (changed, outcome) = edit.apply(&item);
                let version = self.latest_version().saturating_add(1 + u64::from(skipped));
                (edit, changed.resulting_item(version), Some(outcome))
            }
            WritePayload::Put { value, version } => {
                let item = Item { version: *version, value: Some(value.clone()) };
                (Edit::new(EditKind::Set(value.clone())), Some(item), None)
            }
        };
        if self.depends_on_removed_value(key, &edit) {
            Ok(Some(Outcome::BeingRemoved))
        } else if self.is_remove_of_protected_value(key, &edit) {
            Ok(Some(Outcome::Unmet(Some(item.version))))
        } else {
            self.store_edit_result(key, &edit, changed, (id, outcome), Acceptance::default())
        }
    }

    /// Returns whether `edit` depends on a value that a pending removal covers. Deletes of an exact
    /// version are exempt, because that is how nodes executed the removal.
    fn depends_on_removed_value(&self, key: &Key, edit: &Edit) -> bool {
        let is_blind = edit.is_unconditional_write()
            && !matches!(edit.expiry, Expiry::Kept | Expiry::AfterIfNone(_));
        let is_exact =
            edit.kind == EditKind::Delete && matches!(edit.condition, Condition::Version(_));
        let is_covered =
            |it: &Record| covers(&self.removals, key.as_str(), &it.value.tags, it.version);
        !(is_blind || is_exact) && self.records.get(self.now_ms(), key).is_some_and(is_covered)
    }

    pub(crate) fn replay_fence(
        &mut self,
        partition: u16,
        node: &Name,
        session: Session,
        skip: u64,
    ) -> CommandResult {
        let directory = &mut self.directory;
        let serves = directory.serving > 0 && session.epoch == directory.serving;
        if serves {
            let fence = directory.fences.get_or_default(partition).get_or_default(node.clone());
            let first = session.generation.saturating_add(1);
            if first > *fence {
                *fence = first;
                self.skip_versions(skip);
            }
        }
        CommandResult::Is(serves)
    }

    pub(crate) fn replay_view(&mut self, epoch: u64, view: &View) -> CommandResult {
        let is_next = self.directory.view.epoch == epoch && view.epoch > epoch;
        if is_next {
            self.directory.view = view.clone();
        }
        CommandResult::Is(is_next)
    }

    pub(crate) fn replay_takeover(&mut self, epoch: u64, skip: u64) -> CommandResult {
        let is_current = epoch == self.directory.view.epoch;
        if is_current && epoch > self.directory.serving {
            self.directory.serving = epoch;
            self.directory.fences.clear();
            self.skip_versions(skip);
            if skip > 0 && self.format().has(Replay::CacheLoads) {
                self.cancel_all_loads();
            }
        }
        let serves = is_current && epoch == self.directory.serving;
        if serves {
            let has_replica = self.format().has(Replay::OrderedWrites);
            self.set_open(has_replica && self.directory.view.is_ordered());
        }
        CommandResult::Is(serves)
    }

    pub(crate) fn replay_eviction(&mut self, by: &Writer, keys: &[(Key, u64)]) -> CommandResult {
        let is_accepted = self.directory.accepts_writer(EVICTING, by);
        if is_accepted { self.evict(keys) } else { CommandResult::Fenced }
    }
}
