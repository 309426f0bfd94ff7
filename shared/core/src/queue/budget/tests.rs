use super::*;
use crate::compat::format::Format;
use crate::queue::{
    Batch, Command, Footprint, JobId, Limits, NewJob, Outcome, Overflow, Receipt, Request,
    SettingsChange,
};
use crate::raft::LogPosition;

const LIMIT: u64 = 4 << 20;
const BUDGET: Budget = Budget(LIMIT);
/// The size of a Django task with one integer.
const TASK_BYTES: usize = 120;

fn name(text: &str) -> Name {
    Name::parse("queue", text).unwrap()
}

/// A queue machine, with the memory checks and trimming that a leader runs around each command.
#[derive(Default)]
struct Leader {
    machine: QueueMachine,
    pushed: u128,
    needs_deletions: bool,
}

impl Leader {
    fn apply(&mut self, queue: Name, command: Command) -> Outcome {
        let at = LogPosition { index: self.machine.index() + 1, term: 1, t_ms: 0 };
        let requests = vec![Request { queue, command }];
        self.machine.apply(at, &Batch { requests }).outcomes.pop().unwrap()
    }

    fn run(&mut self, queue: &str, mut command: Command) -> Outcome {
        if !BUDGET.can_store_full_errors(&self.machine, &name(queue)) {
            command = command.with_error_class_only().unwrap_or(command);
        }
        let outcome = self.apply(name(queue), command);
        for (queue, trim) in BUDGET.plan(&self.machine, std::mem::take(&mut self.needs_deletions)) {
            self.apply(queue, Command::Trim(trim));
        }
        outcome
    }

    fn push(&mut self, queue: &str, is_follow_up: bool) -> bool {
        let is_admitted = BUDGET.can_accept_push(&self.machine, &name(queue), is_follow_up, 0);
        if is_admitted {
            self.pushed += 1;
            self.needs_deletions =
                BUDGET.needs_deletions(&self.machine, &name(queue), is_follow_up);
            let id = JobId::random(self.pushed);
            let payload = vec![7; TASK_BYTES];
            self.run(queue, Command::push(vec![NewJob { id, payload, ..NewJob::numbered(0) }]));
        }
        is_admitted
    }

    fn push_until_refused(&mut self, queue: &str, is_follow_up: bool) -> u64 {
        (0..100_000).find(|_| !self.push(queue, is_follow_up)).expect("a refusal")
    }

    /// Delivers each ready job, and ends its lease with the commands that `end` returns.
    fn deliver_all(&mut self, queue: &str, end: impl Fn(Receipt) -> Vec<Command>) {
        loop {
            let request = self.machine.index().into();
            let consumer = name("worker-1@example.org");
            let pop = Command::Pop { request, max: 100, lease_ms: 1_000, ack: false, consumer };
            let Outcome::Popped(popped) = self.run(queue, pop) else { panic!("not a pop") };
            if popped.jobs.is_empty() {
                return;
            }
            for command in popped.jobs.into_iter().flat_map(|job| end(job.receipt)) {
                self.run(queue, command);
            }
        }
    }

    fn memory(&self, queue: &str) -> QueueMemory {
        self.machine.queue(&name(queue)).unwrap().memory()
    }
}

fn reject(receipt: Receipt, error: String) -> Vec<Command> {
    vec![Command::Reject { receipts: vec![receipt], error }]
}

#[test]
fn failure_reserve_reduces_capacity_for_small_jobs_by_under_a_tenth() {
    const WITHOUT_RESERVE: u64 = 416;
    let count = Leader::default().push_until_refused("tasks", false);
    assert!(count > LIMIT / WITHOUT_RESERVE * 9 / 10, "{count}");
}

#[test]
fn identical_errors_are_stored_once_before_and_after_a_snapshot() {
    let mut leader = Leader::default();
    leader.push_until_refused("tasks", false);
    let before = leader.memory("tasks").bytes.jobs;
    leader.deliver_all("tasks", |receipt| reject(receipt, "x".repeat(200)));
    let after = leader.memory("tasks").bytes;
    assert!(after.errors == 0 && after.dead_letters < before + 1_000, "{before}, {after:?}");

    let bytes = postcard::to_allocvec(&leader.machine.frozen()).unwrap();
    let read = QueueMachine::restore(postcard::from_bytes(&bytes).unwrap()).unwrap();
    assert_eq!(read.memory(), leader.machine.memory());
    for machine in [&leader.machine, &read] {
        let jobs = machine.queue(&name("tasks")).unwrap().jobs.values();
        let copies = jobs.map(|job| std::sync::Arc::as_ptr(&job.rare.errors[0]));
        assert_eq!(copies.collect::<std::collections::BTreeSet<_>>().len(), 1);
    }
}

