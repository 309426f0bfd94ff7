//! Why a queue, a job or a lock waits, in documents and for people.

use dsync_core::name::Name;
use dsync_core::work::Finding;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::view::View;

/// Something that is in the way.
#[derive(Debug, Serialize, JsonSchema)]
pub(crate) struct Obstacle {
    /// Its name for programs, such as `paused`, `no_consumer` or `in_flight_limit`. Later versions may add others.
    reason: &'static str,
    /// It has lasted, so the doctor warns of it.
    warning: bool,
    /// One sentence.
    summary: String,
    /// What removes it; commands stand between backticks.
    fix: String,
    /// The figures and names of the summary, which depend on the reason.
    details: Map<String, Value>,
}

impl Obstacle {
    /// The findings on the queue or lock of that name.
    pub(crate) fn all(name: &Name, findings: &[Finding]) -> Vec<Self> {
        let of = |Finding { obstacle, is_warning }: &Finding| {
            let (reason, tagged) =
                (obstacle.names().0, serde_json::to_value(obstacle).unwrap_or_default());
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

    /// Ends a view with them. As notes, they are not cut short, and leave `-o plain` as it is.
    pub(crate) fn after(view: View, all: &[Self]) -> View {
        all.iter().fold(view, |view, Self { warning, summary, fix, .. }| {
            let label = if *warning { "warning" } else { "note" };
            view.note("").note(format!("{label}: {summary}")).note(format!("  fix: {fix}"))
        })
    }
}
