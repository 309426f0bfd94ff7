//! Due times of delayed jobs, given either as a delay or as a wall-clock instant.
//!
//! Cluster time stops while there is no quorum, so an instant cannot be stored as a delay. Delays
//! and instants use separate ranges of one index, so that correcting the wall clock moves no entry.
//!
//! Delays and times to live are stored in *elapsed time*: cluster time plus the
//! [downtime](crate::raft::downtime) so far. So an outage moves no entry either.

use super::machine::QueueMachine;
use super::state::{JobNo, Queue};
use crate::raft::downtime::{ClockRecord, WallOffset};

/// Stored due times from this value up are wall-clock instants, encoded as this offset plus the
/// milliseconds since 1970.
pub(super) const INSTANTS: u64 = 1 << 60;

/// The wall clock, as recorded in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Clock {
    /// Milliseconds since 1970, minus cluster time.
    pub(super) offset_ms: i64,
    /// Elapsed time minus cluster time. Since format 7.
    pub(super) skipped_ms: u64,
}

impl Clock {
    /// Converts a stored due time to cluster time.
    pub(super) fn due_ms(self, stored: u64) -> u64 {
        let in_cluster_time = |at: u64| at.saturating_add_signed(self.offset_ms.saturating_neg());
        decode_wall_clock_due_time(stored).map_or_else(|| self.cluster_ms(stored), in_cluster_time)
    }

    /// Converts cluster time to elapsed time.
    pub(super) const fn elapsed_ms(self, cluster_ms: u64) -> u64 {
        cluster_ms.saturating_add(self.skipped_ms)
    }

    /// Converts elapsed time to cluster time.
    pub(super) const fn cluster_ms(self, elapsed_ms: u64) -> u64 {
        elapsed_ms.saturating_sub(self.skipped_ms)
    }

    /// Lets `ms` pass for delays and times to live. The total is capped, so that not even absurd
    /// wall clocks move a delay into the range of the instants.
    pub(super) fn skip(&mut self, ms: u64) {
        self.skipped_ms = self.skipped_ms.saturating_add(ms).min(INSTANTS / 2);
    }
}

impl QueueMachine {
    /// Returns the offset from the last [`ClockRecord`].
    pub fn wall_offset(&self) -> Option<WallOffset> {
        self.wall_offset
    }

    /// Stores the offset of the wall clocks, and subtracts the time of an outage from all delays and
    /// times to live. Later entries process the jobs that this makes due.
    pub fn record_clocks(&mut self, record: ClockRecord) {
        let missed_ms = record.apply(&mut self.wall_offset);
        if missed_ms > 0 {
            self.clock.skip(missed_ms);
            self.update_all_deadlines();
        }
    }
}

/// Returns the wall-clock instant that a stored due time encodes, or `None` if it is an elapsed
/// time.
pub(super) const fn decode_wall_clock_due_time(stored: u64) -> Option<u64> {
    stored.checked_sub(INSTANTS)
}

impl Queue {
    /// Returns the due time to store for a job, or `None` if the job is ready now. A job whose
    /// instant has passed is still delayed if other jobs are overdue, so that it cannot overtake
    /// them.
    pub(super) fn stored_due(
        &self,
        (now, clock): (u64, Clock),
        delay_ms: u64,
        at_ms: Option<u64>,
    ) -> Option<u64> {
        let Some(stored) = at_ms.map(|at| INSTANTS + at) else {
            return (delay_ms > 0).then(|| clock.elapsed_ms(now).saturating_add(delay_ms));
        };
        let is_overdue = self.first_delayed(clock).is_some_and(|(due, _)| due <= now);
        (is_overdue || clock.due_ms(stored) > now).then_some(stored)
    }

    fn earliest_wall_clock_job(&self) -> Option<(u64, JobNo)> {
        let delayed = &self.order.delayed;
        delayed.last().filter(|((due, _), ())| *due >= INSTANTS)?;
        let (first, ()) = delayed.iter_skip_while(|(due, _)| *due < INSTANTS).next()?;
        Some(*first)
    }

    pub(super) fn has_instants(&self) -> bool {
        self.earliest_wall_clock_job().is_some()
    }

    /// Returns the due time and number of the delayed job that is due first.
    pub(super) fn first_delayed(&self, clock: Clock) -> Option<(u64, JobNo)> {
        let first = self.order.delayed.first().map(|(key, ())| *key)?;
        let both = std::iter::once(first).chain(self.earliest_wall_clock_job());
        both.map(|(stored, no)| (clock.due_ms(stored), no)).min()
    }

