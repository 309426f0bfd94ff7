//! Tests of dead letters: jobs that have failed permanently or expired.

use crate::api::compat::format::Format;
use crate::api::migrate::queue::history_limits::{DEAD_MAX, DEAD_MS, ENDS_MAX};
use crate::api::queue::{
    Command, JobLookup, Limits, NewJob, Outcome, Overflow, Receipt, Settled, State,
};
use crate::support::bench::{Bench, id, job};

fn push_dead_letter(bench: &mut Bench, text: &str) {
    bench.push(vec![NewJob { max_attempts: 1, ..job(text) }]);
    let receipt = bench.pop(1).pop().unwrap().receipt;
    assert_eq!(bench.nack(&receipt, None), Settled::Dead);
}

#[test]
fn last_failed_attempt_creates_a_dead_letter_with_cause_and_errors() {
    let mut bench = Bench::default();
    bench.push_all(&["a"]);
    let mut last = None;
    for attempt in 1..=3 {
        let receipt = bench.pop(1).pop().unwrap().receipt;
        let settled = bench.nack(&receipt, Some(0));
        assert_eq!(settled, if attempt < 3 { Settled::Done } else { Settled::Dead });
        last = Some(receipt);
    }
    assert_eq!(bench.pop_ids(1), [""; 0]);
    let dead = bench.peek(State::Dead).pop().unwrap();
    assert_eq!(dead.cause.as_deref(), Some("failed 3 times"));
    assert_eq!(dead.errors, ["it failed"; 3]);
    assert_eq!((dead.attempts, dead.payload.as_slice()), (3, b"a".as_slice()));
    assert_eq!(bench.nack(&last.unwrap(), Some(0)), Settled::Dead, "as before");
    assert_eq!(bench.stats().totals.died, 1, "exactly once");
}

#[test]
fn an_expired_lease_counts_as_a_failure() {
    let mut bench = Bench::default();
    bench.push_all(&["a"]);
    for _ in 0..3 {
        assert_eq!(bench.pop_ids(1), ["a"]);
        bench.now += 10_000;
    }
    assert_eq!(bench.pop_ids(1), [""; 0]);
    assert_eq!(bench.counts(), [0, 0, 0, 1]);
    assert_eq!(bench.stats().totals.expired, 3);
}

#[test]
fn job_with_unlimited_attempts_is_always_retried() {
    let mut bench = Bench::default();
    bench.push(vec![NewJob { max_attempts: 0, ..job("a") }]);
    for _ in 0..50 {
        let receipt = bench.pop(1).pop().unwrap().receipt;
        assert_eq!(bench.nack(&receipt, Some(0)), Settled::Done);
    }
    assert_eq!(bench.pop(1).pop().unwrap().attempt, 51);
}

#[test]
fn rejected_job_becomes_a_dead_letter_immediately() {
    let mut bench = Bench::default();
    bench.push_all(&["a"]);
    let receipt = bench.pop(1).pop().unwrap().receipt;
    let reject = Command::Reject { receipts: vec![receipt], error: "no such user".to_owned() };
    assert_eq!(bench.settle(reject.clone()), Settled::Dead);
    assert_eq!(bench.settle(reject), Settled::Dead);
    let dead = bench.peek(State::Dead).pop().unwrap();
    assert_eq!(
        (dead.cause.as_deref(), dead.errors),
        (Some("rejected"), vec!["no such user".to_owned()])
    );
}

#[test]
fn expired_job_becomes_a_dead_letter_instead_of_being_delivered() {
    let mut bench = Bench::default();
    bench.push(vec![NewJob { ttl_ms: 1_000, ..job("a") }, NewJob { ttl_ms: 1_000, ..job("b") }]);
    let a = bench.pop(1).pop().unwrap().receipt;
    bench.now = 1_000;
    assert_eq!(bench.pop_ids(1), [""; 0]);
    assert_eq!(bench.counts(), [0, 0, 1, 1], "a delivery that began may end well");
    assert_eq!(bench.nack(&a, None), Settled::Dead, "but is not tried again");
    assert!(
        bench.peek(State::Dead).iter().all(|job| job
            .cause
            .as_deref()
            .unwrap()
            .starts_with("expired"))
    );
}

#[test]
fn redrive_resets_attempts_and_requeues_jobs_at_the_tail() {
    let mut bench = Bench::default();
    for text in ["a", "b", "c"] {
        push_dead_letter(&mut bench, text);
        bench.now += 1;
    }
    bench.push_all(&["new"]);
    let redrive =
        |ids: &[&str], max| Command::Redrive { ids: ids.iter().map(|t| id(t)).collect(), max };
    assert_eq!(bench.run(redrive(&["c", "nothing", "new"], 10)), Outcome::Moved(1));
    assert_eq!(bench.run(redrive(&[], 1)), Outcome::Moved(1));
    assert_eq!(bench.counts(), [3, 0, 0, 1]);
    let taken = bench.pop(3);
    let ids: Vec<_> = taken.iter().map(|job| job.receipt.id.as_str()).collect();
    assert_eq!(ids, ["new", "c", "a"]);
    assert!(taken.iter().all(|job| job.attempt == 1 && job.last_error.is_none()));
    let purge = Command::PurgeDead { ids: Vec::new(), max: 10 };
    assert_eq!(bench.run(purge), Outcome::Moved(1));
    assert_eq!(bench.audit(), [""; 0]);
}

#[test]
fn receipt_from_before_a_redrive_is_stale() {
    let mut bench = Bench::default();
    push_dead_letter(&mut bench, "a");
    bench.run(Command::Redrive { ids: Vec::new(), max: 10 });
    assert_eq!(bench.nack(&Receipt { id: id("a"), token: 1 }, None), Settled::Stale);
}

#[test]
fn only_formats_2_to_6_delete_dead_letters_by_count_or_age() {
    let all = DEAD_MAX + 1_999;
    for (format, kept) in [(Format::FIRST, all), (Format(6), DEAD_MAX), (Format::LATEST, all)] {
        let mut bench = Bench::default();
        bench.machine.set_format(format);
        let limits = Limits { max_jobs: 1, overflow: Overflow::DropOldest, ..Limits::default() };
        bench.run(Command::Limit { limits });
        for thousand in 0..DEAD_MAX / 1_000 + 2 {
            bench.push((0..1_000).map(|n| job(&format!("{thousand}-{n}"))).collect());
        }
        assert_eq!(bench.counts(), [1, 0, 0, u64::try_from(kept).unwrap()]);
        assert_eq!(bench.audit(), [""; 0]);
        bench.now += DEAD_MS;
        bench.push_all(&["late"]);
        let left = if kept == all { kept + 1 } else { kept - 1 };
        assert_eq!(bench.counts(), [1, 0, 0, u64::try_from(left).unwrap()]);
    }
}

#[test]
fn only_formats_before_7_delete_final_states_by_count() {
    for (format, is_kept) in [(Format(6), false), (Format::LATEST, true)] {
        let mut bench = Bench::default();
        bench.machine.set_format(format);
        let retained = |text: &str| NewJob { retention_ms: Some(86_400_000), ..job(text) };
        for thousand in 0..=ENDS_MAX / 1_000 {
            bench.push((0..1_000).map(|n| retained(&format!("{thousand}-{n}"))).collect());
            let receipts = bench.pop(1_000).into_iter().map(|job| job.receipt).collect();
            bench.run(Command::ack(receipts));
            bench.now += 10_000;
        }
        assert_eq!(matches!(bench.lookup("0-0"), JobLookup::Ended(_)), is_kept);
        assert!(matches!(bench.lookup("1-0"), JobLookup::Ended(_)));
    }
}
