//! Decides when the command of `lock run` is stopped. This module performs no I/O. Times are
//! readings of `CLOCK_BOOTTIME`.

use std::time::Duration;

use dsync_core::lock::Lease;

use super::renewer::LeaseState;

/// Default maximum time between TERM and KILL.
const GRACE: Duration = Duration::from_secs(10);
/// The safety margin between the command's deadline and the time at which an older request takes
/// over the lock.
const REVOKED_MARGIN: Duration = Duration::from_millis(300);

/// When a command is stopped, unless its lease is renewed first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Schedule {
    /// The time to send TERM.
    pub(crate) stop_at: Duration,
    /// The time by which all processes must be dead.
    pub(crate) deadline: Duration,
}

/// Returns the time from TERM to KILL. The default is a third of the lease, up to [`GRACE`].
pub(crate) fn grace_period(lease: Lease, requested: Option<Duration>) -> Duration {
    requested.unwrap_or_else(|| GRACE.min(lease.ttl / 3))
}

/// Returns when the next renewal is due. Up to a third of the lease is reserved for stopping the
/// command, so renewing only after the usual first third would leave too little time for a failover
/// on slow disks.
pub(crate) fn next_renewal_time(lease: Lease) -> Duration {
    lease.renew_at().min(lease.confirmed + (lease.ttl / 15).max(Duration::from_secs(1)))
}

/// Returns the schedule for the current state of the lease.
pub(crate) fn schedule(state: &LeaseState, grace: Duration) -> Schedule {
    let expiry = state.lease.deadline();
    let revocation = state.revoked.as_ref().map(|it| it.until.saturating_sub(REVOKED_MARGIN));
    let stop_at = if state.lost.is_some() || revocation.is_some() {
        Duration::ZERO
    } else {
        // The first two thirds of the lease are needed for renewing it.
        let for_expiry = expiry.saturating_sub(grace.min(state.lease.ttl / 3));
        state.hold_stop_at.map_or(for_expiry, |for_hold| for_hold.min(for_expiry))
    };
    Schedule { stop_at, deadline: revocation.map_or(expiry, |revocation| revocation.min(expiry)) }
}

#[cfg(test)]
mod tests {
    use dsync_core::protocol::name::Name;

    use super::*;
    use crate::lock::lease::renewer::Revoked;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    const LEASE: Lease = Lease { confirmed: ms(100_000), ttl: ms(15_000) };
    const HELD: LeaseState = LeaseState {
        lease: LEASE,
        lost: None,
        revoked: None,
        trouble: None,
        hold_stop_at: None,
        is_at_max_hold: false,
    };

    #[test]
    fn only_the_default_grace_depends_on_the_lease() {
        assert_eq!(grace_period(LEASE, None), ms(5_000));
        assert_eq!(grace_period(LEASE, Some(ms(60_000))), ms(60_000));
        assert_eq!(grace_period(Lease { ttl: ms(3_600_000), ..LEASE }, None), ms(10_000));
    }

    #[test]
    fn an_expiring_lease_leaves_at_most_its_last_third_for_the_stop() {
        for (grace, stop_at) in [(100, 114_550), (5_000, 109_650), (60_000, 109_650)] {
            let expected = Schedule { stop_at: ms(stop_at), deadline: ms(114_650) };
            assert_eq!(schedule(&HELD, ms(grace)), expected);
        }
    }

    #[test]
    fn a_lost_lock_and_the_hold_limit_stop_the_command_earlier() {
        let lost = LeaseState { lost: Some("gone".to_owned()), ..HELD };
        let limited = LeaseState { hold_stop_at: Some(ms(101_000)), ..HELD };
        for (state, stop_at) in [(lost, 0), (limited, 101_000)] {
            let expected = Schedule { stop_at: ms(stop_at), deadline: ms(114_650) };
            assert_eq!(schedule(&state, ms(5_000)), expected);
        }
    }

    #[test]
    fn revoked_lock_stops_the_command_before_the_new_holder_is_granted() {
        let name = |text| Name::parse("name", text).unwrap();
        let revoked = Revoked { lock: name("a"), by: name("old@x"), until: ms(103_000) };
        let state = LeaseState { revoked: Some(revoked), ..HELD };
        assert_eq!(schedule(&state, ms(5_000)), Schedule { stop_at: ms(0), deadline: ms(102_700) });
    }

    #[test]
    fn renewal_is_always_due_before_sigterm() {
        for ttl in [1_000, 1_500, 15_000, 86_400_000] {
            let lease = Lease { confirmed: ms(0), ttl: ms(ttl) };
            let term = schedule(&LeaseState { lease, ..HELD }, Duration::MAX).stop_at;
            assert!(next_renewal_time(lease) < term, "{ttl}");
        }
    }
}
