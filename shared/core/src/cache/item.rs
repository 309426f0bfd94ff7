//! The state of a key, and the effects of a change on it.

use serde::{Deserialize, Serialize};

use super::collection::Kind;
use super::op::{Condition, Value};

/// The state of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Item<V> {
    /// Increases with every change. If the key is absent, no later value has a smaller version.
    pub version: u64,
    /// The value, or `None` if the key does not exist.
    pub value: Option<V>,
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
    pub(crate) fn resulting_item(self, version: u64) -> Option<Item<V>> {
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

/// The state of a key at the time it was read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Held {
    /// The value, if the key exists.
    pub value: Option<Value>,
    /// The type of the collection if the key holds one, in which case `value` is empty.
    pub kind: Option<Kind>,
    /// The version of the key.
    pub version: u64,
    /// The remaining time to live, if the key expires.
    pub ttl_ms: Option<u64>,
    /// When the key expires, in milliseconds since 1970, if a client has set an absolute time.
    pub moment: Option<i64>,
}

impl Held {
    /// Returns the approximate size in a reply.
    pub fn size(&self) -> usize {
        const OVERHEAD: usize = 64;
        OVERHEAD
            + self.value.as_ref().map_or(0, |value| {
                let tags: usize = value.tags.iter().map(|tag| tag.as_str().len() + 4).sum();
                value.bytes.as_slice().len() + tags
            })
    }

    /// Returns the condition that the key has not changed since it was read.
    pub const fn unchanged_condition(&self) -> Condition {
        if self.value.is_some() { Condition::Version(self.version) } else { Condition::Absent }
    }
}
