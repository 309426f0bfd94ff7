//! Metrics of jobs, locks and clients. Those that need a look at all queues or locks are made when they are asked for.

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

/// How long a scrape waits for new figures. After that it gets the last ones.
const REFRESH: Duration = Duration::from_secs(3);
/// A consumer counts for so long after it was last seen.
const PRESENT_MS: u64 = 60_000;

type Labels = Vec<(&'static str, String)>;
type Level = Gauge<u64, AtomicU64>;
type Seconds = Gauge<f64, AtomicU64>;

/// The queues that the metrics name.
#[derive(Debug, Default)]
pub struct QueueFigures {
    /// Each with its report, if there was time for that.
    pub queues: Vec<(Stats, Option<QueueReport>)>,
    /// Number of the others.
    pub unlisted: u64,
}

/// The figures of all locks.
#[derive(Debug, Default, Clone, Copy)]
pub struct LockFigures {
    /// Age of the oldest grant.
    pub oldest_ms: u64,
    /// Number of locks that the doctor warns of.
    pub warnings: u64,
}

/// Durations from 1 ms to 19 hours.
#[derive(Debug)]
struct Durations(Histogram);

impl Default for Durations {
    fn default() -> Self {
        Self(Histogram::new(exponential_buckets(0.001, 4.0, 14)))
    }
}

/// The handles.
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
    /// No series without a certificate: 0 would mean that it has expired.
    certificate: Family<Labels, Gauge>,
    /// Held while series are replaced, and while they are read.
    pub(super) whole: parking_lot::Mutex<()>,
    scraped: watch::Sender<()>,
    refreshed: watch::Sender<()>,
}

fn seconds(ms: u64) -> f64 {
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
        queue.register("depth", "Jobs of a queue in a state", self.depth.clone());
        queue.register("memory_bytes", "Memory of a queue, by what takes it", self.memory.clone());
        let about =
            "Results, errors and dead letters that a queue deleted to stay within its limits";
        queue.register("discarded", about, self.discarded.clone());
        queue.register(
            "oldest_job_seconds",
            "Age of the oldest job that is due",
            self.oldest_job.clone(),
        );
        queue.register("consumers", "Consumers seen in the last minute", self.consumers.clone());
        queue.register("warning", "1 for what the doctor warns of", self.warning.clone());
        queue.register(
            "unlisted",
            "Queues without series, or with only their counts",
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
        lock.register("warnings", "Locks that the doctor warns of", self.lock_warnings.clone());
    }

    /// Changes whenever new figures are wanted. Answer with [`show`](Self::show).
    pub fn scrapes(&self) -> watch::Receiver<()> {
        self.scraped.subscribe()
    }

    /// Asks for new figures, and waits for them.
    pub(super) async fn refresh(&self) {
        let mut refreshed = self.refreshed.subscribe();
        if self.scraped.send(()).is_ok() {
            drop(tokio::time::timeout(REFRESH, refreshed.changed()).await);
        }
    }

    /// Replaces the figures.
    pub fn show(&self, queues: &QueueFigures, locks: LockFigures) {
        let _whole = self.whole.lock();
        [&self.depth, &self.memory, &self.consumers, &self.warning]
            .into_iter()
            .for_each(Family::clear);
        self.oldest_job.clear();
        self.discarded.clear();
        for (stats, report) in &queues.queues {
            self.show_queue(report.as_ref().map_or(stats, |it| &it.stats), report.as_ref());
        }
        let unexplained = queues.queues.iter().map(|(_, report)| u64::from(report.is_none()));
        self.unlisted.set(queues.unlisted + unexplained.sum::<u64>());
        self.oldest_holder.set(seconds(locks.oldest_ms));
        self.lock_warnings.set(locks.warnings);
        self.refreshed.send_replace(());
    }

    fn show_queue(&self, stats: &Stats, report: Option<&QueueReport>) {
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
        self.oldest_job.get_or_create(&queue).set(seconds(oldest.unwrap_or(0)));
        let Some(report) = report else { return };
        let QueueMemory { bytes, discarded, .. } = report.memory;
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
            ("dead_letters", discarded.dead_letters),
        ] {
            self.discarded.get_or_create(&with("kind", kind)).inc_by(count);
        }
        let present = report.consumers.iter().map(|one| u64::from(one.seen_ms_ago < PRESENT_MS));
        self.consumers.get_or_create(&queue).set(present.sum());
        for finding in report.findings.iter().filter(|one| one.is_warning) {
            self.warning.get_or_create(&with("reason", finding.obstacle.names().0)).set(1);
        }
    }

    /// Gives each family a series, without which it is not on the page.
    #[cfg(test)]
    pub(super) fn fill(&self) {
        for family in [&self.depth, &self.memory, &self.consumers, &self.warning] {
            family.get_or_create(&Labels::new()).set(1);
        }
        self.oldest_job.get_or_create(&Labels::new()).set(1.0);
        self.discarded.get_or_create(&Labels::new()).inc();
        self.refusals(("http", "invalid"), 1);
        self.certificate(true, 1);
    }

    /// Counts a duration of a job.
    pub fn job(&self, time: Timing) {
        match time {
            Timing::Waited(ms) => self.job_wait.0.observe(seconds(ms)),
            Timing::Ran(ms) => self.job_run.0.observe(seconds(ms)),
        }
    }

    pub(super) fn locks(&self, applied: &Applied) {
        applied.held_ms.iter().for_each(|ms| self.lock_hold.0.observe(seconds(*ms)));
        applied.waited_ms.iter().for_each(|ms| self.lock_wait.0.observe(seconds(*ms)));
    }

    /// Sets a total of refusals.
    pub fn refusals(&self, (protocol, reason): (&str, &str), total: u64) {
        let labels = vec![("protocol", protocol.to_owned()), ("reason", reason.to_owned())];
        let counter = self.refusals.get_or_create(&labels);
        counter.inc_by(total.saturating_sub(counter.get()));
    }

    /// Sets what is left of the certificate, which is the operator's or renews itself.
    pub fn certificate(&self, is_from_a_file: bool, seconds_left: i64) {
        let source = if is_from_a_file { "file" } else { "secret" };
        self.certificate.get_or_create(&vec![("source", source.to_owned())]).set(seconds_left);
    }
}
