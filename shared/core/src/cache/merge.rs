//! Merges concurrent changes of one key into a single write.
//!
//! A key has only one write in flight at a time, so without merging a counter would be limited by
//! the latency of the backing store. Overwrites and increments can be merged, because the result of
//! each can be derived from the final result. The store sees them as one write, so a retry executes
//! all of them or none.

use serde::{Deserialize, Serialize};

use super::edit::{Edit, EditKind};
use super::item::{Changed, Expiry, Item, Operation};
use super::op::{Action, Condition, Op, Outcome, Value};

/// Maximum number of changes in a write.
const MERGED_MAX: usize = 256;

/// One change that has the effect of several.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Merged {
    /// The combined operation.
    pub op: Op,
    /// The number of merged changes minus one. The store skips this many version numbers, so that
    /// each change gets its own.
    pub earlier: u16,
}

impl From<Op> for Merged {
    fn from(op: Op) -> Self {
        Self { op, earlier: 0 }
    }
}

impl Operation for Merged {
    type Value = Value;
    type Outcome = Outcome;

    fn apply(&self, item: &Item<Value>) -> (Changed<Value>, Outcome) {
        self.op.apply(item)
    }

    /// A merge of several changes is written through, because only the store can skip versions.
    fn may_wait(&self, item: &Item<Value>) -> bool {
        self.earlier == 0 && self.op.may_wait(item)
    }

    fn expiry(&self) -> Expiry {
        self.op.expiry()
    }
}

/// The kinds of change that can be merged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Overwrite,
    Add(i64, (Condition, Expiry)),
}

fn merge_kind(action: &Action) -> Option<Kind> {
    let Edit { kind, condition, expiry, fence: None } = action.edit() else { return None };
    match (kind, condition, expiry) {
        (EditKind::Set(_), Condition::Always, Expiry::Never | Expiry::After(_)) => {
            Some(Kind::Overwrite)
        }
        (EditKind::Increment(by), Condition::Always | Condition::Present, _) => {
            Some(Kind::Add(by, (condition, expiry)))
        }
        _ => None,
    }
}

/// Returns whether `action` is a set-if-absent, which some rate limiters send before an increment.
pub const fn is_set_if_absent(action: &Action) -> bool {
    matches!(action, Action::Set { condition: Condition::Absent, .. })
}

/// Returns the outcome of a set-if-absent change that was queued when another write of the key was
/// sent. If that write stored a value, the change is ordered right after it and fails. Otherwise
/// returns `None`, and the change must be sent separately.
pub const fn outcome_of_set_if_absent(write: Outcome, version: u64) -> Option<Outcome> {
    if matches!(write, Outcome::Set | Outcome::Number(_)) {
        Some(Outcome::Unmet(Some(version)))
    } else {
        None
    }
}

/// Returns whether `action` is an unconditional, unfenced `Set` with a relative TTL or no expiry.
pub fn overwrites(action: &Action) -> bool {
    merge_kind(action) == Some(Kind::Overwrite)
}

/// Returns whether `action` can share a write with other changes.
pub fn can_merge(action: &Action) -> bool {
    merge_kind(action).is_some() || is_set_if_absent(action)
}

/// Returns whether `write` is the id of a merged write whose last change has the id `change`. If
/// so, both have the same outcome.
pub(super) const fn merged_write_ends_with(write: u128, change: u128) -> bool {
    write >> 64 == change << 64 >> 64
}

/// An ordered group of changes that are sent as one write.
#[derive(Debug, Clone)]
pub struct Group {
    last: Op,
    /// The combined effect of the changes, or `None` if the first one cannot be merged.
    kind: Option<Kind>,
    /// The request id and the increment of each change. The increment is 0 for other kinds.
    parts: Vec<(u128, i64)>,
}

fn request_id_and_counter_delta(op: &Op, kind: Option<Kind>) -> (u128, i64) {
    (op.request, if let Some(Kind::Add(by, _)) = kind { by } else { 0 })
}

impl Group {
    /// Creates a group that contains only `first`.
    pub fn new(first: Op) -> Self {
        let kind = merge_kind(&first.action);
        Self { parts: vec![request_id_and_counter_delta(&first, kind)], kind, last: first }
    }

    /// Adds a change to the group. Returns false if it cannot be merged and needs its own write.
    pub fn join(&mut self, op: &Op) -> bool {
        let own = merge_kind(&op.action);
        let together = match (self.kind, own) {
            (Some(Kind::Overwrite), Some(Kind::Overwrite)) => own,
            // Require equal signs, so that no partial sum overflows unless the total does.
            (Some(Kind::Add(sum, options)), Some(Kind::Add(by, its)))
                if options == its && (sum < 0) == (by < 0) =>
            {
                sum.checked_add(by).map(|sum| Kind::Add(sum, options))
            }
            _ => None,
        };
        // Do not merge a retry with its original, because only the store can deduplicate them.
        let is_repeated = self.parts.iter().any(|(id, _)| *id == op.request);
        if together.is_none() || is_repeated || self.parts.len() >= MERGED_MAX {
            return false;
        }
        self.parts.push(request_id_and_counter_delta(op, own));
        (self.kind, self.last) = (together, op.clone());
        true
    }

    /// Returns the combined write. A write of several changes gets a new id, so that it is executed
    /// even if one of them was executed before. That id starts with the low half of the last
    /// change's id, so that its caller can safely retry until the key changes again.
    pub fn merged(&self) -> Merged {
        let earlier = u16::try_from(self.parts.len() - 1).unwrap_or(u16::MAX);
        if earlier == 0 {
            return self.last.clone().into();
        }
        let action = match self.kind {
            Some(Kind::Add(sum, (condition, expiry))) => {
                Edit { condition, expiry, ..Edit::new(EditKind::Increment(sum)) }.into()
            }
            Some(Kind::Overwrite) | None => self.last.action.clone(),
        };
        let ids: Vec<u8> = self.parts.iter().flat_map(|(id, _)| id.to_be_bytes()).collect();
        let request = self.last.request << 64 | u128::from(xxhash_rust::xxh3::xxh3_64(&ids));
        Merged { op: Op { request, action }, earlier }
    }

