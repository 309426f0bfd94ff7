//! Benchmark of queues: cycles of push, pop and ack on a queue that all clients share.

use std::time::Duration;

use dsync::api::{POP_WAIT_MAX_MS, QueueReply, QueueRequest};
use dsync::{CallOptions, Client};
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Backoff, Command, DEFAULT_LEASE_MS, JobId, NewJob, Outcome, Pushed, Receipt, Settled,
};
use dsync_core::{Code, Fault};
use futures::StreamExt as _;

use crate::ctx::random_id;
use crate::error::{Failure, Result};
use crate::output::human;
use crate::signals::Signals;

use super::args::BenchQueue;
use super::counters::Report;
use super::workers::Workers;
use super::{CLEANUP_TIMEOUT, Ctx, Measured, SETUP_CONCURRENCY, create_connections};

/// How long a pop waits for a job if other clients have emptied the queue.
const WAIT: Duration = Duration::from_secs(1);

/// The benchmark parameters, shared by all clients.
struct Plan {
    queue: Name,
    /// The additional queues, if `--queues` is greater than 1.
    others: Vec<Name>,
    consumer: Name,
    payload: Vec<u8>,
    batch: u32,
    timeout: Duration,
}

/// Runs the queue benchmark. One operation is the push, pop and ack of a job.
pub(super) async fn run(args: &BenchQueue, ctx: &Ctx) -> Result<Report> {
    let mut signals = Signals::listen_for_termination()?;
    let clients = create_connections(args.run.connections, ctx);
    let first = format!("bench/{:032x}", random_id());
    let others = (1..args.queues).map(|at| Name::parse("queue", &format!("{first}/{at}")));
    let plan = Plan {
        consumer: ctx.settings.owner(None)?,
        payload: vec![b'x'; usize::try_from(args.size).unwrap_or(0)],
        batch: args.batch,
        timeout: ctx.settings.timeout,
        queue: Name::parse("queue", &first)?,
        others: others.collect::<std::result::Result<_, _>>()?,
    };
    check_push_size(&plan)?;
    // The first call finds the node that serves the queue. If there is none, the benchmark fails
    // with that error.
    let Some(first) = clients.first() else { return Err(Failure::usage("no connections")) };
    plan.send_command(first, &plan.queue, Command::Resume).await.map_err(Failure::from)?;

    let measured = Measured::begin(args.run, WAIT + CLEANUP_TIMEOUT);
    let driven = if args.plain {
        let loops = (0..args.clients)
            .zip(clients.iter().cycle())
            .map(|(_, client)| measured.repeat(async || plan.push_pop_and_ack_batch(client).await));
        Ok(measured.drive(loops.collect(), "jobs", ctx, &mut signals).await)
    } else {
        run_with_workers(&plan, &clients, args.clients, &measured, ctx, &mut signals).await
    };
    let interrupted = signals.ended_by();
    clean_up(ctx, &plan, first).await;
    let (left, elapsed) = driven?;
    measured.record_timeouts(left);
    let report = measured.counters.borrow().build_report(
        "queue",
        args.clients,
        args.run.connections,
        elapsed,
    );
    Ok(Report { interrupted, ..report })
}

/// Runs `clients` clients that only push jobs, while separate workers pop and acknowledge them.
async fn run_with_workers(
    plan: &Plan,
    connections: &[Client],
    clients: u32,
    measured: &Measured,
    ctx: &Ctx,
    signals: &mut Signals,
) -> std::result::Result<(usize, Duration), Fault> {
    let used = connections.get(..usize::try_from(clients).unwrap_or(0)).unwrap_or(connections);
    let queue = plan.queue.as_str();
    let owner = plan.consumer.as_str();
    let workers = &Workers::new(used, queue, owner, clients * plan.batch, plan.timeout)?;
    let loops = (0..clients).zip(workers.producers.iter().cycle()).map(|(_, producer)| {
        measured.repeat(async || {
            workers.push_and_await_delivery(producer, &plan.payload, plan.batch).await
        })
    });
    let mut working = std::pin::pin!(workers.run());
    let driven = tokio::select! {
        Err(fault) = &mut working => return Err(fault),
        driven = measured.drive(loops.collect(), "jobs", ctx, signals) => driven,
    };
    workers.stop();
    drop(tokio::time::timeout(CLEANUP_TIMEOUT, working).await);
    Ok(driven)
}

