//! The state of a grant for its holder: a live session can lose a grant by force or by wound-wait.

use serde::{Deserialize, Serialize};

use super::machine::LockMachine;
use super::{AdjustAge, Token};
use crate::protocol::name::Name;

/// The state of a grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrantStatus {
    /// The grant is still held.
    Held,
    /// An older request wants the lock: the grant ends after the grace period, unless it is
    /// released before.
    Revoked {
        /// Owner of the older request.
        by: Name,
        /// Remaining grace period.
        grace_ms: u64,
    },
    /// The token does not hold the lock.
    Gone,
}

impl AdjustAge for GrantStatus {
    fn aged(self, by_ms: u64) -> Self {
        match self {
            Self::Revoked { by, grace_ms } => {
                Self::Revoked { by, grace_ms: grace_ms.saturating_sub(by_ms) }
            }
            Self::Held | Self::Gone => self,
        }
    }
}

impl LockMachine {
    /// Caps `lease_ms` at the remaining grace period if an older request has wounded the grant.
    pub fn cap_lease_to_wound_grace(&self, lock: &str, token: Token, lease_ms: u64) -> u64 {
        match self.grant_status(lock, token) {
            GrantStatus::Revoked { grace_ms, .. } => lease_ms.min(grace_ms),
            GrantStatus::Held | GrantStatus::Gone => lease_ms,
        }
    }

    /// Returns the state of the grant with that token.
    pub fn grant_status(&self, lock: &str, token: Token) -> GrantStatus {
        let locks = &self.state.locks;
        let Some(held) = locks.get(lock).and_then(|lock| lock.holders.get(&token)) else {
            return GrantStatus::Gone;
        };
        match &held.wound {
            Some(wound) => GrantStatus::Revoked {
                by: wound.by.clone(),
                grace_ms: wound.until_ms.saturating_sub(self.now_ms()),
            },
            None => GrantStatus::Held,
        }
    }
}
