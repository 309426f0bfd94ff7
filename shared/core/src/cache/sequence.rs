//! The numbers that a home gives to its grants and revocations.

use super::item::GrantId;

/// Counters of a home, shared by all its keys.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Sequences {
    epoch: u64,
    grants: u64,
    revocations: u64,
}

impl Sequences {
    /// Creates the counters for a new epoch.
    pub fn new(epoch: u64) -> Self {
        Self { epoch, grants: 0, revocations: 0 }
    }

    pub(super) fn next_grant(&mut self) -> GrantId {
        self.grants += 1;
        self.last_grant()
    }

    pub(super) fn last_grant(&self) -> GrantId {
        GrantId { epoch: self.epoch, seq: self.grants }
    }

    pub(super) fn next_revocation_id(&mut self) -> u64 {
        self.revocations += 1;
        self.revocations
    }
}
