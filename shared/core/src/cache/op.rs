//! Values of keys, and operations on them.

use std::fmt;
use std::hash::Hash as _;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::edit::Edit;
pub use super::edit::{check, check_stored};
use super::item::Item;
pub use super::key::{KEY_MAX, Key};
use crate::protocol::name::Name;

/// A tag, by which several keys can be deleted together.
pub type Tag = Name;

/// Maximum size of a value in bytes.
pub const VALUE_MAX: usize = 512 * 1024;
/// Maximum number of tags per key.
pub const TAGS_MAX: usize = 16;
/// Maximum time to live: ten years, in milliseconds.
pub const TTL_MAX_MS: u64 = 10 * 365 * 24 * 3_600 * 1_000;
/// The maximum time to live that a node accepts: ten thousand years.
///
/// A dsync client refuses more than [`TTL_MAX_MS`] as a likely mistake in the unit, but Redis
/// clients use such times on purpose.
pub const TTL_STORED_MAX_MS: u64 = 1_000 * TTL_MAX_MS;

/// Bytes that can be shared without copying.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Bytes(Arc<[u8]>);

impl Bytes {
    /// Returns the bytes as a slice.
    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }
}

impl From<Vec<u8>> for Bytes {
    fn from(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }
}

impl From<&[u8]> for Bytes {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }
}

impl fmt::Debug for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for Bytes {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        crate::queue::bytes::deserialize_as(from, |bytes| bytes.into())
    }
}

/// The value of a key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Value {
    /// The contents of the value.
    pub bytes: Bytes,
    /// The tags of the value, sorted and unique.
    #[serde(deserialize_with = "deserialize_tags")]
    pub tags: Arc<[Tag]>,
}

/// Most values have no tags, and share one empty list. Each would otherwise allocate its own.
fn deserialize_tags<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Arc<[Tag]>, D::Error> {
    let tags = Vec::<Tag>::deserialize(from)?;
    Ok(if tags.is_empty() { Arc::default() } else { tags.into() })
}

/// The condition that a key must meet for a change to be applied.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub enum Condition {
    /// The change is applied unconditionally.
    #[default]
    Always,
    /// The change is applied only if the key does not exist.
    Absent,
    /// The change is applied only if the key exists.
    Present,
    /// The change is applied only if the key has this version.
    Version(u64),
}

impl Condition {
    /// Returns whether the condition is met.
    #[doc(hidden)]
    pub const fn holds<V>(self, item: &Item<V>) -> bool {
        match self {
            Self::Always => true,
            Self::Absent => item.value.is_none(),
            Self::Present => item.value.is_some(),
            Self::Version(version) => item.value.is_some() && item.version == version,
        }
    }
}

/// An operation on a key. Append only: the variant's number is stored on disk and sent over the
/// network.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Action {
    /// Sets the value.
    Set {
        /// The value to store.
        value: Value,
        /// The condition that the key must meet to be set.
        condition: Condition,
        /// Time to live in milliseconds; `None`: the key does not expire.
        ttl_ms: Option<u64>,
    },
    /// Deletes the key.
    Delete {
        /// The condition that the key must meet to be deleted.
        condition: Condition,
    },
    /// Adds to the decimal number that the key holds; a missing key counts as 0. The time to live
    /// is unchanged.
    Increment {
        /// The number to add.
        by: i64,
    },
    /// Any other change. Since format 3.
    Edit(Box<Edit>),
}

/// An operation with the id of its request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Op {
    /// Id of the request. A repetition with the same id is recognised.
    pub request: u128,
    /// The change to apply to the key.
    pub action: Action,
}

impl Op {
    /// Combines the operation with an id derived from the request id and the operation. So the
    /// same request id with a different operation is not treated as a repetition.
    #[must_use]
    #[doc(hidden)]
    pub fn with_derived_id(request: u128, action: Action) -> Self {
        let mut hash = xxhash_rust::xxh3::Xxh3::new();
        hash.update(&request.to_be_bytes());
        let condition = |condition: &Condition| match condition {
            Condition::Always => (0, 0),
            Condition::Absent => (1, 0),
            Condition::Present => (2, 0),
            Condition::Version(version) => (3, *version),
        };
        let (kind, (when, version), number) = match &action {
            Action::Set { value, condition: when, ttl_ms } => {
                hash.update(&value.bytes.as_slice().len().to_be_bytes());
                hash.update(value.bytes.as_slice());
                value.tags.iter().for_each(|tag| hash.update(tag.as_str().as_bytes()));
                (0_u8, condition(when), ttl_ms.unwrap_or(0))
            }
            Action::Delete { condition: when } => (1, condition(when), 0),
            Action::Increment { by } => (2, (0_u8, 0), by.cast_unsigned()),
            Action::Edit(edit) => {
                edit.hash(&mut hash);
                (3, (0, 0), 0)
            }
        };
        hash.update(&[kind, when]);
        hash.update(&version.to_be_bytes());
        hash.update(&number.to_be_bytes());
        Self { request: hash.digest128(), action }
    }
}

