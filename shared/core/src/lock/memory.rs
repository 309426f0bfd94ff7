//! The memory that the state of locks takes. `tests/suites/rigs/memory.py` compares it with the resident size.

use super::machine::LockMachine;
use super::state::{HeldGrant, Session, Ticket};
use crate::memory::{SHARED, allocated, of_records};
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

impl LockMachine {
    /// The memory that it takes.
    pub fn memory(&self) -> u64 {
        let state = &self.state;
        self.counted + of_records(state.locks.len(), 260) + of_records(state.remembered.len(), 360)
    }
}
