//! This node's memory of what producers and consumers do.

use std::sync::Arc;

use dsync_core::doctor::is_probe;
use dsync_core::name::Name;
use dsync_core::queue::{Command, Outcome};
use dsync_core::work::{ActivityLog, ActivityReport};
use dsync_ops::human::millis;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::telemetry::Metrics;

/// The log with its clock. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Activities {
    log: Arc<Mutex<ActivityLog>>,
    started: Instant,
}

/// A consumer counts as waiting until this is dropped.
pub(super) struct OpenPop<'a>(&'a Activities, (&'a Name, &'a Name));

impl Activities {
    pub(super) fn new() -> Self {
        Self { log: Arc::default(), started: Instant::now() }
    }

    fn now(&self) -> u64 {
        millis(self.started.elapsed())
    }

    /// Queues have moved between nodes.
    pub(super) fn restart(&self) {
        self.log.lock().restart(self.now());
    }

    pub(super) fn pop<'a>(&'a self, queue: &'a Name, consumer: &'a Name) -> OpenPop<'a> {
        self.log.lock().pop(self.now(), (queue, consumer), true);
        OpenPop(self, (queue, consumer))
    }

    pub(super) fn note(&self, queue: &Name, executed: (&Command, &Outcome), metrics: &Metrics) {
        if !is_probe(queue.as_str()) {
            self.log.lock().note((self.now(), queue), executed, &mut |time| metrics.work.job(time));
        }
    }

    pub(super) fn report(&self, queues: &[Name]) -> ActivityReport {
        self.log.lock().report(self.now(), queues)
    }
}

impl Drop for OpenPop<'_> {
    fn drop(&mut self) {
        self.0.log.lock().pop(self.0.now(), self.1, false);
    }
}
