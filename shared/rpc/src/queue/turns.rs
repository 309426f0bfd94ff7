//! Decides which queue a consumer pops from next, and how many jobs it requests.
//!
//! Each job costs its queue the inverse of its weight, and the queue that has spent least is next.
//! An empty queue accumulates no credit.
//!
//! # Source
//! P. Goyal, H. Vin, H. Cheng, "Start-time Fair Queueing" (SIGCOMM 1996).

use std::cmp::Reverse;
use std::time::Duration;

/// The scheduling cost of one job from a queue with weight 1. It is large so that rounding does not
/// matter.
const COST: u128 = 1 << 64;
/// How long a queue that was found empty is polled last, so that it does not add a round trip to
/// every pop from the other queues.
const EMPTY_QUEUE_BACKOFF: Duration = Duration::from_millis(100);

/// The state of weighted fair scheduling among the queues of a consumer.
#[derive(Debug)]
pub(super) struct Turns {
    queues: Vec<Account>,
    /// The virtual time: what the most recently served queue had spent before it was served.
    floor: u128,
}

#[derive(Debug)]
struct Account {
    weight: u32,
    spent: u128,
    rests_until: Duration,
}

impl Turns {
    pub(super) fn new(weights: impl IntoIterator<Item = u32>) -> Self {
        let account = |weight| Account { weight, spent: 0, rests_until: Duration::ZERO };
        Self { queues: weights.into_iter().map(account).collect(), floor: 0 }
    }

    /// Returns the indexes of all queues in the order in which to poll them. Each comes with its
    /// share of `max`, assuming that the queues before it are empty.
    pub(super) fn poll_order(&self, max: u32, now: Duration) -> Vec<(usize, u32)> {
        let rests = |queue: &Account| queue.rests_until > now;
        let mut queues: Vec<_> = self.queues.iter().enumerate().collect();
        queues.sort_by_key(|(_, one)| (rests(one), one.spent.max(self.floor), Reverse(one.weight)));
        let shares = queues.iter().enumerate().map(|(place, (at, queue))| {
            let rivals = queues.iter().skip(place).filter(|(_, one)| rests(one) == rests(queue));
            let all: u64 = rivals.map(|(_, one)| u64::from(one.weight)).sum();
            let share = (u64::from(max) * u64::from(queue.weight)).div_ceil(all.max(1));
            (*at, u32::try_from(share).unwrap_or(max))
        });
        shares.collect()
    }

    /// Records that a pop from the queue at index `at` returned `jobs` jobs.
    pub(super) fn record_pop(&mut self, at: usize, jobs: usize, now: Duration) {
        let Some(queue) = self.queues.get_mut(at) else { return };
        if jobs == 0 {
            queue.rests_until = now + EMPTY_QUEUE_BACKOFF;
            return;
        }
        self.floor = self.floor.max(queue.spent);
        let jobs = u128::try_from(jobs).unwrap_or(1);
        queue.spent = self.floor + jobs * COST / u128::from(queue.weight.max(1));
        queue.rests_until = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates one round of pops per millisecond for a second. Returns the number of jobs from
    /// each queue, and the number of empty pops.
    fn serve(turns: &mut Turns, max: u32, has_jobs: [bool; 3], from_ms: u64) -> ([u32; 3], u32) {
        let mut served = [0; 3];
        let mut in_vain = 0;
        for now in (from_ms..from_ms + 1_000).map(Duration::from_millis) {
            for (at, share) in turns.poll_order(max, now) {
                assert!((1..=max).contains(&share));
                let jobs = if has_jobs[at] { share } else { 0 };
                turns.record_pop(at, jobs.try_into().unwrap(), now);
                served[at] += jobs;
                if jobs > 0 {
                    break;
                }
                in_vain += 1;
            }
        }
        (served, in_vain)
    }

    #[test]
    fn queues_with_jobs_are_served_in_proportion_to_their_weights() {
        for max in [1, 2, 7, 256] {
            let (served, _) = serve(&mut Turns::new([6, 3, 1]), max, [true; 3], 0);
            let all: u32 = served.iter().sum();
            for (jobs, weight) in served.iter().zip([6, 3, 1]) {
                assert!(jobs.abs_diff(all * weight / 10) <= max + 1, "{max}: {served:?}");
            }
        }
    }

    #[test]
    fn empty_queue_is_rarely_polled_and_accumulates_no_credit() {
        let mut turns = Turns::new([6, 3, 1]);
        let (served, in_vain) = serve(&mut turns, 1, [false, true, true], 0);
        assert_eq!(served, [0, 750, 250]);
        assert!((5..=10).contains(&in_vain), "{in_vain}");
        let (served, _) = serve(&mut turns, 1, [true; 3], 2_000);
        assert!(served[0].abs_diff(600) <= 2 && served[2].abs_diff(100) <= 2, "{served:?}");
    }

    #[test]
    fn the_only_queue_with_jobs_may_fill_the_worker() {
        let mut turns = Turns::new([6, 3, 1]);
        assert_eq!(turns.poll_order(10, Duration::ZERO), [(0, 6), (1, 8), (2, 10)]);
        turns.record_pop(0, 0, Duration::ZERO);
        turns.record_pop(1, 0, Duration::ZERO);
        assert_eq!(turns.poll_order(10, Duration::ZERO)[0], (2, 10));
    }
}
