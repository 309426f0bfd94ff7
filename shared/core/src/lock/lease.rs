//! The holder's view of its lease (rule T6). This module performs no I/O.
//!
//! The holder counts from the time it *sent* the last acknowledged keep-alive, minus a margin. So
//! it gives up before the cluster, which counts from the commit, can grant the lock to another
//! client.

use std::time::Duration;

/// An acknowledged lease. Times come from a clock that continues while the machine is suspended
/// (`CLOCK_BOOTTIME`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// When the last acknowledged request was sent.
    pub confirmed: Duration,
    /// Length of the lease.
    pub ttl: Duration,
}

impl Lease {
    /// Returns the safety margin, which is needed because clocks run at slightly different rates,
    /// and a killed child process needs a moment to exit.
    fn margin(self) -> Duration {
        self.ttl / 50 + Duration::from_millis(50)
    }

    /// Returns the time after which the cluster may grant the locks to others.
    pub fn deadline(self) -> Duration {
        self.confirmed + self.ttl.saturating_sub(self.margin())
    }

    /// Returns the time remaining until the deadline.
    pub fn time_remaining(self, now: Duration) -> Duration {
        self.deadline().saturating_sub(now)
    }

    /// Returns when the next keep-alive is due. That is after a third of the lease, which leaves
    /// time for retries.
    pub fn renew_at(self) -> Duration {
        self.confirmed + self.ttl / 3
    }

    /// Returns the time until the next keep-alive, which must not be sent before `not_before`.
    pub fn renew_in(self, now: Duration, not_before: Duration) -> Duration {
        self.renew_at().max(not_before).saturating_sub(now)
    }

    /// Returns the timeout of one keep-alive. If a node or its leader does not answer, there must
    /// be time to try other nodes before `lock run` has to stop its child process.
    pub fn keep_alive_timeout(self) -> Duration {
        (self.ttl / 8).max(Duration::from_millis(200))
    }

    /// Returns the delay before a failed keep-alive is retried.
    pub fn retry_after(self) -> Duration {
        (self.ttl / 30).clamp(Duration::from_millis(20), Duration::from_secs(1))
    }

    /// Records that the keep-alive sent at `sent` was acknowledged with `expires_in` remaining.
    ///
    /// Outdated acknowledgements are ignored, and the lease duration never grows. A shorter
    /// `expires_in` means that the lease was shortened, and must be renewed more often from now on.
    pub fn acknowledge(&mut self, sent: Duration, expires_in: Duration) {
        if sent >= self.confirmed {
            *self = Self { confirmed: sent, ttl: self.ttl.min(expires_in) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn deadline_counts_from_the_send_time_minus_a_margin() {
        let lease = Lease { confirmed: SECOND * 100, ttl: SECOND * 15 };
        // The safety margin is 15 s / 50 + 50 ms = 350 ms.
        assert_eq!(lease.deadline(), Duration::from_millis(114_650));
        assert_eq!(lease.renew_at(), SECOND * 105);
        assert_eq!(lease.keep_alive_timeout(), Duration::from_millis(1_875));
        assert_eq!(lease.time_remaining(SECOND * 114), Duration::from_millis(650));
        assert_eq!(lease.time_remaining(SECOND * 200), Duration::ZERO);
        let tiny = Lease { confirmed: SECOND, ttl: Duration::from_millis(1) };
        assert_eq!(tiny.deadline(), SECOND, "never after the cluster's");
    }

    #[test]
    fn failed_renewal_is_retried_exactly_after_the_retry_delay() {
        for ttl in [1, 15, 16, 60, 3_600].map(|seconds| SECOND * seconds) {
            let lease = Lease { confirmed: SECOND * 100, ttl };
            let failed = lease.renew_at() + Duration::from_millis(100);
            let not_before = failed + lease.retry_after();
            let mut now = failed;
            // Like the real renewal loops, check the clock every half second.
            while !lease.renew_in(now, not_before).is_zero() {
                now += lease.renew_in(now, not_before).min(SECOND / 2);
            }
            assert_eq!(now, not_before, "{ttl:?}");
        }
    }

    #[test]
    fn acknowledgement_advances_the_lease_but_never_lengthens_its_ttl() {
        let mut lease = Lease { confirmed: SECOND * 100, ttl: SECOND * 15 };
        lease.acknowledge(SECOND * 106, SECOND * 15);
        assert_eq!(lease.confirmed, SECOND * 106);
        lease.acknowledge(SECOND * 101, SECOND * 15);
        assert_eq!(lease.confirmed, SECOND * 106, "a late acknowledgement of an older one");
        lease.acknowledge(SECOND * 110, SECOND * 60);
        assert_eq!(lease.confirmed, SECOND * 110, "more than the lease");
        lease.acknowledge(SECOND * 114, SECOND * 14);
        assert_eq!(
            lease,
            Lease { confirmed: SECOND * 114, ttl: SECOND * 14 },
            "less than the lease"
        );
    }
}
