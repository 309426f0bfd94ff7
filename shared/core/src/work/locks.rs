//! Explains why requests are waiting for a lock.

use super::skipped::SHORT_LEASE_MS;
use super::{Finding, Obstacle, WARN_AFTER_MS};
use crate::lock::{HolderDetails, LockView};

/// Returns a finding if the lock is held and has waiters. `first` is its oldest holder, if known.
///
/// An elected leader with standbys is indistinguishable from a hung holder. The finding is
/// therefore not a warning if the holder has set a note (which says why it holds the lock or where
/// it runs) and renews a short lease, or has a maximum hold time.
pub fn explain_lock(lock: &LockView, first: Option<&HolderDetails>) -> Option<Finding> {
    let holder = lock.holders.first()?;
    let waiter = lock.waiters.first()?;
    let waited_ms = lock.waiters.iter().map(|one| one.waiting_ms).max()?;
    let listed = u64::try_from(lock.waiters.len()).unwrap_or(0);
    let held_ms = first.and_then(|first| first.held_ms);
    // With a single holder, use the hold time, because waiters with a timeout never wait long. With
    // several, also require a long wait: one old holder of a semaphore blocks nobody.
    let is_alone = lock.holders.len() == 1;
    let is_long =
        held_ms.unwrap_or(waited_ms) >= WARN_AFTER_MS && (is_alone || waited_ms >= WARN_AFTER_MS);
    let obstacle = Obstacle::LockHeld {
        owner: holder.owner.clone(),
        token: holder.token.0.to_string(),
        held_ms,
        waiters: listed + u64::from(lock.more_waiters),
        first_waiter: waiter.owner.clone(),
        waited_ms,
    };
    let is_unexplained = |first: &HolderDetails| {
        let may_be_forgotten = first.holder.expires_in_ms > SHORT_LEASE_MS;
        (first.note.is_none() || may_be_forgotten) && first.hold_left_ms.is_none()
    };
    Some(obstacle.into_finding(is_long && first.is_some_and(is_unexplained)))
}
