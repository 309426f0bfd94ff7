//! Results of cache requests.

use std::time::Duration;

use dsync_core::public_api::cache::{Bytes, LongKeyView, Tag};

use crate::api::{GetResult, Source};

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Read {
    /// The value, or `None` if the key does not exist.
    pub value: Option<Bytes>,
    /// The key's tags, sorted.
    pub tags: Vec<Tag>,
    /// The key's version, which increases with every change. Pass it to
    /// [`if_version`](super::Set::if_version) for a conditional write.
    pub version: u64,
    /// Where the node got the value from. Only [`Source::Stale`] may be outdated, and only
    /// readers who allow that get it.
    pub source: Source,
    /// Remaining time to live when the node answered; `None`: the key does not expire.
    pub ttl: Option<Duration>,
    /// NODE_ID of the node that answered.
    pub served_by: String,
}

/// The result of setting a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Changed {
    /// The new version of the key.
    pub version: u64,
    /// NODE_ID of the node that answered.
    pub served_by: String,
}

/// The result of deleting a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deleted {
    /// True if the key existed.
    pub existed: bool,
    /// NODE_ID of the node that answered.
    pub served_by: String,
}

/// The result of an increment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IncrementResult {
    /// The new number.
    pub number: i64,
    /// The new version of the key.
    pub version: u64,
    /// NODE_ID of the node that answered.
    pub served_by: String,
}

/// A page of keys of any length, sorted by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LongPage {
    /// The keys.
    pub items: Vec<LongKeyView>,
    /// True if there are more keys after the last one.
    pub more: bool,
}

impl Read {
    /// Returns the bytes of the value.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        self.value.as_ref().map(Bytes::as_slice)
    }

    /// Builds the result of a read from the reply of the node `served_by`.
    #[doc(hidden)]
    pub fn of(got: GetResult, served_by: &str) -> Self {
        let GetResult { value, version, from, ttl_ms } = got;
        let (value, tags) = match value {
            Some(value) => (Some(value.bytes), value.tags.to_vec()),
            None => (None, Vec::new()),
        };
        let ttl = ttl_ms.map(Duration::from_millis);
        Self { value, tags, version, source: from, ttl, served_by: served_by.to_owned() }
    }
}