    /// Iterates over the delayed jobs by due time, followed by the jobs that wait for their group.
    /// Skips the first `skip` jobs.
    pub(super) fn delayed_jobs_from_offset(
        &self,
        skip: usize,
        clock: Clock,
    ) -> impl Iterator<Item = JobNo> {
        let all = &self.order.delayed;
        let delays = all.count_while(|(due, _)| *due < INSTANTS);
        let timed = all.len();
        let from = move |rank| {
            all.iter_from_rank(rank).map(move |((due, no), ())| (clock.due_ms(*due), *no))
        };
        // Use a binary search to find how many of the skipped jobs have a delay rather than an
        // instant.
        let skipped = skip.min(timed);
        let mut low = skipped.saturating_sub(timed - delays);
        let mut high = skipped.min(delays);
        while low < high {
            let middle = low.midpoint(high);
            if from(middle).next() < from(delays + skipped - middle - 1).next() {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        let instant = delays + skipped - low;
        let mut by_delay = from(low).take(delays - low).peekable();
        let mut by_instant = from(instant).take(timed - instant).peekable();
        let merged = std::iter::from_fn(move || match (by_delay.peek(), by_instant.peek()) {
            (Some(one), Some(other)) if other < one => by_instant.next(),
            (Some(_), _) => by_delay.next(),
            (None, _) => by_instant.next(),
        });
        let waiting = self.order.waiting.iter_from_rank(skip - skipped).map(|(no, ())| *no);
        merged.map(|(_, no)| no).chain(waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::name::Name;
    use crate::queue::{Batch, Command, NewJob, Outcome, Request, Snapshot};
    use crate::raft::LogPosition;

    const NOW: u64 = 1_800_000_000_000;

    fn run(machine: &mut QueueMachine, t_ms: u64, command: Command) -> Outcome {
        let requests = vec![Request { queue: Name::parse("queue", "q").unwrap(), command }];
        let at = LogPosition { index: machine.index() + 1, term: 1, t_ms };
        machine.apply(at, &Batch { requests }).outcomes.remove(0)
    }

    fn push(machine: &mut QueueMachine, number: u32, delay_ms: u64, ttl_ms: u64) {
        let job = NewJob { delay_ms, ttl_ms, ..NewJob::numbered(number) };
        run(machine, 0, Command::push(vec![job]));
    }

    /// Pops all ready jobs with a lease of 5 s, and returns how many there were.
    fn pop(machine: &mut QueueMachine, t_ms: u64) -> usize {
        let consumer = Name::parse("consumer", "w").unwrap();
        let request = u128::from(machine.index());
        let pop = Command::Pop { request, max: 9, lease_ms: 5_000, ack: false, consumer };
        let Outcome::Popped(popped) = run(machine, t_ms, pop) else { panic!("not popped") };
        popped.jobs.len()
    }

    /// Records that the wall clocks show `wall_ms` at cluster time 0.
    fn resume_at(machine: &mut QueueMachine, wall_ms: u64) {
        let offset = Some(WallOffset::of_reading(wall_ms, 0, 0));
        machine.record_clocks(ClockRecord { offset, follows_outage: true });
    }

    #[test]
    fn an_outage_shortens_delays_and_times_to_live_but_no_lease() {
        let mut machine = QueueMachine::new();
        resume_at(&mut machine, NOW);
        push(&mut machine, 0, 0, 0);
        assert_eq!(pop(&mut machine, 0), 1);
        push(&mut machine, 1, 0, 8_000);
        push(&mut machine, 2, 13_000, 0);
        resume_at(&mut machine, NOW + 12_050);
        assert_eq!(machine.next_deadline(), Some(0));
        assert_eq!(pop(&mut machine, 0), 0, "one job has expired, and one is still leased");
        assert_eq!(machine.next_deadline(), Some(1_000));
        assert_eq!([999, 1_000, 4_999].map(|t_ms| pop(&mut machine, t_ms)), [0, 1, 0]);
    }

    #[test]
    fn jobs_pushed_after_an_outage_get_their_full_time_also_from_a_snapshot() {
        let mut machine = QueueMachine::new();
        resume_at(&mut machine, NOW);
        resume_at(&mut machine, NOW + 60_000);
        push(&mut machine, 1, 2_000, 3_000);
        let bytes = postcard::to_allocvec(&machine.frozen()).unwrap();
        let mut copy = QueueMachine::restore(postcard::from_bytes::<Snapshot>(&bytes).unwrap());
        let copy = copy.as_mut().unwrap();
        assert_eq!(copy.wall_offset(), machine.wall_offset());
        assert_eq!([1_999, 2_999].map(|t_ms| pop(copy, t_ms)), [0, 1]);
        assert_eq!(pop(&mut machine, 3_000), 0);
    }

    #[test]
    fn a_restore_subtracts_the_time_since_the_backup_if_the_backup_has_an_offset() {
        for (has_offset, due_ms) in [(true, 1_000), (false, 13_000)] {
            let [mut lost, mut new] = [QueueMachine::new(), QueueMachine::new()];
            if has_offset {
                resume_at(&mut lost, NOW - 9_000);
                resume_at(&mut lost, NOW);
            }
            push(&mut lost, 1, 13_000, 0);
            resume_at(&mut new, NOW - 5_000);
            resume_at(&mut new, NOW + 12_050);
            let restored = new.restore_backup(lost.backup(0), 0).unwrap();
            assert_eq!(restored.next_deadline(), Some(due_ms));
            assert_eq!(restored.wall_offset(), new.wall_offset());
        }
    }
}
