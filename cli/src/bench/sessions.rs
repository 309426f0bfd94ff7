//! Benchmark of sessions that are only kept alive.

use std::time::Duration;

use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::error::Result;
use crate::output::progress;
use crate::signals::Signals;

use super::args::{BenchLock, BenchRun};
use super::counters::Report;
use super::{CLEANUP_TIMEOUT, Ctx, Measured, Worker, close_sessions, open_sessions};

/// Keeps sessions alive for a while. An operation is one keep-alive.
pub(super) async fn run(args: &BenchLock, count: u32, ctx: &Ctx) -> Result<Report> {
    let mut signals = Signals::listen_for_termination()?;
    let opening =
        progress::step_progress_bar(&ctx.out, u64::from(count), "opening sessions".to_owned());
    let workers = open_sessions(args, count, ctx, &opening, &mut signals).await?;
    opening.finish_and_clear();
    ctx.out.print_verbose(&format!("{count} sessions are open"));

    let run = BenchRun { warmup: Duration::ZERO, ..args.run };
    let measured = Measured::begin(run, CLEANUP_TIMEOUT);
    let period = args.ttl / 3;
    let loops = FuturesUnordered::new();
    for (at, worker) in workers.iter().cloned().enumerate() {
        // Spread the keep-alives evenly over the period, as independent clients would.
        let share = u32::try_from(at).unwrap_or(0);
        let first = measured.from + period.mul_f64(f64::from(share) / f64::from(count.max(1)));
        loops.push(keep_session_alive(worker, first, period, &measured));
    }
    let (left, elapsed) = measured.drive(loops, "keep-alives", ctx, &mut signals).await;
    let interrupted = signals.ended_by();
    measured.record_timeouts(left);
    close_sessions(workers, ctx, &mut signals).await;
    let report =
        measured.counters.borrow().build_report("sessions", count, args.run.connections, elapsed);
    Ok(Report { interrupted, ..report })
}

/// Sends one keep-alive per period for a session, until the benchmark ends.
async fn keep_session_alive(worker: Worker, first: Instant, period: Duration, measured: &Measured) {
    let mut next = first;
    loop {
        tokio::time::sleep_until(next.min(measured.until)).await;
        if Instant::now() >= measured.until {
            return;
        }
        let sent = Instant::now();
        let result = worker.keep_alive().await;
        match result {
            Ok(()) => measured.counters.borrow_mut().operation(sent.elapsed()),
            Err(fault) => measured.counters.borrow_mut().record_error(&fault),
        }
        next += period;
    }
}
