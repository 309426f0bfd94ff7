//! Formats a deadlock cycle as text.

use dsync_core::lock::CycleStep;

/// Formats a cycle as one line: `a waits for x behind b, b waits for y behind a`. Waiters that
/// share a name, such as the commands of one user, are shown with their session ids.
pub fn describe_cycle(steps: &[CycleStep]) -> String {
    let shares_name = |one: &CycleStep| {
        steps.iter().any(|step| step.waiter == one.waiter && step.session != one.session)
    };
    let words = |step: &CycleStep| {
        let session = if shares_name(step) {
            format!(" (session {})", step.session.0)
        } else {
            String::new()
        };
        format!("{}{session} waits for {} behind {}", step.waiter, step.lock, step.holder)
    };
    steps.iter().map(words).collect::<Vec<_>>().join(", ")
}