    /// Derives each change's outcome and version from those of the combined write. Returns `None`
    /// if a write of several changes was refused: a single change may be the cause, so each must be
    /// retried individually.
    pub fn split(&self, mut outcome: Outcome, version: u64) -> Option<Vec<(Outcome, u64)>> {
        if self.parts.len() > 1 && !matches!(outcome, Outcome::Set | Outcome::Number(_)) {
            return None;
        }
        let mut all = Vec::with_capacity(self.parts.len());
        for ((_, by), later) in self.parts.iter().rev().zip(0..) {
            all.push((outcome, version.saturating_sub(later)));
            if let Outcome::Number(number) = &mut outcome {
                *number = number.wrapping_sub(*by);
            }
        }
        all.reverse();
        Some(all)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cache::command::{Command, CommandResult, Query, Writer};
    use crate::cache::machine::{BackingMachine, Batch};
    use crate::cache::op::Key;
    use crate::cache::view::View;
    use crate::raft::LogPosition;

    fn key() -> Key {
        Key::parse("key", "k").unwrap()
    }

    fn apply(store: &mut BackingMachine, commands: Vec<Command>) -> Option<CommandResult> {
        let at = LogPosition { index: store.index() + 1, term: 1, t_ms: 0 };
        store.apply(at, &Batch { commands, limit: 0 }).pop()
    }

    fn store() -> BackingMachine {
        let mut store = BackingMachine::new();
        let view = View { epoch: 1, ..View::default() };
        let begin = [Command::Replace { epoch: 0, view }, Command::TakeOver { epoch: 1, skip: 0 }];
        apply(&mut store, begin.into());
        store
    }

    fn write(store: &mut BackingMachine, change: Merged) -> (Outcome, u64) {
        let by = Writer::Home(1);
        let id = change.op.request;
        match apply(store, vec![Command::Write { key: key(), by, id, write: change.into() }]) {
            Some(CommandResult::Written { item, outcome: Some(it), .. }) => (it, item.version),
            other => panic!("{other:?}"),
        }
    }

    fn add(request: u128, by: i64) -> Op {
        Op { request, action: Action::Increment { by } }
    }

    fn action() -> impl Strategy<Value = Action> {
        let by = prop::sample::select(vec![0, 1, 1, 7, -1, -3, i64::MAX - 8, i64::MIN]);
        let expiry = [Expiry::Kept, Expiry::Kept, Expiry::After(5), Expiry::AfterIfNone(9)];
        let expiry = prop::sample::select(expiry.to_vec());
        let text = prop::sample::select(vec!["4", "x"]);
        let condition = prop::sample::select(vec![Condition::Always, Condition::Absent]);
        prop_oneof![
            4 => (by, expiry, any::<bool>()).prop_map(|(by, expiry, must_exist)| {
                let condition = if must_exist { Condition::Present } else { Condition::Always };
                Edit { condition, expiry, ..Edit::new(EditKind::Increment(by)) }.into()
            }),
            2 => (text, condition, prop::option::of(1..9_u64)).prop_map(|(text, condition, ttl_ms)| {
                let value = Value { bytes: text.as_bytes().into(), ..Value::default() };
                Action::Set { value, condition, ttl_ms }
            }),
            1 => Just(Action::Delete { condition: Condition::Always }),
        ]
    }

    proptest! {
        #[test]
        fn merged_changes_give_the_same_results_as_separate_writes(actions in prop::collection::vec(action(), 1..40)) {
            let ops: Vec<Op> = actions.into_iter().zip(1..).map(|(action, request)| Op { request, action }).collect();
            let mut alone = store();
            let mut together = store();
            let mut told = Vec::new();
            let wanted: Vec<_> = ops.iter().map(|op| write(&mut alone, op.clone().into())).collect();
            let mut rest = &ops[..];
            while let [first, others @ ..] = rest {
                let mut group = Group::new(first.clone());
                let (its, later) = rest.split_at(1 + others.iter().take_while(|op| group.join(op)).count());
                let (outcome, version) = write(&mut together, group.merged());
                prop_assert_eq!(write(&mut together, group.merged()), (outcome, version), "repeated");
                let singly = || its.iter().map(|op| write(&mut together, op.clone().into())).collect();
                told.extend(group.split(outcome, version).unwrap_or_else(singly));
                rest = later;
            }
            prop_assert_eq!(told, wanted);
            prop_assert_eq!(together.execute_query(0, &Query::Get(key())), alone.execute_query(0, &Query::Get(key())));
        }
    }

    #[test]
    fn retry_is_not_merged_with_its_original_and_does_not_mask_other_changes() {
        let mut store = store();
        write(&mut store, add(1, 1).into());
        let mut group = Group::new(add(2, 10));
        assert!(!group.join(&add(2, 10)) && group.join(&add(1, 0)));
        assert_eq!(write(&mut store, group.merged()), (Outcome::Number(11), 3));
    }

    #[test]
    fn the_last_change_of_a_merged_write_can_be_repeated_alone() {
        let mut store = store();
        let mut group = Group::new(add(1, 1));
        assert!(group.join(&add(2, 10)));
        assert_eq!(write(&mut store, group.merged()), (Outcome::Number(11), 2));
        assert_eq!(write(&mut store, add(2, 10).into()), (Outcome::Number(11), 2));
    }
}