/// Refuses sizes that no node accepts, before the measurement starts.
fn check_push_size(plan: &Plan) -> Result<()> {
    Ok(dsync_core::queue::check(&Command::push(plan.jobs()))?)
}

/// Deletes the queues that the benchmark has used.
async fn clean_up(ctx: &Ctx, plan: &Plan, client: &Client) {
    let delete = |queue| plan.send_command(client, queue, Command::Delete);
    let all = std::iter::once(&plan.queue).chain(&plan.others).map(delete);
    let mut all = futures::stream::iter(all).buffer_unordered(SETUP_CONCURRENCY);
    loop {
        match tokio::time::timeout(2 * CLEANUP_TIMEOUT, all.next()).await {
            Ok(Some(Ok(_))) => {}
            Ok(None) => return,
            Ok(Some(Err(_))) | Err(_) => break,
        }
    }
    let more = if plan.others.is_empty() { "" } else { " and the queues below it" };
    let queue = &plan.queue;
    ctx.out
        .note(&format!("{queue}{more} could not be removed; clean up with `dsctl queue delete`"));
}

impl Plan {
    /// Pushes, pops and acknowledges one batch. Returns the number of acknowledged jobs, which can
    /// differ from the number of pushed ones, because the clients share the queue.
    async fn push_pop_and_ack_batch(&self, client: &Client) -> std::result::Result<usize, Fault> {
        let queue = self.others.get(rand::random_range(0..=self.others.len()));
        let queue = queue.unwrap_or(&self.queue);
        match self.send_command(client, queue, Command::push(self.jobs())).await? {
            Outcome::Pushed(all) if all.iter().all(|one| *one == Pushed::Created) => {}
            other => return Err(unexpected_reply_error("push", &other)),
        }
        let mut acked = 0;
        let mut rest = self.batch;
        // The jobs of one batch may not fit into one answer.
        while rest > 0 {
            let receipts = self.pop_receipts(client, queue, rest).await?;
            if receipts.is_empty() {
                break;
            }
            rest -= rest.min(u32::try_from(receipts.len()).unwrap_or(rest));
            match self.send_command(client, queue, Command::ack(receipts)).await? {
                Outcome::Settled(all) if all.iter().all(|one| *one == Settled::Done) => {
                    acked += all.len();
                }
                other => return Err(unexpected_reply_error("ack", &other)),
            }
        }
        Ok(acked)
    }

    async fn pop_receipts(
        &self,
        client: &Client,
        queue: &Name,
        max: u32,
    ) -> std::result::Result<Vec<Receipt>, Fault> {
        let command = Command::Pop {
            request: random_id(),
            max,
            lease_ms: DEFAULT_LEASE_MS,
            ack: false,
            consumer: self.consumer.clone(),
        };
        match self.send_command(client, queue, command).await? {
            Outcome::Popped(popped) => Ok(popped.jobs.into_iter().map(|job| job.receipt).collect()),
            other => Err(unexpected_reply_error("pop", &other)),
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
            ..NewJob::default()
        };
        (0..self.batch).map(job).collect()
    }

    /// Sends a queue command without a request id, and therefore without retries. A lost reply
    /// counts as an error.
    async fn send_command(
        &self,
        client: &Client,
        queue: &Name,
        command: Command,
    ) -> std::result::Result<Outcome, Fault> {
        let wait = if matches!(command, Command::Pop { .. }) { WAIT } else { Duration::ZERO };
        let wait_ms = human::millis(wait).min(POP_WAIT_MAX_MS);
        let queue = queue.clone();
        let request = QueueRequest::Do { queue, command, wait_ms, durability: None };
        let options = CallOptions { timeout: self.timeout + wait, ..CallOptions::default() };
        match client.queue(request, options).await?.result? {
            QueueReply::Outcome { outcome, .. } => Ok(outcome),
            other => Err(unexpected_reply_error("call", &other)),
        }
    }
}

fn unexpected_reply_error(what: &str, said: &impl std::fmt::Debug) -> Fault {
    let said = format!("{said:?}");
    let short: String = said.chars().take(200).collect();
    Fault::new(Code::Conflict, format!("{what}: unexpected answer: {short}"))
}
