//! Tests each rule of `Wait`: which calls it makes, and when, for a given sequence of replies.

use std::time::Duration;

use dsync_core::lock::wait::{Call, End, Limits, Next, Reply, Status, Take, Wait, Withdrawal};
use dsync_core::lock::{
    Command, Grant, Lease, Lookup, Mode, Outcome, Request, RequestKey, SessionId, Token,
};
use dsync_core::{Code, Effect, Fault};

use super::{lock_specs, ms, name};

const SESSION: SessionId = SessionId(7);
const ID: RequestKey = RequestKey::Detached(1);
const SEQ: RequestKey = RequestKey::Session { session: SESSION, seq: 1 };
const LIMITS: Limits =
    Limits { until: ms(60_000), parks: false, deadline: ms(65_000), patience: ms(10_000) };
const SHORT: Lease = Lease { confirmed: ms(0), ttl: ms(9_000) };
const HOUR: Duration = ms(3_600_000);
const PENDING: Reply = Reply::Lookup(Lookup::Pending { position: 2 });
const UNKNOWN: Reply = Reply::Lookup(Lookup::Unknown);
const RENEW: Next = Next::Renew { session: SESSION, timeout: ms(1_125) };

fn grants(locks: &[&str]) -> Vec<Grant> {
    let grant =
        |lock: &&str| Grant { lock: name(lock), mode: Mode::Exclusive, token: Token(5), count: 1 };
    locks.iter().map(grant).collect()
}

fn sample_take(locks: &[&str], status: Status) -> Take {
    Take { key: ID, session: SESSION, lease: SHORT, wants: lock_specs(locks), ttl: None, status }
}

fn resumed_wait(take: Take, limits: Limits, now: u64) -> Wait {
    let mut wait = Wait::new(ID, limits);
    wait.resume(take, ms(now));
    wait
}

/// Returns a placeholder request. `Wait` does not inspect its command.
fn placeholder_request() -> Request {
    Request { key: SEQ, first_outstanding: 1, command: Command::CloseSession }
}

fn poll_call(key: RequestKey, wait: u64) -> Call {
    Call::Poll { key, wait: ms(wait) }
}

fn done_reply(outcome: Outcome) -> Reply {
    Reply::Lookup(Lookup::Done(outcome))
}

fn taken_reply(grants: Vec<Grant>) -> Reply {
    done_reply(Outcome::Taken { session: SESSION, ttl_ms: 9_000, grants })
}

fn queued_reply() -> Reply {
    Reply::Outcome(Outcome::Queued { position: 1, blockers: Vec::new() })
}

fn renew_level_call(lock: &str) -> Call {
    let lock = name(lock);
    let token = Token(5);
    Call::Confirm(Command::RenewLevel { lock, token, session: SESSION, ttl_ms: None })
}

fn renewed_reply(expires_in_ms: u64) -> Reply {
    Reply::Outcome(Outcome::Renewed { expires_in_ms, session: SESSION })
}

/// Asserts that the wait makes `call` at time `sent`, and delivers `reply` at time `at`.
#[track_caller]
fn expect_call_and_reply(wait: &mut Wait, (sent, call): (u64, Call), (at, reply): (u64, Reply)) {
    assert_eq!(wait.next(ms(sent)), Next::Call(call));
    wait.on_reply(reply, ms(at));
}

/// Fails the next call with `fault`, and returns whether the wait continues.
#[track_caller]
fn continues_after_failure(wait: &mut Wait, sent: u64, at: u64, fault: &Fault) -> bool {
    assert!(matches!(wait.next(ms(sent)), Next::Call(_)));
    wait.on_call_failed(fault, ms(at))
}

#[track_caller]
fn assert_ends_with(wait: &mut Wait, end: End, withdrawal: Option<Withdrawal>) {
    assert_eq!((wait.next(ms(0)), wait.withdrawal()), (Next::End(end), withdrawal));
}

const CLOSE: Option<Withdrawal> = Some(Withdrawal::Close(SESSION));
const CANCEL: Option<Withdrawal> = Some(Withdrawal::Cancel(SEQ));

