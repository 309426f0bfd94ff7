//! Decides which requests a leader drops when more arrive than its log takes.
//!
//! Requests are served in order. Once they wait as long as their callers do, each is carried out just after its caller has
//! given up and sent it again: nobody gets an answer, and the repetitions keep it so. Patient callers are never refused
//! for each other: a bulk import may fill the queue.

/// A request that has waited for less than this is always proposed.
const LONG_MS: u64 = 250;
/// For so long after a caller has given up, all requests that have waited long are refused.
const SHEDDING_MS: u64 = 2_000;

/// The requests that did not fit into the next entry.
#[derive(Debug, Clone, Copy, Default)]
pub struct Backlog {
    sheds_until_ms: u64,
}

impl Backlog {
    /// Whether a request is proposed whose turn has come. `is_abandoned`: its caller no longer waits.
    pub fn admits(&mut self, since_ms: u64, is_abandoned: bool, now_ms: u64) -> bool {
        if now_ms.saturating_sub(since_ms) < LONG_MS {
            return true;
        }
        if is_abandoned {
            self.sheds_until_ms = now_ms.saturating_add(SHEDDING_MS);
        }
        now_ms >= self.sheds_until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_waits_are_refused_only_for_a_while_after_a_caller_has_given_up() {
        let mut backlog = Backlog::default();
        assert!(backlog.admits(900, true, 1_000), "a caller may send a release and leave");
        assert!(backlog.admits(0, false, 60_000));
        assert!(!backlog.admits(59_000, true, 60_000));
        assert!(!backlog.admits(59_500, false, 60_000));
        assert!(backlog.admits(59_900, false, 60_000));
        assert!(!backlog.admits(60_000, false, 61_999));
        assert!(backlog.admits(60_000, false, 62_000));
    }
}
