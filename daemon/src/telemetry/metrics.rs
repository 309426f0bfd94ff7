//! The metrics of a node, each with a typed handle.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dsync_core::collections::vec_map::VecMap;
use dsync_core::lock::{Applied, EventKind, MAX_HOLD, Outcome as Decided};
use dsync_core::node::Role;
use dsync_core::protocol::spec::RequestKind;
use dsync_core::queue::JobEventCounts;
use prometheus_client::encoding::{EncodeLabelSet, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;

use super::cache::CacheMetrics;
use super::labels::{
    ElectionReason, Expired, HeldBack, JobEvent, Kind, Outcome, Plane, RaftState, ScheduleEvent,
    TurnedAway,
};
use super::process::ProcessMetrics;
use super::work::WorkMetrics;

/// Range of the latency histogram: 50 µs to 50 µs times 2^17, which is 6.5 s.
const BUCKETS: (f64, f64, u16) = (0.000_05, 2.0, 18);

/// A gauge that is never negative.
type Level = Gauge<u64, AtomicU64>;

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByPlane {
    plane: Plane,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByWhy {
    why: TurnedAway,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByHeldBack {
    why: HeldBack,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByKind {
    kind: Kind,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByOutcome {
    kind: Kind,
    outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByState {
    state: RaftState,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByReason {
    reason: ElectionReason,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByExpired {
    what: Expired,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByJobEvent {
    event: JobEvent,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ByScheduleEvent {
    event: ScheduleEvent,
}

/// All metrics of a node.
///
/// # Limits
/// Every label has a fixed set of values, except for queue names, whose number is capped.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    /// The registry for metrics without the `dsync` prefix.
    standard_registry: Registry,
    /// Metrics of the process and its machine.
    pub process: ProcessMetrics,
    connections: Family<ByPlane, Level>,
    requests: Family<ByOutcome, Counter>,
    latency: Family<ByKind, Histogram>,
    raft_state: Family<ByState, Level>,
    elections: Family<ByReason, Counter>,
    expirations: Family<ByExpired, Counter>,
    fsync: Histogram,
    jobs: Family<ByJobEvent, Counter>,
    schedule_times: Family<ByScheduleEvent, Counter>,
    /// Metrics of the cache role.
    pub cache: CacheMetrics,
    /// Metrics of jobs, locks and clients.
    pub work: WorkMetrics,
    turned_away: Family<ByWhy, Counter>,
    held_back: Family<ByHeldBack, Counter>,
    /// Requests denied for lack of rights.
    pub denied_requests: Counter,
    /// Raft: the current term.
    pub raft_term: Level,
    /// Raft: the committed index, as the node knows it.
    pub raft_committed: Level,
    /// Raft: the applied index.
    pub raft_applied: Level,
    /// Raft: the last index at which the state was compared with another member's.
    pub raft_compared: Level,
    /// Raft: members whose state differs from this node's.
    pub raft_differing: Level,
    /// Raft: the number of voters.
    pub raft_voters: Level,
    /// Raft: 1 at a leader that is adding or removing members.
    pub raft_changing: Level,
    /// Raft: how long the current log write has been running, in whole seconds.
    pub raft_pending_write: Level,
    /// Raft: the memory used by the replicated data, in bytes.
    pub raft_memory: Level,
    /// Raft: the memory limit for the replicated data, in bytes.
    pub raft_memory_limit: Level,
    /// Raft: how often this node became the leader.
    pub raft_leader_changes: Counter,
    /// Live sessions.
    pub sessions: Level,
    /// Locks that are held or waited for.
    pub locks: Level,
    /// Requests waiting for locks.
    pub waiters: Level,
    /// Locks granted.
    pub grants: Counter,
    /// Consumers waiting for jobs.
    pub consumers: Level,
    /// 1 while Redis can be used.
    pub redis_up: Level,
    /// 1 while Redis accepts writes.
    pub redis_takes_writes: Level,
}

impl Metrics {
    /// Creates all metrics with a value of zero.
    pub fn new() -> Arc<Self> {
        Self::with_registry(Registry::with_prefix("dsync"))
    }

    /// Creates metrics that carry a `role` label, for a process that runs several roles.
    pub fn with_role_label(role: Role) -> Arc<Self> {
        let label = ("role".into(), role.as_str().into());
        Self::with_registry(Registry::with_prefix_and_labels("dsync", [label].into_iter()))
    }

    fn with_registry(registry: Registry) -> Arc<Self> {
        let mut metrics = Self {
            registry,
            standard_registry: Registry::default(),
            process: ProcessMetrics::default(),
            connections: Family::default(),
            requests: Family::default(),
            latency: Family::new_with_constructor(latency_histogram),
            raft_state: Family::default(),
            elections: Family::default(),
            expirations: Family::default(),
            fsync: latency_histogram(),
            jobs: Family::default(),
            schedule_times: Family::default(),
            cache: CacheMetrics::default(),
            work: WorkMetrics::default(),
            turned_away: Family::default(),
            held_back: Family::default(),
            denied_requests: Counter::default(),
            raft_term: Level::default(),
            raft_committed: Level::default(),
            raft_applied: Level::default(),
            raft_compared: Level::default(),
            raft_differing: Level::default(),
            raft_voters: Level::default(),
            raft_changing: Level::default(),
            raft_pending_write: Level::default(),
            raft_memory: Level::default(),
            raft_memory_limit: Level::default(),
            raft_leader_changes: Counter::default(),
            sessions: Level::default(),
            locks: Level::default(),
            waiters: Level::default(),
            grants: Counter::default(),
            consumers: Level::default(),
            redis_up: Level::default(),
            redis_takes_writes: Level::default(),
        };
        metrics.register_node();
        metrics.register_raft();
        metrics.register_locks();
        metrics.register_queues();
        metrics.process.register(&mut metrics.registry);
        metrics.process.register_standard(&mut metrics.standard_registry);
        metrics.cache.register(&mut metrics.registry);
        metrics.work.register(&mut metrics.registry);
        metrics.initialize_series();
        Arc::new(metrics)
    }

    fn register_node(&mut self) {
        let build = Info::new(vec![("version", env!("CARGO_PKG_VERSION"))]);
        let registry = &mut self.registry;
        registry.register("build", "Version of the program", build);
        registry.register(
            "log_lines_dropped",
            "Log lines that stderr did not accept in time",
            super::logging::dropped_lines(),
        );
        registry.register("connections", "Open connections", self.connections.clone());
        registry.register("connections_refused", "Rejected connections", self.turned_away.clone());
        registry.register(
            "requests_held_back",
            "Client requests whose reading was delayed",
            self.held_back.clone(),
        );
        registry.register(
            "requests_denied",
            "Requests denied for lack of rights",
            self.denied_requests.clone(),
        );
        registry.register("requests", "Requests answered", self.requests.clone());
        registry.register(
            "request_duration_seconds",
            "Time from a request's arrival to its answer",
            self.latency.clone(),
        );
    }

    fn register_raft(&mut self) {
        let registry = self.registry.sub_registry_with_prefix("raft");
        registry.register("state", "1 for the state the node is in", self.raft_state.clone());
        registry.register("term", "Current term", self.raft_term.clone());
        registry.register("committed_index", "Last index committed", self.raft_committed.clone());
        registry.register("applied_index", "Last index applied", self.raft_applied.clone());
        let compared = self.raft_compared.clone();
        let differing = self.raft_differing.clone();
        registry.register("compared_index", "Last index at which states were compared", compared);
        registry.register("differing_members", "Members whose replicated state differs", differing);
        registry.register("voters", "Voters of the group", self.raft_voters.clone());
        registry.register(
            "changing_members",
            "1 during a membership change",
            self.raft_changing.clone(),
        );
        let pending = self.raft_pending_write.clone();
        registry.register(
            "pending_write_seconds",
            "Age of the unfinished write to the log",
            pending,
        );
        let memory = self.raft_memory.clone();
        let limit = self.raft_memory_limit.clone();
        registry.register("memory_bytes", "Memory used by the replicated data", memory);
        registry.register("memory_limit_bytes", "Memory limit for the replicated data", limit);
        registry.register(
            "leader_changes",
            "Leadership changes to this node",
            self.raft_leader_changes.clone(),
        );
        registry.register("elections", "Elections started by this node", self.elections.clone());
        registry.register(
            "fsync_duration_seconds",
            "Duration of one flush of the log",
            self.fsync.clone(),
        );
    }

    fn register_locks(&mut self) {
        let registry = self.registry.sub_registry_with_prefix("lock");
        registry.register("sessions", "Live sessions", self.sessions.clone());
        registry.register("locks", "Locks that are held or waited for", self.locks.clone());
        registry.register("waiters", "Requests waiting for locks", self.waiters.clone());
        registry.register("grants", "Locks granted", self.grants.clone());
        registry.register(
            "expirations",
            "Sessions, grants and waits that expired",
            self.expirations.clone(),
        );
    }

    fn register_queues(&mut self) {
        let registry = self.registry.sub_registry_with_prefix("queue");
        registry.register("jobs", "Job events at this node", self.jobs.clone());
        let times = self.schedule_times.clone();
        registry.register("schedule_times", "Scheduled runs at this node, by outcome", times);
        registry.register(
            "consumers_waiting",
            "Consumers waiting at this node",
            self.consumers.clone(),
        );
        let up = self.redis_up.clone();
        let writes = self.redis_takes_writes.clone();
        registry.register("redis_up", "1 while Redis can be used", up);
        registry.register("redis_takes_writes", "1 while Redis accepts writes", writes);
    }

    /// Creates the labeled series at zero. Otherwise a series without events could not be
    /// distinguished from a missing one.
    fn initialize_series(&self) {
        for plane in Plane::ALL {
            drop(self.connections.get_or_create(&ByPlane { plane: *plane }));
        }
        for why in TurnedAway::ALL {
            drop(self.turned_away.get_or_create(&ByWhy { why: *why }));
        }
        for why in HeldBack::ALL {
            drop(self.held_back.get_or_create(&ByHeldBack { why: *why }));
        }
        for reason in ElectionReason::ALL {
            drop(self.elections.get_or_create(&ByReason { reason: *reason }));
        }
        for event in JobEvent::ALL {
            drop(self.jobs.get_or_create(&ByJobEvent { event: *event }));
        }
        for event in ScheduleEvent::ALL {
            self.record_scheduled_runs(*event, 0);
        }
        for what in Expired::ALL {
            drop(self.expirations.get_or_create(&ByExpired { what: *what }));
        }
        self.set_raft_state(RaftState::Forming);
    }

    /// Sets the number of open connections.
    pub fn set_open_connections(&self, plane: Plane, open: u64) {
        self.connections.get_or_create(&ByPlane { plane }).set(open);
    }

    /// Sets the total number of rejected connections.
    pub fn set_rejected_connections(&self, why: TurnedAway, total: u64) {
        let counter = self.turned_away.get_or_create(&ByWhy { why });
        counter.inc_by(total.saturating_sub(counter.get()));
    }

    /// Sets the total number of delayed requests.
    pub fn set_delayed_requests(&self, why: HeldBack, total: u64) {
        let counter = self.held_back.get_or_create(&ByHeldBack { why });
        counter.inc_by(total.saturating_sub(counter.get()));
    }

    /// Counts an answered request with its duration.
    pub fn record_request(&self, kind: RequestKind, outcome: Outcome, took: Duration) {
        let kind = Kind(kind);
        self.requests.get_or_create(&ByOutcome { kind, outcome }).inc();
        self.latency.get_or_create(&ByKind { kind }).observe(took.as_secs_f64());
    }

    /// Counts requests that take less time than measuring it would.
    pub fn record_untimed_requests(&self, kind: RequestKind, outcome: Outcome, count: u64) {
        let labels = ByOutcome { kind: Kind(kind), outcome };
        self.requests.get_or_create(&labels).inc_by(count);
    }

    /// Counts one flush of the log with its duration.
    pub fn record_fsync(&self, took: Duration) {
        self.fsync.observe(took.as_secs_f64());
    }

    /// Sets the current state of the node.
    pub fn set_raft_state(&self, now: RaftState) {
        for state in RaftState::ALL {
            self.raft_state.get_or_create(&ByState { state: *state }).set(u64::from(*state == now));
        }
    }

    /// Counts an election started by this node.
    pub fn record_election(&self, reason: ElectionReason) {
        self.elections.get_or_create(&ByReason { reason }).inc();
    }

    /// Counts scheduled runs by their outcome.
    pub fn record_scheduled_runs(&self, event: ScheduleEvent, count: usize) {
        let count = u64::try_from(count).unwrap_or(u64::MAX);
        self.schedule_times.get_or_create(&ByScheduleEvent { event }).inc_by(count);
    }

    /// Counts expirations.
    pub fn record_expirations(&self, what: Expired, count: u64) {
        self.expirations.get_or_create(&ByExpired { what }).inc_by(count);
    }

    /// Counts the effects of a lock entry, only on the node that proposed it, because all nodes
    /// apply it.
    pub fn record_lock_entry_effects(&self, applied: &Applied) {
        self.work.observe_lock_timings(applied);
        let waits = applied.settled.iter().filter(|(_, outcome)| *outcome == Decided::Timeout);
        self.record_expirations(Expired::Wait, u64::try_from(waits.count()).unwrap_or(u64::MAX));
        for event in &applied.events {
            match &event.kind {
                EventKind::Granted { .. } => {
                    self.grants.inc();
                }
                EventKind::SessionExpired { .. } => self.record_expirations(Expired::Session, 1),
                EventKind::Released { why, .. } if why == MAX_HOLD => {
                    self.record_expirations(Expired::Grant, 1);
                }
                EventKind::Released { .. } | EventKind::Revoke { .. } | EventKind::Deadlock(_) => {}
            }
        }
    }

    /// Counts job events.
    pub fn jobs(&self, event: JobEvent, count: usize) {
        let count = u64::try_from(count).unwrap_or(u64::MAX);
        self.jobs.get_or_create(&ByJobEvent { event }).inc_by(count);
    }

    /// Counts the job events that a store reported.
    pub fn record_store_job_events(&self, events: &JobEventCounts) {
        for (event, count) in [
            (JobEvent::Acked, events.acked),
            (JobEvent::Expired, events.expired),
            (JobEvent::Dead, events.died),
            (JobEvent::Outlived, events.outlived),
        ] {
            if count > 0 {
                self.jobs.get_or_create(&ByJobEvent { event }).inc_by(count);
            }
        }
    }

    /// Encodes all metrics in the `OpenMetrics` text format.
    ///
    /// # Errors
    /// None are known; the encoder's signature allows one.
    pub fn encode(&self) -> Result<String, fmt::Error> {
        let mut page = String::new();
        let _guard = self.work.update_lock.lock();
        text::encode_registry(&mut page, &self.standard_registry)?;
        text::encode(&mut page, &self.registry)?;
        Ok(page)
    }
}

/// Merges several encoded metrics pages. The text format requires all series of a metric to be
/// grouped under a single description.
pub(super) fn merge_metrics_pages(pages: &[String]) -> String {
    let mut metrics: VecMap<&str, Vec<&str>> = VecMap::new();
    for page in pages {
        let mut help = "";
        let mut is_new = false;
        for line in page.split_inclusive('\n').filter(|line| !line.starts_with("# EOF")) {
            if line.starts_with("# HELP ") {
                (help, is_new) = (line, !metrics.contains_key(&line));
            }
            if is_new || !line.starts_with('#') {
                metrics.get_or_default(help).push(line);
            }
        }
    }
    metrics.into_values().flatten().chain(["# EOF\n"]).collect()
}

fn latency_histogram() -> Histogram {
    let (start, factor, length) = BUCKETS;
    Histogram::new(exponential_buckets(start, factor, length))
}

#[cfg(test)]
mod tests;
