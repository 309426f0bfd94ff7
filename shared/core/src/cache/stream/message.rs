//! Batches of writes and their results, as nodes send them to each other.

use serde::{Deserialize, Serialize};

use super::late;
use super::transaction::Transaction;
use crate::cache::cost;
use crate::cache::edit::{Edit, EditKind};
use crate::cache::op::{Bytes, Key, Op, Outcome};
use crate::cache::removal::Scope;
use crate::node::RaftId;
use crate::protocol::name::Name;
use crate::resp::call::Call;
use crate::resp::reply::Reply;

/// The size of values at which a reply to a read is full, so that it fits into a client's frame.
pub const REPLY_BYTES: usize = 900 * 1024;
/// The size that a write or a command counts for, besides its keys and values. It also limits the
/// number of writes in a batch.
pub(super) const WRITE_OVERHEAD: usize = 32;

/// One run of a node. A node whose data was replaced has a new Raft id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SenderId {
    /// The node's Raft id.
    pub node: RaftId,
    /// Increases with each start of the node.
    pub incarnation: u64,
}

/// The writes that a node sends to the leader at once.
///
/// All copies of a batch have the same writes in the same positions, but a later copy may mark
/// more requests as late.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WriteBatch {
    /// The node that sends the batch.
    pub sender: SenderId,
    /// Increases with each batch of the sender.
    pub number: u64,
    /// When the leader received this copy, by its own clock. The leader fills this in.
    pub received_ms: u64,
    /// The requests, in the order in which the sender accepted them.
    pub requests: Vec<Request>,
}

/// The writes that one caller has submitted together.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Request {
    /// How long before this copy was sent the node accepted the request.
    pub age_ms: u64,
    /// The position of the request, which is set only if its caller is no longer waiting for it.
    pub late: Option<Late>,
    /// The [size](WriteResult::size) of the results of its writes in earlier batches.
    pub reply_bytes: usize,
    /// The writes, in order.
    pub writes: Vec<Write>,
}

/// What a node knows about the position of a request whose caller has gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Late {
    /// A version that the store had reached before the caller left.
    pub known: u64,
    /// Whether the node accepted the request before the caller left. Otherwise the request has
    /// waited in a stalled pipeline, and the node may have accepted newer writes before it.
    pub is_in_order: bool,
}

/// A state of the store in which no copy of a change had been executed.
///
/// A node takes it from its replica before the change expires, when any earlier copy is still
/// remembered. However long the change is held up afterwards, the leader can tell whether it has
/// forgotten a request since that state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Seen {
    /// The index of the last log entry.
    pub index: u64,
    /// The version counter.
    pub version: u64,
}

/// One atomic write.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Write {
    /// A change with a request id, from dsync's own protocol or from HTTP.
    Change(Key, Op, Seen),
    /// A Redis command or transaction.
    Transaction(Transaction),
    /// A flush or an invalidation.
    Remove {
        /// Identifies the removal. A repeated request has the same id.
        id: u64,
        /// The node that has accepted the request.
        by: Name,
        /// The keys to remove.
        scope: Scope,
        /// Whether the caller waits for the number of keys.
        is_counted: bool,
    },
}

/// The result of a [`Write`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WriteResult {
    /// The outcome of a change, and the version of the key after it.
    Changed(Outcome, u64),
    /// The reply to each command of a transaction.
    Replies(Vec<Reply>),
    /// A watched key has changed, so the transaction was not executed.
    WatchFailed,
    /// The write was refused as a whole.
    Refused(Refusal),
    /// The request has had enough results or time. Neither this write nor the later ones were
    /// executed, and the caller can submit them again.
    Deferred,
    /// The keys of a removal are hidden.
    Hidden,
    /// The write was executed after its caller had gone, so no result was kept.
    Late,
}

/// Why a write was refused. It has changed no data, but the cached values that it outdates are
/// evicted.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Refusal {
    /// The cache is full, and may not evict.
    Full {
        /// Bytes in use.
        used: u64,
        /// Limit in bytes.
        limit: u64,
    },
    /// Evicting all that can be evicted would not make room for this many bytes.
    NoRoom(u64),
    /// The disks or the memory of the nodes are nearly full.
    NodesFull,
    /// From a leader of format 7: a new lock or fence would exceed their share of the cache.
    PinsFull,
    /// The same for a counter or lock without a time to live.
    LastingFull,
    /// The same for a database that holds this collection.
    ExemptFull(Option<Key>),
    /// The memory for the ids of recent requests is full.
    TooManyRequests,
    /// The write comes too late: its caller has gone, or another copy of it may have been executed
    /// and forgotten since.
    Expired,
    /// The replies to the transaction are too long.
    RepliesTooLong,
    /// The transaction exceeds another limit, or has failed for this reason.
    Aborted(String),
    /// The token does not permit this.
    Denied(String),
    /// A script flushes a database without the right to. The node may repeat it with that right.
    ScriptFlushes,
}

