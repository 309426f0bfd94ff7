//! Tests of job options, changes to a job by id, and queue settings.

use crate::api::queue::{
    Backoff, Command, Fence, IfExists, JobChange, JobLookup, JobResult, Limits, NewJob, Outcome,
    Pushed, QUEUES_MAX, QueueMachine, Rate, Settings, Settled, State,
};
use crate::support::bench::{Bench, id, job, name};

fn job_with_payload(text: &str, payload: &str) -> NewJob {
    NewJob { payload: payload.into(), ..job(text) }
}

#[test]
fn replacing_a_job_restarts_its_delay() {
    let mut bench = Bench::default();
    for (now, payload, pushed) in [(0, "one", Pushed::Created), (900, "two", Pushed::Replaced)] {
        bench.now = now;
        let job = NewJob { delay_ms: 1_000, ..job_with_payload("a", payload) };
        assert_eq!(bench.submit(NewJob { if_exists: IfExists::Replace, ..job }), pushed);
    }
    bench.now = 1_899;
    assert_eq!(bench.pop(9), []);
    bench.now = 1_900;
    assert_eq!(bench.pop(9).iter().map(|job| &job.payload[..]).collect::<Vec<_>>(), [b"two"]);
    assert_eq!(bench.audit(), [""; 0]);
}

#[test]
fn the_last_successor_runs_once_after_the_job_that_is_running() {
    let mut bench = Bench::default();
    bench.push_all(&["a"]);
    let first = bench.pop(1).remove(0).receipt;
    for (payload, how, pushed) in
        [("two", IfExists::Again, Pushed::Follows), ("three", IfExists::Replace, Pushed::Replaced)]
    {
        assert_eq!(
            bench.submit(NewJob { if_exists: how, ..job_with_payload("a", payload) }),
            pushed
        );
    }
    assert_eq!(bench.pop(1), []);
    assert_eq!([bench.ack(&first), bench.ack(&first)], [Settled::Done; 2]);
    let second = bench.pop(9);
    assert_eq!((second.len(), &second[0].payload[..], second[0].attempt), (1, &b"three"[..], 1));
    bench.ack(&second[0].receipt);
    assert_eq!(bench.counts(), [0; 4]);
}

#[test]
fn a_cancelled_job_keeps_its_lease_and_is_not_tried_again() {
    let mut bench = Bench::default();
    bench.push_all(&["a"]);
    let receipt = bench.pop(1).remove(0).receipt;
    assert!(bench.change("a", JobChange::Cancel));
    let extend = Command::Extend { receipts: vec![receipt], lease_ms: 60_000 };
    assert_eq!((bench.settle(extend), bench.counts()), (Settled::Stale, [0, 0, 1, 0]));
    bench.now = 10_000;
    bench.tick();
    assert_eq!((bench.counts(), bench.audit()), ([0; 4], Vec::new()));
    assert!(matches!(bench.lookup("a"), JobLookup::Ended(end) if end.is_cancelled));
}

#[test]
fn a_late_ack_cancels_its_job_and_no_later_one_with_that_id() {
    let mut bench = Bench::default();
    let expired_receipt = |bench: &mut Bench| {
        let receipt = bench.pop(1).remove(0).receipt;
        bench.now += 10_000;
        receipt
    };
    bench.push_all(&["a"]);
    let earlier = expired_receipt(&mut bench);
    assert_eq!(bench.submit(NewJob { if_exists: IfExists::Replace, ..job("a") }), Pushed::Replaced);
    assert_eq!(bench.settle(Command::late_ack(earlier.clone())), Settled::Stale);
    let first = expired_receipt(&mut bench);
    expired_receipt(&mut bench);
    assert_eq!(bench.settle(Command::late_ack(earlier)), Settled::Stale);
    assert_eq!(bench.counts(), [1, 0, 0, 0]);
    assert_eq!((bench.settle(Command::late_ack(first)), bench.counts()), (Settled::Done, [0; 4]));
}

