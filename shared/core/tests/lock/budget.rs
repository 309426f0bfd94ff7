//! Tests that the work of one log entry is bounded, regardless of how many grants it affects.

use dsync_core::compat::format::Format;
use dsync_core::lock::{
    Acquire, Batch, Command, GROUP_MAX, LockSpec, Mode, Outcome, Policy, Requester, SessionId,
};
use dsync_core::raft::LogPosition;

use crate::limits::{Node, key};
use crate::support::history::name;

const HOLDERS: usize = 200;

fn acquire_all(mode: Mode, policy: Policy) -> Command {
    let wants = (0..GROUP_MAX).map(|n| LockSpec { lock: name(&format!("l{n}")), mode }).collect();
    Command::from(Acquire {
        wait_ms: 9_000,
        policy,
        ..Acquire::new(wants, Requester::Owner { owner: name("o"), age: 0 })
    })
}

/// Returns a node with 12 800 shared grants, and a session that is older than their holders.
fn node_with_many_shared_grants(format: Format) -> (Node, SessionId) {
    let mut node = Node::default();
    node.machine.set_format(format);
    let eldest = node.open_with_meta(0, String::new());
    for number in (1..).take(HOLDERS) {
        let session = node.open_with_meta(number, String::new());
        let outcome = node.execute(key(session, 1), acquire_all(Mode::Shared, Policy::WoundWait));
        assert!(matches!(outcome, Outcome::Granted(_)), "{outcome:?}");
    }
    (node, eldest)
}

#[test]
fn simultaneous_lease_expiries_are_spread_over_several_entries() {
    let ticks_to_end_all = |format| {
        let mut machine = node_with_many_shared_grants(format).0.machine;
        let mut ticks = 0;
        while machine.counts().grants > 0 {
            assert!(machine.next_deadline().is_some_and(|deadline| deadline <= 60_000));
            let at = LogPosition { index: machine.index() + 1, term: 1, t_ms: 60_000 };
            machine.apply(at, &Batch::default());
            ticks += 1;
        }
        ticks
    };
    assert_eq!(ticks_to_end_all(Format(5)), 1, "the released rule");
    assert!((2..10).contains(&ticks_to_end_all(Format::LATEST)));
}

#[test]
fn wound_wait_refuses_to_preempt_too_many_grants() {
    let preempt = |format| {
        let (mut node, eldest) = node_with_many_shared_grants(format);
        let mut command = acquire_all(Mode::Exclusive, Policy::WoundWait);
        if let Command::Acquire(ask) = &mut command
            && let Requester::Owner { age, .. } = &mut ask.requester
        {
            *age = 1;
        }
        node.execute(key(eldest, 1), command)
    };
    let before = preempt(Format(5));
    let now = preempt(Format::LATEST);
    assert!(matches!(before, Outcome::Queued { .. }), "{before:?}");
    assert!(matches!(&now, Outcome::LimitReached(why) if why.contains("10000")), "{now:?}");
}
