//! The value and options of a cache write.

use std::time::Duration;

use dsync_core::Fault;
use dsync_core::cache::edit::{Edit, EditKind};
use dsync_core::cache::item::Expiry;
use dsync_core::cache::op::{Action, Bytes, Condition, Tag, Value, normalize_tags};
use dsync_core::time::millis;

/// A value with its options. By default it is set unconditionally and does not expire. The previous
/// tags and time to live of the key are replaced.
///
/// # Limits
/// 512 KiB, 16 tags, a time to live of 1 ms to ten years; they are checked when the value is set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Set {
    bytes: Bytes,
    condition: Condition,
    expiry: Expiry,
    tags: Vec<Tag>,
}

impl Set {
    /// Creates an unconditional write of `value`, with no expiry and no tags.
    pub fn new(value: impl Into<Vec<u8>>) -> Self {
        let bytes = Bytes::from(value.into());
        Self { bytes, condition: Condition::Always, expiry: Expiry::Never, tags: Vec::new() }
    }

    /// Sets the time to live, by the cluster's clock: 1 ms to ten years.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.expiry = Expiry::After(millis(ttl));
        self
    }

    /// Keeps the time to live that the key has.
    #[must_use]
    pub fn keep_ttl(mut self) -> Self {
        self.expiry = Expiry::Kept;
        self
    }

    /// Writes the value only if the key does not exist.
    #[must_use]
    pub fn if_absent(mut self) -> Self {
        self.condition = Condition::Absent;
        self
    }

    /// Writes the value only if the key exists.
    #[must_use]
    pub fn if_present(mut self) -> Self {
        self.condition = Condition::Present;
        self
    }

    /// Writes the value only if the key has this version, from
    /// [`Read::version`](super::Read::version).
    #[must_use]
    pub fn if_version(mut self, version: u64) -> Self {
        self.condition = Condition::Version(version);
        self
    }

    /// Adds a tag, by which several keys can be deleted together
    /// ([`invalidate_tag`](super::CacheClient::invalidate_tag)).
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the tag is not a valid name.
    pub fn tag(mut self, tag: &str) -> Result<Self, Fault> {
        self.tags.push(Tag::parse("tag", tag)?);
        Ok(self)
    }

    /// Converts the value and its options to the action that is sent to the node.
    pub(super) fn action(self) -> Action {
        let value = Value { bytes: self.bytes, tags: normalize_tags(self.tags) };
        Edit { condition: self.condition, expiry: self.expiry, ..Edit::new(EditKind::Set(value)) }
            .into()
    }
}

impl From<&Self> for Set {
    fn from(set: &Self) -> Self {
        set.clone()
    }
}

impl From<Vec<u8>> for Set {
    fn from(value: Vec<u8>) -> Self {
        Self::new(value)
    }
}

impl From<&[u8]> for Set {
    fn from(value: &[u8]) -> Self {
        Self::new(value)
    }
}

impl From<String> for Set {
    fn from(value: String) -> Self {
        Self::new(value)
    }
}

impl From<&str> for Set {
    fn from(value: &str) -> Self {
        Self::new(value)
    }
}
