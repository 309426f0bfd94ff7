//! What has lately happened to keys that are missing. `WATCH` must notice that one was created and
//! removed again, and a [late write](crate::cache::stream::late) must not undo a delete.

use crate::cache::op::Key;
use crate::cache::records::Record;
use crate::cache::uses::hash_of;
use crate::collections::tree::Tree;
use crate::limits::tunable_limit::TunableLimit;
use crate::node::RaftId;

/// At least this many removed keys are remembered, and at most twice as many.
static REMOVED_MIN: TunableLimit = TunableLimit::new("cache: removed keys", 1, 32_768);

/// Upper bounds for the versions at which a key was changed.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::cache) struct Trace {
    /// The version of its last record.
    pub(in crate::cache) existed: u64,
    /// The node that sent the last write or delete, or 0 if that is unknown.
    sender: RaftId,
    by_sender: u64,
    by_others: u64,
}

impl Trace {
    pub(in crate::cache) fn of_record(record: &Record) -> Self {
        let (existed, by_sender) = (record.version, record.value_version());
        Self { existed, sender: record.sender, by_sender, by_others: 0 }
    }

    /// Returns the trace of a delete, which counts even if the key was missing.
    pub(in crate::cache) const fn of_delete(version: u64, sender: RaftId) -> Self {
        Self { existed: 0, sender, by_sender: version, by_others: 0 }
    }

    const fn unknown_up_to(version: u64) -> Self {
        Self { existed: version, sender: 0, by_sender: 0, by_others: version }
    }

    fn followed_by(self, later: Self) -> Self {
        let (own, other) =
            if self.sender == later.sender { (self.by_sender, 0) } else { (0, self.by_sender) };
        Self {
            existed: self.existed.max(later.existed),
            sender: later.sender,
            by_sender: own.max(later.by_sender),
            by_others: other.max(self.by_others).max(later.by_others),
        }
    }

    /// Returns the versions of the last changes, each with its sender.
    pub(in crate::cache) const fn changes(self) -> [(u64, RaftId); 2] {
        [(self.by_sender, self.sender), (self.by_others, 0)]
    }
}

/// The traces of keys by their hashes. Each replica keeps this outside of its snapshots, so all
/// instances compare equal.
#[derive(Debug, Clone, Default)]
pub(in crate::cache) struct Removed {
    /// The older and the current generation, each with its highest version.
    generations: [(Tree<u64, Trace>, u64); 2],
    /// The highest version of a trace that is not remembered.
    forgotten: u64,
}

impl PartialEq for Removed {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Removed {}

impl Removed {
    pub(in crate::cache) fn add(&mut self, key: &Key, trace: Trace) {
        let [older, current] = &mut self.generations;
        if current.0.len() >= REMOVED_MIN.get() {
            self.forgotten = self.forgotten.max(older.1);
            *older = std::mem::take(current);
        }
        current.1 = current.1.max(trace.existed).max(trace.by_sender);
        current.0.update_or_default(hash_of(0, key.as_str()), |it| *it = it.followed_by(trace));
    }

    pub(in crate::cache) fn forget_up_to(&mut self, version: u64) {
        self.forgotten = self.forgotten.max(version);
    }

    pub(in crate::cache) fn of(&self, key: &Key) -> Trace {
        let hash = hash_of(0, key.as_str());
        let known = self.generations.iter().filter_map(|(traces, _)| traces.get(&hash).copied());
        known.fold(Trace::unknown_up_to(self.forgotten), Trace::followed_by)
    }
}
