//! Benchmark of locks: pairs of acquire and release, with one lock for each client or one for all.

use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync_core::lock::{
    Acquire, Command, Grant, LockSpec, Lookup, Mode, Outcome, RequestKey, Requester,
};
use dsync_core::protocol::name::Name;
use dsync_core::{Code, Fault};
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::error::Result;
use crate::output::{human, progress};
use crate::signals::Signals;

use super::args::BenchLock;
use super::counters::Report;
use super::{
    CLEANUP_TIMEOUT, Ctx, Measured, Worker, close_sessions, open_sessions, send_lock_request,
};

/// Maximum wait of one long poll.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum wait for a contended lock.
const WAIT: Duration = Duration::from_secs(60);

/// The benchmark parameters, shared by all clients.
struct Plan {
    owner: Name,
    ttl: Duration,
    contended: bool,
}

/// Runs the lock benchmark. One operation is an acquire followed by a release.
pub(super) async fn run(args: &BenchLock, ctx: &Ctx) -> Result<Report> {
    let mut signals = Signals::listen_for_termination()?;
    let opening = progress::step_progress_bar(
        &ctx.out,
        u64::from(args.clients),
        "opening sessions".to_owned(),
    );
    let workers = open_sessions(args, args.clients, ctx, &opening, &mut signals).await?;
    opening.finish_and_clear();

    let plan = Plan { owner: ctx.settings.owner(None)?, ttl: args.ttl, contended: args.contended };
    let run_id = rand::random::<u32>();
    let measured = Measured::begin(args.run, CLEANUP_TIMEOUT);
    let loops = FuturesUnordered::new();
    for (at, worker) in workers.iter().cloned().enumerate() {
        let number = if args.contended { 0 } else { at };
        let lock = Name::parse("lock", &format!("bench/{run_id:08x}/{number}"))?;
        loops.push(run_client(worker, lock, &plan, &measured));
    }
    let (left, elapsed) = measured.drive(loops, "pairs", ctx, &mut signals).await;
    let interrupted = signals.ended_by();
    // With a shared lock, clients wait in its queue, and that is not an error.
    measured.record_timeouts(if args.contended { 0 } else { left });
    close_sessions(workers, ctx, &mut signals).await;
    let what = if args.contended { "lock-contended" } else { "lock" };
    let report =
        measured.counters.borrow().build_report(what, args.clients, args.run.connections, elapsed);
    Ok(Report { interrupted, ..report })
}

/// Runs one client, which acquires and releases its lock in a loop and keeps its session alive.
async fn run_client(mut worker: Worker, lock: Name, plan: &Plan, measured: &Measured) {
    let mut renewed = Instant::now();
    let each = async || {
        if renewed.elapsed() > plan.ttl / 3 {
            renewed = Instant::now();
            // A keep-alive does not count as an operation.
            return worker.keep_alive().await.map(|()| 0);
        }
        acquire_and_release(&mut worker, &lock, plan).await.map(|()| 1)
    };
    measured.repeat(each).await;
}

/// Acquires the lock and releases it.
async fn acquire_and_release(
    worker: &mut Worker,
    lock: &Name,
    plan: &Plan,
) -> std::result::Result<(), Fault> {
    let wait = if plan.contended { WAIT } else { Duration::ZERO };
    let wants = vec![LockSpec { lock: lock.clone(), mode: Mode::Exclusive }];
    let plain = Acquire::new(wants, Requester::Owner { owner: plan.owner.clone(), age: 0 });
    let command = Acquire { wait_ms: human::millis(wait), ..plain }.into();
    let outcome = match worker.send_next_command(command).await? {
        Outcome::Queued { .. } => wait_for_outcome(worker, plan).await?,
        outcome => outcome,
    };
    let token = match outcome {
        Outcome::Granted(grants) => grants.first().map(|grant: &Grant| grant.token),
        other => return Err(unexpected_outcome_error("acquire", &other)),
    };
    let command = Command::Release { lock: lock.clone(), token, owner: None, all: true };
    match worker.send_next_command(command).await? {
        Outcome::Released { .. } => Ok(()),
        other => Err(unexpected_outcome_error("release", &other)),
    }
}

/// Waits until a queued request is decided, and keeps the session alive meanwhile.
async fn wait_for_outcome(worker: &Worker, plan: &Plan) -> std::result::Result<Outcome, Fault> {
    let key = RequestKey::Session { session: worker.session, seq: worker.seq };
    let slice = LONG_POLL_TIMEOUT.min(plan.ttl / 3);
    let wait_ms = human::millis(slice);
    loop {
        let request = LockRequest::Await { key, wait_ms };
        match send_lock_request(&worker.client, request, worker.timeout + slice).await? {
            LockReply::Lookup(Lookup::Done(outcome)) => return Ok(outcome),
            LockReply::Lookup(Lookup::Pending { .. }) => worker.keep_alive().await?,
            // The node has not applied the request yet.
            LockReply::Lookup(Lookup::Unknown) => {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            other => return Err(super::unexpected_reply_error(&other)),
        }
    }
}

fn unexpected_outcome_error(what: &str, outcome: &Outcome) -> Fault {
    let fault = crate::lock::refusal::failure_for_outcome(outcome, what).fault;
    Fault::new(Code::Conflict, format!("{what}: {}", fault.message))
}
