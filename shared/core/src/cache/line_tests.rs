//! Cases of write-back lines that the model does not cover.

use super::backing::SKIP;
use super::item::{Changed, GrantId, Item, Operation, RevokeKind, Right, Session};
use super::line::{Env, Line};
use super::line_events::{
    Change, DirtyJournal, Effect, Grant, Revocation, WaitError, WritePolicy, WriteResult,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Set(u8);

impl Operation for Set {
    type Value = u8;
    type Outcome = ();

    fn apply(&self, _: &Item<u8>) -> (Changed<u8>, ()) {
        (Changed::To(self.0), ())
    }
}

/// A journal that records dirty versions, and fails while `full` is set.
#[derive(Debug, Default)]
struct TestJournal {
    noted: Vec<u64>,
    full: bool,
}

impl DirtyJournal for TestJournal {
    fn dirty(&mut self, version: u64) -> bool {
        if !self.full {
            self.noted.push(version);
        }
        !self.full
    }
}

const FIRST: Session = Session { epoch: 1, generation: 1 };
const SECOND: Session = Session { epoch: 1, generation: 2 };

#[derive(Debug, Default)]
struct Node {
    line: Line<u8, Set>,
    ids: u64,
    notes: TestJournal,
}

type Effects = Vec<Effect<u8, Set>>;

impl Node {
    fn step(
        &mut self,
        session: Session,
        step: impl FnOnce(&mut Line<u8, Set>, &mut Env<'_>) -> Effects,
    ) -> Effects {
        let ids = &mut self.ids;
        let noting = &mut self.notes;
        let policy = WritePolicy::Back;
        let mut env = Env { now: 0, session: Some(session), ids, policy, noting };
        step(&mut self.line, &mut env)
    }

    fn change(&mut self, session: Session, to: u8) -> Effects {
        self.step(session, |line, env| line.change(env, 7, Set(to)))
    }

    /// Delivers an exclusive grant of the key at `version`, when the store's version counter is
    /// `after`.
    fn deliver_exclusive_grant(&mut self, session: Session, version: u64, after: u64) -> Effects {
        let request = self.ids;
        let right = Right::Exclusive;
        let gid = GrantId { epoch: 1, seq: session.generation };
        let item = Item { version, value: Some(0) };
        let grant = Grant { request, right, item, gid, session, until: None, after };
        self.step(session, |line, env| line.granted(env, grant))
    }
}

fn changed_effects(version: u64) -> Effects {
    vec![Effect::Changed { waiter: 7, outcome: (), version }]
}

#[test]
fn change_is_written_through_if_the_journal_is_full() {
    let mut node = Node::default();
    node.change(FIRST, 1);
    assert_eq!(
        node.deliver_exclusive_grant(FIRST, 3, 8),
        changed_effects(9),
        "behind all that the memory gave out"
    );
    assert_eq!(node.change(FIRST, 2), changed_effects(10));
    assert_eq!(node.notes.noted, [9], "one note until it is written");
    let written = node.step(FIRST, Line::flush);
    let [Effect::Write { id, change: Change::Put(item), .. }] = &written[..] else {
        panic!("{written:?}")
    };
    let id = *id;
    let item = item.clone();
    assert!(node.line.owes());
    let done = WriteResult::Done { item, outcome: None, until: None };
    assert_eq!(node.step(FIRST, |line, env| line.written(env, id, done)), []);
    assert!(!node.line.owes());
    node.notes.full = true;
    let through = node.change(FIRST, 3);
    assert!(
        matches!(&through[..], [Effect::Write { change: Change::Apply(Set(3)), .. }]),
        "{through:?}"
    );
    assert!(!node.line.owes());
}

#[test]
fn change_fails_as_contended_if_its_grant_is_revoked_before_arrival() {
    let mut node = Node::default();
    node.change(FIRST, 1);
    let upto = GrantId { epoch: 1, seq: 1 };
    let take = RevokeKind::Invalidate;
    node.step(FIRST, |line, env| {
        line.revoke(env, Revocation { id: 1, session: FIRST, upto, take })
    });
    assert_eq!(
        node.deliver_exclusive_grant(FIRST, 3, 3),
        [Effect::Fail { waiter: 7, why: WaitError::Contended }]
    );
    assert!(node.line.is_empty());
}

#[test]
fn line_flushes_before_assigning_more_versions_than_the_store_skips() {
    let mut node = Node::default();
    node.change(FIRST, 1);
    node.deliver_exclusive_grant(FIRST, 3, 8);
    for made in 2..=SKIP {
        assert_eq!(node.change(FIRST, 1), changed_effects(8 + made));
    }
    let written = node.change(FIRST, 1);
    let [Effect::Write { id, change: Change::Put(item), .. }] = &written[..] else {
        panic!("{written:?}")
    };
    assert_eq!(item.version, 8 + SKIP);
    let id = *id;
    let item = item.clone();
    let done = WriteResult::Done { item, outcome: None, until: None };
    let next = node.step(FIRST, |line, env| line.written(env, id, done));
    assert_eq!(next, changed_effects(9 + SKIP), "then it goes on");
}

#[test]
fn dirty_value_of_an_ended_session_is_reported_lost_on_the_next_grant() {
    let mut node = Node::default();
    node.change(FIRST, 1);
    assert_eq!(node.deliver_exclusive_grant(FIRST, 3, 3), changed_effects(4));
    node.step(SECOND, |line, env| line.read(env, 9));
    let told = node.deliver_exclusive_grant(SECOND, 3, 4 + SKIP);
    let item = Item { version: 3, value: Some(0) };
    let read = Effect::Read { waiter: 9, item, until: None };
    assert_eq!(told, [Effect::Lost { version: 4, certain: true }, read]);
    assert_eq!(node.change(SECOND, 2), changed_effects(5 + SKIP));
    assert_eq!(node.notes.noted, [4, 5 + SKIP]);
}

/// A flush is in flight when its session ends. The value is reported as lost unless the backing
/// store confirms the write.
#[test]
fn failed_flush_is_reported_lost_if_its_session_has_ended() {
    for (written, certain) in [
        (WriteResult::Not(()), Some(true)),
        (WriteResult::Fenced, Some(true)),
        (WriteResult::Unknown, Some(false)),
        (
            WriteResult::Done {
                item: Item { version: 4, value: Some(1) },
                outcome: None,
                until: None,
            },
            None,
        ),
    ] {
        let mut node = Node::default();
        node.change(FIRST, 1);
        assert_eq!(node.deliver_exclusive_grant(FIRST, 3, 3), changed_effects(4));
        let flush = node.step(FIRST, Line::flush);
        let [Effect::Write { id, .. }] = &flush[..] else { panic!("{flush:?}") };
        let id = *id;
        assert_eq!(
            node.step(SECOND, Line::session_over),
            [],
            "the answer may tell that it was done"
        );
        let told = node.step(SECOND, |line, env| line.written(env, id, written.clone()));
        let lost = certain.map(|certain| Effect::Lost { version: 4, certain });
        assert_eq!(told, lost.into_iter().collect::<Vec<_>>(), "{written:?}");
        assert!(!node.line.owes());
    }
    // While the session lasts, a value whose flush was refused stays dirty.
    let mut node = Node::default();
    node.change(FIRST, 1);
    node.deliver_exclusive_grant(FIRST, 3, 3);
    let flush = node.step(FIRST, Line::flush);
    let [Effect::Write { id, .. }] = &flush[..] else { panic!("{flush:?}") };
    let id = *id;
    assert_eq!(node.step(FIRST, |line, env| line.written(env, id, WriteResult::Not(()))), []);
    assert!(node.line.is_dirty() && node.line.owes());
}
