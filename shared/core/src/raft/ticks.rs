//! Decides when a leader proposes an empty entry.
//!
//! Such entries process expired deadlines, and record how much time has passed. That matters after
//! a crash of all nodes, when the clock continues from the last entry.

/// The delay before another entry is proposed for the same deadline.
const RETRY_MS: u64 = 1_000;
/// The longest pause before a deadline is checked again, because the cluster clock may stand still.
const RECHECK_MS: u64 = 1_000;
/// An empty entry is proposed once the time since the last entry reaches the time until the next
/// deadline divided by this number. A cluster with long leases therefore rarely writes.
const UNRECORDED_DIVISOR: u64 = 100;
/// The lower and upper bounds on how much unrecorded time triggers an entry.
const UNRECORDED_MIN_MS: u64 = 2_000;
const UNRECORDED_MAX_MS: u64 = 60_000;

/// Tracks the empty entries proposed for deadlines. In its methods, `deadline` and `t` are cluster
/// times, and `now_ms` is any monotonic clock of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Ticks {
    /// The deadline of the last proposed entry, and when it was proposed.
    last: Option<(u64, u64)>,
    /// Cluster time of the last proposed entry of any kind.
    noted: u64,
}

impl Ticks {
    /// Returns whether an entry should be proposed now: it would have an effect at cluster time
    /// `t`, and none is in flight.
    pub fn is_due(&mut self, deadline: Option<u64>, t: u64, now_ms: u64) -> bool {
        let Some(deadline) = deadline.filter(|deadline| *deadline <= t) else { return false };
        let is_new = |(of, at): (u64, u64)| of != deadline || now_ms >= at.saturating_add(RETRY_MS);
        let due = self.last.is_none_or(is_new);
        if due {
            self.last = Some((deadline, now_ms));
        }
        due
    }

    /// Returns whether to propose an entry just to record the time `t`, because a deadline is
    /// pending and the last entry is old. Without deadlines, an idle cluster writes nothing.
    pub fn should_record_time(&self, deadline: Option<u64>, t: u64) -> bool {
        deadline.is_some_and(|deadline| {
            let part = deadline.saturating_sub(t) / UNRECORDED_DIVISOR;
            // Use the absolute difference, because cluster time may be lower in a later term.
            t.abs_diff(self.noted) >= part.clamp(UNRECORDED_MIN_MS, UNRECORDED_MAX_MS)
        })
    }

    /// Records that a log entry of any kind was proposed at cluster time `t`.
    pub fn record_proposal(&mut self, t: u64) {
        self.noted = t;
    }

    /// Returns the deadline of the last proposed entry.
    pub fn last_proposed_deadline(&self) -> Option<u64> {
        self.last.map(|(of, _)| of)
    }

    /// Records that the entry proposed for `deadline` was committed. If that entry did not process
    /// everything that has expired, the next entry follows immediately.
    pub fn on_commit(&mut self, deadline: Option<u64>) {
        if self.last_proposed_deadline() == deadline {
            self.last = None;
        }
    }
}

/// Returns how long to wait for `deadline` at cluster time `t`, in milliseconds.
pub fn pause_ms(deadline: u64, t: u64) -> u64 {
    match deadline.saturating_sub(t) {
        0 => RECHECK_MS,
        left => left.min(RECHECK_MS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::name::Name;
    use crate::queue::{Batch, Command, NewJob, QueueMachine, Request};
    use crate::raft::LogPosition;

    const DUE: u64 = 8_000;

    fn push(queue: &str, jobs: std::ops::Range<u32>) -> Request {
        let job = |n| NewJob { payload: Vec::new(), delay_ms: DUE, ..NewJob::numbered(n) };
        let command = Command::push(jobs.map(job).collect());
        Request { queue: Name::parse("queue", queue).unwrap(), command }
    }

    /// Simulates a leader that proposes an entry whenever one is due, and otherwise lets time pass.
    #[test]
    fn jobs_due_together_are_processed_in_consecutive_entries_without_delay() {
        const JOBS: usize = 30_000;
        let [many, one] = ["many", "one"].map(|name| Name::parse("queue", name).unwrap());
        let mut machine = QueueMachine::new();
        let mut ticks = Ticks::default();
        let mut t = 0;
        let mut requests: Vec<Request> =
            (0..30).map(|part| push("many", part * 1_000..(part + 1) * 1_000)).collect();
        requests.push(push("one", 0..1));
        machine.apply(LogPosition { index: 1, term: 1, t_ms: t }, &Batch { requests });
        let mut entries = 0;
        while machine.ready(&many) < JOBS {
            let deadline = machine.next_deadline();
            if !ticks.is_due(deadline, t, t) {
                t += pause_ms(deadline.unwrap(), t);
                continue;
            }
            assert!(!ticks.is_due(deadline, t, t), "one is on its way");
            entries += 1;
            machine.apply(LogPosition { index: 1 + entries, term: 1, t_ms: t }, &Batch::default());
            assert_eq!(machine.ready(&one), 1, "the other queue does not wait for this one");
            ticks.on_commit(deadline);
        }
        assert_eq!(t, DUE, "nobody waited while something was due");
        assert!(entries <= 40, "{entries}");
    }

    #[test]
    fn time_is_logged_only_with_a_deadline_and_less_often_if_it_is_distant() {
        const HOUR: u64 = 3_600_000;
        let mut ticks = Ticks::default();
        ticks.record_proposal(HOUR);
        assert!(!ticks.should_record_time(None, 9 * HOUR));
        for (left, pause) in [(30_000, 2_000), (HOUR, 36_000), (23 * HOUR, 60_000)] {
            let is_unnoted = |t| ticks.should_record_time(Some(t + left), t);
            assert!(!is_unnoted(HOUR + pause - 1) && is_unnoted(HOUR + pause), "{left}");
        }
    }

    #[test]
    fn lost_tick_is_proposed_again_after_the_retry_delay() {
        let mut ticks = Ticks::default();
        assert!(!ticks.is_due(Some(6), 5, 0) && !ticks.is_due(None, 5, 0));
        assert!(ticks.is_due(Some(5), 5, 0));
        assert!(!ticks.is_due(Some(5), 5, RETRY_MS - 1));
        assert!(ticks.is_due(Some(5), 5, RETRY_MS));
        // A different deadline is not subject to the retry delay.
        assert!(ticks.is_due(Some(4), 5, RETRY_MS));
    }
}