/// The outcome of an operation. Append only: the variant's number is stored on disk and sent over
/// the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Outcome {
    /// The value was set.
    Set,
    /// The key was deleted; `false`: it did not exist.
    Deleted(bool),
    /// The value of the key after an increment.
    Number(i64),
    /// The condition was not met, and nothing was changed. Contains the version of the key, if it
    /// exists.
    Unmet(Option<u64>),
    /// The key does not hold a 64-bit decimal integer; nothing was changed.
    NotANumber,
    /// The sum does not fit in 64 bits; nothing was changed.
    Overflow,
    /// The store is full; nothing was changed.
    Full {
        /// Bytes in use.
        used: u64,
        /// Limit in bytes.
        limit: u64,
    },
    /// The key has seen this larger fencing token; nothing was changed. Only for an [`Edit`].
    StaleFence(u64),
    /// The key was changed since the load began, or the load's lease has expired; nothing was
    /// changed. Only for an [`Edit`].
    Superseded,
    /// Between nodes only: other keys must be evicted first, to make room for this many bytes.
    NoRoom(u64),
    /// Between nodes only: a removal covers the value, which must be deleted first.
    #[doc(hidden)]
    BeingRemoved,
    /// Only in old logs: a new lock or fence would have exceeded the share of pinned keys.
    #[doc(hidden)]
    PinsFull,
}

/// Returns the message for [`Outcome::Full`].
pub fn cache_full_message(used: u64, limit: u64) -> String {
    if used == limit {
        // Nodes with STORE=raft use this to report that they refuse writes, regardless of the
        // limit.
        return "the cache is refusing new data: run `dsctl doctor cluster health` to check whether \
                the disks or the memory of its nodes are nearly full"
            .to_owned();
    }
    format!("the cache is full: {used} of {limit} bytes are in use")
}

/// Sorts tags and removes duplicates.
pub fn normalize_tags(mut tags: Vec<Tag>) -> Arc<[Tag]> {
    tags.sort();
    tags.dedup();
    tags.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::item::Changed;

    fn item_with_value(text: &str) -> Item<Value> {
        let bytes = Bytes::from(text.as_bytes());
        Item { version: 7, value: Some(Value { bytes, tags: Arc::default() }) }
    }

    fn absent() -> Item<Value> {
        Item { version: 7, value: None }
    }

    fn apply_action(action: &Action, item: &Item<Value>) -> (Option<String>, Outcome) {
        let (changed, outcome) = action.edit().apply(item);
        let text = |value: Value| String::from_utf8(value.bytes.as_slice().to_vec()).unwrap();
        let after = match changed {
            Changed::Not => None,
            Changed::To(value) => Some(text(value)),
            Changed::Gone => Some("gone".to_owned()),
        };
        (after, outcome)
    }

    fn set(condition: Condition) -> Action {
        let value = Value { bytes: Bytes::from(&b"new"[..]), tags: Arc::default() };
        Action::Set { value, condition, ttl_ms: None }
    }

    #[test]
    fn a_change_is_made_if_its_condition_holds() {
        let new = || Some("new".to_owned());
        assert_eq!(
            apply_action(&set(Condition::Always), &item_with_value("x")),
            (new(), Outcome::Set)
        );
        assert_eq!(
            apply_action(&set(Condition::Absent), &item_with_value("x")),
            (None, Outcome::Unmet(Some(7)))
        );
        assert_eq!(apply_action(&set(Condition::Absent), &absent()), (new(), Outcome::Set));
        assert_eq!(apply_action(&set(Condition::Present), &absent()), (None, Outcome::Unmet(None)));
        assert_eq!(
            apply_action(&set(Condition::Version(7)), &item_with_value("x")),
            (new(), Outcome::Set)
        );
        assert_eq!(
            apply_action(&set(Condition::Version(6)), &item_with_value("x")),
            (None, Outcome::Unmet(Some(7)))
        );
        // A version condition never matches an absent key.
        assert_eq!(
            apply_action(&set(Condition::Version(7)), &absent()),
            (None, Outcome::Unmet(None))
        );
        let delete = |condition| Action::Delete { condition };
        let gone = Some("gone".to_owned());
        assert_eq!(
            apply_action(&delete(Condition::Always), &item_with_value("x")),
            (gone, Outcome::Deleted(true))
        );
        assert_eq!(
            apply_action(&delete(Condition::Always), &absent()),
            (None, Outcome::Deleted(false))
        );
        let unmet = (None, Outcome::Unmet(Some(7)));
        assert_eq!(apply_action(&delete(Condition::Version(6)), &item_with_value("x")), unmet);
    }

    #[test]
    fn increment_accepts_only_canonical_integers_and_detects_overflow() {
        let add = |by, item: &Item<Value>| apply_action(&Action::Increment { by }, item);
        assert_eq!(add(5, &absent()), (Some("5".to_owned()), Outcome::Number(5)));
        assert_eq!(add(-8, &item_with_value("3")), (Some("-5".to_owned()), Outcome::Number(-5)));
        for text in ["", "x", " 3", "+3", "03", "3.0", "-0", "9223372036854775808"] {
            assert_eq!(add(1, &item_with_value(text)), (None, Outcome::NotANumber), "{text:?}");
        }
        assert_eq!(add(1, &item_with_value("9223372036854775807")), (None, Outcome::Overflow));
    }
}