#[test]
fn polls_are_paced_and_end_with_the_wait() {
    let wait = &mut Wait::with_unsent_request(placeholder_request(), SESSION, None, LIMITS);
    expect_call_and_reply(wait, (0, Call::Ask(placeholder_request())), (5, queued_reply()));
    expect_call_and_reply(wait, (5, poll_call(SEQ, 3_000)), (10, PENDING));
    assert_eq!(wait.next(ms(10)), Next::Idle(Some(ms(105))));
    expect_call_and_reply(wait, (105, poll_call(SEQ, 3_000)), (59_000, PENDING));
    expect_call_and_reply(wait, (59_000, poll_call(SEQ, 1_000)), (60_000, PENDING));
    assert_ends_with(wait, End::Decided(Outcome::Timeout), CANCEL);
}

#[test]
fn failed_polls_are_retried_until_the_failure_timeout_or_deadline() {
    let away = Fault::unavailable("away");
    let denied = Fault::new(Code::Denied, "revoked");
    let wait = &mut Wait::new(ID, LIMITS);
    assert!(continues_after_failure(wait, 0, 20_000, &away), "the machine may have slept");
    expect_call_and_reply(wait, (20_100, poll_call(ID, 3_000)), (23_100, PENDING));
    assert!(continues_after_failure(wait, 23_100, 28_000, &away));
    assert_eq!(wait.next(ms(28_000)), Next::Idle(Some(ms(28_100))));
    assert!(continues_after_failure(wait, 28_100, 33_000, &away));
    assert!(!continues_after_failure(wait, 33_100, 33_100, &away));
    assert_eq!(wait.withdrawal(), Some(Withdrawal::Cancel(ID)));
    assert!(!continues_after_failure(&mut Wait::new(ID, LIMITS), 64_000, 64_950, &away));
    assert!(!continues_after_failure(&mut Wait::new(ID, LIMITS), 0, 1, &denied));
}

#[test]
fn renewals_continue_while_a_poll_hangs() {
    let wait = &mut resumed_wait(sample_take(&["a"], Status::Queued), LIMITS, 0);
    assert_eq!(wait.next(ms(0)), Next::Call(poll_call(ID, 3_000)));
    assert_eq!(wait.next(ms(0)), Next::Idle(Some(ms(3_000))));
    assert_eq!([wait.next(ms(3_000)), wait.next(ms(4_000))], [RENEW, Next::Idle(None)]);
    wait.on_renewal_result(Err(&Fault::unknown("no answer")), ms(4_125));
    assert_eq!(wait.next(ms(4_125)), Next::Idle(Some(ms(4_425))));
    assert_eq!(wait.next(ms(4_425)), RENEW);
    // A longer lease in the reply, such as that of the session or another level, does not slow down
    // the renewals.
    wait.on_renewal_result(Ok(Some(HOUR)), ms(4_500));
    assert_eq!(wait.next(ms(4_500)), Next::Idle(Some(ms(7_425))));
}

#[test]
fn poll_reports_the_outcome_after_a_renewal_finds_the_session_ended() {
    let wait = &mut resumed_wait(sample_take(&["a"], Status::Queued), LIMITS, 0);
    assert_eq!(
        [wait.next(ms(3_000)), wait.next(ms(3_000))],
        [Next::Call(poll_call(ID, 3_000)), RENEW]
    );
    wait.on_renewal_result(Ok(None), ms(3_050));
    assert_eq!(wait.next(ms(9_000)), Next::Idle(None));
    wait.on_reply(done_reply(Outcome::Deadlock(Vec::new())), ms(9_000));
    assert_ends_with(wait, End::Decided(Outcome::Deadlock(Vec::new())), CLOSE);
}

