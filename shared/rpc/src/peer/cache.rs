//! Requests between cache nodes. Variants may only be appended, because their position is their
//! number on the wire.

use dsync_core::cache::command::{BatchReply, StoreReply, StoreRequest};
use dsync_core::cache::item::{GrantId, Item, Right, Session};
use dsync_core::cache::line_events::Revocation;
use dsync_core::cache::merge::Merged;
use dsync_core::cache::op::{Key, Outcome, Value};
use dsync_core::cache::view::View;
use dsync_core::node::ClusterId;
use dsync_core::protocol::name::Name;
use serde::{Deserialize, Serialize};

/// Identifies the sender of a call between cache nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheSender {
    /// The sender's `NODE_ID`.
    pub node: Name,
    /// Identifies the current run of the sender's process.
    pub incarnation: u64,
    /// The id of the backing store or of the cluster. Nodes with different ids have different
    /// views.
    pub store: ClusterId,
    /// The incarnation of the intended receiver, or 0 for any.
    pub to: u64,
}

/// A request of one cache node to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheCall {
    /// A request to the backing store, sent to the leader of its nodes.
    Memory(StoreRequest),
    /// Asks whether the node uses this view.
    Prepare(View),
    /// Asks a home node to open a session.
    Open {
        /// Epoch of the sender's view.
        epoch: u64,
        /// Increases with each `Open` in one run of the sender, so that a delayed request opens no
        /// session.
        number: u64,
    },
    /// Asks a home node to renew a session.
    Renew {
        /// The session to renew.
        session: Session,
        /// Cache lines that were evicted.
        evicted: Vec<(Key, GrantId)>,
    },
    /// Revokes a cache line from the node that holds it.
    Revoke {
        /// The key of the revoked cache line.
        key: Key,
        /// The revocation.
        revocation: Revocation,
    },
    /// Asks a key's home node which nodes have a copy of the key.
    Directory {
        /// The key.
        key: Key,
    },
    /// Like `Memory`, but sent to a node that can reach the leader when the sender cannot.
    PassOn(StoreRequest),
    /// Asks how often the node has read these keys lately.
    Reads(Vec<Key>),
    /// Asks a home node to evict keys.
    Evict {
        /// Epoch of the sender's view.
        epoch: u64,
        /// The keys to evict. Each is evicted only if it still has the given version.
        keys: Vec<(Key, u64)>,
    },
    /// Sends several requests to a home node, which replies as soon as some answers are ready.
    Batch {
        /// Epoch of the sender's view.
        epoch: u64,
        /// The requests.
        calls: Vec<HomeCall>,
    },
    /// Asks a home node for the remaining answers to a batch.
    Rest(u64),
    /// Sends several writes or key reads to the leader of the backing store. Replies to writes omit
    /// the values.
    MemoryBatch(Vec<StoreRequest>),
    /// Asks the node to send a heartbeat to the backing store immediately, so that it learns which
    /// keys were invalidated. The reply is `Renewed`.
    Refresh,
    /// Revokes several cache lines. Unlike `Revoke`, the node replies without waiting for writes in
    /// progress.
    RevokeBatch(Vec<(Key, Revocation)>),
}

/// The reply to one revocation of a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RevokeReply {
    /// The node has no copy any more.
    Dropped,
    /// The node keeps a shared copy. It may send the item and its time to live, which saves the home a read.
    Kept(Option<(Item<Value>, Option<u64>)>),
    /// The session has ended.
    Over,
    /// A write is in progress. The home must repeat the revocation with [`CacheCall::Revoke`], which waits.
    Busy,
}

/// One request of a batch for a home node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HomeCall {
    /// Requests a cache line.
    Line(Key, Session, Right),
    /// Executes a change.
    Execute(Key, Merged),
}

/// A home node's answer to one [`HomeCall`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HomeAnswer {
    /// The request cannot be served at the moment, and was not executed.
    NotNow(String),
    /// Reply to `Line`.
    Granted {
        /// The granted access.
        right: Right,
        /// The value and version of the key.
        item: Item<Value>,
        /// The id of the grant.
        gid: GrantId,
        /// Time until the key expires.
        ttl_ms: Option<u64>,
        /// The versions that the node writes must be larger than this one.
        after: u64,
    },
    /// Reply to `Execute`: the outcome, and the version of the key after the change.
    Executed(Outcome, u64),
    /// Reply to `Execute`: the change may have been executed.
    Unknown,
}

impl From<HomeAnswer> for CacheAnswer {
    fn from(answer: HomeAnswer) -> Self {
        match answer {
            HomeAnswer::NotNow(why) => Self::NotNow(why),
            HomeAnswer::Granted { right, item, gid, ttl_ms, after } => {
                Self::Granted { right, item, gid, ttl_ms, after }
            }
            HomeAnswer::Executed(outcome, version) => Self::Executed { outcome, version },
            HomeAnswer::Unknown => Self::Unknown,
        }
    }
}

/// The reply of a cache node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheAnswer {
    /// Reply to `Memory`.
    Memory(StoreReply),
    /// The node's view, if it differs from the sender's; as reply to `Prepare` it may be the same.
    View(View),
    /// Reply to `Open`.
    Opened(Session),
    /// Reply to `Open`: repeat the request after this many milliseconds.
    Wait(u64),
    /// Reply to `Renew`.
    Renewed,
    /// Reply to `Renew`, `Line` and `Revoke`: the session has ended.
    Over,
    /// Reply to `Line` and `Execute`: the request cannot be served at the moment.
    NotNow(String),
    /// Reply to `Line`.
    Granted {
        /// The granted access.
        right: Right,
        /// The value and version of the key.
        item: Item<Value>,
        /// Number of the grant.
        gid: GrantId,
        /// Time until the key expires.
        ttl_ms: Option<u64>,
        /// The versions that the node writes must be larger than this one.
        after: u64,
    },
    /// Reply to `Execute`.
    Executed {
        /// The outcome.
        outcome: Outcome,
        /// The version of the key after the change.
        version: u64,
    },
    /// Reply to `Execute`: the backing store is full; the bytes in use, and the limit.
    Full(u64, u64),
    /// Reply to `Execute`: the change may have been executed.
    Unknown,
    /// Reply to `Revoke`.
    Acknowledged {
        /// Whether the node keeps a read-only copy of the cache line.
        kept: bool,
    },
    /// Reply to `Directory`: the state as text, the nodes with a copy, and the number of waiting
    /// requests.
    Directory(String, Vec<Name>, u32),
    /// Reply to `Reads`: a count for each key.
    Reads(Vec<u8>),
    /// Reply to `Evict`: most of the keys have been processed.
    Evicted,
    /// Reply to `Batch` and `Rest`.
    Answers {
        /// The answers that are ready, each with the index of its request in the batch.
        answers: Vec<(u32, HomeAnswer)>,
        /// The id to pass to `Rest` if some answers are still outstanding.
        rest: Option<u64>,
    },
    /// Reply to `MemoryBatch`, with one result per request.
    MemoryBatch(Vec<BatchReply>),
    /// Reply to `RevokeBatch`, with one result per revocation.
    RevokeBatch(Vec<RevokeReply>),
}

impl From<StoreReply> for CacheAnswer {
    fn from(reply: StoreReply) -> Self {
        Self::Memory(reply)
    }
}

impl CacheAnswer {
    /// Extracts the backing store's reply. Returns `None` for other kinds of answers.
    pub fn into_store_reply(self) -> Option<StoreReply> {
        if let Self::Memory(reply) = self { Some(reply) } else { None }
    }
}
