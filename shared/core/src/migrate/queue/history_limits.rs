//! The limits by which formats 2 to 6 deleted dead letters and final states, even with memory to
//! spare.

use crate::compat::format::Format;
use crate::lock::DAY_MS;
use crate::migrate::Replay;
use crate::queue::state::Queue;

/// Maximum number of dead letters in a queue.
pub const DEAD_MAX: usize = 100_000;
/// Maximum age of a dead letter: 180 days.
pub const DEAD_MS: u64 = 180 * DAY_MS;
/// Maximum number of final states in a queue.
pub const ENDS_MAX: usize = 100_000;

/// Removes the oldest dead letters if there are too many or they are too old: two for each new one,
/// so that a queue with far too many is reduced gradually.
pub(crate) fn evict_old_dead_letters(queue: &mut Queue, format: Format, now_ms: u64) {
    if !format.has(Replay::TrimDeadLetters) {
        return;
    }
    for _ in 0..2 {
        let Some((&(since, no), ())) = queue.order.dead.first() else {
            return;
        };
        if queue.order.dead.len() <= DEAD_MAX && since.saturating_add(DEAD_MS) > now_ms {
            return;
        }
        queue.totals.purged += u64::from(queue.remove(no).is_some());
        queue.discarded.dead_letters += u64::from(format.has(Replay::CountDroppedDeadLetters));
    }
}

/// Evicts the final state that expires first, if storing the one under `new` has exceeded the limit.
pub(crate) fn evict_final_states(queue: &mut Queue, format: Format, new: u128) {
    let mut evict = |spared: Option<u128>| {
        let ends = &queue.order.ends;
        let first = ends.iter().map(|(_, key)| *key).find(|key| Some(*key) != spared);
        if let Some(first) = first.filter(|_| ends.len() > ENDS_MAX) {
            queue.remove_final_state(first);
        }
    };
    if format.has(Replay::KeepNewestEnd) {
        evict(Some(new));
    }
    evict(None);
}
