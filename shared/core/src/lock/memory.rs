//! Estimates the memory use of the lock state. `tests/suites/rigs/memory.py` compares the estimate
//! with the resident set size.

use super::machine::LockMachine;
use super::state::{HeldGrant, Session, Ticket};
use super::{CycleStep, Outcome};
use crate::limits::memory::{LargestUse, SHARED, allocation_size, bytes_to_mib, records_size};
use crate::protocol::name::Name;

fn name_bytes(name: &Name) -> u64 {
    allocation_size(SHARED + name.as_str().len())
}

impl Session {
    /// Estimates the session's memory use in bytes, including one stored outcome.
    pub(super) fn memory(&self) -> u64 {
        1_800 + name_bytes(&self.owner) + allocation_size(self.meta.len())
    }
}

impl HeldGrant {
    /// Estimates the grant's memory use in bytes. The note counts twice, because it is copied while
    /// a snapshot is written or read.
    pub(super) fn memory(&self, lock: &Name) -> u64 {
        480 + name_bytes(lock) + name_bytes(&self.owner) + 2 * allocation_size(self.note.bytes())
    }
}

impl Ticket {
    pub(super) fn memory(&self) -> u64 {
        let wants: u64 = self.wants.iter().map(|one| 320 + name_bytes(&one.want.lock)).sum();
        600 + wants + name_bytes(&self.owner) + allocation_size(self.options.note.len())
    }
}

/// Estimates the memory use of a list and the names in its items. Each name counts in full, because
/// names are not shared after the state is loaded from a snapshot.
fn estimate_list_memory<T>(items: &[T], names: impl Fn(&T) -> u64) -> u64 {
    allocation_size(size_of_val(items)) + items.iter().map(names).sum::<u64>()
}

/// Estimates the memory use of a stored outcome in bytes.
pub(super) fn outcome_bytes(outcome: &Outcome) -> u64 {
    let step_bytes =
        |it: &CycleStep| name_bytes(&it.waiter) + name_bytes(&it.lock) + name_bytes(&it.holder);
    let list = if let Outcome::Granted(grants) | Outcome::Taken { grants, .. } = outcome {
        estimate_list_memory(grants, |grant| name_bytes(&grant.lock))
    } else if let Outcome::WouldBlock { holders, .. } | Outcome::NotHolder { current: holders } =
        outcome
    {
        estimate_list_memory(holders, |holder| name_bytes(&holder.owner))
    } else if let Outcome::Deadlock(steps) = outcome {
        estimate_list_memory(steps, step_bytes)
    } else {
        0
    };
    // The minimum of 120 bytes covers an error message, or one item with a short name.
    240 + list.max(120)
}

impl LockMachine {
    /// Returns the estimated memory use of the lock state in bytes.
    pub fn memory(&self) -> u64 {
        let state = &self.state;
        self.tracked_bytes + records_size(state.locks.len(), 260) + state.remembered.memory()
    }

    /// Returns the part of the lock state that uses the most memory, with advice on reducing it.
    pub fn largest_memory_use(&self) -> LargestUse {
        let replies = self.state.remembered.memory();
        let locks = self.memory() - replies;
        let (part, bytes, fix) = if replies > locks {
            (
                "the stored replies to recent lock requests",
                replies,
                "wait for them to expire, which takes at most 10 minutes",
            )
        } else {
            (
                "locks, waiters and their sessions",
                locks,
                "find their holders with `dsctl lock list`, and release the locks or stop those programs",
            )
        };
        LargestUse { what: format!("{part} take {} MiB", bytes_to_mib(bytes)), fix: fix.to_owned() }
    }
}