/// The result of a [`WriteBatch`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum BatchResult {
    /// The batch was executed, now or earlier.
    Done {
        /// The results of its writes.
        results: Results,
        /// The version of the last change.
        versions: u64,
        /// How many more bytes fit before the leader has to evict, or `None` if it does not evict.
        room: Option<u64>,
        /// The index of its log entry. The results must wait until that is
        /// [stable](crate::cache::readers).
        index: u64,
    },
    /// The store has seen a later batch of the node, or no longer has the result of this one.
    Outdated,
}

/// For each request of a batch that was begun, the results of the writes that were executed. They
/// are encoded, so that the log does not depend on their form.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Results(pub(in crate::cache) Bytes);

impl Results {
    pub(in crate::cache) fn encode(results: &[Vec<WriteResult>]) -> Self {
        Self(postcard::to_stdvec(results).unwrap_or_default().into())
    }

    /// Returns `None` if the results are in a form that this program does not know.
    pub fn decode(&self) -> Option<Vec<Vec<WriteResult>>> {
        postcard::from_bytes(self.0.as_slice()).ok()
    }
}

impl WriteBatch {
    /// Returns the approximate size in bytes.
    pub fn size(&self) -> usize {
        self.requests.iter().flat_map(|request| &request.writes).map(Write::size).sum()
    }
}

impl Write {
    /// Returns the approximate size in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Change(key, op, _) => {
                let value = op.action.value().map_or(0, |value| {
                    let tags: usize = value.tags.iter().map(|tag| tag.as_str().len()).sum();
                    value.bytes.as_slice().len() + tags
                });
                2 * WRITE_OVERHEAD + key.as_str().len() + value
            }
            Self::Transaction(transaction) => transaction.size(),
            Self::Remove { scope, .. } => 2 * WRITE_OVERHEAD + scope.size(),
        }
    }

    /// Returns an estimate of the memory that the write needs if it stores a new key.
    pub(super) fn estimated_memory_growth(&self) -> u64 {
        let may_grow = match self {
            Self::Change(_, op, _) => !op.action.edit().deletes(),
            Self::Transaction(transaction) => transaction.may_add_data(),
            Self::Remove { .. } => false,
        };
        if may_grow { cost::ENTRY_OVERHEAD + u64::try_from(self.size()).unwrap_or(0) } else { 0 }
    }

    /// Returns whether the write removes a value. Such a write is finished even if its caller gets
    /// an error, because frameworks ignore errors and would then read the old value.
    pub fn removes_value(&self) -> bool {
        match self {
            Self::Change(_, op, _) => op.action.edit().deletes(),
            Self::Transaction(transaction) => transaction.removes_value(),
            Self::Remove { .. } => true,
        }
    }

    /// Returns a copy of the write that is refused if it has a script.
    pub(super) fn without_scripts(&self) -> Self {
        let Self::Transaction(transaction) = self else { return self.clone() };
        let calls = transaction.calls.iter().map(Call::without_script).collect();
        Self::Transaction(Transaction { calls, ..transaction.clone() })
    }

    /// Returns the keys whose values the caller expects to be gone afterwards.
    pub(in crate::cache) fn outdated_keys(&self) -> Vec<Key> {
        match self {
            Self::Change(key, op, _) if late::outdates_value(&op.action.edit()) => {
                vec![key.clone()]
            }
            Self::Transaction(transaction) => transaction
                .calls
                .iter()
                .filter_map(Call::eviction)
                .flat_map(|it| it.keys())
                .collect(),
            Self::Change(..) | Self::Remove { .. } => Vec::new(),
        }
    }

    /// Returns whether the write only deletes keys, whatever they hold.
    pub(super) fn only_deletes(&self) -> bool {
        if let Self::Transaction(it) = self { it.only_deletes() } else { self.removes_value() }
    }

    /// Makes a late write evict the cached values that it outdates, and do nothing else.
    pub(super) fn skip(&mut self) {
        match self {
            Self::Change(_, op, _) if late::outdates_value(&op.action.edit()) => {
                op.action =
                    Edit::new(EditKind::Remove { up_to: u64::MAX, if_evictable: true }).into();
            }
            Self::Transaction(it) => {
                it.calls = it.calls.iter().filter_map(Call::eviction).collect();
            }
            Self::Change(..) | Self::Remove { .. } => {
                *self = Self::Transaction(Transaction::default());
            }
        }
    }
}

impl WriteResult {
    /// Returns the approximate size of the values in the result.
    pub fn size(&self) -> usize {
        if let Self::Replies(replies) = self { replies.iter().map(Reply::size).sum() } else { 0 }
    }

    /// Returns the approximate memory used by the result.
    pub fn bytes(&self) -> usize {
        if let Self::Replies(replies) = self { replies.iter().map(Reply::bytes).sum() } else { 0 }
    }

    pub(in crate::cache) const fn is_refused(&self) -> bool {
        matches!(self, Self::Refused(_))
    }

    /// Returns whether the later writes of the request are deferred, because the caller may repeat
    /// this one in another way.
    pub(in crate::cache) fn ends_request(&self) -> bool {
        matches!(self, Self::Refused(Refusal::RepliesTooLong | Refusal::ScriptFlushes))
    }
}
