//! Checks that a full cluster recovers without an operator: once outside producers stop, healthy
//! workers empty every queue.
//!
//! Pushes are then accepted again, provided that dead letters may be deleted to make room.
//!
//! This holds however many jobs have failed before, if no queue is paused and each job has at most
//! one follow-up, no larger than itself.

use std::time::Duration;

use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Budget, Command, JobResult, Outcome, Pushed, Query, QueryResult, QueueMemory, SettingsChange,
    Trim,
};
use rand::prelude::*;

use super::store::{InMachine, InRedis, Store};
use crate::jobs::QueueTestClient;
use crate::jobs::test_client::job;

pub(super) const BUDGET: Budget = Budget(4 << 20);

/// A queue store with a memory limit, together with the memory management that a node performs for
/// it.
pub trait Bounded: Store {
    /// Applies the limit, and returns the memory in use.
    fn used(&mut self, budget: Budget) -> u64;

    /// Returns the commands with which a node frees memory.
    fn plan(&self, used: u64, queues: &[(Name, QueueMemory)]) -> Vec<(Name, Trim)> {
        BUDGET.plan_for_refused_push(used, queues)
    }

    /// Whether a node passes this command on to the store.
    fn admits(&self, _queue: &Name, _command: &Command) -> bool {
        true
    }
}

impl Bounded for InMachine {
    fn used(&mut self, _: Budget) -> u64 {
        self.0.memory()
    }

    fn plan(&self, _: u64, _: &[(Name, QueueMemory)]) -> Vec<(Name, Trim)> {
        BUDGET.plan(&self.0, true)
    }

    fn admits(&self, queue: &Name, command: &Command) -> bool {
        !command.spec().needs_disk_space
            || BUDGET.can_accept_push(&self.0, queue, command.is_push_from_running_job(), 0)
    }
}

impl Bounded for InRedis {
    fn used(&mut self, Budget(limit): Budget) -> u64 {
        let mut commands = redis::pipe();
        commands
            .cmd("CONFIG")
            .arg("SET")
            .arg("maxmemory")
            .arg(limit)
            .ignore()
            .cmd("INFO")
            .arg("memory");
        let (info,): (redis::InfoDict,) =
            commands.query(self.0.connection()).expect("Redis answers");
        info.get("used_memory").expect("Redis reports its memory")
    }
}

struct Run<'a> {
    store: &'a mut dyn Bounded,
    queues: Vec<Name>,
    random: StdRng,
    now: u64,
    unfinished: u64,
}

/// Fills an empty store with a random load, and then lets workers empty it.
///
/// # Panics
/// If the promise is broken, or the memory is not bounded.
pub fn check_recovery(store: &mut dyn Bounded, seed: u64) {
    let queues = ["a", "b", "c"].map(|name| Name::parse("queue", name).expect("a name")).to_vec();
    let random = StdRng::seed_from_u64(seed);
    let mut run = Run { store, queues, random, now: 1_700_000_000_000, unfinished: 0 };
    run.trim();
    let largest = run.random.random_range(8_000..60_000);
    let mut refused = 0;
    let failures_in_ten = match seed / 10 % 3 {
        0 => 1,
        1 => 10,
        _ => 5,
    };
    while refused < 100 {
        // The first byte is the length of the chain of follow-ups.
        let payload = vec![run.random.random_range(0..3); run.random.random_range(1..largest)];
        refused += u32::from(!run.push(payload, false));
        if run.random.random_ratio(1, 3) {
            run.work(failures_in_ten);
        }
    }
    // Jobs keep failing for a while after the producers have stopped.
    for _ in 0..run.unfinished * 2 {
        run.work(failures_in_ten);
    }
    for _ in 0..100_000 {
        if run.unfinished > 0 {
            run.work(0);
        }
    }
    assert_eq!(run.unfinished, 0, "seed {seed}: jobs were left or lost");
    let change = SettingsChange { deletes_dead_letters: Some(true), ..SettingsChange::default() };
    for queue in run.queues.clone() {
        run.send(&queue, Command::Adjust(Box::new(change.clone())));
    }
    for _ in 0..8 {
        run.trim();
        assert!(run.push(vec![0; 50_000], false), "seed {seed}: pushes are still refused");
    }
}

impl Run<'_> {
    fn any_queue(&mut self) -> Name {
        self.queues.choose(&mut self.random).expect("a queue").clone()
    }

    fn send(&mut self, queue: &Name, command: Command) -> Option<Outcome> {
        self.now += 10;
        self.store.admits(queue, &command).then_some(())?;
        self.store.run(queue, Some(command.once(queue, self.random.random())), self.now).0
    }

    fn push(&mut self, payload: Vec<u8>, is_follow_up: bool) -> bool {
        let queue = self.any_queue();
        let mut push = Command::push(vec![job(&self.now.to_string(), payload)]);
        if is_follow_up {
            push.mark_push_from_running_job();
        }
        let is_created = self.send(&queue, push) == Some(Outcome::Pushed(vec![Pushed::Created]));
        self.unfinished += u64::from(is_created);
        self.trim();
        is_created
    }

    /// Runs one job.
    fn work(&mut self, failures_in_ten: u32) {
        let pop =
            QueueTestClient::pop_command(self.random.random(), 1, Duration::from_secs(30), false);
        let queue = self.any_queue();
        let Some(Outcome::Popped(mut popped)) = self.send(&queue, pop) else { return };
        let Some(job) = popped.jobs.pop() else { return };
        let settle = if self.random.random_ratio(failures_in_ten, 10) {
            Command::Reject { receipts: vec![job.receipt], error: "é".repeat(500) }
        } else {
            if let Some(left) = job.payload.first().and_then(|chain| chain.checked_sub(1)) {
                assert!(self.push(vec![left; job.payload.len()], true), "a follow-up was refused");
            }
            Command::ack_with_result(
                job.receipt,
                JobResult(vec![7; self.random.random_range(0..60_000)]),
            )
        };
        self.send(&queue, settle);
        self.unfinished -= 1;
        self.trim();
    }

    fn trim(&mut self) {
        let used = free_memory(self.store, &self.queues, self.now);
        assert!(!BUDGET.is_far_over_limit(used), "{used} bytes are in use");
    }
}

/// Frees memory as a node would, and returns how much was in use before.
pub(super) fn free_memory(store: &mut dyn Bounded, queues: &[Name], now: u64) -> u64 {
    let used = store.used(BUDGET);
    let found = store.ask(&[Query::Memory(queues.to_vec())], now).pop();
    let Some(QueryResult::Memory(found)) = found else { panic!("{found:?}") };
    let reserved: u64 = found.iter().map(|it| it.reserved_bytes).sum();
    let queues: Vec<_> = queues.iter().cloned().zip(found).collect();
    for (queue, trim) in store.plan(used + reserved, &queues) {
        store.run(&queue, Some(Command::Trim(trim)), now);
    }
    used
}