#[test]
fn distinct_errors_use_bounded_memory_and_leave_room_for_other_queues() {
    for format in [Format(5), Format::LATEST] {
        let mut leader = Leader::default();
        leader.machine.set_format(format);
        leader.push_until_refused("tasks", false);
        leader.deliver_all("tasks", |receipt| {
            let error = format!("KeyError: {}{}", receipt.id, "x".repeat(900));
            reject(receipt, error)
        });
        let used = leader.machine.memory();
        assert!(!BUDGET.is_far_over_limit(used), "{used}");
        assert!(BUDGET.can_store_full_errors(&leader.machine, &name("other")));
        assert!(leader.push_until_refused("other", false) > 400);
    }
}

#[test]
fn the_progress_of_failed_jobs_is_trimmed() {
    let mut leader = Leader::default();
    leader.push_until_refused("tasks", false);
    leader.deliver_all("tasks", |receipt| {
        let progress = Command::Progress { receipt: receipt.clone(), text: "half".to_owned() };
        [vec![progress], reject(receipt, String::new())].concat()
    });
    let used = leader.machine.memory();
    assert!(used < LIMIT + LIMIT / 8, "{used}");
}

#[test]
fn follow_up_pushes_and_other_queues_have_separate_memory_reserves() {
    let mut leader = Leader::default();
    leader.push_until_refused("first", false);
    let mut fanned_out = Leader { machine: leader.machine.clone(), ..leader };
    let mut flooded = leader;
    assert!(fanned_out.push_until_refused("first", true) > 1_000);
    assert!(fanned_out.push_until_refused("other", false) > 400);
    for other in ["b", "c", "d"] {
        flooded.push_until_refused(other, false);
    }
    assert!(flooded.push_until_refused("first", true) > 400);
}

#[test]
fn small_queue_keeps_its_dead_letters_when_another_queue_fills_memory() {
    let mut leader = Leader::default();
    let change = SettingsChange { deletes_dead_letters: Some(true), ..SettingsChange::default() };
    leader.run("small", Command::Adjust(Box::new(change)));
    (0..100).for_each(|_| assert!(leader.push("small", false)));
    leader.deliver_all("small", |receipt| reject(receipt, String::new()));
    leader.push_until_refused("large", false);
    assert_eq!(leader.memory("small").deletable_count, 100);
}

#[test]
fn dead_letters_are_deleted_only_for_a_push_that_needs_their_room() {
    let mut leader = Leader::default();
    let change = SettingsChange { deletes_dead_letters: Some(true), ..SettingsChange::default() };
    leader.run("tasks", Command::Adjust(Box::new(change)));
    leader.push_until_refused("tasks", false);
    leader.deliver_all("tasks", |receipt| {
        let error = format!("KeyError: {}", receipt.id);
        reject(receipt, error)
    });
    assert!(leader.push("other", false));
    assert_eq!(leader.memory("tasks").deleted_for_memory, 0);
    assert!(leader.push("tasks", false));
    assert!(leader.memory("tasks").deleted_for_memory > 0);
}

#[test]
fn job_progress_counts_as_trimmable_only_after_format_5() {
    let mut leader = Leader::default();
    leader.machine.set_format(Format(5));
    assert!(leader.push("tasks", false));
    leader.deliver_all("tasks", |receipt| {
        let progress = Command::Progress { receipt: receipt.clone(), text: "half".to_owned() };
        [vec![progress], reject(receipt, String::new())].concat()
    });
    assert_eq!(leader.machine.trimmable_memory(), 0);
    leader.machine.set_format(Format::LATEST);
    assert!(leader.machine.trimmable_memory() > 0);
}

#[test]
fn dropped_jobs_are_deleted_only_once_the_format_allows_it() {
    let mut leader = Leader::default();
    leader.machine.set_format(Format(5));
    let limits = Limits { max_jobs: 10, overflow: Overflow::DropOldest, ..Limits::default() };
    leader.run("latest", Command::Limit { limits });
    leader.push_until_refused("latest", false);
    assert_eq!(leader.memory("latest").deleted_for_memory, 0);
    leader.machine.set_format(Format::LATEST);
    assert!((0..2_000).all(|_| leader.push("latest", false)));
    let memory = leader.memory("latest");
    assert!((2_000..2_500).contains(&memory.deleted_for_memory), "{memory:?}");
}

#[test]
fn the_largest_history_is_trimmed_and_only_when_memory_is_short() {
    let queue = |text, results: u64| {
        let bytes = Footprint { results, ..Footprint::default() };
        (name(text), QueueMemory { bytes, result_count: results / 10, ..QueueMemory::default() })
    };
    let queues = [queue("busy", 5_000), queue("quiet", 100)];
    let plan = |used| Budget(6_400).plan_trim(used, &queues);
    let trim_busy = |keep| [(queues[0].0.clone(), Trim::Results { count: 500 - keep, keep })];
    assert_eq!(plan(5_440), []);
    assert_eq!(plan(5_540), trim_busy(480));
    assert_eq!(plan(20_000), trim_busy(20), "recent results stay beside a full backlog");
}