#[test]
fn unknown_request_is_resent_only_in_a_long_lived_session() {
    let wait = &mut Wait::with_unsent_request(placeholder_request(), SESSION, None, LIMITS);
    expect_call_and_reply(wait, (0, Call::Ask(placeholder_request())), (5, queued_reply()));
    expect_call_and_reply(wait, (5, poll_call(SEQ, 3_000)), (10, UNKNOWN));
    assert_eq!(wait.next(ms(10)), Next::Idle(Some(ms(105))));
    let refused = &mut wait.clone();
    assert!(!continues_after_failure(refused, 105, 110, &Fault::unavailable("away")));
    assert_eq!(refused.withdrawal(), CANCEL, "a copy of the first attempt may still arrive");
    expect_call_and_reply(wait, (105, Call::Ask(placeholder_request())), (110, queued_reply()));
    expect_call_and_reply(wait, (60_000, poll_call(SEQ, 0)), (60_005, UNKNOWN));
    assert_ends_with(wait, End::Decided(Outcome::Timeout), CANCEL);

    let wait = &mut resumed_wait(sample_take(&["a"], Status::Queued), LIMITS, 0);
    expect_call_and_reply(wait, (0, poll_call(ID, 3_000)), (5, UNKNOWN));
    assert_ends_with(wait, End::Forgotten, CLOSE);
}

#[test]
fn only_a_new_request_granted_its_full_lease_skips_confirmation() {
    let first = |asked, may_be_repeated, now| {
        let status = Status::Granted { grants: grants(&["a"]), asked, may_be_repeated };
        resumed_wait(sample_take(&["a"], status), LIMITS, now).next(ms(now))
    };
    let held = End::Held { grants: grants(&["a"]), lease: SHORT };
    assert_eq!(first(SHORT.ttl, false, 5), Next::End(held));
    for next in [first(HOUR, false, 5), first(SHORT.ttl, true, 5), first(SHORT.ttl, false, 8_900)] {
        assert_eq!(next, Next::Call(renew_level_call("a")));
    }
}

#[test]
fn confirmed_lease_counts_from_the_send_time_and_must_not_have_expired() {
    let lease = Lease { confirmed: ms(2_000), ttl: ms(30_000) };
    for (answer, end) in [
        ((2_005, renewed_reply(30_000)), End::Held { grants: grants(&["a"]), lease }),
        ((32_000, renewed_reply(30_000)), End::Lapsed),
        ((2_005, Reply::Outcome(Outcome::NotHolder { current: Vec::new() })), End::Lapsed),
    ] {
        let wait = &mut resumed_wait(sample_take(&["a"], Status::Queued), LIMITS, 0);
        expect_call_and_reply(
            wait,
            (0, poll_call(ID, 3_000)),
            (2_000, taken_reply(grants(&["a"]))),
        );
        assert_eq!(wait.next(ms(2_000)), Next::Call(renew_level_call("a")));
        assert_eq!(wait.next(ms(5_000)), Next::Idle(None), "no keep-alive begins another lease");
        wait.on_reply(answer.1, ms(answer.0));
        assert_ends_with(wait, end, CLOSE);
    }
}

#[test]
fn lock_group_is_validated_and_then_confirmed_by_renewing_a_new_grant() {
    let mut both = grants(&["a", "b"]);
    both[0].count = 2;
    let wait = &mut Wait::with_unsent_request(placeholder_request(), SESSION, Some(SHORT), LIMITS);
    expect_call_and_reply(wait, (0, Call::Ask(placeholder_request())), (5, queued_reply()));
    expect_call_and_reply(wait, (5, poll_call(SEQ, 3_000)), (10, taken_reply(both.clone())));
    let lost = &mut wait.clone();
    expect_call_and_reply(lost, (10, Call::Validate(both.clone())), (15, Reply::Valid(false)));
    assert_ends_with(lost, End::PartlyLost, CANCEL);
    expect_call_and_reply(wait, (10, Call::Validate(both.clone())), (15, Reply::Valid(true)));
    expect_call_and_reply(wait, (15, renew_level_call("b")), (20, renewed_reply(3_600_000)));
    assert_ends_with(
        wait,
        End::Held { grants: both, lease: Lease { confirmed: ms(15), ttl: HOUR } },
        None,
    );
}

