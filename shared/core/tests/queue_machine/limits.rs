//! Tests of queue limits, and of the validation that does not depend on a queue's state.

use crate::api::Code;
use crate::api::queue::{
    BATCH_MAX, Command, DEDUP_MS, ERRORS_BYTES_MAX, Limits, NewJob, Outcome, Overflow, PAYLOAD_MAX,
    Popped, Pushed, State, check,
};
use crate::support::bench::{Bench, job, name};

fn set_limits(bench: &mut Bench, limits: Limits) {
    assert_eq!(bench.run(Command::Limit { limits }), Outcome::Set);
}

#[test]
fn full_queue_refuses_pushes_and_names_the_limit() {
    let mut bench = Bench::default();
    set_limits(&mut bench, Limits { max_jobs: 2, ..Limits::default() });
    let done = bench.push(vec![job("a"), job("b"), job("c"), job("a")]);
    let [Pushed::Created, Pushed::Created, Pushed::Refused(why), Pushed::Duplicate { .. }] =
        done.as_slice()
    else {
        panic!("{done:?}")
    };
    assert_eq!(why, "the queue is full: 2 jobs");
    let receipt = bench.pop(1).pop().unwrap().receipt;
    assert!(matches!(bench.push(vec![job("c")]).as_slice(), [Pushed::Refused(_)]), "leased counts");
    bench.ack(&receipt);
    assert_eq!(bench.push(vec![job("c")]), [Pushed::Created]);
}

#[test]
fn a_full_queue_that_drops_the_oldest_keeps_it_as_a_dead_letter() {
    let mut bench = Bench::default();
    set_limits(
        &mut bench,
        Limits { max_jobs: 2, overflow: Overflow::DropOldest, ..Limits::default() },
    );
    let jobs = [("a", 5), ("b", 0), ("c", 0)];
    bench.push(
        jobs.iter().map(|(text, priority)| NewJob { priority: *priority, ..job(text) }).collect(),
    );
    assert_eq!(bench.counts(), [2, 0, 0, 1]);
    let dead = bench.peek(State::Dead).pop().unwrap();
    assert_eq!(dead.id.as_str(), "b");
    assert!(dead.cause.unwrap().starts_with("dropped"));
    bench.pop(2);
    assert!(matches!(bench.push(vec![job("d")]).as_slice(), [Pushed::Refused(_)]), "none is ready");
}

#[test]
fn drop_oldest_gradually_shrinks_the_queue_to_a_lowered_limit() {
    let mut bench = Bench::default();
    bench.push_all(&["a", "b", "c", "d", "e"]);
    set_limits(
        &mut bench,
        Limits { max_jobs: 3, overflow: Overflow::DropOldest, ..Limits::default() },
    );
    bench.push_all(&["f"]);
    assert_eq!(bench.counts(), [4, 0, 0, 2]);
    bench.push_all(&["g"]);
    assert_eq!(bench.counts(), [3, 0, 0, 4]);
}

#[test]
fn burst_scales_with_the_rate_unless_it_has_a_custom_value() {
    let after =
        |burst| Limits { rate_per_s: 100, burst, ..Limits::default() }.burst_with(Some(5_000));
    assert_eq!([0, 10, 7].map(after), [500, 500, 7]);
}

#[test]
fn max_in_flight_limits_the_number_of_leased_jobs() {
    let mut bench = Bench::default();
    set_limits(&mut bench, Limits { max_in_flight: 2, ..Limits::default() });
    bench.push_all(&["a", "b", "c"]);
    let taken = bench.pop(3);
    assert_eq!((taken.len(), bench.pop(1).len()), (2, 0));
    bench.ack(&taken.first().unwrap().receipt);
    assert_eq!(bench.pop_ids(3), ["c"]);
}

#[test]
fn deliveries_respect_the_rate_limit_and_burst() {
    let mut bench = Bench::default();
    bench.now = 1_000_000;
    set_limits(&mut bench, Limits { rate_per_s: 10, burst: 3, ..Limits::default() });
    let ids: Vec<String> = (0..20).map(|n| n.to_string()).collect();
    bench.push(ids.iter().map(|text| job(text)).collect());
    assert_eq!(bench.pop(20).len(), 3, "a burst after a pause");
    let popped = bench.pop_request(99, 20, 1_000);
    assert_eq!((popped.jobs.len(), popped.next_ms), (0, Some(100)));
    bench.now += 99;
    assert_eq!(bench.pop(20).len(), 0);
    bench.now += 1;
    assert_eq!(bench.pop(20).len(), 1);
    let mut given = 0;
    for _ in 0..100 {
        bench.now += 10;
        given += bench.pop(20).len();
    }
    assert_eq!(given, 10, "in one second");
}