#[test]
fn push_with_the_id_of_a_cancelled_leased_job_becomes_its_successor() {
    let mut bench = Bench::default();
    bench.push_all(&["a"]);
    let receipts = vec![bench.pop(1).remove(0).receipt];
    bench.change("a", JobChange::Cancel);
    let pushed = ["two", "three"].map(|text| bench.submit(job_with_payload("a", text)));
    assert_eq!(pushed, [Pushed::Follows, Pushed::Duplicate { state: State::Leased }]);
    bench.settle(Command::Release { receipts });
    assert_eq!(bench.pop(1).remove(0).payload, b"two");
}

#[test]
fn a_delivery_is_not_extended_beyond_its_time_limit() {
    let mut bench = Bench::default();
    bench.submit(NewJob { timeout_ms: 5_000, ..job("a") });
    let receipts = vec![bench.pop(1).remove(0).receipt];
    for (now, answer) in [(4_999, Settled::Done), (5_000, Settled::Stale)] {
        bench.now = now;
        let extend = Command::Extend { receipts: receipts.clone(), lease_ms: 1_000 };
        assert_eq!(bench.settle(extend), answer);
    }
    bench.now = 5_999;
    let error = bench.pop(1).remove(0).last_error;
    assert_eq!(error.as_deref(), Some("the time limit of 5000 ms was exceeded"));
}

#[test]
fn result_expires_automatically_after_its_retention() {
    let mut bench = Bench::default();
    bench.submit(NewJob { retention_ms: Some(500_000), ..job("a") });
    let receipt = bench.pop(1).remove(0).receipt;
    let result = JobResult(b"42".to_vec());
    bench.settle(Command::ack_with_result(receipt, result.clone()));
    bench.now = 499_999;
    assert!(matches!(bench.lookup("a"), JobLookup::Ended(end) if end.result == Some(result)));
    assert_eq!(bench.machine.next_deadline(), Some(500_000));
    bench.now = 500_000;
    bench.tick();
    assert_eq!((bench.lookup("a"), bench.machine.next_deadline()), (JobLookup::Unknown, None));
}

#[test]
fn queue_defaults_apply_only_to_unspecified_values() {
    let mut bench = Bench::default();
    let backoff = Some(Backoff { base_ms: 0, max_ms: 0 });
    let lease_ms = Some(700);
    let max_attempts = Some(9);
    bench.configure(Settings { lease_ms, max_attempts, backoff, ..Settings::default() });
    assert_eq!(bench.counts(), [0; 4], "it exists");
    bench.submit(NewJob { default_attempts: true, ..job("left") });
    bench.submit(job("own"));
    let jobs = bench.pop_request(1, 2, 0).jobs;
    let got: Vec<_> = jobs.iter().map(|job| (job.max_attempts, job.lease_ms)).collect();
    assert_eq!(got, [(9, 700), (3, 700)]);
}

#[test]
fn rate_below_one_per_second_delivers_the_first_job_immediately() {
    let mut bench = Bench::default();
    bench.configure(Settings {
        rate: Some(Rate { jobs: 1, per_ms: 10_000 }),
        ..Settings::default()
    });
    bench.push_all(&["a", "b"]);
    assert_eq!(bench.pop_request(101, 2, 60_000).jobs.len(), 1);
    bench.now = 9_999;
    assert_eq!(bench.pop_request(102, 2, 60_000).next_ms, Some(1));
    bench.now = 10_000;
    assert_eq!(bench.pop_ids(2), ["b"]);
}

#[test]
fn push_with_a_smaller_token_for_the_same_fence_is_refused() {
    let mut bench = Bench::default();
    let mut push = |text, of: Option<&str>, token| {
        let fence = Some(Fence { name: of.map(name), token });
        bench.submit(NewJob { fence, ..job(text) })
    };
    let pushed =
        [push("a", None, 8), push("b", None, 7), push("c", Some("x"), 7), push("d", None, 8)];
    assert_eq!(pushed, [Pushed::Created, Pushed::StaleFence(8), Pushed::Created, Pushed::Created]);
}

