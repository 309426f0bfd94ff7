//! Requests about cache keys.

use dsync_core::cache::op::Action;
use dsync_core::cache::stream::Transaction;
use dsync_core::public_api::cache::{LongKey, LongKeyView, Selector};
use serde::{Deserialize, Serialize};

use super::{CacheReply, CacheRequest, GetResult};

/// Requests about keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyRequest {
    /// Reads keys. Each value is current, but they are not read together. The reply is
    /// [`CacheReply::Read`].
    Get {
        /// The keys, at most [`KEYS_MAX`](super::KEYS_MAX).
        keys: Vec<LongKey>,
        /// If the current value cannot be read, accept a copy that was current at most this long
        /// ago.
        max_stale_ms: Option<u64>,
    },
    /// Changes keys, one by one. The reply is [`CacheReply::Done`].
    Do {
        /// The keys and their changes, at most [`KEYS_MAX`](super::KEYS_MAX).
        changes: Vec<(LongKey, Action)>,
    },
    /// Returns the state of a key at the leader and at every node. The reply is
    /// [`CacheReply::Inspected`].
    Inspect {
        /// The key.
        key: LongKey,
    },
    /// Returns the state of a key at the node that answers. The reply is [`CacheReply::Line`].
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
        /// Maximum number of keys to return (up to 1 000).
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
    /// Deletes the keys that `prefixes` or `outside` select, on behalf of Redis clients. The reply
    /// is [`CacheReply::Invalidated`].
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
    /// `CacheReply::Ran`.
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
    /// Returns a page of a collection. The reply is `CacheReply::Elements`.
    #[doc(hidden)]
    Elements {
        /// The key.
        #[doc(hidden)]
        key: LongKey,
        /// Where the page begins: 0, or what the previous page has named.
        #[doc(hidden)]
        cursor: u64,
    },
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

impl CacheReply {
    /// Returns the keys in a reply to [`KeyRequest::Keys`], and whether more pages follow.
    pub fn into_page(self) -> Option<(Vec<LongKeyView>, bool)> {
        if let Self::Keys { items, more } = self { Some((items, more)) } else { None }
    }
}
