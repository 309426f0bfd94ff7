//! Which writes the backing store accepts, and their effect on one key.
//!
//! A change takes effect in the backing store. The store accepts writes only from the current epoch
//! and from sessions that are not fenced off, executes them atomically, and recognises repetitions.
//! All keys share one version counter, so a key that is deleted and created again never gets an old
//! version. This module decides for a single key; [`machine`](super::machine) stores all keys, and
//! the model checker stores one.

use serde::{Deserialize, Serialize};

use super::command::Writer;
use super::item::{Item, Operation, Session};
use super::line_events::Change;
use crate::collections::vec_map::VecMap;

/// The number of versions to skip if some assigned versions may be lost. It is more than a node can
/// assign to a key before it writes the value back ([`line`](super::line)).
pub const SKIP: u64 = 1 << 20;

/// The number of versions to skip if the backing store itself may have lost data, like a Redis that
/// was restored from an older snapshot. It is more than are assigned in weeks.
pub const SKIP_ANEW: u64 = 1 << 36;

/// How many versions correspond to one millisecond in a backing store that can lose data. No store
/// accepts this many changes, and versions still stay below 2^53 for two centuries.
const VERSIONS_PER_MS: u64 = 1 << 10;

/// Returns how many versions to skip if the backing store may have lost everything, and the highest
/// version that it knows is `found`.
///
/// The next version is then higher than all versions assigned before `wall_ms`.
pub fn versions_to_skip_after_loss(wall_ms: u64, found: u64) -> u64 {
    let next = wall_ms.saturating_mul(VERSIONS_PER_MS);
    // If the clock was set back, it cannot supply a higher version, so skip a fixed number.
    if next > found { next - found } else { SKIP_ANEW }
}

/// Tracks which epoch and sessions may write, and the version of the last change.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WriteFence<P: Ord, N: Ord> {
    /// The epoch in which writes are accepted, or 0 if there is none.
    serving: u64,
    /// The first generation that may write, per partition and node.
    fences: VecMap<P, VecMap<N, u64>>,
    /// The highest version of any key.
    versions: u64,
}

/// The state of a key: its item, and the last write with its outcome.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct KeyState<I, V, Out> {
    /// The key's current value and version.
    pub item: Item<V>,
    /// The id and outcome of the last write that changed the key.
    pub last: Option<(I, Option<Out>)>,
}

/// The decision about a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteDecision<V, Out> {
    /// The write was already executed, with this outcome, and must not run again.
    Repeated(Option<Out>),
    /// The writer has lost its right to write, so the write is refused.
    Fenced,
    /// The write must be executed.
    Take {
        /// The new item, or `None` if the key is unchanged.
        changed: Option<Item<V>>,
        /// The result, which is remembered if the key changes.
        outcome: Option<Out>,
    },
}

impl<P: Ord, N: Ord> Default for WriteFence<P, N> {
    fn default() -> Self {
        Self { serving: 0, fences: VecMap::new(), versions: 0 }
    }
}

impl<P: Ord + Clone, N: Ord + Clone> WriteFence<P, N> {
    /// Returns the epoch in which writes are accepted, or 0 if there is none.
    pub fn serving_epoch(&self) -> u64 {
        self.serving
    }

    /// Returns the version of the last change, which is also the version of every absent key.
    pub fn latest_version(&self) -> u64 {
        self.versions
    }

    /// Refuses writes of earlier epochs from now on, and removes the fences of the previous epoch.
    /// Returns false and does nothing if a later epoch is active. Repeating it removes no fences
    /// and skips no further versions.
    pub fn take_over(&mut self, epoch: u64, skip: u64) -> bool {
        if epoch > self.serving {
            self.serving = epoch;
            self.fences.clear();
            self.pass_over(skip);
        }
        epoch == self.serving
    }

    /// Refuses writes to this partition from this session and from the node's earlier sessions.
    /// Returns false and does nothing if another epoch is active.
    ///
    /// The first call also skips `skip` versions, because the session may have assigned versions
    /// that are lost.
    pub fn fence(&mut self, partition: &P, node: &N, session: Session, skip: u64) -> bool {
        let serves = self.serving > 0 && session.epoch == self.serving;
        if serves {
            let of_partition = self.fences.get_or_default(partition.clone());
            let fence = of_partition.get_or_default(node.clone());
            let first = session.generation.saturating_add(1);
            if first > *fence {
                *fence = first;
                self.pass_over(skip);
            }
        }
        serves
    }

