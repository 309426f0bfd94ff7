//! How many jobs a worker may start, and how many it may ask for. Pure.
//!
//! A job that is done frees its place for the next *pop* at once, so that this pop travels with the
//! acknowledgement. Without a prefetch, the next job *starts* only when that is confirmed.

use std::time::Duration;

/// Maximum prefetch.
const PREFETCH_MAX: u32 = 1_000;
/// A worker takes as many jobs ahead as it does in this time.
const AHEAD: Duration = Duration::from_millis(500);

/// The places of a worker.
#[derive(Debug)]
pub(super) struct Places {
    concurrency: u32,
    prefetch: u32,
    /// How much of the prefetch is in use. It begins at 0, and grows with each quick job: a worker
    /// with slow jobs would only keep jobs from others.
    ahead: u32,
    running: u32,
    /// Jobs that are done, and whose acknowledgement is not yet confirmed.
    confirming: u32,
    /// Jobs have waited too long, and no place has become free since.
    is_stuck: bool,
}

impl Places {
    pub(super) fn new(concurrency: u32, prefetch: u32) -> Self {
        let prefetch = prefetch.min(PREFETCH_MAX);
        Self { concurrency, prefetch, ahead: 0, running: 0, confirming: 0, is_stuck: false }
    }

    /// How many jobs to ask for, if so many already wait.
    pub(super) fn room(&self, waiting: u32) -> u32 {
        // Half of the prefetch at a time, or each job would have a pop of its own.
        if waiting > self.ahead / 2 && self.ahead > 0 {
            return 0;
        }
        let taken = waiting + self.running + if self.is_stuck { self.confirming } else { 0 };
        self.concurrency.saturating_add(self.ahead).saturating_sub(taken)
    }

    /// Takes a place for a job, if one is free.
    pub(super) fn start(&mut self) -> bool {
        let is_free = self.running < self.concurrency
            && self.running + self.confirming < self.concurrency.saturating_add(self.ahead);
        self.running += u32::from(is_free);
        is_free
    }

    /// A running job is done after this time, and is being acknowledged.
    pub(super) fn done(&mut self, took: Duration) {
        self.running -= 1;
        self.confirming += 1;
        let each = u32::try_from(AHEAD.as_micros() / took.as_micros().max(1)).unwrap_or(u32::MAX);
        self.ahead = self.prefetch.min(self.ahead + 1).min(each.saturating_mul(self.concurrency));
    }

    /// A job has ended, with all that was to be reported.
    pub(super) fn free(&mut self, was_done: bool) {
        if was_done {
            self.confirming -= 1;
        } else {
            (self.running, self.ahead) = (self.running - 1, 0);
        }
        self.is_stuck = false;
    }

    /// Jobs have waited too long for a place.
    pub(super) fn stuck(&mut self) {
        (self.ahead, self.is_stuck) = (0, true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_pop_leaves_with_the_ack_and_its_job_starts_after_the_answer() {
        let mut places = Places::new(1, 0);
        assert!(places.start());
        assert_eq!(places.room(0), 0);
        places.done(Duration::ZERO);
        assert_eq!((places.room(0), places.room(1)), (1, 0));
        assert!(!places.start());
        places.free(true);
        assert!(places.start());
    }

    #[test]
    fn the_prefetch_grows_with_quick_jobs_up_to_its_bound_and_what_is_soon_done() {
        let mut places = Places::new(2, 3);
        let mut rooms = vec![places.room(0)];
        for took_ms in [1, 1, 1, 1, 400, 600] {
            assert!(places.start());
            places.done(Duration::from_millis(took_ms));
            places.free(true);
            rooms.push(places.room(0));
        }
        assert_eq!(rooms, [2, 3, 4, 5, 5, 4, 2]);
    }

    #[test]
    fn unconfirmed_jobs_are_bounded_and_a_stuck_worker_asks_for_nothing() {
        let mut places = Places::new(2, 3);
        let mut unconfirmed = 0;
        while places.start() {
            places.done(Duration::ZERO);
            unconfirmed += 1;
        }
        assert_eq!(unconfirmed, 5);
        places.stuck();
        assert_eq!(places.room(0), 0);
        places.free(true);
        assert_eq!(places.room(0), 2);
    }
}
