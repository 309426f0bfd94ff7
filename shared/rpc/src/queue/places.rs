//! Decides how many jobs a worker may start and how many it may pop, without doing any I/O.
//!
//! A finished job frees its slot for the next *pop* at once, so that the pop can be sent with the
//! acknowledgement. Without prefetching, the next job *starts* only when the acknowledgement is
//! confirmed.

use std::time::Duration;

/// The maximum number of jobs that a worker may prefetch.
const PREFETCH_MAX: u32 = 1_000;
/// A worker prefetches at most as many jobs as it can finish in this time.
const PREFETCH_HORIZON: Duration = Duration::from_millis(500);

/// The concurrency slots and the prefetch window of a worker.
#[derive(Debug)]
pub(super) struct Places {
    concurrency: u32,
    prefetch: u32,
    /// The current prefetch window. It starts at 0 and grows with each quick job, because a worker
    /// with slow jobs would only withhold jobs from other workers.
    ahead: u32,
    running: u32,
    /// Jobs that are done, and whose acknowledgement is not yet confirmed.
    confirming: u32,
    /// Set if jobs have waited too long, and no slot has become free since.
    is_stuck: bool,
}

impl Places {
    pub(super) fn new(concurrency: u32, prefetch: u32) -> Self {
        let prefetch = prefetch.min(PREFETCH_MAX);
        Self { concurrency, prefetch, ahead: 0, running: 0, confirming: 0, is_stuck: false }
    }

    /// Returns how many jobs to pop, given that `waiting` jobs are already buffered.
    pub(super) fn pop_capacity(&self, waiting: u32) -> u32 {
        // Refill only when half of the prefetch window is empty, or each job would need its own
        // pop.
        if waiting > self.ahead / 2 && self.ahead > 0 {
            return 0;
        }
        let taken = waiting + self.running + if self.is_stuck { self.confirming } else { 0 };
        self.concurrency.saturating_add(self.ahead).saturating_sub(taken)
    }

    /// Takes a slot for a job. Returns false if no slot is free.
    pub(super) fn start(&mut self) -> bool {
        let is_free = self.running < self.concurrency
            && self.running + self.confirming < self.concurrency.saturating_add(self.ahead);
        self.running += u32::from(is_free);
        is_free
    }

    /// Records that a job has succeeded after running for `took`, and is being acknowledged.
    pub(super) fn record_success(&mut self, took: Duration) {
        self.running -= 1;
        self.confirming += 1;
        let each = u32::try_from(PREFETCH_HORIZON.as_micros() / took.as_micros().max(1))
            .unwrap_or(u32::MAX);
        self.ahead = self.prefetch.min(self.ahead + 1).min(each.saturating_mul(self.concurrency));
    }

    /// Frees the slot of a job that has ended and whose result needs no further reporting.
    pub(super) fn free_slot(&mut self, was_done: bool) {
        if was_done {
            self.confirming -= 1;
        } else {
            (self.running, self.ahead) = (self.running - 1, 0);
        }
        self.is_stuck = false;
    }

    /// Records that jobs have waited too long for a slot, and resets the prefetch window.
    pub(super) fn mark_stuck(&mut self) {
        (self.ahead, self.is_stuck) = (0, true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_pop_is_sent_with_the_ack_but_its_job_waits_for_confirmation() {
        let mut places = Places::new(1, 0);
        assert!(places.start());
        assert_eq!(places.pop_capacity(0), 0);
        places.record_success(Duration::ZERO);
        assert_eq!((places.pop_capacity(0), places.pop_capacity(1)), (1, 0));
        assert!(!places.start());
        places.free_slot(true);
        assert!(places.start());
    }

    #[test]
    fn prefetch_grows_to_its_limit_with_quick_jobs_and_shrinks_with_slow_ones() {
        let mut places = Places::new(2, 3);
        let mut rooms = vec![places.pop_capacity(0)];
        for took_ms in [1, 1, 1, 1, 400, 600] {
            assert!(places.start());
            places.record_success(Duration::from_millis(took_ms));
            places.free_slot(true);
            rooms.push(places.pop_capacity(0));
        }
        assert_eq!(rooms, [2, 3, 4, 5, 5, 4, 2]);
    }

    #[test]
    fn unconfirmed_jobs_are_bounded_and_a_stuck_worker_stops_popping() {
        let mut places = Places::new(2, 3);
        let mut unconfirmed = 0;
        while places.start() {
            places.record_success(Duration::ZERO);
            unconfirmed += 1;
        }
        assert_eq!(unconfirmed, 5);
        places.mark_stuck();
        assert_eq!(places.pop_capacity(0), 0);
        places.free_slot(true);
        assert_eq!(places.pop_capacity(0), 2);
    }
}
