//! Telemetry of a node: logs, metrics, health checks.

mod cache;
mod escape;
mod event_text;
mod http;
#[cfg(test)]
mod http_tests;
mod labels;
mod lines;
mod log_queue;
mod logging;
mod metrics;
mod process;
mod readiness;
mod recent;
mod work;

use std::fmt;
use std::sync::Arc;

use dsync_core::node::Role;
use dsync_ops::human::millis;

pub use cache::CacheMetrics;
pub use http::{CannotListen, HttpServer};
pub use labels::{CacheLookup, CacheRead};
pub use labels::{
    ElectionReason, Expired, HeldBack, JobEvent, Outcome, Plane, RaftState, ScheduleEvent,
    TurnedAway,
};
pub use lines::{Lines, LogFilter};
pub(crate) use logging::panic_message;
pub use logging::{ADMIN, CannotLog, flush_log, init, init_quiet, write_to_stderr};
pub use metrics::Metrics;
pub use process::{OptionalGauge, ProcessMetrics};
pub use readiness::Readiness;
pub use recent::Recent;
pub use work::{LockFigures, QueueFigures, WorkMetrics};

/// Handles to a node's metrics, recent logs and readiness. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Telemetry {
    /// Counters, gauges and histograms.
    pub metrics: Arc<Metrics>,
    /// The latest warnings and log lines.
    pub recent: Recent,
    /// Whether the node serves requests.
    pub readiness: Readiness,
    /// The handles of each role if the process runs all roles; otherwise empty. Metrics and
    /// readiness are then reported from these handles.
    roles: Vec<(Role, Self)>,
}

impl Telemetry {
    /// Creates the handles for a node that does not serve yet; `recent` comes from [`init`].
    pub fn new(recent: Recent) -> Self {
        Self::with_metrics(Metrics::new(), recent)
    }

    fn with_metrics(metrics: Arc<Metrics>, recent: Recent) -> Self {
        Self { metrics, recent, readiness: Readiness::new("starting"), roles: Vec::new() }
    }

    /// Creates the handles for a process that runs all roles, with a separate set for each role.
    pub fn for_all_roles(recent: &Recent) -> Self {
        let of = |role| (role, Self::with_metrics(Metrics::with_role_label(role), recent.clone()));
        Self { roles: Role::ALL.map(of).into(), ..Self::new(recent.clone()) }
    }

    /// Returns the handles for `role`, or `self` if the process runs a single role.
    pub fn for_role(&self, role: Role) -> &Self {
        self.roles.iter().find(|(its, _)| *its == role).map_or(self, |(_, one)| one)
    }

    /// Returns the reason why a role is not ready, or `None` if all roles are ready.
    fn not_ready_reason(&self) -> Option<String> {
        if self.roles.is_empty() {
            return self.readiness.not_ready_reason();
        }
        self.roles
            .iter()
            .find_map(|(role, one)| Some(format!("{role}: {}", one.not_ready_reason()?)))
    }

    /// Returns the reason why a role rejects some requests although it is ready, if any.
    fn degraded_reason(&self) -> Option<&'static str> {
        Role::ALL.into_iter().find_map(|role| self.for_role(role).readiness.degraded_reason())
    }

    /// Asks the roles to recompute the metrics that are collected only on demand.
    async fn refresh(&self) {
        let of = |role| self.for_role(role).metrics.work.refresh();
        if self.roles.is_empty() {
            return self.metrics.work.refresh().await;
        }
        tokio::join!(of(Role::Lock), of(Role::Queue));
    }

    /// Encodes the metrics of all roles as one page of text.
    fn encode(&self) -> Result<String, fmt::Error> {
        if self.roles.is_empty() {
            return self.metrics.encode();
        }
        let pages = self.roles.iter().map(|(_, one)| one.encode());
        Ok(metrics::merge_metrics_pages(&pages.collect::<Result<Vec<_>, _>>()?))
    }
}

/// Returns the wall-clock time in milliseconds since 1970. It may be wrong, and it may jump.
pub fn wall_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, millis)
}
