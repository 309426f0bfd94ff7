//! Decides when a leader proposes an empty entry, so that expired deadlines are processed, and so
//! that the log knows how much time has passed: after a crash of all nodes, the clock continues from
//! the last entry.

/// An entry for the same deadline is not repeated for this time.
const AGAIN_MS: u64 = 1_000;
/// The cluster clock may stand still: check again after this time.
const RECHECK_MS: u64 = 1_000;
/// The elapsed time that is not yet in the log is at most this fraction of the time to the next
/// deadline, so that a cluster with long leases rarely writes.
const UNNOTED_PART: u64 = 100;
/// The limits of that time.
const UNNOTED_MIN_MS: u64 = 2_000;
const UNNOTED_MAX_MS: u64 = 60_000;

/// The entries proposed for deadlines. `deadline` and `t` are in cluster time, `now_ms` is any
/// monotonic clock of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Ticks {
    /// The deadline of the last proposed entry, and when it was proposed.
    last: Option<(u64, u64)>,
    /// Cluster time of the last proposed entry of any kind.
    noted: u64,
}

impl Ticks {
    /// True if an entry should be proposed now: it would have an effect at cluster time `t`, and
    /// none is in flight.
    pub fn is_due(&mut self, deadline: Option<u64>, t: u64, now_ms: u64) -> bool {
        let Some(deadline) = deadline.filter(|deadline| *deadline <= t) else { return false };
        let is_new = |(of, at): (u64, u64)| of != deadline || now_ms >= at.saturating_add(AGAIN_MS);
        let due = self.last.is_none_or(is_new);
        if due {
            self.last = Some((deadline, now_ms));
        }
        due
    }

    /// True if an entry should be proposed only to carry the time `t`: something is counting down,
    /// and the last entry is long ago. Without deadlines, an idle cluster writes nothing.
    pub fn is_unnoted(&self, deadline: Option<u64>, t: u64) -> bool {
        deadline.is_some_and(|deadline| {
            let part = deadline.saturating_sub(t) / UNNOTED_PART;
            // The clock of a later term may be behind.
            t.abs_diff(self.noted) >= part.clamp(UNNOTED_MIN_MS, UNNOTED_MAX_MS)
        })
    }

    /// Handles an entry that is proposed at cluster time `t`.
    pub fn note(&mut self, t: u64) {
        self.noted = t;
    }

    /// The deadline of the last proposed entry.
    pub fn last(&self) -> Option<u64> {
        self.last.map(|(of, _)| of)
    }

    /// Handles the commit of an entry for that deadline. If it did not process everything that has
    /// expired, the next entry follows immediately.
    pub fn on_commit(&mut self, deadline: Option<u64>) {
        if self.last() == deadline {
            self.last = None;
        }
    }
}

/// How long to wait for that deadline at cluster time `t`, in milliseconds.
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
        let command = Command::Push { jobs: jobs.map(job).collect() };
        Request { queue: Name::parse("queue", queue).unwrap(), command }
    }

    /// A leader that proposes an entry whenever one is due, and else lets time pass.
    #[test]
    fn what_is_due_at_once_is_done_at_once_though_one_entry_does_a_part_of_it() {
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
    fn the_time_is_noted_while_something_counts_down_and_seldom_if_that_takes_long() {
        const HOUR: u64 = 3_600_000;
        let mut ticks = Ticks::default();
        ticks.note(HOUR);
        assert!(!ticks.is_unnoted(None, 9 * HOUR));
        for (left, pause) in [(30_000, 2_000), (HOUR, 36_000), (23 * HOUR, 60_000)] {
            let is_unnoted = |t| ticks.is_unnoted(Some(t + left), t);
            assert!(!is_unnoted(HOUR + pause - 1) && is_unnoted(HOUR + pause), "{left}");
        }
    }

    #[test]
    fn an_entry_that_got_lost_is_repeated_after_a_while() {
        let mut ticks = Ticks::default();
        assert!(!ticks.is_due(Some(6), 5, 0) && !ticks.is_due(None, 5, 0));
        assert!(ticks.is_due(Some(5), 5, 0));
        assert!(!ticks.is_due(Some(5), 5, AGAIN_MS - 1));
        assert!(ticks.is_due(Some(5), 5, AGAIN_MS));
        // Another deadline does not wait for it.
        assert!(ticks.is_due(Some(4), 5, AGAIN_MS));
    }
}
