//! Metrics for jobs, locks and clients. Metrics that require scanning all queues or locks are
//! computed at scrape time.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dsync_core::lock::Applied;
use dsync_core::queue::{QueueMemory, Stats};
use dsync_core::work::{QueueReport, Timing};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use tokio::sync::watch;

/// How long a scrape waits for fresh values before it returns the previous ones.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a consumer counts as active after it was last seen.
const CONSUMER_ACTIVE_MS: u64 = 60_000;

type Labels = Vec<(&'static str, String)>;
type Level = Gauge<u64, AtomicU64>;
type Seconds = Gauge<f64, AtomicU64>;

/// The queue statistics collected for one metrics scrape.
#[derive(Debug, Default)]
pub struct QueueFigures {
    /// The statistics of each listed queue, with its detailed report if that was computed in time.
    pub queues: Vec<(Stats, Option<QueueReport>)>,
    /// The number of queues omitted from `queues`.
    pub unlisted: u64,
}

/// Statistics across all locks, collected for one metrics scrape.
#[derive(Debug, Default, Clone, Copy)]
pub struct LockFigures {
    /// Age of the oldest grant.
    pub oldest_ms: u64,
    /// The number of locks for which the doctor reports a warning.
    pub warnings: u64,
}

/// A histogram of durations, with buckets from 1 ms to about 19 hours.
#[derive(Debug)]
struct Durations(Histogram);

impl Default for Durations {
    fn default() -> Self {
        Self(Histogram::new(exponential_buckets(0.001, 4.0, 14)))
    }
}

/// Handles to the metrics for jobs, locks and clients.
#[derive(Debug, Default)]
pub struct WorkMetrics {
    depth: Family<Labels, Level>,
    memory: Family<Labels, Level>,
    discarded: Family<Labels, Counter>,
    oldest_job: Family<Labels, Seconds>,
    consumers: Family<Labels, Level>,
    warning: Family<Labels, Level>,
    unlisted: Level,
    job_wait: Durations,
    job_run: Durations,
    lock_hold: Durations,
    lock_wait: Durations,
    oldest_holder: Seconds,
    lock_warnings: Level,
    refusals: Family<Labels, Counter>,
    /// Seconds until the certificate expires. A node without a certificate has no series, because 0
    /// would mean "expired".
    certificate: Family<Labels, Gauge>,
    /// Held while series are replaced or encoded, so that a scrape never sees a partial update.
    pub(super) update_lock: parking_lot::Mutex<()>,
    scraped: watch::Sender<()>,
    refreshed: watch::Sender<()>,
}

fn ms_to_seconds(ms: u64) -> f64 {
    Duration::from_millis(ms).as_secs_f64()
}

impl WorkMetrics {
    pub(super) fn register(&self, all: &mut Registry) {
        all.register(
            "refusals",
            "Refused requests and connections of clients",
            self.refusals.clone(),
        );
        let about = "Time until the certificate of the node expires";
        all.register("certificate_left_seconds", about, self.certificate.clone());
        let queue = all.sub_registry_with_prefix("queue");
        queue.register("depth", "Jobs in a queue, by state", self.depth.clone());
        queue.register(
            "memory_bytes",
            "Memory used by a queue, by kind of data",
            self.memory.clone(),
        );
        let about = "Results, errors and dead letters that a queue deleted to free memory";
        queue.register("discarded", about, self.discarded.clone());
        queue.register(
            "oldest_job_seconds",
            "Age of the oldest job that is due",
            self.oldest_job.clone(),
        );
        queue.register("consumers", "Consumers seen in the last minute", self.consumers.clone());
        queue.register("warning", "1 for each doctor warning about a queue", self.warning.clone());
        queue.register(
            "unlisted",
            "Queues whose metrics are omitted or incomplete",
            self.unlisted.clone(),
        );
        queue.register(
            "job_wait_seconds",
            "Time from a push to the first delivery",
            self.job_wait.0.clone(),
        );
        queue.register(
            "job_run_seconds",
            "Time from a delivery to its ack or failure",
            self.job_run.0.clone(),
        );
        let lock = all.sub_registry_with_prefix("lock");
        lock.register("hold_seconds", "Time for which grants were held", self.lock_hold.0.clone());
        lock.register(
            "wait_seconds",
            "Time for which queued requests waited",
            self.lock_wait.0.clone(),
        );
        lock.register(
            "oldest_holder_seconds",
            "Age of the oldest grant",
            self.oldest_holder.clone(),
        );
        lock.register("warnings", "Locks with a doctor warning", self.lock_warnings.clone());
    }

    /// Returns a receiver that is notified when a scrape needs fresh values. The subscriber should
    /// then call [`publish`](Self::publish).
    pub fn subscribe_to_scrapes(&self) -> watch::Receiver<()> {
        self.scraped.subscribe()
    }

    /// Requests fresh values, and waits up to [`REFRESH_TIMEOUT`] for them.
    pub(super) async fn refresh(&self) {
        let mut refreshed = self.refreshed.subscribe();
        if self.scraped.send(()).is_ok() {
            drop(tokio::time::timeout(REFRESH_TIMEOUT, refreshed.changed()).await);
        }
    }

    /// Replaces the queue and lock metrics with fresh values, and wakes any waiting scrapes.
    pub fn publish(&self, queues: &QueueFigures, locks: LockFigures) {
        let _guard = self.update_lock.lock();
        [&self.depth, &self.memory, &self.consumers, &self.warning]
            .into_iter()
            .for_each(Family::clear);
        self.oldest_job.clear();
        self.discarded.clear();
        for (stats, report) in &queues.queues {
            self.publish_queue(report.as_ref().map_or(stats, |it| &it.stats), report.as_ref());
        }
        let unexplained = queues.queues.iter().map(|(_, report)| u64::from(report.is_none()));
        self.unlisted.set(queues.unlisted + unexplained.sum::<u64>());
        self.oldest_holder.set(ms_to_seconds(locks.oldest_ms));
        self.lock_warnings.set(locks.warnings);
        self.refreshed.send_replace(());
    }

    fn publish_queue(&self, stats: &Stats, report: Option<&QueueReport>) {
        let queue = vec![("queue", stats.queue.to_string())];
        let with = |label, value: &str| [queue.clone(), vec![(label, value.to_owned())]].concat();
        let waiting = report.map_or(0, |report| report.waiting_for_group);
        for (state, jobs) in [
            ("ready", stats.ready),
            ("waiting", waiting),
            ("delayed", stats.delayed.saturating_sub(waiting)),
            ("leased", stats.leased),
            ("dead", stats.dead),
        ] {
            self.depth.get_or_create(&with("state", state)).set(jobs);
        }
        let oldest = report.map_or(stats.oldest_ms, |report| report.oldest_ms);
        self.oldest_job.get_or_create(&queue).set(ms_to_seconds(oldest.unwrap_or(0)));
        let Some(report) = report else { return };
        let QueueMemory { bytes, discarded, deleted_for_memory, .. } = report.memory;
        for (kind, size) in [
            ("jobs", bytes.jobs),
            ("dead_letters", bytes.dead_letters),
            ("history", bytes.history()),
            ("other", bytes.other),
        ] {
            self.memory.get_or_create(&with("kind", kind)).set(size);
        }
        for (kind, count) in [
            ("results", discarded.results),
            ("errors", discarded.errors),
            ("dead_letters", deleted_for_memory),
        ] {
            self.discarded.get_or_create(&with("kind", kind)).inc_by(count);
        }
        let present =
            report.consumers.iter().map(|one| u64::from(one.seen_ms_ago < CONSUMER_ACTIVE_MS));
        self.consumers.get_or_create(&queue).set(present.sum());
        for finding in report.findings.iter().filter(|one| one.is_warning) {
            self.warning
                .get_or_create(&with("reason", finding.obstacle.name_and_check_id().0))
                .set(1);
        }
    }

    /// Adds one series to each metric family, because empty families are omitted from the output.
    #[cfg(test)]
    pub(super) fn add_placeholder_series(&self) {
        for family in [&self.depth, &self.memory, &self.consumers, &self.warning] {
            family.get_or_create(&Labels::new()).set(1);
        }
        self.oldest_job.get_or_create(&Labels::new()).set(1.0);
        self.discarded.get_or_create(&Labels::new()).inc();
        self.set_refusal_total("http", "invalid", 1);
        self.set_certificate_expiry(true, 1);
    }

    /// Records how long a job waited or ran.
    pub fn observe_job_timing(&self, time: Timing) {
        match time {
            Timing::Waited(ms) => self.job_wait.0.observe(ms_to_seconds(ms)),
            Timing::Ran(ms) => self.job_run.0.observe(ms_to_seconds(ms)),
        }
    }

    pub(super) fn observe_lock_timings(&self, applied: &Applied) {
        applied.held_ms.iter().for_each(|ms| self.lock_hold.0.observe(ms_to_seconds(*ms)));
        applied.waited_ms.iter().for_each(|ms| self.lock_wait.0.observe(ms_to_seconds(*ms)));
    }

    /// Raises the refusal counter for a protocol and reason to `total`.
    pub fn set_refusal_total(&self, protocol: &str, reason: &str, total: u64) {
        let labels = vec![("protocol", protocol.to_owned()), ("reason", reason.to_owned())];
        let counter = self.refusals.get_or_create(&labels);
        counter.inc_by(total.saturating_sub(counter.get()));
    }

    /// Sets the time until the node's certificate expires. The certificate either comes from the
    /// operator's file, or is derived from the cluster secret and renewed automatically.
    pub fn set_certificate_expiry(&self, is_from_a_file: bool, seconds_left: i64) {
        let source = if is_from_a_file { "file" } else { "secret" };
        self.certificate.get_or_create(&vec![("source", source.to_owned())]).set(seconds_left);
    }
}
