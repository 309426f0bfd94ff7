//! Tests invariant L12 from the view of the commands that are nested in one grant.

use dsync_core::compat::format::Format;
use dsync_core::lock::{
    Acquire, Batch, Command, LINE_MAX, LockMachine, LockSpec, Lookup, Mode, NewSession, Outcome,
    Request, RequestKey, Requester, SessionId, WAITERS_MAX,
};
use dsync_core::raft::LogPosition;
use proptest::prelude::*;

use crate::support::history::name;

/// A command that has asked for the lock, and has not ended.
#[derive(Debug, Clone)]
struct Step {
    key: RequestKey,
    session: SessionId,
    line: Vec<u128>,
    mode: Mode,
}

#[derive(Debug, Default)]
struct World {
    machine: LockMachine,
    steps: Vec<Step>,
}

impl Step {
    fn may_run_beside(&self, other: &Self) -> bool {
        self.line.starts_with(&other.line)
            || other.line.starts_with(&self.line)
            || (self.mode, other.mode) == (Mode::Shared, Mode::Shared)
    }
}

impl World {
    fn send(&mut self, key: RequestKey, command: Command) -> Outcome {
        let at = LogPosition { index: self.machine.index() + 1, term: 1, t_ms: 0 };
        let requests = vec![Request { key, first_outstanding: 0, command }];
        self.machine.apply(at, &Batch { requests, ..Batch::default() }).outcomes.remove(0)
    }

    /// Starts a command inside those of `around`.
    fn start(&mut self, around: &[u128], mode: Mode) -> Outcome {
        let id = u128::from(self.machine.index());
        let line = [around, &[id]].concat();
        let session = Some(NewSession { owner: name("me"), meta: String::new(), ttl_ms: 9_000 });
        let sent = line[line.len().saturating_sub(LINE_MAX)..].to_vec();
        let requester = Requester::Take { session, line: sent, self_renewing: true };
        let plain = Acquire::new(vec![LockSpec { lock: name("x"), mode }], requester);
        let key = RequestKey::Detached(id);
        let outcome =
            self.send(key, Acquire { wait_ms: 9_000, waiting_ttl_ms: 9_000, ..plain }.into());
        if let Outcome::Taken { session, .. } | Outcome::Waits { session, .. } = outcome {
            self.steps.push(Step { key, session, line, mode });
        }
        outcome
    }

    fn end(&mut self, step: &Step) {
        self.steps.retain(|other| other.key != step.key);
        self.send(RequestKey::Session { session: step.session, seq: 1 }, Command::CloseSession);
    }

    /// Returns the commands that have the lock, and those that wait for it.
    fn running_and_waiting(&self) -> (Vec<Step>, Vec<Step>) {
        let runs = |step: &Step| matches!(self.machine.lookup(&step.key), Lookup::Done(_));
        self.steps.iter().cloned().partition(runs)
    }

    /// Returns the running commands that can end, because nothing is nested in them.
    fn innermost(&self) -> Vec<Step> {
        let encloses = |step: &Step| {
            self.steps
                .iter()
                .any(|other| other.key != step.key && other.line.starts_with(&step.line))
        };
        self.running_and_waiting().0.into_iter().filter(|step| !encloses(step)).collect()
    }
}

#[test]
fn old_logs_let_siblings_enter_together() {
    let second_sibling = |format| {
        let mut world = World::default();
        world.machine.set_format(format);
        world.start(&[], Mode::Exclusive);
        world.start(&[0], Mode::Exclusive);
        world.start(&[0], Mode::Exclusive)
    };
    assert!(matches!(second_sibling(Format(6)), Outcome::Taken { .. }));
    assert!(matches!(second_sibling(Format::LATEST), Outcome::Waits { .. }));
}

#[test]
fn commands_that_are_nested_deeper_than_their_line_still_enter() {
    let mut world = World::default();
    let mut around = Vec::new();
    for _ in 0..3 * LINE_MAX {
        let outcome = world.start(&around, Mode::Exclusive);
        assert!(matches!(outcome, Outcome::Taken { .. }), "{around:?}: {outcome:?}");
        around.clone_from(&world.steps.last().unwrap().line);
    }
    around.pop();
    assert!(matches!(world.start(&around, Mode::Exclusive), Outcome::Waits { .. }));
}

#[test]
fn the_number_of_waiting_siblings_is_limited() {
    let mut world = World::default();
    world.start(&[], Mode::Exclusive);
    for _ in 0..=WAITERS_MAX {
        world.start(&[0], Mode::Exclusive);
    }
    assert_eq!(world.running_and_waiting().1.len(), WAITERS_MAX);
    assert!(matches!(world.start(&[0], Mode::Exclusive), Outcome::LimitReached(_)));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// Each action starts a shared or an exclusive command inside a running one, or ends one.
    #[test]
    fn siblings_exclude_each_other_and_all_get_their_turn(
        actions in prop::collection::vec((0..3_u8, any::<prop::sample::Index>()), 1..40),
    ) {
        let mut world = World::default();
        world.start(&[], Mode::Exclusive);
        for (action, who) in actions {
            let running = world.running_and_waiting().0;
            if action < 2 {
                let mode = [Mode::Shared, Mode::Exclusive][usize::from(action)];
                world.start(&who.get(&running).line, mode);
            } else if world.steps.len() > 1 {
                let step = who.get(&world.innermost()).clone();
                world.end(&step);
            }
            let (running, waiting) = world.running_and_waiting();
            let fits = |step: &Step| running.iter().all(|other| step.may_run_beside(other));
            prop_assert!(running.iter().all(fits), "these overlap: {running:?}");
            prop_assert!(!waiting.iter().any(fits), "one of {waiting:?} could enter");
            prop_assert!(!world.innermost().is_empty(), "undetected deadlock: {waiting:?}");
        }
        while let Some(step) = world.innermost().pop() {
            world.end(&step);
        }
        prop_assert_eq!(world.machine.get("x"), None);
    }
}
