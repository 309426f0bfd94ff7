//! Tests of group limits: how many jobs of a group run concurrently, and in which order.

use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::api::queue::{Command, Delivery, JobChange, NewJob, Settings, State};
use crate::support::bench::{Bench, job, name};

fn bench_with_group_limit(max_per_group: u32) -> Bench {
    let mut bench = Bench::default();
    bench.configure(Settings { max_per_group, ..Settings::default() });
    bench
}

/// Pushes a job whose group is the first letter of its id.
fn push(bench: &mut Bench, text: &str, priority: u8) {
    let group = text.get(..1).map(name);
    bench.submit(NewJob { priority, group, ..job(text) });
}

/// Pops and acknowledges all jobs one at a time, and returns their ids in delivery order.
fn drain_ids(bench: &mut Bench) -> Vec<String> {
    let next = || {
        let receipt = bench.pop(1).pop()?.receipt;
        bench.ack(&receipt);
        Some(receipt.id.to_string())
    };
    std::iter::from_fn(next).collect()
}

#[test]
fn group_runs_in_push_order_with_limit_1_and_by_priority_otherwise() {
    for (limit, order) in [(1, ["a1", "a2", "a3", "a4"]), (2, ["a4", "a2", "a1", "a3"])] {
        let mut bench = bench_with_group_limit(limit);
        for (text, priority) in [("a1", 0), ("a2", 5), ("a3", 0), ("a4", 9)] {
            push(&mut bench, text, priority);
        }
        assert_eq!(drain_ids(&mut bench), order);
    }
}

#[test]
fn job_that_gets_a_group_slot_is_queued_behind_ready_jobs() {
    let mut bench = bench_with_group_limit(1);
    for text in ["a1", "a2", "b1", "c1"] {
        push(&mut bench, text, 0);
    }
    assert_eq!(drain_ids(&mut bench), ["a1", "b1", "c1", "a2"]);
}

#[test]
fn retrying_job_keeps_its_group_slot_and_dead_or_cancelled_job_frees_it() {
    let mut bench = bench_with_group_limit(1);
    for text in ["a1", "a2", "a3"] {
        push(&mut bench, text, 0);
    }
    let receipt = bench.pop(9).remove(0).receipt;
    bench.nack(&receipt, Some(5_000));
    assert_eq!(bench.pop(9), []);
    bench.now = 5_000;
    let receipts = vec![bench.pop(9).remove(0).receipt];
    assert_eq!(receipts[0].id.as_str(), "a1");
    bench.settle(Command::Reject { receipts, error: String::new() });
    assert!(!bench.change("a3", JobChange::Reschedule { delay_ms: 0, at_ms: None }));
    assert!(bench.change("a2", JobChange::Cancel));
    assert_eq!(bench.pop_ids(9), ["a3"]);
}

#[test]
fn large_blocked_group_does_not_delay_other_groups() {
    let mut bench = bench_with_group_limit(2);
    (0..20_000).for_each(|n| push(&mut bench, &format!("a{n}"), 9));
    push(&mut bench, "b", 0);
    assert_eq!(bench.peek(State::Ready).len(), 3);
    assert_eq!(bench.pop_ids(1_000), ["a0", "a1", "b"]);
}

#[test]
fn new_group_limit_applies_to_existing_jobs() {
    let mut bench = bench_with_group_limit(0);
    for (text, priority) in [("a1", 0), ("a2", 9), ("a3", 0)] {
        push(&mut bench, text, priority);
    }
    bench.configure(Settings { max_per_group: 1, ..Settings::default() });
    push(&mut bench, "a4", 9);
    let first = bench.pop(9);
    assert_eq!(first.iter().map(|job| job.receipt.id.as_str()).collect::<Vec<_>>(), ["a1"]);
    bench.ack(&first[0].receipt);
    assert_eq!(drain_ids(&mut bench), ["a2", "a3", "a4"]);
}

#[test]
fn a_limit_that_is_raised_or_removed_lets_waiting_jobs_run() {
    let mut bench = bench_with_group_limit(1);
    for group in ('a'..='z').chain('A'..='Z') {
        (1..=4).for_each(|n| push(&mut bench, &format!("{group}{n}"), 0));
    }
    let mut taken = |max_per_group| {
        bench.configure(Settings { max_per_group, ..Settings::default() });
        (0..5).map(|_| bench.pop(1_000).len()).sum::<usize>()
    };
    assert_eq!([taken(1), taken(3), taken(0)], [52, 104, 52]);
}

/// Nacks, releases, rejects, cancels or acknowledges a delivered job, depending on `how`.
fn settle(bench: &mut Bench, job: &Delivery, how: u8) {
    let receipts = vec![job.receipt.clone()];
    let command = match how {
        0 => Command::Nack { receipts, delay_ms: Some(300), error: String::new() },
        1 => Command::Release { receipts },
        2 => Command::Reject { receipts, error: String::new() },
        3 => Command::ChangeJob { id: job.receipt.id.clone(), change: JobChange::Cancel },
        _ => Command::ack(receipts),
    };
    bench.run(command);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_group_exceeds_its_limit_or_is_stuck(
        limit in 1..4_u32,
        acts in prop::collection::vec((0..4_u8, 0..6_u8, 0..3_usize), 1..120),
    ) {
        let mut bench = bench_with_group_limit(limit);
        let mut held = Vec::new();
        let mut last = BTreeMap::new();
        for (serial, (act, how, which)) in acts.into_iter().enumerate() {
            match act {
                0 => push(&mut bench, &format!("{}{serial:03}", ["a", "b", "c"][which]), how),
                1 => for job in bench.pop(u32::from(how) + 1) {
                    let id = job.receipt.id.to_string();
                    let before = last.insert(id.as_bytes()[0], id.clone());
                    prop_assert!(limit > 1 || before <= Some(id), "after {:?}", before);
                    held.push(job);
                },
                2 if which < held.len() => settle(&mut bench, &held.remove(which), how),
                _ => bench.now += u64::from(how) * 1_000,
            }
            let leased = bench.peek(State::Leased);
            for group in ["a", "b", "c"] {
                let running = leased.iter().filter(|job| job.id.as_str().starts_with(group));
                prop_assert!(running.count() <= limit as usize);
            }
        }
        bench.now += 60_000;
        drain_ids(&mut bench);
        prop_assert_eq!(&bench.counts()[..3], [0; 3]);
        prop_assert_eq!(bench.audit(), [""; 0]);
    }
}
