//! Due times of delayed jobs, given either as a delay or as a wall-clock instant.
//!
//! Cluster time stops while there is no quorum, so an instant cannot be stored as a delay. Delays
//! and instants use separate ranges of one index, so that correcting the wall clock moves no entry.

use super::state::{JobNo, Queue};

/// Stored due times from this value up are wall-clock instants, encoded as this offset plus the
/// milliseconds since 1970.
pub(super) const INSTANTS: u64 = 1 << 60;

/// The wall clock, as recorded in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Clock {
    /// Milliseconds since 1970, minus cluster time.
    pub(super) offset_ms: i64,
}

impl Clock {
    /// Converts a stored due time to cluster time.
    pub(super) fn due_ms(self, stored: u64) -> u64 {
        let in_cluster_time = |at: u64| at.saturating_add_signed(self.offset_ms.saturating_neg());
        decode_wall_clock_due_time(stored).map_or(stored, in_cluster_time)
    }
}

/// Returns the wall-clock instant that a stored due time encodes, or `None` if it is a cluster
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
            return (delay_ms > 0).then(|| now.saturating_add(delay_ms));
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