    /// Advances the version counter by `skip`, so that those versions are never assigned.
    fn pass_over(&mut self, skip: u64) {
        self.versions = self.versions.saturating_add(skip);
    }

    /// Refuses all writes until the next [`take_over`](Self::take_over), and sets the version
    /// counter to `versions`.
    pub fn refuse_all_writes(&mut self, versions: u64) {
        *self = Self { serving: 0, fences: VecMap::new(), versions };
    }

    /// Decides whether to execute a write to a key in `partition` whose state is `known`. This
    /// changes nothing, so call [`record_write`](Self::record_write) after executing the write.
    pub fn decide_write<I: PartialEq, O: Operation>(
        &self,
        partition: &P,
        by: &Writer<N>,
        known: &KeyState<I, O::Value, O::Outcome>,
        id: &I,
        change: &Change<O::Value, O>,
    ) -> WriteDecision<O::Value, O::Outcome> {
        if let Some((_, outcome)) = known.last.as_ref().filter(|(last, _)| last == id) {
            return WriteDecision::Repeated(outcome.clone());
        }
        if !self.accepts_writer(partition, by) {
            return WriteDecision::Fenced;
        }
        match change {
            Change::Put(item) => WriteDecision::Take { changed: Some(item.clone()), outcome: None },
            Change::Apply(change) => {
                let (changed, outcome) = change.apply(&known.item);
                let changed = changed.resulting_item(self.versions.saturating_add(1));
                WriteDecision::Take { changed, outcome: Some(outcome) }
            }
        }
    }

    /// Records that a write was executed and the key has this version.
    pub fn record_write(&mut self, version: u64) {
        self.versions = self.versions.max(version);
    }

    /// Returns whether this writer may write to this partition.
    pub(super) fn accepts_writer(&self, partition: &P, by: &Writer<N>) -> bool {
        if self.serving == 0 {
            return false;
        }
        match by {
            Writer::Home(epoch) => *epoch == self.serving,
            Writer::Holder(node, session) => {
                let fence = self.fences.get(partition).and_then(|fences| fences.get(node));
                let epoch = session.epoch == self.serving;
                epoch && session.generation >= fence.copied().unwrap_or(0)
            }
        }
    }
}

/// A backing store with one key, used by the model checker and the tests below.
#[cfg(test)]
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct OneKey<N: Ord, V, Out> {
    pub(super) gate: WriteFence<(), N>,
    known: KeyState<(N, u64), V, Out>,
}

#[cfg(test)]
impl<N: Ord, V, Out> Default for OneKey<N, V, Out> {
    fn default() -> Self {
        let known = KeyState { item: Item { version: 0, value: None }, last: None };
        Self { gate: WriteFence::default(), known }
    }
}

#[cfg(test)]
impl<N: Ord + Clone, V: Clone, Out: Clone> OneKey<N, V, Out> {
    pub(super) fn item(&self) -> &Item<V> {
        &self.known.item
    }

    /// Expires the key, as the clock of the backing store would.
    pub(super) fn expire(&mut self) {
        self.known = KeyState {
            item: Item { version: self.gate.latest_version(), value: None },
            last: None,
        };
    }

