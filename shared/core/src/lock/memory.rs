//! The memory that the state of locks takes. `tests/suites/rigs/memory.py` compares it with the resident size.

use super::machine::LockMachine;
use super::state::{HeldGrant, Session, Ticket};
use super::{CycleStep, Outcome};
use crate::memory::{LargestUse, SHARED, allocated, mib, of_records};
use crate::name::Name;

fn of_name(name: &Name) -> u64 {
    allocated(SHARED + name.as_str().len())
}

impl Session {
    /// Its memory, with one saved outcome.
    pub(super) fn memory(&self) -> u64 {
        1_800 + of_name(&self.owner) + allocated(self.meta.len())
    }
}

impl HeldGrant {
    /// Its memory, with the copy of its note while a snapshot is written or read.
    pub(super) fn memory(&self, lock: &Name) -> u64 {
        480 + of_name(lock) + of_name(&self.owner) + 2 * allocated(self.note.bytes())
    }
}

impl Ticket {
    pub(super) fn memory(&self) -> u64 {
        let wants: u64 = self.wants.iter().map(|one| 320 + of_name(&one.want.lock)).sum();
        600 + wants + of_name(&self.owner) + allocated(self.options.note.len())
    }
}

/// The memory of a list whose items have names. A state that was read from a snapshot shares none of them.
fn of_list<T>(items: &[T], names: impl Fn(&T) -> u64) -> u64 {
    allocated(size_of_val(items)) + items.iter().map(names).sum::<u64>()
}

/// The memory of a remembered outcome.
pub(super) fn of_outcome(outcome: &Outcome) -> u64 {
    let of_step = |it: &CycleStep| of_name(&it.waiter) + of_name(&it.lock) + of_name(&it.holder);
    let list = if let Outcome::Granted(grants) | Outcome::Taken { grants, .. } = outcome {
        of_list(grants, |grant| of_name(&grant.lock))
    } else if let Outcome::WouldBlock { holders, .. } | Outcome::NotHolder { current: holders } =
        outcome
    {
        of_list(holders, |holder| of_name(&holder.owner))
    } else if let Outcome::Deadlock(steps) = outcome {
        of_list(steps, of_step)
    } else {
        0
    };
    // The least is enough for a text, or for one item with a short name.
    240 + list.max(120)
}

impl LockMachine {
    /// The memory that it takes.
    pub fn memory(&self) -> u64 {
        let state = &self.state;
        self.counted + of_records(state.locks.len(), 260) + state.remembered.memory()
    }

    /// What takes most of that memory.
    pub fn largest_use(&self) -> LargestUse {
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
        LargestUse { what: format!("{part} take {} MiB", mib(bytes)), fix: fix.to_owned() }
    }
}
