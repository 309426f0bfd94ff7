//! Telemetry of a node: logs, metrics, health checks.

mod cache;
mod escape;
mod event_text;
mod http;
#[cfg(test)]
mod http_tests;
mod labels;
mod lines;
mod logging;
mod metrics;
mod readiness;
mod recent;

use std::sync::Arc;

pub use cache::{CacheCounters, CacheMetrics};
pub use http::{CannotListen, HttpServer};
pub use labels::{CacheRead, CallTo, State};
pub use labels::{
    ElectionReason, Expired, HeldBack, JobEvent, Outcome, Plane, RaftState, ScheduleEvent,
    TurnedAway,
};
pub use lines::{Lines, LogFilter};
pub use logging::{ADMIN, CannotLog, init};
pub use metrics::Metrics;
pub use readiness::Readiness;
pub use recent::Recent;

/// Handles for all of these, cheap to clone.
#[derive(Debug, Clone)]
pub struct Telemetry {
    /// Counters, gauges and histograms.
    pub metrics: Arc<Metrics>,
    /// The latest warnings and log lines.
    pub recent: Recent,
    /// Whether the node serves requests.
    pub readiness: Readiness,
}

impl Telemetry {
    /// Creates the handles for a node that does not serve yet; `recent` comes from [`init`].
    pub fn new(recent: Recent) -> Self {
        Self { metrics: Metrics::new(), recent, readiness: Readiness::new("starting") }
    }
}

/// The wall clock in milliseconds since 1970. It may be wrong, and it may jump.
pub fn wall_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
