//! Applies the [rule for late writes](crate::cache::stream::late) to a transaction that has just run.

use std::collections::BTreeSet;

use super::{Entry, Keyspace, Stop};
use crate::cache::effect::{Cause, Effect};
use crate::cache::op::{Key, Value};
use crate::cache::stream::Refusal;
use crate::cache::stream::late::{Age, Position};

/// What the rule needs to know about a write, apart from its effects.
#[derive(Debug, Clone, Copy)]
pub(in crate::cache) struct Purpose {
    /// Whether the write only deletes keys, whatever they hold.
    pub(in crate::cache) is_plain_delete: bool,
    /// Whether its reply has values or elements.
    pub(in crate::cache) returns_data: bool,
}

impl Keyspace<'_> {
    /// Stops the current transaction unless all of it may take effect without its caller.
    pub(in crate::cache) fn check_late(&mut self, position: Position, purpose: Purpose) {
        if !self.may_run_late(position, purpose) {
            self.stop(Stop::Refused(Refusal::Expired));
        }
    }

    fn may_run_late(&mut self, position: Position, purpose: Purpose) -> bool {
        // Each missing key is compared with the removals of this run.
        self.work += self.checkpoint.entries.len() * self.checkpoint.removed / 64;
        let mut changed = BTreeSet::new();
        let mut removes = self.drains();
        for effect in self.pending_effects() {
            if let Effect::Write { key, .. } = effect {
                changed.insert(key);
            } else if let Effect::Remove { key, cause: Cause::Deleted(_) } = effect {
                changed.insert(key);
                removes = true;
            } else if matches!(effect, Effect::Hide { .. }) && position.has_newer_writes {
                return false;
            }
        }
        if self.totals.claims > self.checkpoint.totals.claims || (removes && purpose.returns_data) {
            return false;
        }
        // The first saved entry of a key is its state before the transaction.
        let mut saved = self.checkpoint.entries.iter().filter(|(key, _)| changed.remove(key));
        saved.all(|(key, before)| match self.age_before(key, before.as_ref(), position) {
            Age::Older => true,
            Age::Unclear => purpose.is_plain_delete,
            Age::Newer => false,
        })
    }

    /// Returns the age of what a key held before the transaction, or of its absence.
    fn age_before(&self, key: &Key, before: Option<&Entry>, position: Position) -> Age {
        let is_older = |(version, sender)| position.is_older(version, sender);
        let age = if let Some(entry) = before {
            position.age_of(&entry.record)
        } else {
            let of_run = self.removed.iter().take(self.checkpoint.removed);
            let mut of_run = of_run.filter(|(removed, _)| removed == key);
            let applied = self.source.read(|it| it.records.removed.of(key).changes());
            let is_known = applied.into_iter().all(is_older)
                && of_run.all(|(_, trace)| trace.changes().into_iter().all(is_older));
            if is_known { Age::Older } else { Age::Unclear }
        };
        // A flush or an invalidation also outdates the values that were not stored yet. Version 0
        // counts as invalidated in every cache.
        let none = Value::default();
        let value = self.entries.get(key).map_or(&none, |entry| &entry.record.value);
        let is_flushed =
            self.is_invalidated(position.known.max(1)..position.request_start, key, value);
        if age == Age::Older && is_flushed { Age::Unclear } else { age }
    }

    /// Like [`Self::evict_outdated`], for a write that is not late.
    pub(crate) fn evict_outdated_now(&mut self, key: &Key) {
        self.evict_outdated(key, None);
    }

    /// Evicts the cached value that a refused or skipped write would have replaced, unless it is
    /// newer than the write. Frameworks ignore the error, and would then read the old value.
    pub(in crate::cache) fn evict_outdated(&mut self, key: &Key, late: Option<Position>) {
        let age = late.and_then(|position| Some(position.age_of(self.record(key)?)));
        if age != Some(Age::Newer) && self.may_evict(key) {
            self.delete(key);
        }
        self.cancel_load(key);
    }
}
