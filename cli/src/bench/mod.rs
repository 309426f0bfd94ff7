//! `dsctl bench …`.

pub(crate) mod args;
mod cache;
pub(crate) mod counters;
mod pairs;
mod queue;
mod sessions;
pub(crate) mod view;
mod workers;

use std::cell::RefCell;
use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync::{CallOptions, Client};
use dsync_core::lock::{Command, Outcome, Request, RequestKey, SessionId};
use dsync_core::protocol::name::Name;
use dsync_core::{Code, Fault};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::connect;
use crate::ctx::{Ctx, random_id};
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::{human, progress};
use crate::signals::{Signals, exit_code_for_signal, interrupted_error};

use self::args::{Bench, BenchLock, BenchRun, Slo};
use self::counters::{Counters, Report};

/// The maximum number of concurrent setup or cleanup requests, such as opening or closing sessions.
const SETUP_CONCURRENCY: usize = 256;
/// How long to wait at the end of a benchmark for outstanding replies, or for a session to close.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a subcommand.
pub(super) async fn run(verb: Bench, ctx: &Ctx) -> Result<Exit> {
    let (report, slo) = match verb {
        Bench::Lock(args) => match args.sessions {
            Some(count) => (sessions::run(&args, count, ctx).await?, args.slo),
            None => (pairs::run(&args, ctx).await?, args.slo),
        },
        Bench::Queue(args) => (queue::run(&args, ctx).await?, args.slo),
        Bench::Cache(args) => (cache::run(&args, ctx).await?, args.slo),
    };
    let missed = missed_limits(&slo, &report);
    ctx.out.show(&view::report_view(&report, &missed))?;
    for one in &missed {
        ctx.out.note(&format!("missed: {one}"));
    }
    Ok(match report.interrupted {
        // Exit with the signal's code, because an interrupted run is an incomplete measurement.
        Some(signal) => exit_code_for_signal(signal),
        None if missed.is_empty() => Exit::Done,
        None => Exit::Findings,
    })
}

/// A benchmark run in progress: its time window and its counters.
struct Measured {
    run: BenchRun,
    counters: RefCell<Counters>,
    /// Only operations that end between these two times are counted.
    from: Instant,
    until: Instant,
    /// How long to wait for outstanding replies after `until`.
    grace: Duration,
}

impl Measured {
    /// Starts a run now. Counting begins after the warm-up.
    fn begin(run: BenchRun, grace: Duration) -> Self {
        let from = Instant::now() + run.warmup;
        let until = from + run.duration;
        Self { run, counters: RefCell::new(Counters::new()), from, until, grace }
    }

