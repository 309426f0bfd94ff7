//! Checks that a push to an empty queue is not refused because another queue is full, has failed as
//! a whole, or has exhausted the memory for the ids of finished jobs.

use std::time::Duration;

use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, Delivery, JobId, JobResult, NewJob, Outcome, Pushed};
use rand::prelude::*;

use super::memory::{BUDGET, Bounded, free_memory};
use crate::jobs::QueueTestClient;
use crate::jobs::test_client::{job, receipts};

/// Small enough that the ids of one dedup window fit beside the memory that Redis itself needs,
/// which is half of the test's budget.
const BATCH: u32 = 100;

struct Run<'a> {
    store: &'a mut dyn Bounded,
    queues: [Name; 3],
    random: StdRng,
    now: u64,
}

/// Fills one queue of an empty store with jobs of `payload_bytes`, and runs jobs through two others.
///
/// # Panics
/// If the promise is broken, or the memory is not bounded.
pub fn check_neighbours(store: &mut dyn Bounded, payload_bytes: usize) {
    let queues = ["full", "busy", "quiet"].map(|name| Name::parse("queue", name).expect("a name"));
    let [full, busy, quiet] = queues.clone();
    let mut run = Run { store, queues, random: StdRng::seed_from_u64(1), now: 1_700_000_000_000 };
    run.store.used(BUDGET);
    while run.push(&full, if payload_bytes < 1_000 { BATCH } else { 1 }, payload_bytes) {}
    // Twice the dedup window, during which the backlog fails.
    for round in 0..48 {
        run.now += 5_000;
        assert!(run.finish_batch(&busy), "an empty queue was refused in round {round}");
        for jobs in run.pop(&full, 4 * BATCH).chunks(100) {
            let (error, delay_ms) = ("ConnectionError: refused".to_owned(), Some(3_600_000));
            run.send(&full, Command::Nack { receipts: receipts(jobs), delay_ms, error });
        }
    }
    assert_eq!(run.pop(&full, 1), [], "the whole backlog has failed");
    assert!((0..1_000).any(|_| !run.finish_batch(&busy)), "remembered ids have no limit");
    assert!(run.push(&quiet, 1, 20), "a busy queue has closed another");
    run.now += 200_000;
    run.pop(&busy, 1);
    // Redis frees large keys in the background.
    let has_recovered = (0..1_000).any(|_| run.finish_batch(&busy));
    assert!(has_recovered, "the queue is still refused after its ids have expired");
}

impl Run<'_> {
    fn send(&mut self, queue: &Name, command: Command) -> Option<Outcome> {
        self.store.admits(queue, &command).then_some(())?;
        self.store.run(queue, Some(command.once(queue, self.random.random())), self.now).0
    }

    /// Pushes jobs with generated and with chosen ids. Returns whether they were accepted.
    fn push(&mut self, queue: &Name, count: u32, bytes: usize) -> bool {
        let jobs = (0..count).map(|number| {
            let chosen = job(&format!("order-{}", self.random.random::<u64>()), vec![7; bytes]);
            let id = JobId::random(self.random.random());
            if number % 2 == 0 { chosen } else { NewJob { id, ..chosen } }
        });
        let push = Command::push(jobs.collect());
        let outcome = self.send(queue, push);
        matches!(outcome, Some(Outcome::Pushed(all)) if all.iter().all(|it| *it == Pushed::Created))
    }

    fn pop(&mut self, queue: &Name, max: u32) -> Vec<Delivery> {
        let lease = Duration::from_secs(30);
        let pop = QueueTestClient::pop_command(self.random.random(), max, lease, false);
        let Some(Outcome::Popped(popped)) = self.send(queue, pop) else { panic!("not a pop") };
        popped.jobs
    }

    /// Runs a batch of small jobs, of which one has a result. Returns whether it was accepted.
    fn finish_batch(&mut self, queue: &Name) -> bool {
        let is_accepted = self.push(queue, BATCH, 20);
        let mut receipts = receipts(&self.pop(queue, BATCH));
        if let Some(receipt) = receipts.pop() {
            self.send(queue, Command::ack_with_result(receipt, JobResult(vec![7; 2_000])));
            self.send(queue, Command::ack(receipts));
        }
        let used = free_memory(self.store, &self.queues, self.now);
        assert!(used < BUDGET.0 + BUDGET.0 * 5 / 8, "{used} bytes are in use");
        is_accepted
    }
}
