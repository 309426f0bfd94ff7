//! Errors of the cache.

use dsync_core::cache::op::{Outcome, cache_full_message};
use dsync_core::public_api::cache::{Key, LongKey};
use dsync_core::{Code, Effect, Fault};

/// An error from a cache request. Keys longer than 255 bytes are truncated in errors.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CacheError {
    /// The condition of a change is not met. Nothing was changed.
    #[error("{key}: the condition is not met: {}", describe_version(*.version))]
    Unmet {
        /// The key.
        key: Key,
        /// The key's current version, or `None` if the key does not exist.
        version: Option<u64>,
    },
    /// The key does not hold a 64-bit decimal integer. Nothing was changed.
    #[error("{key} does not hold a 64-bit decimal integer")]
    NotANumber {
        /// The key.
        key: Key,
    },
    /// The sum does not fit in 64 bits. Nothing was changed.
    #[error("{key}: the sum does not fit in 64 bits")]
    Overflow {
        /// The key.
        key: Key,
    },
    /// The cache is full, and does not evict. Nothing was changed.
    #[error("{key}: {}", cache_full_message(*used, *limit))]
    Full {
        /// The key.
        key: Key,
        /// Bytes in use.
        used: u64,
        /// Limit in bytes.
        limit: u64,
    },
    /// The request is too large, and was not sent. The message states the limit.
    #[error(transparent)]
    TooLarge(Fault),
    /// No node could be reached, or the cache has no leader. Nothing was changed; a retry may succeed.
    #[error(transparent)]
    Unavailable(Fault),
    /// The change may have been made, or may still be made. It is safe to repeat it
    /// [under](super::CacheClient::under) this id, as long as nobody else has changed the key
    /// since.
    #[error("{fault}")]
    Unknown {
        /// Id of the change.
        request_id: u128,
        /// The cause.
        fault: Fault,
    },
    /// This change was not executed, because an earlier change in the same batch failed.
    #[error("{key} was not changed, because an earlier change failed")]
    NotTried {
        /// The key.
        key: Key,
    },
    /// Any other error; nothing was changed.
    #[error(transparent)]
    Fault(Fault),
    /// The key has seen a larger fencing token: the caller has lost its lock. Nothing was changed.
    #[error("{key} has seen the larger fencing token {largest}")]
    StaleFence {
        /// The key.
        key: Key,
        /// The largest token that the key has seen.
        largest: u64,
    },
    /// A loaded value was not stored, because the key was changed or invalidated meanwhile, or the lease of the load
    /// has expired.
    #[error(
        "{key} was changed or invalidated while it was being loaded, or the load lost its lease"
    )]
    Superseded {
        /// The key.
        key: Key,
    },
    /// The value does not fit even with eviction, because of entries that the store must keep, such
    /// as locks. The message has the details. Nothing was changed.
    #[error(transparent)]
    NoRoom(Fault),
}

fn describe_version(version: Option<u64>) -> String {
    match version {
        Some(version) => format!("it has version {version}"),
        None => "the key does not exist".to_owned(),
    }
}

impl From<Fault> for CacheError {
    fn from(fault: Fault) -> Self {
        if fault.code == Code::Unavailable && fault.effect == Effect::None {
            Self::Unavailable(fault)
        } else {
            Self::Fault(fault)
        }
    }
}

impl CacheError {
    /// Converts the fault of the change that was sent with `request_id`.
    pub(super) fn from_change_fault(fault: Fault, request_id: u128) -> Self {
        match fault.effect {
            Effect::Unknown => Self::Unknown { request_id, fault },
            Effect::None if fault.code == Code::LimitReached && fault.retryable => {
                Self::NoRoom(fault)
            }
            Effect::None | Effect::Done => fault.into(),
        }
    }

    /// Converts a fault that occurred before the request was sent.
    pub(super) fn from_unsent_fault(fault: Fault) -> Self {
        if fault.code == Code::LimitReached { Self::TooLarge(fault) } else { fault.into() }
    }

    /// Converts an unsuccessful or unexpected outcome of changing `key` into an error.
    #[doc(hidden)]
    pub fn of(key: &LongKey, outcome: Outcome) -> Self {
        let key = key.shortened();
        match outcome {
            Outcome::Unmet(version) => Self::Unmet { key, version },
            Outcome::NotANumber => Self::NotANumber { key },
            Outcome::Overflow => Self::Overflow { key },
            Outcome::Full { used, limit } => Self::Full { key, used, limit },
            Outcome::StaleFence(largest) => Self::StaleFence { key, largest },
            Outcome::Superseded => Self::Superseded { key },
            Outcome::Set
            | Outcome::Deleted(_)
            | Outcome::Number(_)
            | Outcome::NoRoom(_)
            | Outcome::BeingRemoved
            | Outcome::PinsFull => {
                let text = format!("{key}: unexpected outcome: {outcome:?}");
                Self::Fault(Fault::new(Code::Incompatible, text))
            }
        }
    }

    /// Returns true if a retry may succeed. After [`Self::Unknown`], retry only under the request
    /// id, and only if nobody else changes the key.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Unmet { .. }
            | Self::NotANumber { .. }
            | Self::Overflow { .. }
            | Self::StaleFence { .. }
            | Self::Superseded { .. }
            | Self::TooLarge(_) => false,
            Self::Full { .. } | Self::NoRoom(_) | Self::Unavailable(_) | Self::NotTried { .. } => {
                true
            }
            Self::Unknown { fault, .. } | Self::Fault(fault) => fault.retryable,
        }
    }
}