    /// Runs `operation` in a loop until the time is up. Each call returns the number of operations
    /// that it counts as.
    async fn repeat(&self, mut operation: impl AsyncFnMut() -> std::result::Result<usize, Fault>) {
        loop {
            let begun = Instant::now();
            if begun >= self.until {
                return;
            }
            let result = operation().await;
            let ended = Instant::now();
            match result {
                Ok(count) if ended >= self.from && ended <= self.until => {
                    let mut counters = self.counters.borrow_mut();
                    (0..count).for_each(|_| counters.operation(ended - begun));
                }
                Ok(_) => {}
                Err(fault) => {
                    self.counters.borrow_mut().record_error(&fault);
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        }
    }

    /// Records a timeout error for each client whose last request was not answered in time.
    fn record_timeouts(&self, clients: usize) {
        let mut counters = self.counters.borrow_mut();
        for _ in 0..clients {
            counters.record_error(&Fault::new(Code::Timeout, "no answer when the benchmark ended"));
        }
    }

    /// Runs the clients until all have finished, the time is over, or a signal arrives, and shows
    /// the number of operations as progress. Returns how many clients were still waiting for an
    /// answer at the end, and how long the measurement took.
    async fn drive(
        &self,
        mut loops: FuturesUnordered<impl Future<Output = ()>>,
        what: &str,
        ctx: &Ctx,
        signals: &mut Signals,
    ) -> (usize, Duration) {
        let BenchRun { warmup, duration, .. } = self.run;
        let bar = progress::time_progress_bar(&ctx.out, warmup + duration, "measuring".to_owned());
        let mut tick = tokio::time::interval(Duration::from_millis(200));
        let left = loop {
            tokio::select! {
                done = loops.next() => if done.is_none() { break 0 },
                now = tick.tick() => {
                    let gone = (now + warmup).saturating_duration_since(self.from);
                    bar.set_position(human::millis(gone));
                    let counters = self.counters.borrow();
                    let done = counters.operation_count();
                    let errors = counters.error_count();
                    bar.set_message(format!("{done} {what}, {errors} errors"));
                }
                () = tokio::time::sleep_until(self.until + self.grace) => break loops.len(),
                _ = signals.next_ending() => break 0,
            }
        };
        drop(loops);
        let elapsed = Instant::now().min(self.until).saturating_duration_since(self.from);
        bar.finish_and_clear();
        (left, elapsed)
    }
}

/// Returns a description of each `--slo` limit that the report misses.
fn missed_limits(slo: &[Slo], report: &Report) -> Vec<String> {
    let ms = |limit: Duration| limit.as_secs_f64() * 1e3;
    // Without a successful operation the latency is unknown, and must not pass as low.
    let none = |what: &str| Some(format!("{what} is unknown: no operation succeeded"));
    slo.iter()
        .filter_map(|limit| match *limit {
            Slo::P50(_) if report.operations == 0 => none("p50"),
            Slo::P99(_) if report.operations == 0 => none("p99"),
            Slo::P50(most) => (report.p50_ms > ms(most)).then(|| {
                format!("p50 is {:.3} ms, the limit is {:.3} ms", report.p50_ms, ms(most))
            }),
            Slo::P99(most) => (report.p99_ms > ms(most)).then(|| {
                format!("p99 is {:.3} ms, the limit is {:.3} ms", report.p99_ms, ms(most))
            }),
            Slo::Rate(least) => (report.rate < least)
                .then(|| format!("the rate is {:.1}/s, the minimum is {least:.1}/s", report.rate)),
            Slo::Errors(most) => (report.errors > most)
                .then(|| format!("{} errors, the limit is {most}", report.errors)),
        })
        .collect()
}

/// Creates the connections that the benchmark's clients share.
fn create_connections(connections: u32, ctx: &Ctx) -> Vec<Client> {
    // Each connection starts with a different endpoint, to spread the load over the nodes.
    let endpoints = &ctx.settings.endpoints;
    (0..connections)
        .map(|at| {
            let mut turned = endpoints.clone();
            let by = usize::try_from(at).unwrap_or(0) % turned.len().max(1);
            turned.rotate_left(by);
            connect::fail_fast_client(ctx.net(), &turned, connect::HANDSHAKE_TIMEOUT)
        })
        .collect()
}

/// One client of the measurement: a session on a shared connection.
#[derive(Debug, Clone)]
struct Worker {
    client: Client,
    session: SessionId,
    seq: u64,
    /// Timeout of one call, in addition to the time that it asks the node to wait.
    timeout: Duration,
}

impl Worker {
    /// Opens a session.
    async fn open(
        client: Client,
        ttl: Duration,
        owner: Name,
        timeout: Duration,
    ) -> std::result::Result<Self, Fault> {
        let command = Command::OpenSession {
            ttl_ms: human::millis(ttl),
            owner,
            meta: "dsctl bench".to_owned(),
            ephemeral: false,
        };
        let key = RequestKey::Detached(random_id());
        let request = Request { key, first_outstanding: 0, command };
        match send_lock_request(&client, LockRequest::Do(request), timeout).await? {
            LockReply::Outcome(Outcome::SessionOpened { session, .. }) => {
                Ok(Self { client, session, seq: 0, timeout })
            }
            other => Err(unexpected_reply_error(&other)),
        }
    }

    /// Runs a command with the session's next sequence number.
    async fn send_next_command(&mut self, command: Command) -> std::result::Result<Outcome, Fault> {
        self.seq += 1;
        self.send_command_with_seq(self.seq, command).await
    }

    async fn send_command_with_seq(
        &self,
        seq: u64,
        command: Command,
    ) -> std::result::Result<Outcome, Fault> {
        let key = RequestKey::Session { session: self.session, seq };
        let request = Request { key, first_outstanding: seq, command };
        match send_lock_request(&self.client, LockRequest::Do(request), self.timeout).await? {
            LockReply::Outcome(outcome) => Ok(outcome),
            other => Err(unexpected_reply_error(&other)),
        }
    }

    /// Keeps the session alive.
    async fn keep_alive(&self) -> std::result::Result<(), Fault> {
        let request = LockRequest::KeepAlive { session: self.session };
        match send_lock_request(&self.client, request, self.timeout).await? {
            LockReply::KeptAlive { .. } => Ok(()),
            other => Err(unexpected_reply_error(&other)),
        }
    }

    /// Closes the session, which releases its locks and withdraws its requests.
    async fn close(self) -> bool {
        matches!(
            self.send_command_with_seq(LAST_SEQ, Command::CloseSession).await,
            Ok(Outcome::SessionClosed | Outcome::SessionExpired)
        )
    }
}

/// The sequence number for closing a session. It is larger than that of any benchmark operation.
const LAST_SEQ: u64 = 0xffff_ffff;

/// Sends a lock request without a request id, and therefore without retries. A lost reply counts as
/// an error.
async fn send_lock_request(
    client: &Client,
    request: LockRequest,
    timeout: Duration,
) -> std::result::Result<LockReply, Fault> {
    let options = CallOptions { timeout, ..CallOptions::default() };
    client.lock(request, options).await?.result
}

fn unexpected_reply_error(reply: &LockReply) -> Fault {
    Fault::new(Code::Internal, format!("unexpected reply: {reply:?}"))
}

/// Opens `count` sessions concurrently. After a failure or a signal, closes those that are already
/// open.
async fn open_sessions(
    args: &BenchLock,
    count: u32,
    ctx: &Ctx,
    bar: &indicatif::ProgressBar,
    signals: &mut Signals,
) -> Result<Vec<Worker>> {
    let clients = create_connections(args.run.connections, ctx);
    let owner = ctx.settings.owner(None)?;
    let timeout = ctx.settings.timeout;
    let opening = (0..count).map(|at| {
        let share = usize::try_from(at).unwrap_or(0) % clients.len().max(1);
        let client = clients.get(share).cloned();
        let owner = owner.clone();
        async move {
            let client = client.ok_or_else(|| Fault::new(Code::Internal, "no connection"))?;
            Worker::open(client, args.ttl, owner, timeout).await
        }
    });
    let mut opening = futures::stream::iter(opening).buffer_unordered(SETUP_CONCURRENCY);
    let mut workers = Vec::new();
    let failed = loop {
        let opened = tokio::select! {
            opened = opening.next() => opened,
            signal = signals.next_ending() => break interrupted_error(signal),
        };
        match opened {
            None => return Ok(workers),
            Some(Ok(worker)) => workers.push(worker),
            // The other sessions of this measurement would fail in the same way.
            Some(Err(fault)) => break Failure::from(fault).mark_unsafe_to_retry(),
        }
        bar.inc(1);
    };
    drop(opening);
    bar.finish_and_clear();
    close_sessions(workers, ctx, signals).await;
    Err(failed)
}

/// Closes sessions concurrently. Gives up on a signal or if the cluster stops responding, in which
/// case the remaining sessions end when their leases expire.
async fn close_sessions(workers: Vec<Worker>, ctx: &Ctx, signals: &mut Signals) {
    let mut left = workers.len();
    let mut closing = futures::stream::iter(workers.into_iter().map(Worker::close))
        .buffer_unordered(SETUP_CONCURRENCY);
    let mut until = Instant::now() + CLEANUP_TIMEOUT;
    loop {
        tokio::select! {
            closed = closing.next() => match closed {
                Some(true) => {
                    left -= 1;
                    until = Instant::now() + CLEANUP_TIMEOUT;
                }
                Some(false) => {}
                None => break,
            },
            () = tokio::time::sleep_until(until) => break,
            _ = signals.next_ending() => break,
        }
    }
    if left > 0 {
        ctx.out.note(&format!(
            "{left} sessions could not be closed; they end when their leases expire"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missed_limit_is_named() {
        let report = Report {
            what: "lock",
            clients: 64,
            rate: 900.0,
            p50_ms: 1.0,
            p99_ms: 60.0,
            operations: 900,
            errors: 2,
            ..Report::default()
        };
        let slo = [
            Slo::P50(Duration::from_millis(5)),
            Slo::P99(Duration::from_millis(50)),
            Slo::Rate(1_000.0),
            Slo::Errors(0),
        ];
        insta::assert_snapshot!(missed_limits(&slo, &report).join("\n"), @"
        p99 is 60.000 ms, the limit is 50.000 ms
        the rate is 900.0/s, the minimum is 1000.0/s
        2 errors, the limit is 0
        ");
        assert!(missed_limits(&[], &report).is_empty());
    }

    #[test]
    fn without_an_operation_every_latency_is_missed() {
        let slo = [
            Slo::P50(Duration::from_secs(60)),
            Slo::P99(Duration::from_secs(60)),
            Slo::Rate(0.1),
            Slo::Errors(1_000),
        ];
        let report = Report { errors: 128, ..Report::default() };
        insta::assert_snapshot!(missed_limits(&slo, &report).join("\n"), @"
        p50 is unknown: no operation succeeded
        p99 is unknown: no operation succeeded
        the rate is 0.0/s, the minimum is 0.1/s
        ");
    }
}
