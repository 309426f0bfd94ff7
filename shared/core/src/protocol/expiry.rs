//! Expiry of requests, which keeps a late copy of a request from taking effect a second time.
//!
//! A store recognizes a copy by its request id, but forgets ids after a while, whereas a copy can
//! wait for ever in a frozen process, a socket or the network. So each change has an *expiry*, at
//! most [`LIFETIME`] after it was sent, and no store executes it later. A store that remembers an
//! id for the retry window plus [`LIFETIME`] therefore recognizes every copy that it executes.
//!
//! Each process keeps the expiry on its own monotonic clock, whose instants are the `T` below. All
//! estimates err on the early side: a copy may expire too soon, but never too late.
//!
//! # The path of an expiry
//! 1. A native client, or a node that forwards, writes the expiry into the request in the
//!    *receiver's* time, which it knows from the handshake and from earlier replies
//!    ([`RemoteClock`]). So any delay on the way counts.
//! 2. HTTP and SQS requests carry no time. They count from when the node last knew their socket, or
//!    the listener, to be empty ([`ArrivalBound`]).
//! 3. The leader checks the expiry after it has read the time for the log entry. With Redis, the
//!    script checks it against Redis's clock. An expired copy is refused without effect.
//!
//! A node waits at most 10 s for its store, so a request outlasts the same elections and outages as
//! it would without an expiry. A waiting pop that leases its jobs lives longer by its wait.
//!
//! # Assumptions
//! - Clocks keep running while a process is frozen, and their rates differ by at most 5 %. A
//!   suspended machine breaks this, and so does a backward step of Redis's clock.
//! - An HTTP request reaches a node's socket within its retry window. The node cannot see how long
//!   it waited in a proxy or the network.

use std::ops::Sub;
use std::time::Duration;

use crate::time::millis;

/// The maximum time between the sending of a change and its execution. It covers the 10 s for which
/// a node waits for its store, and the two check intervals by which [`ArrivalBound`] lags.
pub const LIFETIME: Duration = Duration::from_millis(LIFETIME_MS);
pub(crate) const LIFETIME_MS: u64 = 12_000;

/// Interval between the checks of a socket that is being waited for.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time until the next check after a stall. It is short, because new requests count as old
/// until then.
const RECHECK_AFTER_STALL: Duration = Duration::from_millis(50);

/// A reading of the clock of another process, by which an expiry is translated to that clock.
///
/// An expiry is sent as a point in the receiver's time, because a duration would not shrink while
/// the request is in transit.
#[derive(Debug, Clone, Copy)]
pub struct RemoteClock<T> {
    /// The time that the other process reported, in milliseconds.
    pub remote_ms: u64,
    /// When the report was received.
    pub received: T,
}

impl<T: Copy + Ord + Sub<Output = Duration>> RemoteClock<T> {
    /// Returns a time that the remote clock has reached at `local`, or the reading itself if
    /// `local` precedes it. Like leases, this allows for clock rates that differ by 5 %.
    pub fn time_at(&self, local: T) -> u64 {
        let elapsed = local.max(self.received) - self.received;
        let elapsed_ms = millis(elapsed);
        self.remote_ms.saturating_add(elapsed_ms - elapsed_ms.div_ceil(20))
    }
}

/// A time that precedes the arrival of everything that is still unread in a socket. It dates the
/// requests of protocols that carry no expiry.
///
/// A single check proves nothing: a process that has just been resumed finds a socket empty until
/// its runtime has polled for events. So a check counts only once the next one has confirmed it.
#[derive(Debug, Clone, Copy)]
pub struct ArrivalBound<T> {
    confirmed: T,
    last_check: T,
}

impl<T: Copy + Ord + Sub<Output = Duration>> ArrivalBound<T> {
    /// Starts to track a socket at `now`, in which nothing arrived before `earliest`.
    pub const fn new(earliest: T, now: T) -> Self {
        Self { confirmed: earliest, last_check: now }
    }

    /// Returns the time before which no unread data has arrived.
    pub const fn earliest(&self) -> T {
        self.confirmed
    }

    /// Records that the socket seemed empty at `now`.
    pub const fn record_empty(&mut self, now: T) {
        (self.confirmed, self.last_check) = (self.last_check, now);
    }

    /// Returns how long after the last check the next one is due.
    pub fn pause(&self) -> Duration {
        let has_stalled = self.last_check - self.confirmed > CHECK_INTERVAL * 3;
        if has_stalled { RECHECK_AFTER_STALL } else { CHECK_INTERVAL }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn translated_time_is_never_ahead_of_a_slow_remote_clock() {
        let clock = RemoteClock { remote_ms: 7_000, received: at(100) };
        for elapsed_ms in [0, 1, 19, 12_000, 3_600_000] {
            let slowest = 7_000 + elapsed_ms * 95 / 100;
            assert_eq!(clock.time_at(at(100) + Duration::from_millis(elapsed_ms)), slowest);
        }
    }

    #[test]
    fn a_past_expiry_translates_to_a_time_that_has_passed() {
        let clock = RemoteClock { remote_ms: 7_000, received: at(100) };
        assert_eq!(clock.time_at(at(3)), 7_000);
        assert_eq!(RemoteClock { remote_ms: u64::MAX, ..clock }.time_at(at(200)), u64::MAX);
    }

    #[test]
    fn a_request_after_an_hour_of_silence_can_wait_ten_seconds_for_the_store() {
        let (mut bound, mut now) = (ArrivalBound::new(at(0), at(0)), at(0));
        while now < at(3_600) {
            now += bound.pause();
            assert!(bound.earliest() + LIFETIME >= now + at(10));
            bound.record_empty(now);
        }
    }

    #[test]
    fn the_first_check_after_a_freeze_does_not_make_waiting_requests_new() {
        let mut bound = ArrivalBound::new(at(0), at(0));
        bound.record_empty(at(1));
        bound.record_empty(at(60));
        assert_eq!((bound.earliest(), bound.pause()), (at(1), RECHECK_AFTER_STALL));
        bound.record_empty(at(60) + RECHECK_AFTER_STALL);
        assert_eq!((bound.earliest(), bound.pause()), (at(60), CHECK_INTERVAL));
    }
}
