//! Counts what happened to jobs, from the outcomes of commands. Changes without a command are
//! counted by the store: `Metrics::happened`.

use dsync_core::queue::{Command, JobCounts, Outcome};

use crate::telemetry::{JobEvent, Metrics};

/// Counts one executed command.
pub(super) fn count_command(metrics: &Metrics, command: &Command, outcome: &Outcome) {
    let JobCounts { pushed, duplicate, refused, delivered, returned, stale } =
        outcome.job_counts(command);
    for (event, count) in [
        (JobEvent::Pushed, pushed),
        (JobEvent::Duplicate, duplicate),
        (JobEvent::Refused, refused),
        (JobEvent::Delivered, delivered),
        (JobEvent::Returned, returned),
        (JobEvent::Stale, stale),
    ] {
        if count > 0 {
            metrics.jobs(event, count);
        }
    }
}

#[cfg(test)]
mod tests {
    use dsync_core::queue::{Popped, Pushed, Settled, State};

    use super::*;

    #[test]
    fn job_metrics_count_each_kind_of_outcome() {
        let metrics = Metrics::new();
        let push = Command::push(Vec::new());
        let pushed = vec![
            Pushed::Created,
            Pushed::Created,
            Pushed::Duplicate { state: State::Ready },
            Pushed::Refused(String::new()),
        ];
        count_command(&metrics, &push, &Outcome::Pushed(pushed));
        count_command(&metrics, &push, &Outcome::Popped(Popped::default()));
        let ack = Command::ack(Vec::new());
        count_command(&metrics, &ack, &Outcome::Settled(vec![Settled::Done, Settled::Stale]));
        let release = Command::Release { receipts: Vec::new() };
        count_command(&metrics, &release, &Outcome::Settled(vec![Settled::Done, Settled::Dead]));
        let page = metrics.encode().unwrap();
        for (event, count) in [
            ("pushed", 2),
            ("duplicate", 1),
            ("refused", 1),
            ("delivered", 0),
            ("acked", 0),
            ("returned", 1),
            ("dead", 0),
            ("stale", 1),
        ] {
            let line = format!("dsync_queue_jobs_total{{event=\"{event}\"}} {count}\n");
            assert!(page.contains(&line), "{line}{page}");
        }
    }
}
