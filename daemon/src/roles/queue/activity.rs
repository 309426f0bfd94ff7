//! Records the recent activity of producers and consumers on this node.

use std::sync::Arc;

use dsync_core::problem::is_probe_name;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, JobId, Outcome};
use dsync_core::work::{ActivityLog, ActivityReport, QueueSummary};
use dsync_ops::human::millis;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::telemetry::Metrics;

/// A shared [`ActivityLog`] and the clock for its timestamps. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Activities {
    log: Arc<Mutex<ActivityLog>>,
    started: Instant,
}

/// Guard for a pop in progress. The consumer counts as waiting until the guard is dropped.
pub(super) struct OpenPop<'a>(&'a Activities, (&'a Name, &'a Name));

impl Activities {
    pub(super) fn new() -> Self {
        Self { log: Arc::default(), started: Instant::now() }
    }

    fn now(&self) -> u64 {
        millis(self.started.elapsed())
    }

    /// Starts a new observation period. Call this when queues have moved between nodes.
    pub(super) fn restart(&self) {
        self.log.lock().restart(self.now());
    }

    pub(super) fn begin_pop<'a>(&'a self, queue: &'a Name, consumer: &'a Name) -> OpenPop<'a> {
        self.log.lock().record_pop(self.now(), queue, consumer, true);
        OpenPop(self, (queue, consumer))
    }

    pub(super) fn record_command(
        &self,
        queue: &Name,
        command: &Command,
        outcome: &Outcome,
        metrics: &Metrics,
    ) {
        if !is_probe_name(queue.as_str()) {
            self.log.lock().record_command(self.now(), queue, command, outcome, &mut |time| {
                metrics.work.observe_job_timing(time);
            });
        }
    }

    pub(super) fn forget_returns(&self, queue: &Name, id: &JobId) {
        self.log.lock().forget_returns(queue, id);
    }

    pub(super) fn summarize(&self) -> Vec<QueueSummary> {
        let mut all = self.log.lock().summarize(self.now());
        all.retain(|one| !is_probe_name(one.queue.as_str()));
        all
    }

    pub(super) fn report(&self, queues: &[Name]) -> ActivityReport {
        self.log.lock().report(self.now(), queues)
    }
}

impl Drop for OpenPop<'_> {
    fn drop(&mut self) {
        let (queue, consumer) = self.1;
        self.0.log.lock().record_pop(self.0.now(), queue, consumer, false);
    }
}
