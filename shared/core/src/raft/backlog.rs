//! Decides which requests a leader drops when more arrive than its log takes.
//!
//! Requests are served in order. Once they wait as long as their callers do, each is carried out just after its caller has
//! given up and sent it again: nobody gets an answer, and the repetitions keep it so. Only then do newer requests go first.
//! While most callers are patient, all keep their place: a bulk import may fill the queue.

/// A request that has waited for less than this is always proposed.
const LONG_MS: u64 = 250;
/// The log works in vain if so many more answers found no caller than found one.
const IN_VAIN: usize = 8;
/// For so long after that, all requests that have waited long are refused.
const SHEDDING_MS: u64 = 2_000;

/// The requests that bring new work. Those that keep or free something are never dropped, and do not count here.
#[derive(Debug, Clone, Copy, Default)]
pub struct Backlog {
    in_vain: usize,
    sheds_until_ms: u64,
}

impl Backlog {
    /// Whether a request is proposed whose turn has come. `is_abandoned`: its caller no longer waits.
    pub fn admits(self, since_ms: u64, is_abandoned: bool, now_ms: u64) -> bool {
        let is_recent = now_ms.saturating_sub(since_ms) < LONG_MS;
        is_recent || !(is_abandoned || now_ms < self.sheds_until_ms)
    }

    /// Notes how many answers of an entry have reached their callers, and how many have not.
    pub fn answered(&mut self, heard: usize, unheard: usize, now_ms: u64) {
        self.in_vain = (self.in_vain + unheard).saturating_sub(heard);
        if self.in_vain >= IN_VAIN {
            *self = Self { in_vain: 0, sheds_until_ms: now_ms.saturating_add(SHEDDING_MS) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_that_waits_keeps_its_place_beside_some_that_give_up() {
        let mut backlog = Backlog::default();
        assert!(backlog.admits(900, true, 1_000), "a caller may send a job and leave");
        assert!(!backlog.admits(0, true, 1_000));
        for now_ms in 1_000..2_000 {
            backlog.answered(2, 2, now_ms);
            assert!(backlog.admits(0, false, now_ms));
        }
    }

    #[test]
    fn long_waits_are_refused_for_a_while_when_nobody_hears_the_answers() {
        let mut backlog = Backlog::default();
        backlog.answered(1_000, 0, 0);
        backlog.answered(1, 6, 59_000);
        assert!(backlog.admits(58_000, false, 59_000));
        backlog.answered(0, 3, 60_000);
        assert!(!backlog.admits(59_500, false, 60_000));
        assert!(backlog.admits(59_900, false, 60_000));
        assert!(!backlog.admits(60_000, false, 61_999));
        assert!(backlog.admits(60_000, false, 62_000));
    }
}
