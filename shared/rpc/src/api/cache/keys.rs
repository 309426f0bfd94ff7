//! Requests about cache keys of any length, and their conversion for nodes of earlier versions.

use dsync_core::cache::op::Action;
use dsync_core::cache::stream::Transaction;
use dsync_core::compat::format::{Format, Rule};
use dsync_core::public_api::cache::{LongKey, LongKeyView, Selector};
use serde::{Deserialize, Serialize};

use super::{CacheReply, CacheRequest, GetResult};

/// Requests about keys of up to 1 024 bytes. A node of an earlier version gets the [`CacheRequest`]
/// of the same name instead, if that can express the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyRequest {
    /// See [`CacheRequest::Get`].
    Get {
        /// The keys.
        keys: Vec<LongKey>,
        /// The maximum age of a stale copy that the caller accepts.
        max_stale_ms: Option<u64>,
    },
    /// See [`CacheRequest::Do`].
    Do {
        /// The keys and their changes.
        changes: Vec<(LongKey, Action)>,
    },
    /// See [`CacheRequest::Inspect`].
    Inspect {
        /// The key.
        key: LongKey,
    },
    /// See [`CacheRequest::Line`].
    Line {
        /// The key.
        key: LongKey,
    },
    /// Lists keys, sorted by name. [`CacheReply::into_page`] reads the reply.
    Keys {
        /// Selects the keys by prefix or tag.
        of: Selector,
        /// If set, the page starts after this key.
        after: Option<LongKey>,
        /// Maximum number of keys to return.
        limit: u32,
    },
    /// Reads a key. If it is missing, makes the caller its loader, or waits for the current loader.
    /// The reply is [`CacheReply::Load`].
    Load {
        /// The key.
        key: LongKey,
        /// How long the caller remains the loader, unless it renews the lease.
        lease_ms: u64,
        /// How long to wait for another loader.
        wait_ms: u64,
        /// While another caller is loading, accept a value that expired at most this long ago.
        stale_ms: u64,
    },
    /// Renews a load, or ends it. The reply is [`CacheReply::Found`].
    RenewLoad {
        /// The key.
        key: LongKey,
        /// The ticket from [`LoadTurn::Yours`].
        ticket: u64,
        /// The new lease, counted from now. Zero ends the load.
        lease_ms: u64,
    },
    /// Removes the fence of a key. The reply is [`CacheReply::Found`].
    ClearFence {
        /// The key.
        key: LongKey,
    },
    /// Deletes all keys that do not start with `prefix`, and ends all loads. The reply is
    /// [`CacheReply::Invalidated`].
    InvalidateExcept {
        /// Keys with this prefix are kept.
        prefix: String,
    },
    /// Deletes the keys that `prefixes` or `outside` select, on behalf of Redis clients. The reply
    /// is [`CacheReply::Invalidated`]. Since format 4.
    #[doc(hidden)]
    Flush {
        /// Keys that start with any of these prefixes are deleted.
        #[doc(hidden)]
        prefixes: Vec<String>,
        /// If set, keys that do not start with this prefix are deleted too.
        #[doc(hidden)]
        outside: Option<String>,
        /// Whether to reply, with a count of 0, as soon as no node serves the deleted values.
        #[doc(hidden)]
        is_async: bool,
    },
    /// Executes the commands of a Redis client in order, each of them atomically. The reply is
    /// `CacheReply::Ran`. Since format 6.
    #[doc(hidden)]
    Run {
        /// The commands.
        #[doc(hidden)]
        transactions: Vec<Transaction>,
        /// If the client has disconnected, a version that the cache had reached before then. The
        /// node then replies immediately, and finishes the commands later.
        #[doc(hidden)]
        late: Option<u64>,
    },
    /// Asks how many of the node's reads have found their key.
    #[doc(hidden)]
    Lookups,
}

/// The result of [`KeyRequest::Load`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoadTurn {
    /// The value: the current one, or a stale one while another caller loads.
    Value(GetResult),
    /// The caller must load the value and store it with this ticket. The ticket is 0 if the cache
    /// is full, in which case the value will not be stored.
    Yours(u64),
    /// Another caller is still loading.
    Busy,
}

impl From<KeyRequest> for CacheRequest {
    fn from(request: KeyRequest) -> Self {
        Self::Key(request)
    }
}

impl KeyRequest {
    /// Returns the minimum format that the backing store needs to serve this request.
    #[doc(hidden)]
    pub fn min_store_format(&self) -> Format {
        let of = |key: &LongKey| if key.is_long() { Rule::LongKeys.since() } else { Format::FIRST };
        match self {
            Self::Get { keys, .. } => keys.iter().map(of).fold(Format::FIRST, Format::max),
            Self::Do { changes } => changes
                .iter()
                .map(|(key, action)| of(key).max(action.since()))
                .fold(Format::FIRST, Format::max),
            Self::Inspect { key } | Self::Line { key } => of(key),
            Self::Keys { after, .. } => after.as_ref().map_or(Format::FIRST, of),
            Self::Load { .. }
            | Self::RenewLoad { .. }
            | Self::ClearFence { .. }
            | Self::InvalidateExcept { .. } => Rule::CacheEdits.since(),
            Self::Flush { .. } => Rule::DurableRemovals.since(),
            Self::Run { .. } | Self::Lookups => Rule::OrderedWrites.since(),
        }
    }
}

impl CacheRequest {
    /// Converts the request to a [`KeyRequest`] that has the same reply, or returns it unchanged if
    /// there is none.
    #[must_use]
    #[doc(hidden)]
    pub fn widened(self) -> Self {
        Self::Key(match self {
            Self::Get { keys, max_stale_ms } => {
                KeyRequest::Get { keys: keys.into_iter().map(Into::into).collect(), max_stale_ms }
            }
            Self::Do { changes } => KeyRequest::Do {
                changes: changes.into_iter().map(|(key, action)| (key.into(), action)).collect(),
            },
            Self::Inspect { key } => KeyRequest::Inspect { key: key.into() },
            Self::Line { key } => KeyRequest::Line { key: key.into() },
            Self::Invalidate { .. }
            | Self::Keys { .. }
            | Self::Stats
            | Self::Lost { .. }
            | Self::View
            | Self::Key(_)
            | Self::Usage
            | Self::SetPolicy(_) => return self,
        })
    }
}

impl CacheReply {
    /// Returns the keys in a reply to [`KeyRequest::Keys`] from a node of any version, and whether
    /// more pages follow.
    pub fn into_page(self) -> Option<(Vec<LongKeyView>, bool)> {
        if let Self::Keys { items, more } = self {
            let items = items.into_iter().filter_map(|view| view.convert(|key| Some(key.into())));
            return Some((items.collect(), more));
        }
        if let Self::LongKeys { items, more } = self { Some((items, more)) } else { None }
    }
}
