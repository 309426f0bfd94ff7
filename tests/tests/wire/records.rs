//! Record-style commands and the older commands that they supersede convert into each other without
//! changing their meaning.

use dsync_core::lock::{self, Acquire, LockMachine, LockSpec, Mode, NewSession, Requester};
use dsync_core::queue;

use super::golden_queue;
use super::golden_queue::name;

/// A retry may reach a node of another version, which must give it the same key.
#[test]
fn a_push_has_the_same_dedup_key_as_on_released_nodes() {
    let pushes = golden_queue::released_commands().into_iter().map(queue::Command::into_current);
    let pushes = pushes.filter(|command| matches!(command, queue::Command::Enqueue(_)));
    let key = |push: queue::Command| {
        let queue::Command::Once { key, .. } = push.once(&name("q"), 1) else { panic!() };
        key
    };
    let of_c9788df =
        [0x4ce4_196a_a98c_283a_096d_ca0b_6e59_f537, 0x2328_c57d_cb82_0bec_ef27_bcfb_5c57_04bb];
    assert_eq!(pushes.map(key).collect::<Vec<_>>(), of_c9788df);
}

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

#[test]
fn queue_records_that_no_earlier_format_can_express_are_refused() {
    let (mut pushes, mut acks) = (0, 0);
    for command in golden_queue::released_commands().into_iter().map(queue::Command::into_current) {
        if let queue::Command::Enqueue(push) = &command
            && !push.is_basic
        {
            let basic = queue::Push { is_basic: true, ..push.clone() };
            let refusal = queue::check(&queue::Command::Enqueue(basic)).unwrap_err();
            assert_eq!(refusal.message, "a format 1 push does not support job options");
            pushes += 1;
        } else if let queue::Command::Finish(ack) = command
            && ack.result.is_some()
        {
            let without = queue::Ack { receipts: Vec::new(), ..ack };
            let refusal = queue::check(&queue::Command::Finish(without)).unwrap_err();
            assert_eq!(refusal.message, "an ack with a result must have one receipt, not 0");
            acks += 1;
        }
    }
    assert_eq!((pushes, acks), (1, 1));
}
