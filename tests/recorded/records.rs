//! The optional fields of a lock command take effect.

use dsync_core::lock::{self, Acquire, LockMachine, LockSpec, Mode, NewSession, Requester};

use super::golden_queue::name;

#[test]
fn a_take_that_opens_a_session_supports_a_note_and_max_hold() {
    let session = Some(NewSession { owner: name("o"), meta: String::new(), ttl_ms: 60_000 });
    let requester = Requester::Take { session, line: Vec::new(), self_renewing: false };
    let plain = Acquire::new(vec![LockSpec { lock: name("l"), mode: Mode::Exclusive }], requester);
    let take = Acquire { waiting_ttl_ms: 5_000, max_hold_ms: 9_000, note: "n".into(), ..plain };
    let command = lock::Command::from(take);

    let key = lock::RequestKey::Detached(1);
    let requests = vec![lock::Request { key, first_outstanding: 0, command }];
    let mut machine = LockMachine::new();
    let at = dsync_core::raft::LogPosition { index: 1, term: 1, t_ms: 0 };
    let outcomes = machine.apply(at, &lock::Batch { requests, ..lock::Batch::default() }).outcomes;
    assert!(matches!(outcomes[..], [lock::Outcome::Taken { ttl_ms: 9_000, .. }]), "{outcomes:?}");
    let holder = machine.holders(&[name("l")], 1).remove(0);
    assert_eq!((holder.note.as_deref(), holder.hold_left_ms), (Some("n"), Some(9_000)));
}
