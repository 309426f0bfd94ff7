//! The probabilities with which a lock worker chooses its operations.

use dsync_core::lock::Mode;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use super::locks::WaitMode;

/// Total number of permits of a lock that is used as a semaphore.
const PERMITS: u32 = 3;
/// The wait limit of an ordinary request.
const PATIENT_MS: u64 = 30_000;
/// The upper bound on the wait limit of a request that waits only briefly.
const HASTY_MS: u64 = 1_500;

/// The parameters of the lock workload. Probabilities are between 0 and 1.
#[derive(Debug, Clone, Copy)]
pub struct Mix {
    /// Number of locks that all workers share.
    pub locks: u32,
    /// The TTL of each session.
    pub ttl_ms: u64,
    /// The longest time for which a worker pauses while it holds locks.
    pub hold_ms: u64,
    /// Chance that a lock is requested in shared mode.
    pub shared: f64,
    /// Chance that a lock is requested as a semaphore.
    pub permits: f64,
    /// Chance that several locks are asked for at once.
    pub group: f64,
    /// Chance that an acquire does not wait.
    pub impatient: f64,
    /// Chance that an acquire waits only briefly.
    pub hasty: f64,
    /// Chance that a waiting request is cancelled after a short time.
    pub cancels: f64,
    /// Chance that a request is sent again after it was answered.
    pub ask_again: f64,
    /// Chance that a holder re-enters its lock.
    pub reenter: f64,
    /// Chance that a holder requests another lock, which can cause deadlocks.
    pub nested: f64,
    /// Chance that a holder upgrades or downgrades its lock.
    pub convert: f64,
    /// Chance that a holder dies instead of releasing.
    pub dies: f64,
    /// Longest pause between two rounds.
    pub pause_ms: u64,
}

impl Default for Mix {
    fn default() -> Self {
        Self {
            locks: 12,
            ttl_ms: 4_000,
            hold_ms: 20,
            shared: 0.25,
            permits: 0.15,
            group: 0.15,
            impatient: 0.2,
            hasty: 0.15,
            cancels: 0.1,
            ask_again: 0.1,
            reenter: 0.1,
            nested: 0.2,
            convert: 0.3,
            dies: 0.01,
            pause_ms: 10,
        }
    }
}

impl Mix {
    /// Picks the distinct locks of one round, with their modes.
    pub(super) fn pick_locks(self, random: &mut SmallRng) -> Vec<(String, Mode)> {
        let count = if random.random_bool(self.group) { random.random_range(2..=3) } else { 1 };
        let all: Vec<u32> = (0..self.locks).collect();
        all.sample(random, count).map(|lock| (lock_name(*lock), self.pick_mode(random))).collect()
    }

    /// Picks a random lock and mode. Returns `None` if that lock is already held.
    pub(super) fn pick_unheld_lock(
        self,
        random: &mut SmallRng,
        held: impl Fn(&str) -> bool,
    ) -> Option<(String, Mode)> {
        let want = (lock_name(random.random_range(0..self.locks)), self.pick_mode(random));
        (!held(&want.0)).then_some(want)
    }

    /// Picks the name of a random lock.
    pub(super) fn any_lock(self, random: &mut SmallRng) -> String {
        lock_name(random.random_range(0..self.locks))
    }

    fn pick_mode(self, random: &mut SmallRng) -> Mode {
        let drawn = random.random_range(0.0..1.0);
        if drawn < self.shared {
            Mode::Shared
        } else if drawn < self.shared + self.permits {
            Mode::Permits { take: random.random_range(1..=PERMITS), of: PERMITS }
        } else {
            Mode::Exclusive
        }
    }

    pub(super) fn pick_wait_mode(self, random: &mut SmallRng) -> WaitMode {
        let drawn = random.random_range(0.0..1.0);
        let wait_ms = if drawn < self.impatient {
            0
        } else if drawn < self.impatient + self.hasty {
            random.random_range(50..HASTY_MS)
        } else {
            PATIENT_MS
        };
        let cancels = random.random_bool(self.cancels);
        let cancel_after_ms = cancels.then(|| random.random_range(0..HASTY_MS / 3));
        WaitMode { wait_ms, cancel_after_ms, ask_again: random.random_bool(self.ask_again) }
    }
}

fn lock_name(lock: u32) -> String {
    format!("lock-{lock}")
}
