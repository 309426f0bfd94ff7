//! Flushes and invalidations. The machine hides the values that a
//! [removal](crate::cache::removal) covers at once, and deletes some of them with each log entry.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::BackingMachine;
use crate::cache::op::Key;
use crate::cache::records::Record;
use crate::cache::removal::{REMOVALS_MAX, Removal, Scope, covers};
use crate::collections::vec_map::VecMap;
use crate::limits::tunable_limit::TunableLimit;

/// How many keys each log entry examines for pending removals.
static KEYS_PER_ENTRY: TunableLimit = TunableLimit::new("cache: hidden keys", 1, 1_024);
/// How many keys are examined when a removal begins.
const KEYS_PER_WRITE: usize = 128;
/// How long the count of a finished removal is kept for repeated requests.
const COUNT_KEPT_MS: u64 = 30_000;
/// Maximum number of counts that are kept.
const COUNTS_MAX: usize = 1_024;

/// The progress of the pending removals, and the results of the latest ones.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Sweeps {
    pending: VecMap<u64, Sweep>,
    /// The recently finished removals, oldest first.
    finished: VecDeque<Finished>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
struct Sweep {
    /// The index of the current selector. The keys outside the scope's prefix follow the last one.
    selector: usize,
    /// The last key of that selector that was examined.
    after: Option<Key>,
    /// Whether nobody waits for the count, so that a later removal of the same scope can take over.
    is_replaceable: bool,
    deleted: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Finished {
    id: u64,
    deleted: u64,
    at_ms: u64,
}

impl BackingMachine {
    /// Returns the removals whose values are hidden. The directory of old logs hid them itself.
    pub(crate) fn hiding_removals(&self) -> &[Removal] {
        if self.streams.is_open { &self.removals } else { &[] }
    }

    pub(crate) fn is_hidden(&self, key: &Key, record: &Record) -> bool {
        covers(self.hiding_removals(), key.as_str(), &record.value.tags, record.version)
    }

    /// Returns the record of a key that has not expired and is not hidden.
    pub(crate) fn visible_record(&self, now: u64, key: &Key) -> Option<&Record> {
        self.records.get(now, key).filter(|record| !self.is_hidden(key, record))
    }

    /// Returns whether a removal is pending, or has finished recently.
    pub(crate) fn knows_removal(&self, id: u64) -> bool {
        let Sweeps { pending, finished } = &self.streams.sweeps;
        pending.contains_key(&id) || finished.iter().any(|finished| finished.id == id)
    }

    /// Returns a pending removal of this scope whose count nobody waits for.
    pub(crate) fn replaceable_removal(&self, scope: &Scope) -> Option<u64> {
        let is_replaceable = |earlier: &&Removal| {
            let sweep = self.streams.sweeps.pending.get(&earlier.id);
            earlier.scope == *scope && sweep.is_some_and(|it| it.is_replaceable)
        };
        self.removals.iter().find(is_replaceable).map(|earlier| earlier.id)
    }

    /// Hides the values that a removal covers, and keeps loads from storing them again. A late
    /// removal spares newer values, but outdates all loads up to version `reached` too.
    pub(crate) fn begin_removal(&mut self, removal: Removal, reached: u64) {
        self.records.touched.is_all |= self.is_open();
        for of in &removal.scope.covering_selectors() {
            self.invalidations.record(removal.up_to.max(reached), of);
        }
        self.removals.push(removal);
        self.removals.sort_by_key(|removal| removal.id);
    }

    pub(crate) fn begin_sweep(&mut self, id: u64, is_counted: bool) {
        self.streams.sweeps.pending.get_or_default(id).is_replaceable = !is_counted;
    }

    /// Examines a few keys for a removal, so that a small one finishes at once.
    pub(crate) fn sweep_some(&mut self, id: u64, budget: &mut usize) {
        *budget = budget.saturating_sub(self.sweep(id, KEYS_PER_WRITE));
    }

    /// Returns how many keys a removal has deleted so far, and whether it is finished.
    pub(crate) fn removal_progress(&self, id: u64) -> (u64, bool) {
        let Sweeps { pending, finished } = &self.streams.sweeps;
        if self.removals.iter().any(|removal| removal.id == id) {
            return (pending.get(&id).map_or(0, |sweep| sweep.deleted), false);
        }
        (finished.iter().rfind(|one| one.id == id).map_or(0, |one| one.deleted), true)
    }