#[test]
fn confirmation_renews_with_the_lease_that_the_caller_names() {
    let take = Take { ttl: Some(HOUR), ..sample_take(&["a"], Status::Queued) };
    let wait = &mut resumed_wait(take, LIMITS, 0);
    let granted = done_reply(Outcome::Granted(grants(&["a"])));
    expect_call_and_reply(wait, (0, poll_call(ID, 3_000)), (5, granted));
    let ttl_ms = Some(3_600_000);
    let renew = Command::RenewLevel { lock: name("a"), token: Token(5), session: SESSION, ttl_ms };
    expect_call_and_reply(wait, (10, Call::Confirm(renew)), (15, renewed_reply(3_600_000)));
    let lease = Lease { confirmed: ms(10), ttl: HOUR };
    assert_ends_with(wait, End::Held { grants: grants(&["a"]), lease }, CLOSE);
}

#[test]
fn grants_of_another_request_are_neither_renewed_nor_released() {
    let shared = vec![Grant { mode: Mode::Shared, ..grants(&["a"]).remove(0) }];
    for other in [grants(&["b"]), grants(&["a", "b"]), shared] {
        let wait = &mut resumed_wait(sample_take(&["a"], Status::Queued), LIMITS, 0);
        expect_call_and_reply(wait, (0, poll_call(ID, 3_000)), (5, taken_reply(other)));
        assert_ends_with(wait, End::KeyReused, None);
    }
}

#[test]
fn parked_wait_ends_with_a_fresh_lease() {
    let ticket = |until| {
        let limits = Limits { until: ms(until), parks: true, ..LIMITS };
        let mut wait = resumed_wait(sample_take(&[], Status::Queued), limits, 0);
        expect_call_and_reply(&mut wait, (0, poll_call(ID, until)), (until, PENDING));
        wait
    };
    assert_ends_with(&mut ticket(800), End::Parked { position: 2, lease: SHORT }, CLOSE);
    let wait = &mut ticket(1_000);
    let renewal = Call::KeepAlive(SESSION);
    expect_call_and_reply(
        wait,
        (1_000, renewal.clone()),
        (1_050, Reply::KeptAlive(Some(SHORT.ttl))),
    );
    assert_ends_with(
        wait,
        End::Parked { position: 2, lease: Lease { confirmed: ms(1_000), ..SHORT } },
        CLOSE,
    );
    let wait = &mut ticket(1_000);
    expect_call_and_reply(wait, (1_000, renewal), (1_050, Reply::KeptAlive(None)));
    expect_call_and_reply(wait, (1_050, poll_call(ID, 0)), (1_055, done_reply(Outcome::Timeout)));
    assert_ends_with(wait, End::Decided(Outcome::Timeout), CLOSE);
}

#[test]
fn decided_request_is_not_renewed_before_its_outcome_is_known() {
    let wait = &mut resumed_wait(sample_take(&[], Status::Decided), LIMITS, 5_000);
    assert_eq!(wait.next(ms(5_000)), Next::Call(poll_call(ID, 3_000)));
    assert_eq!(wait.next(ms(5_000)), Next::Idle(None));
    wait.on_reply(PENDING, ms(5_010));
    assert_eq!(wait.next(ms(5_010)), RENEW);
}

#[test]
fn request_needs_withdrawal_unless_it_had_no_effect_or_was_decided() {
    for (fault, left) in [(Fault::unavailable("away"), None), (Fault::unknown("lost"), CANCEL)] {
        let wait = &mut Wait::with_unsent_request(placeholder_request(), SESSION, None, LIMITS);
        assert_eq!(wait.withdrawal(), CANCEL);
        assert!(!continues_after_failure(wait, 0, 5, &fault));
        assert_eq!(wait.withdrawal(), left);
    }
    for outcome in [Outcome::Granted(grants(&["a"])), Outcome::Timeout] {
        let wait = &mut Wait::with_unsent_request(placeholder_request(), SESSION, None, LIMITS);
        expect_call_and_reply(
            wait,
            (0, Call::Ask(placeholder_request())),
            (5, Reply::Outcome(outcome.clone())),
        );
        assert_ends_with(wait, End::Decided(outcome), None);
    }
    let mut wait = Wait::new(ID, LIMITS);
    wait.on_session_opened(SESSION);
    wait.on_request_failed(Effect::None);
    assert_eq!(wait.withdrawal(), CLOSE);
}