#[test]
fn absolute_due_time_follows_the_wall_clock_when_cluster_time_stalls() {
    let mut bench = Bench::default();
    bench.run(Command::SetClock { offset_ms: 1_000_000 });
    bench.submit(NewJob { at_ms: Some(1_060_000), ..job("instant") });
    bench.push(vec![NewJob { delay_ms: 30_000, ..job("delay") }]);
    let delayed = |bench: &Bench| -> Vec<_> {
        bench.peek(State::Delayed).into_iter().map(|job| (job.id, job.time_ms)).collect()
    };
    assert_eq!(delayed(&bench), [(id("delay"), 30_000), (id("instant"), 60_000)]);
    bench.run(Command::SetClock { offset_ms: 1_050_000 });
    assert_eq!(delayed(&bench), [(id("instant"), 10_000), (id("delay"), 30_000)]);
    assert_eq!(bench.machine.next_deadline(), Some(10_000));
}

#[test]
fn jobs_with_the_same_due_time_keep_push_order_even_if_pushed_late() {
    let mut bench = Bench::default();
    let ids: Vec<String> = (0..3_000).map(|n| n.to_string()).collect();
    for (n, text) in ids.iter().enumerate() {
        bench.now = if n < 2_900 { 0 } else { 2_000 };
        bench.submit(NewJob { at_ms: Some(1_000), ..job(text) });
    }
    assert_eq!([bench.pop_ids(1_000), bench.pop_ids(1_000), bench.pop_ids(1_000)].concat(), ids);
}

#[test]
fn an_ack_can_be_repeated_without_a_dedup_window() {
    let mut bench = Bench::default();
    bench.run(Command::Limit { limits: Limits { dedup_ms: 0, ..Limits::default() } });
    bench.push_all(&["a"]);
    let receipt = bench.pop(1).remove(0).receipt;
    bench.ack(&receipt);
    bench.push_all(&["a"]);
    bench.now = 15_999;
    assert_eq!((bench.ack(&receipt), bench.counts()), (Settled::Done, [1, 0, 0, 0]));
}

#[test]
fn empty_queue_is_evicted_for_a_new_one_at_the_queue_limit() {
    let mut bench = Bench::default();
    let push = || Command::push(vec![job("a")]);
    (1..QUEUES_MAX).for_each(|n| drop(bench.run_on(&n.to_string(), push())));
    bench.run(push());
    let receipt = bench.pop(1).remove(0).receipt;
    bench.ack(&receipt);
    assert!(matches!(bench.run_on("new", push()), Outcome::LimitReached(_)), "it knows an id");
    bench.now = 120_000;
    assert_eq!(bench.run_on("new", push()), Outcome::Pushed(vec![Pushed::Created]));
    assert_eq!(bench.machine.jobs(), QUEUES_MAX);
}

#[test]
fn snapshots_and_backups_preserve_job_options_and_settings() {
    let mut bench = Bench::default();
    bench.configure(Settings {
        max_per_group: 1,
        retention_ms: Some(9_000),
        ..Settings::default()
    });
    let group = Some(name("g"));
    for text in ["a", "b", "c", "b"] {
        bench.submit(NewJob { group: group.clone(), if_exists: IfExists::Again, ..job(text) });
    }
    bench.submit(NewJob { at_ms: Some(50_000), ..job("later") });
    let receipt = bench.pop(1).remove(0).receipt;
    bench.ack(&receipt);
    let receipt = bench.pop(1).remove(0).receipt;
    bench.settle(Command::Progress { receipt, text: "half".to_owned() });
    let bytes = postcard::to_stdvec(&bench.machine.frozen()).unwrap();
    let read = || postcard::from_bytes(&bytes).unwrap();
    assert_eq!(QueueMachine::restore(read()).unwrap(), bench.machine);

    let mut other = Bench::default();
    other.now = 700_000;
    other.run(Command::SetClock { offset_ms: -700_000 });
    other.machine = other.machine.restore_backup(read(), 0).unwrap();
    for text in ["a", "b", "c", "later"] {
        assert_eq!(other.lookup(text), bench.lookup(text));
    }
}
