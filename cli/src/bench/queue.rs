//! Benchmark of queues: cycles of push, pop and ack on a queue that all clients share.

use std::time::Duration;

use dsync::api::{POP_WAIT_MAX_MS, QueueReply, QueueRequest};
use dsync::{CallOptions, Client};
use dsync_core::name::Name;
use dsync_core::queue::{
    Backoff, Command, DEFAULT_LEASE_MS, JobId, NewJob, Outcome, Pushed, Receipt, Settled,
};
use dsync_core::{Code, Fault};
use futures::stream::FuturesUnordered;

use crate::ctx::random_id;
use crate::error::{Failure, Result};
use crate::output::human;
use crate::signals::Signals;

use super::args::BenchQueue;
use super::counters::Report;
use super::{CLEANUP_TIMEOUT, Ctx, Measured, spread};

/// Maximum wait for a job when other clients were faster.
const WAIT: Duration = Duration::from_secs(1);

/// What all clients share.
struct Plan {
    queue: Name,
    consumer: Name,
    payload: Vec<u8>,
    batch: u32,
    timeout: Duration,
}

/// Measures cycles.
pub(super) async fn run(args: &BenchQueue, ctx: &Ctx) -> Result<Report> {
    let mut signals = Signals::ending()?;
    let clients = spread(args.run.connections, ctx);
    let queue = Name::parse("queue", &format!("bench/{:032x}", random_id()))?;
    let plan = Plan {
        consumer: ctx.settings.owner(None)?,
        payload: vec![b'x'; usize::try_from(args.size).unwrap_or(0)],
        batch: args.batch,
        timeout: ctx.settings.timeout,
        queue,
    };
    check(&plan)?;
    // The first call finds the node in charge. If there is none, its error is the result.
    let Some(first) = clients.first() else { return Err(Failure::usage("no connections")) };
    plan.change(first, Command::Resume).await.map_err(Failure::from)?;

    let measured = Measured::begin(args.run, WAIT + CLEANUP_TIMEOUT);
    let loops: FuturesUnordered<_> = (0..args.clients)
        .zip(clients.iter().cycle())
        .map(|(_, client)| measured.repeat(async || plan.cycle(client).await))
        .collect();
    let (left, elapsed) = measured.drive(loops, "jobs", ctx, &mut signals).await;
    let interrupted = signals.ended_by();
    measured.give_up(left);
    clean_up(ctx, &plan, first).await;
    let report =
        measured.counters.borrow().report("queue", args.clients, args.run.connections, elapsed);
    Ok(Report { interrupted, ..report })
}

/// Refuses sizes that no node accepts, before the measurement starts.
fn check(plan: &Plan) -> Result<()> {
    Ok(dsync_core::queue::check(&Command::Push { jobs: plan.jobs() })?)
}

/// Deletes the queue.
async fn clean_up(ctx: &Ctx, plan: &Plan, client: &Client) {
    let purged =
        tokio::time::timeout(2 * CLEANUP_TIMEOUT, plan.change(client, Command::Delete)).await;
    if !matches!(purged, Ok(Ok(_))) {
        ctx.out.note(&format!("{} could not be removed; `dsctl queue delete` does it", plan.queue));
    }
}

impl Plan {
    /// Pushes, pops and acknowledges one batch. Returns the number of acknowledged jobs, which can
    /// differ from the number of pushed ones, because the clients share the queue.
    async fn cycle(&self, client: &Client) -> std::result::Result<usize, Fault> {
        match self.change(client, Command::Push { jobs: self.jobs() }).await? {
            Outcome::Pushed(all) if all.iter().all(|one| *one == Pushed::Created) => {}
            other => return Err(unlike("push", &other)),
        }
        let mut acked = 0;
        let mut rest = self.batch;
        // The jobs of one batch may not fit into one answer.
        while rest > 0 {
            let receipts = self.take(client, rest).await?;
            if receipts.is_empty() {
                break;
            }
            rest -= rest.min(u32::try_from(receipts.len()).unwrap_or(rest));
            match self.change(client, Command::Ack { receipts }).await? {
                Outcome::Settled(all) if all.iter().all(|one| *one == Settled::Done) => {
                    acked += all.len();
                }
                other => return Err(unlike("ack", &other)),
            }
        }
        Ok(acked)
    }

    async fn take(&self, client: &Client, max: u32) -> std::result::Result<Vec<Receipt>, Fault> {
        let command = Command::Pop {
            request: random_id(),
            max,
            lease_ms: DEFAULT_LEASE_MS,
            ack: false,
            consumer: self.consumer.clone(),
        };
        match self.change(client, command).await? {
            Outcome::Popped(popped) => Ok(popped.jobs.into_iter().map(|job| job.receipt).collect()),
            other => Err(unlike("pop", &other)),
        }
    }

    fn jobs(&self) -> Vec<NewJob> {
        let job = |_| NewJob {
            id: JobId::random(rand::random()),
            payload: self.payload.clone(),
            priority: 0,
            delay_ms: 0,
            max_attempts: 0,
            backoff: Backoff { base_ms: 0, max_ms: 0 },
            ttl_ms: 0,
            headers: Vec::new(),
        };
        (0..self.batch).map(job).collect()
    }

    /// One call, without a request id and so without retries: a lost answer counts as an error.
    async fn change(
        &self,
        client: &Client,
        command: Command,
    ) -> std::result::Result<Outcome, Fault> {
        let wait = if matches!(command, Command::Pop { .. }) { WAIT } else { Duration::ZERO };
        let wait_ms = human::millis(wait).min(POP_WAIT_MAX_MS);
        let queue = self.queue.clone();
        let request = QueueRequest::Do { queue, command, wait_ms, durability: None };
        let options = CallOptions { timeout: self.timeout + wait, ..CallOptions::default() };
        match client.queue(request, options).await?.result? {
            QueueReply::Outcome { outcome, .. } => Ok(outcome),
            other => Err(unlike("call", &other)),
        }
    }
}

fn unlike(what: &str, said: &impl std::fmt::Debug) -> Fault {
    let said = format!("{said:?}");
    let short: String = said.chars().take(200).collect();
    Fault::new(Code::Conflict, format!("{what}: unexpected answer: {short}"))
}
