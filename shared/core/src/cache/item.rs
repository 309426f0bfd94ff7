//! Types that all parts of the protocol use.

use serde::{Deserialize, Serialize};

/// Number of a grant. A home assigns them in increasing order, and those of a later epoch are
/// larger.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct GrantId {
    /// Epoch of the cache view in which it was assigned.
    pub epoch: u64,
    /// Sequence number among the grants of this home in this epoch, from 1.
    pub seq: u64,
}

/// A lease of a node at a home. Each newly opened session has a new generation; a new epoch ends
/// all sessions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Session {
    /// Epoch of the cache view.
    pub epoch: u64,
    /// Sequence number of the session in this epoch, from 1.
    pub generation: u64,
}

/// The state of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Item<V> {
    /// Increases with every change. If the key is absent, no later value has a smaller version.
    pub version: u64,
    /// The value, or `None` if the key does not exist.
    pub value: Option<V>,
}

/// The right that a cache line gives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Right {
    /// The node may read the key, and other nodes may have copies too.
    Shared,
    /// The node may read and write the key, and no other node has a copy.
    Exclusive,
}

/// The right that remains after a revocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RevokeKind {
    /// Only the right to write is revoked, so the node keeps read access.
    Downgrade,
    /// The line is revoked completely, so the node keeps no access.
    Invalidate,
}

/// The effect of a change on a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Changed<V> {
    /// No change, for example because a condition was not met.
    Not,
    /// The key has this value.
    To(V),
    /// The key does not exist any more.
    Gone,
}

impl<V> Changed<V> {
    /// Returns the item after the change, with this version, or `None` if nothing changed.
    pub(super) fn resulting_item(self, version: u64) -> Option<Item<V>> {
        let value = match self {
            Self::Not => return None,
            Self::To(value) => Some(value),
            Self::Gone => None,
        };
        Some(Item { version, value })
    }
}

/// The effect of a change on the time to live of a key. Append only: the variant's number is stored
/// on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Expiry {
    /// The time to live is unchanged.
    Kept,
    /// The time to live is removed, so the key does not expire.
    Never,
    /// The key expires after this many milliseconds.
    After(u64),
    /// Like `After` if the key has no time to live; otherwise the time to live is unchanged.
    AfterIfNone(u64),
    /// The key expires at this time, in milliseconds since 1970. Since format 4.
    #[doc(hidden)]
    At(u64),
}

impl Expiry {
    /// Returns a key's new expiry time, given its previous one, `before`. For `At`, `now` and the
    /// result are Unix times.
    #[doc(hidden)]
    pub fn until(self, now: u64, before: Option<u64>) -> Option<u64> {
        let after = |ms: u64| Some(now.saturating_add(ms.max(1)));
        match self {
            Self::Kept => before,
            Self::Never => None,
            Self::At(moment) => after(moment.saturating_sub(now)),
            Self::After(ms) => after(ms),
            Self::AfterIfNone(ms) => before.or_else(|| after(ms)),
        }
    }
}

/// A change of one key. It is evaluated where the key is written.
pub trait Operation: Clone {
    /// The value of a key.
    type Value: Clone;
    /// The result for the caller.
    type Outcome: Clone;

    /// Evaluates the change: its effect on the key, and the result.
    fn apply(&self, item: &Item<Self::Value>) -> (Changed<Self::Value>, Self::Outcome);

    /// Returns false if the change must go to the backing store immediately, even with write-back,
    /// for example because it sets a time to live.
    fn may_wait(&self, _: &Item<Self::Value>) -> bool {
        true
    }

    /// Returns the effect on the time to live, if the change is made.
    fn expiry(&self) -> Expiry {
        Expiry::Kept
    }
}
