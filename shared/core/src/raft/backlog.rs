//! Decides which requests a leader drops when they arrive faster than its log can commit them.
//!
//! Requests are served in order. Once the queueing delay reaches the callers' timeout, each request
//! is executed just after its caller has given up and retried. No caller gets an answer, and the
//! retries sustain the overload. Only then do newer requests take priority. As long as most callers
//! keep waiting, all requests keep their position, so a bulk import may fill the queue.

/// A request that has waited for less than this is always proposed.
const LONG_WAIT_MS: u64 = 250;
/// Load shedding starts when undelivered answers outnumber delivered ones by this much.
const UNDELIVERED_THRESHOLD: usize = 8;
/// How long load shedding lasts. During this time, all requests that have waited for `LONG_WAIT_MS`
/// are refused.
const SHEDDING_MS: u64 = 2_000;

/// Load-shedding state for requests that add new work. Requests that renew or free something are
/// never dropped, and are not counted here.
#[derive(Debug, Clone, Copy, Default)]
pub struct Backlog {
    in_vain: usize,
    sheds_until_ms: u64,
}

impl Backlog {
    /// Returns whether to propose the request at the head of the queue. `is_abandoned` means that
    /// its caller is no longer waiting.
    pub fn should_propose(self, since_ms: u64, is_abandoned: bool, now_ms: u64) -> bool {
        let is_recent = now_ms.saturating_sub(since_ms) < LONG_WAIT_MS;
        is_recent || !(is_abandoned || now_ms < self.sheds_until_ms)
    }

    /// Records how many answers of an entry were delivered to their callers, and how many were not.
    pub fn record_reply_deliveries(&mut self, heard: usize, unheard: usize, now_ms: u64) {
        self.in_vain = (self.in_vain + unheard).saturating_sub(heard);
        if self.in_vain >= UNDELIVERED_THRESHOLD {
            *self = Self { in_vain: 0, sheds_until_ms: now_ms.saturating_add(SHEDDING_MS) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_caller_is_admitted_while_some_others_give_up() {
        let mut backlog = Backlog::default();
        assert!(backlog.should_propose(900, true, 1_000), "a caller may send a job and leave");
        assert!(!backlog.should_propose(0, true, 1_000));
        for now_ms in 1_000..2_000 {
            backlog.record_reply_deliveries(2, 2, now_ms);
            assert!(backlog.should_propose(0, false, now_ms));
        }
    }

    #[test]
    fn old_requests_are_shed_temporarily_when_answers_go_undelivered() {
        let mut backlog = Backlog::default();
        backlog.record_reply_deliveries(1_000, 0, 0);
        backlog.record_reply_deliveries(1, 6, 59_000);
        assert!(backlog.should_propose(58_000, false, 59_000));
        backlog.record_reply_deliveries(0, 3, 60_000);
        assert!(!backlog.should_propose(59_500, false, 60_000));
        assert!(backlog.should_propose(59_900, false, 60_000));
        assert!(!backlog.should_propose(60_000, false, 61_999));
        assert!(backlog.should_propose(60_000, false, 62_000));
    }
}
