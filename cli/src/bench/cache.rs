//! Benchmark of the cache: reads and writes of keys that all clients share.

use std::time::Duration;

use dsync::cache::{CacheClient, CacheError, Set};
use dsync_core::{Code, Fault};
use futures::stream::FuturesUnordered;

use crate::ctx::random_id;
use crate::error::{Failure, Result};
use crate::output::progress;
use crate::signals::{Signals, interrupted_error};

use super::args::BenchCache;
use super::counters::Report;
use super::{CLEANUP_TIMEOUT, Ctx, Measured, create_connections};

/// The number of keys written per request when the cache is filled before the measurement.
const FILL_BATCH_SIZE: u32 = 1_000;
/// Timeout for deleting the benchmark's keys. It is long because they are deleted one by one, on
/// disk or in Redis.
const DELETE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum bytes of the values of one request or one answer, so that both fit into a frame.
const REQUEST_MAX: u64 = 960 * 1024;
/// Maximum bytes of a key and its framing in a request.
const PER_KEY: u64 = 256;

/// The benchmark parameters, shared by all clients.
struct Plan {
    prefix: String,
    value: Vec<u8>,
    batch: u32,
    keys: u32,
    /// Percentage of requests that read.
    reads: u32,
}

/// Runs the cache benchmark.
pub(super) async fn run(args: &BenchCache, ctx: &Ctx) -> Result<Report> {
    let request = u64::from(args.batch) * (u64::from(args.size) + PER_KEY);
    if request > REQUEST_MAX {
        return Err(Failure::usage(format!(
            "--batch {} with --size {} does not fit into one request",
            args.batch, args.size
        ))
        .hint(
            "use a smaller --batch or --size: a request holds 960 KiB, with 256 extra bytes per \
             key",
        ));
    }
    let mut signals = Signals::listen_for_termination()?;
    let clients: Vec<_> = create_connections(args.run.connections, ctx)
        .iter()
        .map(|client| CacheClient::new(client).timeout(ctx.settings.timeout))
        .collect();
    let Some(first) = clients.first() else { return Err(Failure::usage("no connections")) };
    let plan = Plan {
        prefix: format!("bench/{:032x}/", random_id()),
        value: vec![b'x'; usize::try_from(args.size).unwrap_or(0)],
        batch: args.batch,
        keys: args.keys,
        reads: args.reads,
    };
    // The first call finds out whether the cluster has a cache.
    let found = first.get(&plan.key(0)).await;
    found.map_err(|error| Failure::from(cache_error_to_fault(error)))?;
    let filled = tokio::select! {
        filled = plan.fill(first, ctx) => filled,
        signal = signals.next_ending() => Err(interrupted_error(signal)),
    };
    if let Err(failure) = filled {
        plan.clean_up(first, ctx, &mut signals).await;
        return Err(failure);
    }

    let measured = Measured::begin(args.run, CLEANUP_TIMEOUT);
    let loops: FuturesUnordered<_> = (0..args.clients)
        .zip(clients.iter().cycle())
        .map(|(_, client)| {
            measured.repeat(async || {
                plan.send_random_request(client).await.map_err(cache_error_to_fault)
            })
        })
        .collect();
    let (left, elapsed) = measured.drive(loops, "keys", ctx, &mut signals).await;
    let interrupted = signals.ended_by();
    measured.record_timeouts(left);
    plan.clean_up(first, ctx, &mut signals).await;
    let report = measured.counters.borrow().build_report(
        "cache",
        args.clients,
        args.run.connections,
        elapsed,
    );
    Ok(Report { interrupted, ..report })
}

impl Plan {
    fn key(&self, number: u32) -> String {
        format!("{}{number}", self.prefix)
    }

    /// Sends one request that reads or sets a batch of random keys. Returns the number of keys.
    async fn send_random_request(
        &self,
        client: &CacheClient,
    ) -> std::result::Result<usize, CacheError> {
        let keys: Vec<_> =
            (0..self.batch).map(|_| self.key(rand::random_range(0..self.keys))).collect();
        if rand::random_range(0..100) >= self.reads {
            return self.set(client, keys).await;
        }
        let read = client.get_many(&keys).await?;
        if read.iter().any(|one| one.value.is_none()) {
            return Err(Fault::new(Code::Conflict, "a key that was set is missing").into());
        }
        Ok(read.len())
    }

    async fn set(
        &self,
        client: &CacheClient,
        keys: Vec<String>,
    ) -> std::result::Result<usize, CacheError> {
        let count = keys.len();
        let sets = keys.into_iter().map(|key| (key, Set::new(self.value.as_slice())));
        for ended in client.set_many(sets).await? {
            ended?;
        }
        Ok(count)
    }

    /// Sets every key once.
    async fn fill(&self, client: &CacheClient, ctx: &Ctx) -> Result<()> {
        let bar =
            progress::step_progress_bar(&ctx.out, u64::from(self.keys), "setting keys".to_owned());
        let mut next = 0;
        while next < self.keys {
            let end = next.saturating_add(FILL_BATCH_SIZE).min(self.keys);
            let keys = (next..end).map(|number| self.key(number)).collect();
            let set = self.set(client, keys).await;
            set.map_err(|error| Failure::from(cache_error_to_fault(error)).mark_unsafe_to_retry())?;
            bar.inc(u64::from(end - next));
            next = end;
        }
        bar.finish_and_clear();
        Ok(())
    }

    /// Deletes the benchmark's keys. A signal aborts the cleanup.
    async fn clean_up(&self, client: &CacheClient, ctx: &Ctx, signals: &mut Signals) {
        let client = client.clone().timeout(DELETE_TIMEOUT);
        let deleted = tokio::select! {
            deleted = client.invalidate_prefix(&self.prefix) => deleted.is_ok(),
            _ = signals.next_ending() => false,
        };
        if !deleted {
            ctx.out.note(&format!(
                "the benchmark keys could not be deleted; delete them with \
                 `dsctl cache invalidate --prefix {}`",
                self.prefix
            ));
        }
    }
}

fn cache_error_to_fault(error: CacheError) -> Fault {
    match error {
        CacheError::Unknown { fault, .. }
        | CacheError::Unavailable(fault)
        | CacheError::TooLarge(fault)
        | CacheError::NoRoom(fault)
        | CacheError::Fault(fault) => fault,
        CacheError::Full { .. } => Fault::new(Code::LimitReached, error.to_string()),
        CacheError::Unmet { .. }
        | CacheError::NotANumber { .. }
        | CacheError::Overflow { .. }
        | CacheError::StaleFence { .. }
        | CacheError::Superseded { .. }
        | CacheError::NotTried { .. } => Fault::new(Code::Conflict, error.to_string()),
    }
}
