//! Tests that the work of one log entry is bounded, and that later entries finish the remainder.

use std::ops::Range;

use crate::api::compat::format::Format;
use crate::api::queue::{Batch, Command, NewJob, Outcome, QUEUES_MAX, Request, Settings};
use crate::api::raft::LogPosition;
use crate::support::bench::{Bench, job, name};

/// Applies the commands as one entry.
fn apply(bench: &mut Bench, commands: impl Iterator<Item = (String, Command)>) -> Vec<Outcome> {
    let requests = commands.map(|(queue, command)| Request { queue: name(&queue), command });
    let at = LogPosition { index: bench.machine.index() + 1, term: 1, t_ms: bench.now };
    bench.machine.apply(at, &Batch { requests: requests.collect() }).outcomes
}

fn push_one(queue: &str, id: u64) -> (String, Command) {
    (queue.to_owned(), Command::push(vec![job(&format!("single-{id}"))]))
}

/// Applies an entry with 100 pushes when 30 000 jobs are due. Returns the next deadline after it.
fn deadline_after_one_entry(format: Format) -> (Bench, Option<u64>) {
    let mut bench = Bench::default();
    bench.machine.set_format(format);
    for batch in 0..30 {
        let delayed = |n| NewJob { delay_ms: 5_000, ..job(&format!("{batch}-{n}")) };
        bench.push((0..1_000).map(delayed).collect());
    }
    bench.now = 5_000;
    apply(&mut bench, (0..100).map(|id| push_one("q", id)));
    let deadline = bench.machine.next_deadline();
    (bench, deadline)
}

#[test]
fn many_commands_in_one_entry_do_not_process_all_due_jobs() {
    assert_eq!(deadline_after_one_entry(Format(5)).1, None, "the released rule");

    let (mut bench, deadline) = deadline_after_one_entry(Format::LATEST);
    assert_eq!(deadline, Some(5_000));
    while bench.machine.next_deadline().is_some() {
        bench.tick();
    }
    assert_eq!(bench.stats().ready, 30_100);
}

#[test]
fn removing_a_group_limit_admits_waiting_jobs_in_bounded_batches() {
    const GROUPS: u64 = 300;
    const JOBS: u64 = GROUPS * 101;
    let mut bench = Bench::default();
    bench.configure(Settings { max_per_group: 1, ..Settings::default() });
    for round in 0..JOBS / GROUPS {
        let grouped = |group| NewJob {
            group: Some(name(&format!("g{group}"))),
            ..job(&format!("{group}-{round}"))
        };
        bench.run(Command::push((0..GROUPS).map(grouped).collect()));
    }
    let receipts = bench.pop(1_000).into_iter().map(|delivery| delivery.receipt).collect();
    bench.configure(Settings { max_per_group: 0, ..Settings::default() });
    bench.settle(Command::ack(receipts));
    assert!(bench.stats().ready < JOBS / 2, "{:?}", bench.stats());

    let delivered: usize = (0..100).map(|_| bench.pop(1_000).len()).sum();
    assert_eq!(delivered as u64, JOBS - GROUPS);
    assert_eq!(bench.audit(), Vec::<String>::new());
}

#[test]
fn batching_commands_does_not_change_which_empty_queues_are_evicted() {
    let fill = |range: Range<u64>| range.map(|id| push_one(&format!("q{id}"), id));
    let purge = |id: u64| (format!("q{id}"), Command::Purge);
    let mut full = Bench::default();
    apply(&mut full, fill(0..QUEUES_MAX as u64));
    // Test two cases: fewer spare queues than the entry needs, and more than it has commands.
    for (more_spare, refusals) in [(0..0, 1), (100..120, 0)] {
        let mut together = full.clone();
        for id in [7, 3, 5].into_iter().chain(more_spare.rev()) {
            together.now += 1;
            apply(&mut together, [purge(id)].into_iter());
        }
        together.now += 1;
        // The first push lists the spare queues. One of them is then used, and another becomes
        // spare.
        let commands = fill(20_000..20_001).chain(fill(3..4)).chain([purge(9)]);
        let commands: Vec<_> = commands.chain(fill(20_001..20_004)).collect();
        let mut singly = together.clone();
        let expected: Vec<_> =
            commands.iter().flat_map(|one| apply(&mut singly, [one.clone()].into_iter())).collect();
        let refused = expected.iter().filter(|it| matches!(it, Outcome::LimitReached(_)));
        assert_eq!(refused.count(), refusals);
        assert_eq!(apply(&mut together, commands.into_iter()), expected);
        assert_eq!(together.machine.memory_by_queue(), singly.machine.memory_by_queue());
    }
}
