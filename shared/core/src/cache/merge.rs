//! Lets changes of one key that wait at the same time share a write.
//!
//! A key takes one write at a time, so a counter would be as slow as the backing store. Changes can be merged if the
//! result of each follows from that of the last: overwrites, and increments. The store knows them as one write, so a
//! repetition executes all of them or none.

use serde::{Deserialize, Serialize};

use super::edit::{Edit, EditKind};
use super::item::{Changed, Expiry, Item, Operation};
use super::op::{Action, Condition, Op, Outcome, Value};

/// Maximum number of changes in a write.
const MERGED_MAX: usize = 256;

/// One change that has the effect of several.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Merged {
    /// The change.
    pub op: Op,
    /// How many came before the last one. The store passes over as many versions, so that each has its own.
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

    /// Only the store passes over versions.
    fn may_wait(&self, item: &Item<Value>) -> bool {
        self.earlier == 0 && self.op.may_wait(item)
    }

    fn expiry(&self) -> Expiry {
        self.op.expiry()
    }
}

/// What a change does, if it can be merged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Overwrite,
    Add(i64, (Condition, Expiry)),
}

fn kind(action: &Action) -> Option<Kind> {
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

/// Whether a change only sets a missing key. Rate limiters send one before each increment.
pub const fn only_creates(action: &Action) -> bool {
    matches!(action, Action::Set { condition: Condition::Absent, .. })
}

/// Returns the outcome of a change that [`only_creates`] and was waiting when a write with this outcome was sent.
/// It is ordered right after that write, where it fails. Returns `None` if it needs a write of its own.
pub const fn outcome_of_creation(write: Outcome, version: u64) -> Option<Outcome> {
    if matches!(write, Outcome::Set | Outcome::Number(_)) {
        Some(Outcome::Unmet(Some(version)))
    } else {
        None
    }
}

/// Whether a change leaves nothing of what the key had.
pub fn overwrites(action: &Action) -> bool {
    kind(action) == Some(Kind::Overwrite)
}

/// Whether a change can share a write with others.
pub fn can_merge(action: &Action) -> bool {
    kind(action).is_some() || only_creates(action)
}

/// Whether the write with this id is a merged one whose last change has the id `change`. Its outcome is that change's.
pub(super) const fn ends_with(write: u128, change: u128) -> bool {
    write >> 64 == change << 64 >> 64
}

/// Changes that share a write, in their order.
#[derive(Debug, Clone)]
pub struct Group {
    last: Op,
    /// What they do together.
    kind: Option<Kind>,
    /// The id of each, and what it adds.
    parts: Vec<(u128, i64)>,
}

fn part(op: &Op, kind: Option<Kind>) -> (u128, i64) {
    (op.request, if let Some(Kind::Add(by, _)) = kind { by } else { 0 })
}

impl Group {
    /// A group of one change.
    pub fn new(first: Op) -> Self {
        let kind = kind(&first.action);
        Self { parts: vec![part(&first, kind)], kind, last: first }
    }

    /// Adds a change; false if it needs a write of its own.
    pub fn join(&mut self, op: &Op) -> bool {
        let own = kind(&op.action);
        let together = match (self.kind, own) {
            (Some(Kind::Overwrite), Some(Kind::Overwrite)) => own,
            // With one sign, no partial sum overflows unless the whole does.
            (Some(Kind::Add(sum, options)), Some(Kind::Add(by, its)))
                if options == its && (sum < 0) == (by < 0) =>
            {
                sum.checked_add(by).map(|sum| Kind::Add(sum, options))
            }
            _ => None,
        };
        // Only the store can recognise a repetition.
        let is_repeated = self.parts.iter().any(|(id, _)| *id == op.request);
        if together.is_none() || is_repeated || self.parts.len() >= MERGED_MAX {
            return false;
        }
        self.parts.push(part(op, own));
        (self.kind, self.last) = (together, op.clone());
        true
    }

    /// Their write. Its id is none of theirs: if one of them was executed before, the others still are. But it begins
    /// with half of the last one's, whose caller may repeat it until the key changes again.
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

    /// The outcome and the version of each, from those of their write. `None`: it was refused, perhaps for the sake of
    /// one of them, so each must try by itself.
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
        let (mut store, view) = (BackingMachine::new(), View { epoch: 1, ..View::default() });
        let begin = [Command::Replace { epoch: 0, view }, Command::TakeOver { epoch: 1, skip: 0 }];
        apply(&mut store, begin.into());
        store
    }

    fn write(store: &mut BackingMachine, change: Merged) -> (Outcome, u64) {
        let (by, id) = (Writer::Home(1), change.op.request);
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
        fn nobody_can_tell_that_changes_were_merged(actions in prop::collection::vec(action(), 1..40)) {
            let ops: Vec<Op> = actions.into_iter().zip(1..).map(|(action, request)| Op { request, action }).collect();
            let (mut alone, mut together, mut told) = (store(), store(), Vec::new());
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
            prop_assert_eq!(together.look(0, &Query::Get(key())), alone.look(0, &Query::Get(key())));
        }
    }

    #[test]
    fn a_repetition_is_not_merged_with_itself_and_hides_no_other_change() {
        let mut store = store();
        write(&mut store, add(1, 1).into());
        let mut group = Group::new(add(2, 10));
        assert!(!group.join(&add(2, 10)) && group.join(&add(1, 0)));
        assert_eq!(write(&mut store, group.merged()), (Outcome::Number(11), 3));
    }

    #[test]
    fn the_last_change_of_a_merged_write_can_be_repeated_alone() {
        let (mut store, mut group) = (store(), Group::new(add(1, 1)));
        assert!(group.join(&add(2, 10)));
        assert_eq!(write(&mut store, group.merged()), (Outcome::Number(11), 2));
        assert_eq!(write(&mut store, add(2, 10).into()), (Outcome::Number(11), 2));
    }
}
