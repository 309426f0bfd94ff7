//! Renders the reasons why a queue, job or lock is waiting, as JSON and as text.

use dsync_core::protocol::name::Name;
use dsync_core::work::Finding;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::view::View;

/// A condition that delays work or needs attention in a queue, job or lock.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Obstacle {
    /// A machine-readable name, such as `paused`, `no_consumer` or `in_flight_limit`. Later
    /// versions may add others.
    reason: &'static str,
    /// Whether the condition has lasted long enough for the doctor to warn about it.
    warning: bool,
    /// A one-sentence description of the condition.
    summary: String,
    /// How to fix the condition. Commands are enclosed in backticks.
    fix: String,
    /// The numbers and names used in `summary`. The fields depend on `reason`.
    details: Map<String, Value>,
}

impl Obstacle {
    /// Converts the findings about the queue or lock `name` into obstacles.
    pub(crate) fn from_findings(name: &Name, findings: &[Finding]) -> Vec<Self> {
        let of = |Finding { obstacle, is_warning }: &Finding| {
            let reason = obstacle.name_and_check_id().0;
            let tagged = serde_json::to_value(obstacle).unwrap_or_default();
            let details =
                tagged.get(reason).and_then(Value::as_object).cloned().unwrap_or_default();
            Self {
                reason,
                warning: *is_warning,
                summary: obstacle.summary(),
                fix: obstacle.fix(name),
                details,
            }
        };
        findings.iter().map(of).collect()
    }

    pub(crate) const fn is_warning(&self) -> bool {
        self.warning
    }

    pub(crate) fn summary(&self) -> &str {
        &self.summary
    }

    /// Appends the obstacles to `view` as notes, because notes are never truncated and do not
    /// affect `-o plain`.
    pub(crate) fn append_notes(view: View, obstacles: &[Self]) -> View {
        obstacles.iter().fold(view, |view, Self { warning, summary, fix, .. }| {
            let label = if *warning { "warning" } else { "note" };
            view.note("").note(format!("{label}: {summary}")).note(format!("  fix: {fix}"))
        })
    }
}
