//! `dsctl bench …`.

use std::time::Duration;

use clap::{Args, Subcommand};

use dsync_ops::parse;

/// Verbs of `bench`.
#[derive(Debug, Subcommand)]
pub(crate) enum Bench {
    /// Measure the lock service
    ///
    /// Each client has its own session, and acquires and releases its own lock in a loop; one
    /// acquire and one release are one operation. --contended: all clients use the same lock, so
    /// that each operation is a hand-off. --sessions N: only keep N sessions alive.
    #[command(
        before_help = "Example:\n  dsctl bench lock --clients 64 --duration 10s --slo p99=50ms,rate=1000"
    )]
    Lock(BenchLock),
    /// Measure the job queue
    ///
    /// Each client pushes jobs into a queue that all clients share, and waits until workers have got
    /// as many, in a loop; push, pop and ack of one job are one operation. Each connection has a
    /// producer and a worker of the Rust library, which gather their requests. --plain: each client
    /// pushes, pops and acknowledges by three calls of its own, and the latency includes the ack.
    /// The queue is used by nothing else, and is deleted at the end.
    #[command(
        before_help = "Example:\n  dsctl bench queue --clients 32 --duration 10s --size 200 --batch 10"
    )]
    Queue(BenchQueue),
    /// Measure the cache
    ///
    /// Each client reads and sets random keys that all clients share, in a loop; one key read or
    /// set is one operation, and with --batch its latency is that of the whole request. The keys
    /// have their own prefix, are all set once at the start, and are deleted at the end.
    #[command(
        before_help = "Example:\n  dsctl bench cache --clients 64 --duration 10s --keys 10000 --reads 95"
    )]
    Cache(BenchCache),
}

/// Arguments of all benchmarks.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct BenchRun {
    /// How long to measure
    #[arg(long, short = 'd', value_name = "DURATION", default_value = "10s", value_parser = parse::positive_duration, allow_hyphen_values = true)]
    pub(crate) duration: Duration,
    /// How long to warm up first
    #[arg(long, value_name = "DURATION", default_value = "500ms", value_parser = parse::duration, allow_hyphen_values = true)]
    pub(crate) warmup: Duration,
    /// Connections that the clients share
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=256), allow_negative_numbers = true)]
    pub(crate) connections: u32,
}

/// Arguments of `bench queue`.
#[derive(Debug, Args)]
pub(crate) struct BenchQueue {
    /// Number of concurrent clients
    #[arg(long, short = 'c', value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=10_000), allow_negative_numbers = true)]
    pub(crate) clients: u32,
    #[command(flatten)]
    pub(crate) run: BenchRun,
    /// Size of each payload in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 200, value_parser = clap::value_parser!(u32).range(0..=524_288), allow_negative_numbers = true)]
    pub(crate) size: u32,
    /// Three calls for each cycle, as a client without the library makes them
    #[arg(long)]
    pub(crate) plain: bool,
    /// With --plain: spread the cycles over this many queues
    #[arg(long, value_name = "N", default_value_t = 1, requires = "plain", value_parser = clap::value_parser!(u32).range(1..=10_000), allow_negative_numbers = true)]
    pub(crate) queues: u32,
    /// Jobs of one cycle
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000), allow_negative_numbers = true)]
    pub(crate) batch: u32,
    /// Limits: maximum p50=, p99= and errors=, minimum rate=; exit code 1 when missed
    #[arg(long, value_name = "LIMIT,…", value_delimiter = ',', value_parser = slo)]
    pub(crate) slo: Vec<Slo>,
}

/// Arguments of `bench cache`.
#[derive(Debug, Args)]
pub(crate) struct BenchCache {
    /// Number of concurrent clients
    #[arg(long, short = 'c', value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000), allow_negative_numbers = true)]
    pub(crate) clients: u32,
    #[command(flatten)]
    pub(crate) run: BenchRun,
    /// Size of each value in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=524_288), allow_negative_numbers = true)]
    pub(crate) size: u32,
    /// Keys per request
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256), allow_negative_numbers = true)]
    pub(crate) batch: u32,
    /// Total number of keys
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000), allow_negative_numbers = true)]
    pub(crate) keys: u32,
    /// Percentage of requests that read; the others set
    #[arg(long, value_name = "PERCENT", default_value_t = 90, value_parser = clap::value_parser!(u32).range(0..=100), allow_negative_numbers = true)]
    pub(crate) reads: u32,
    /// Limits: maximum p50=, p99= and errors=, minimum rate=; exit code 1 when missed
    #[arg(long, value_name = "LIMIT,…", value_delimiter = ',', value_parser = slo)]
    pub(crate) slo: Vec<Slo>,
}

/// Arguments of `bench lock`.
#[derive(Debug, Args)]
pub(crate) struct BenchLock {
    /// Number of concurrent clients
    #[arg(long, short = 'c', value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000), allow_negative_numbers = true)]
    pub(crate) clients: u32,
    #[command(flatten)]
    pub(crate) run: BenchRun,
    /// All clients want the same lock
    #[arg(long, conflicts_with = "sessions")]
    pub(crate) contended: bool,
    /// Only keep this many sessions alive
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000), allow_negative_numbers = true)]
    pub(crate) sessions: Option<u32>,
    /// Lease of the sessions
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse::ttl, allow_hyphen_values = true)]
    pub(crate) ttl: Duration,
    /// Limits: maximum p50=, p99= and errors=, minimum rate=; exit code 1 when missed
    #[arg(long, value_name = "LIMIT,…", value_delimiter = ',', value_parser = slo)]
    pub(crate) slo: Vec<Slo>,
}

/// A service level objective from `--slo`, which the benchmark result must meet.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Slo {
    /// Maximum median.
    P50(Duration),
    /// Maximum 99th percentile.
    P99(Duration),
    /// Minimum operations per second.
    Rate(f64),
    /// Maximum number of errors.
    Errors(u64),
}

fn slo(text: &str) -> Result<Slo, String> {
    let bad = || {
        format!(
            "{text:?} is not a limit; use a value such as p99=50ms, p50=5ms, rate=1000 or errors=0"
        )
    };
    let (what, value) = text.trim().split_once('=').ok_or_else(bad)?;
    match what {
        "p50" => parse::positive_duration(value).map(Slo::P50),
        "p99" => parse::positive_duration(value).map(Slo::P99),
        "rate" => match value.parse::<f64>() {
            Ok(rate) if rate.is_finite() && rate > 0.0 => Ok(Slo::Rate(rate)),
            _ => Err(bad()),
        },
        "errors" => value.parse().map(Slo::Errors).map_err(|_| bad()),
        _ => Err(bad()),
    }
}
