//! Fills a queue up to the memory budget and drains it, while nodes fail.

use std::collections::BTreeSet;
use std::time::Duration;

use dsync::Client;
use dsync_core::Code;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, JobId, NewJob, Outcome, Pushed};
use dsync_harness::jobs::test_client::{job, receipts};
use dsync_harness::jobs::{command, stats};
use tokio::time::{Instant, sleep};

/// The memory budget. On a node with all roles, it leaves 10 MiB for jobs.
pub(super) const BUDGET: &str = "MAX_MEMORY_BYTES=64MiB";
const JOB_BYTES: usize = 100_000;
/// Twice the number of jobs that fit in the budget.
const JOBS_MAX: usize = 200;
const CALL_TIMEOUT: Duration = Duration::from_secs(8);
const PAUSE: Duration = Duration::from_millis(50);

/// Pushes jobs until one is refused, then checks that every accepted job is delivered. Returns the
/// number of accepted jobs.
pub(super) async fn fill_and_drain(client: Client, round: u64) -> usize {
    let queue = Name::parse("queue", "backlog").unwrap();
    let accepted = fill(&client, &queue, round).await;
    // Keep the nodes full for a while, so that the other clients and the next fault see that state.
    sleep(Duration::from_secs(8)).await;
    let delivered = drain(&client, &queue).await;
    assert!(accepted.is_subset(&delivered), "lost: {:?}", accepted.difference(&delivered));
    assert!(!accepted.is_empty(), "the memory of the last backlog was not freed");
    accepted.len()
}

async fn fill(client: &Client, queue: &Name, round: u64) -> BTreeSet<JobId> {
    let mut accepted = BTreeSet::new();
    loop {
        assert!(accepted.len() < JOBS_MAX, "the budget does not hold");
        let new = job(&format!("{round}-{}", accepted.len()), vec![7; JOB_BYTES]);
        let id = new.id.clone();
        let jobs = vec![NewJob { max_attempts: 0, ..new }];
        match command(client, queue, Command::push(jobs), CALL_TIMEOUT).await {
            Ok(outcome) => {
                let is_there =
                    |all: &[_]| matches!(all, [Pushed::Created | Pushed::Duplicate { .. }]);
                assert!(matches!(&outcome, Outcome::Pushed(all) if is_there(all)), "{outcome:?}");
                accepted.insert(id);
            }
            Err(fault) if fault.code == Code::LimitReached => return accepted,
            Err(fault) => assert!(fault.retryable, "{fault:?}"),
        }
        sleep(PAUSE).await;
    }
}

async fn drain(client: &Client, queue: &Name) -> BTreeSet<JobId> {
    let mut delivered = BTreeSet::new();
    let end = Instant::now() + Duration::from_secs(120);
    while stats(client, queue).await.is_none_or(|now| now.ready + now.delayed + now.leased > 0) {
        assert!(Instant::now() < end, "the backlog cannot be worked off");
        let request = rand::random();
        let consumer = queue.clone();
        let pop = Command::Pop { request, max: 5, lease_ms: 5_000, ack: false, consumer };
        if let Ok(Outcome::Popped(popped)) = command(client, queue, pop, CALL_TIMEOUT).await {
            delivered.extend(popped.jobs.iter().map(|job| job.receipt.id.clone()));
            // If the ack fails, the jobs are redelivered.
            drop(command(client, queue, Command::ack(receipts(&popped.jobs)), CALL_TIMEOUT).await);
        }
        sleep(PAUSE).await;
    }
    delivered
}