#[test]
fn zero_dedup_window_allows_reusing_an_id_right_after_the_ack() {
    let mut bench = Bench::default();
    set_limits(&mut bench, Limits { dedup_ms: 0, ..Limits::default() });
    bench.push_all(&["a"]);
    let receipt = bench.pop(1).pop().unwrap().receipt;
    bench.ack(&receipt);
    assert_eq!(bench.push(vec![job("a")]), [Pushed::Created]);
}

/// A sweep removes only 1 000 expired ids, so an idle queue can still hold ids past their window.
#[test]
fn id_is_reusable_after_the_dedup_window_even_if_not_yet_swept() {
    let mut bench = Bench::default();
    for part in 0..3 {
        let ids: Vec<String> = (0..1_000).map(|n| format!("{part}-{n}")).collect();
        bench.push(ids.iter().map(|text| job(text)).collect());
        let receipts = bench.pop(1_000).into_iter().map(|job| job.receipt).collect();
        bench.run(Command::ack(receipts));
        bench.now += 1;
    }
    assert_eq!(bench.push(vec![job("2-999")]), [Pushed::Duplicate { state: State::Done }]);
    bench.now += DEDUP_MS;
    assert_eq!(bench.push(vec![job("2-999")]), [Pushed::Created]);
}

#[test]
fn pop_blocked_by_max_in_flight_is_told_to_retry_when_the_lease_ends() {
    let mut bench = Bench::default();
    let limits = Limits { rate_per_s: 100, burst: 10, max_in_flight: 1, ..Limits::default() };
    set_limits(&mut bench, limits);
    bench.now = 1_000;
    bench.push_all(&["a", "b"]);
    assert_eq!(bench.pop_request(1, 1, 5_000).jobs.len(), 1);
    let popped = bench.pop_request(2, 1, 5_000);
    assert_eq!((popped.jobs.len(), popped.next_ms), (0, Some(5_000)));
}

#[test]
fn errors_in_a_pop_reply_are_truncated_only_if_their_total_is_too_large() {
    let mut bench = Bench::default();
    let ids: Vec<String> = (0..200).map(|n| n.to_string()).collect();
    bench.push(ids.iter().map(|text| job(text)).collect());
    let receipts = bench.pop(200).into_iter().map(|job| job.receipt).collect();
    bench.run(Command::Nack { receipts, delay_ms: Some(0), error: "é".repeat(500) });
    let lengths = |popped: &Popped| -> usize {
        popped.jobs.iter().filter_map(|job| job.last_error.as_ref()).map(String::len).sum()
    };
    let mut few = bench.pop_request(11, 20, 1_000);
    few.shorten_errors();
    assert_eq!(lengths(&few), 20 * 1_000);
    let mut many = bench.pop_request(12, 180, 1_000);
    many.shorten_errors();
    assert!((60_000..=ERRORS_BYTES_MAX).contains(&lengths(&many)), "{}", lengths(&many));
}

#[test]
fn invalid_commands_are_refused_with_a_specific_message() {
    let pop =
        |max, lease_ms| Command::Pop { request: 1, max, lease_ms, ack: false, consumer: name("w") };
    let push = |job| Command::push(vec![job]);
    let cases = [
        (push(NewJob { priority: 10, ..job("a") }), "priority 10"),
        (push(NewJob { payload: vec![0; PAYLOAD_MAX + 1], ..job("a") }), "524289"),
        (push(NewJob { delay_ms: u64::MAX, ..job("a") }), "the delay is"),
        (push(NewJob { headers: vec![(String::new(), String::new())], ..job("a") }), "header name"),
        (push(NewJob { headers: vec![("x".into(), "y".repeat(9_000))], ..job("a") }), "9001"),
        (Command::push(vec![job("a"); BATCH_MAX + 1]), "1001"),
        (pop(0, 1_000), "a pop cannot ask for 0 jobs"),
        (pop(1, 99), "a lease cannot be 99 ms long"),
        (pop(1, u64::MAX), "a lease cannot be"),
    ];
    for (command, word) in cases {
        let fault = check(&command).unwrap_err();
        assert!(fault.message.contains(word), "{}", fault.message);
        assert!(matches!(fault.code, Code::InvalidArgument | Code::LimitReached));
        let mut bench = Bench::default();
        assert_eq!(
            bench.run(command),
            Outcome::Invalid(fault.message),
            "the machine is safe without"
        );
    }
    let largest = NewJob { payload: vec![7; PAYLOAD_MAX], ..job("a") };
    assert_eq!(check(&push(largest)), Ok(()));
}