    /// Advances one pending removal for the current log entry. Removals take turns, so that a large
    /// one delays no other.
    ///
    /// If no further removal can start, the first one gets every turn, because writes may be
    /// waiting for one to finish.
    pub(crate) fn continue_removals(&mut self) {
        let now = self.now_ms;
        let finished = &mut self.streams.sweeps.finished;
        while finished.front().is_some_and(|one| now.saturating_sub(one.at_ms) > COUNT_KEPT_MS) {
            finished.pop_front();
        }
        let pending = self.hiding_removals();
        let turn = usize::try_from(self.index).unwrap_or(0).checked_rem(pending.len());
        let turn = if pending.len() >= REMOVALS_MAX { Some(0) } else { turn };
        if let Some(id) = turn.and_then(|turn| pending.get(turn)).map(|removal| removal.id) {
            self.sweep(id, KEYS_PER_ENTRY.get());
        }
    }

    /// Examines up to `most` keys for a removal, and ends the removal if no key is left. Returns
    /// the number of keys examined.
    fn sweep(&mut self, id: u64, most: usize) -> usize {
        let Some(removal) = self.removals.iter().find(|removal| removal.id == id) else { return 0 };
        let Scope { any, outside } = removal.scope.clone();
        let mut left = most;
        let parts = any.len() + usize::from(outside.is_some());
        while left > 0 {
            let sweep = self.streams.sweeps.pending.get_or_default(id);
            let records = match (any.get(sweep.selector), &outside) {
                (Some(selector), _) => self.records.matching(selector, sweep.after.as_ref()),
                (None, Some(prefix)) if sweep.selector < parts => {
                    self.records.records_outside_prefix(prefix, sweep.after.as_ref())
                }
                (None, _) => break,
            };
            let keys: Vec<Key> = records.take(left).map(|(key, _)| key.clone()).collect();
            sweep.after = keys.last().filter(|_| keys.len() == left).cloned();
            sweep.selector += usize::from(sweep.after.is_none());
            left -= keys.len().max(1);
            for key in &keys {
                self.drop_if_hidden(key);
            }
        }
        if self.streams.sweeps.pending.get_or_default(id).selector >= parts {
            self.end_removal(id);
        }
        most - left
    }

    pub(crate) fn end_removal(&mut self, id: u64) {
        self.removals.retain(|removal| removal.id != id);
        let Sweeps { pending, finished } = &mut self.streams.sweeps;
        if let Some(Sweep { deleted, .. }) = pending.remove(&id) {
            finished.push_back(Finished { id, deleted, at_ms: self.now_ms });
            finished.drain(..finished.len().saturating_sub(COUNTS_MAX));
        }
    }

    /// Deletes the value of a key if it is hidden.
    pub(crate) fn drop_if_hidden(&mut self, key: &Key) {
        let Some(was_live) = self.count_hidden(key) else { return };
        // Like any delete, this consumes a version, by which a replica can tell that it is current.
        self.skip_versions(was_live.into());
        self.remove_key(key);
    }

    /// Counts a hidden value that is about to be deleted for the first removal that hid it, unless
    /// it has expired. Returns whether it was counted, or `None` if it is not hidden.
    pub(super) fn count_hidden(&mut self, key: &Key) -> Option<bool> {
        let pending = Some(self.hiding_removals()).filter(|pending| !pending.is_empty())?;
        let record = self.records.by_key.get(key)?;
        let hides = |removal: &&Removal| {
            covers(std::slice::from_ref(removal), key.as_str(), &record.value.tags, record.version)
        };
        let id = pending.iter().filter(hides).min_by_key(|removal| removal.up_to)?.id;
        let is_live = self.records.get(self.now_ms, key).is_some();
        if is_live {
            self.streams.sweeps.pending.get_or_default(id).deleted += 1;
        }
        Some(is_live)
    }

    /// Removes a key without remembering its last write. Its fence is kept for as long as after a
    /// delete.
    pub(crate) fn remove_key(&mut self, key: &Key) {
        self.records.remove(key);
        let mut mark = self.marks.get(self.now_ms, key);
        mark.set_fence_expiry_after_key(Some(self.now_ms));
        self.marks.put(key, mark);
    }
}
