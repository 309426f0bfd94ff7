//! Why requests wait for a lock.

use super::{Finding, Obstacle, WARN_AFTER_MS};
use crate::lock::{HolderDetails, LockView};

/// What the waiters of a lock wait for. `first`: its oldest holder, if that is known.
///
/// A leader and its standbys look just like a holder that hangs. So a holder with a note, which says why it holds or
/// where it is, gets no warning; nor does one that has said how long it may hold.
pub fn of_lock(lock: &LockView, first: Option<&HolderDetails>) -> Option<Finding> {
    let (holder, waiter) = (lock.holders.first()?, lock.waiters.first()?);
    let waited_ms = lock.waiters.iter().map(|one| one.waiting_ms).max()?;
    let listed = u64::try_from(lock.waiters.len()).unwrap_or(0);
    let held_ms = first.and_then(|first| first.held_ms);
    // Waiters with a time limit come and go. But one old holder of a semaphore stops nobody.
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
    Some(obstacle.warns_if(
        is_long && first.is_some_and(|first| first.note.is_none() && first.hold_left_ms.is_none()),
    ))
}
