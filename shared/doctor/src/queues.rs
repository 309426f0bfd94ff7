//! Queues whose counts do not match their jobs.

use dsync_core::problem::CheckId;

use super::Check;
use super::observations::{Observations, QueuesObservation};

/// Reports queues whose counts do not match their jobs, if queues could be audited.
pub(super) fn checks(observed: &Observations) -> Vec<Check> {
    let Some(queues) = &observed.queues else { return Vec::new() };
    if queues.findings.is_empty() {
        return summarize_audit(queues).into_iter().collect();
    }
    let wrong = queues.findings.iter().map(|(queue, why)| {
        Check::warn(
            CheckId::QueueCounts,
            format!("the counts of queue {queue} do not match its jobs"),
        )
        .with_evidence_lines(why.iter().map(|why| format!("{queue}: {why}")))
        .with_fix(format!(
            "save its jobs with {}, then find out whether Redis has lost data",
            dsync_core::text::dsctl_command("queue export", &[queue.as_str(), "jobs.jsonl"], "")
        ))
    });
    wrong.collect()
}

/// Summarizes an audit without findings: how many queues were checked, and why any were skipped.
/// Returns `None` if there are no queues.
fn summarize_audit(queues: &QueuesObservation) -> Option<Check> {
    let QueuesObservation { audited, more, late, .. } = queues;
    let left = match (late, audited) {
        (Some(queue), 0) => {
            let text = format!(
                "no queue was checked: the jobs of {queue} were not counted within a second; check \
                 it with {}",
                dsync_core::text::dsctl_command("queue audit", &[queue.as_str()], "")
            );
            return Some(Check::skip(CheckId::QueueCounts, text));
        }
        (None, 0) => return None,
        (Some(queue), _) => format!("; there was no time to check {queue} and those after it"),
        (None, _) if *more => "; the remaining queues exceed the doctor's limit".to_owned(),
        (None, _) => String::new(),
    };
    let text = format!("the counts of queues match their jobs: {audited} checked{left}");
    Some(Check::pass(CheckId::QueueCounts, text))
}