    pub(super) fn write<O: Operation<Value = V, Outcome = Out>>(
        &mut self,
        by: &Writer<N>,
        id: (N, u64),
        change: &Change<V, O>,
    ) -> super::line_events::WriteResult<V, Out> {
        let outcome = match self.gate.decide_write(&(), by, &self.known, &id, change) {
            WriteDecision::Fenced => return super::line_events::WriteResult::Fenced,
            WriteDecision::Repeated(outcome) => outcome,
            WriteDecision::Take { changed, outcome } => {
                if let Some(item) = changed {
                    self.gate.record_write(item.version);
                    self.known.item = item;
                    self.known.last = Some((id, outcome.clone()));
                }
                outcome
            }
        };
        super::line_events::WriteResult::Done {
            item: self.known.item.clone(),
            outcome,
            until: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::item::Changed;
    use super::super::line_events::WriteResult;
    use super::*;

    #[derive(Debug, Clone, Copy)]
    struct Add(u64);

    impl Operation for Add {
        type Value = u64;
        type Outcome = u64;

        fn apply(&self, item: &Item<u64>) -> (Changed<u64>, u64) {
            let sum = item.value.unwrap_or(0) + self.0;
            (Changed::To(sum), sum)
        }
    }

    type BackingStore = OneKey<&'static str, u64, u64>;

    fn add(backing: &mut BackingStore, by: Session, id: u64, add: u64) -> WriteResult<u64, u64> {
        backing.write(&Writer::Holder("a", by), ("a", id), &Change::Apply(Add(add)))
    }

    fn done_result(version: u64, value: u64) -> WriteResult<u64, u64> {
        let item = Item { version, value: Some(value) };
        WriteResult::Done { item, outcome: Some(value), until: None }
    }

    #[test]
    fn repeated_write_executes_once_and_returns_the_same_result() {
        let mut backing = BackingStore::default();
        backing.gate.take_over(1, 0);
        let by = Session { epoch: 1, generation: 1 };
        assert_eq!(add(&mut backing, by, 1, 5), done_result(1, 5));
        assert_eq!(add(&mut backing, by, 1, 5), done_result(1, 5));
        backing.gate.fence(&(), &"a", by, 0);
        assert_eq!(
            add(&mut backing, by, 1, 5),
            done_result(1, 5),
            "it was done, whoever may write now"
        );
        assert_eq!(add(&mut backing, by, 2, 5), WriteResult::Fenced);
    }

    #[test]
    fn fences_apply_only_within_their_epoch() {
        let mut backing = BackingStore::default();
        let first = Session { epoch: 1, generation: 1 };
        let second = Session { epoch: 1, generation: 2 };
        let none = Session { epoch: 0, generation: 1 };
        assert_eq!(add(&mut backing, none, 9, 1), WriteResult::Fenced, "nobody serves yet");
        assert!(backing.gate.take_over(1, 0));
        assert!(backing.gate.fence(&(), &"a", first, 0));
        assert!(backing.gate.take_over(1, 0), "again: the fence stays");
        assert_eq!(add(&mut backing, first, 1, 1), WriteResult::Fenced);
        assert_eq!(add(&mut backing, second, 2, 1), done_result(1, 1));
        assert!(backing.gate.take_over(2, 0) && !backing.gate.take_over(1, 0), "never back");
        assert_eq!(add(&mut backing, second, 3, 1), WriteResult::Fenced);
        assert!(!backing.gate.fence(&(), &"a", second, 0), "a home of the past fences nobody off");
        assert_eq!(add(&mut backing, Session { epoch: 2, generation: 1 }, 4, 1), done_result(2, 2));
        backing.gate.refuse_all_writes(100);
        assert_eq!(
            backing.write(&Writer::Home(0), ("a", 5), &Change::Apply(Add(1))),
            WriteResult::Fenced
        );
        assert!(backing.gate.take_over(3, 0));
        assert_eq!(
            add(&mut backing, Session { epoch: 3, generation: 1 }, 6, 1),
            done_result(101, 3)
        );
    }

    #[test]
    fn versions_after_data_loss_exceed_all_earlier_versions() {
        let (then, now) = (1_800_000_000_000, 1_800_000_060_000);
        let first = versions_to_skip_after_loss(then, 0);
        let given = first + 60_000 * 1_000;
        assert!(
            versions_to_skip_after_loss(now, 0) > given,
            "it has forgotten a million changes a second"
        );
        assert_eq!(
            given + versions_to_skip_after_loss(now, given),
            versions_to_skip_after_loss(now, 0),
            "or some of them"
        );
        assert_eq!(
            versions_to_skip_after_loss(then - 1, first),
            SKIP_ANEW,
            "the clock was put back"
        );
        assert!(
            versions_to_skip_after_loss(5_000_000_000_000, 0) < 1 << 53,
            "a number to every client"
        );
    }

    #[test]
    fn repeated_fence_or_takeover_skips_versions_only_once() {
        let mut backing = BackingStore::default();
        let by = Session { epoch: 1, generation: 1 };
        backing.gate.take_over(1, 0);
        assert_eq!(add(&mut backing, by, 1, 1), done_result(1, 1));
        assert!(backing.gate.fence(&(), &"b", by, SKIP) && backing.gate.fence(&(), &"b", by, SKIP));
        assert_eq!(backing.gate.latest_version(), 1 + SKIP, "a repetition passes none over");
        assert_eq!(add(&mut backing, by, 2, 1), done_result(2 + SKIP, 2));
        let other = Session { epoch: 2, generation: 1 };
        assert!(!backing.gate.fence(&(), &"b", other, SKIP));
        assert!(backing.gate.take_over(2, SKIP) && backing.gate.take_over(2, SKIP));
        assert_eq!(add(&mut backing, other, 3, 1), done_result(3 + 2 * SKIP, 3));
    }
}
