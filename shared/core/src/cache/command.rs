//! Commands and queries of the store.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::collection::Kind;
use super::effect::Piece;
use super::elements::Contents;
use super::eviction::{Candidate, Policy, Run, Usage};
use super::executor::Read;
use super::import;
use super::item::{Held, Item};
use super::op::{Key, Outcome, Tag, Value};
use super::places::Places;
use super::readers::{Report, ReportReply};
use super::removal::Scope;
use super::stream::{BatchResult, SenderId, Transaction, WriteBatch};
use crate::collections::priority_queue::{OrderKey, Priority};
use crate::migrate::cache::{Session, View, WritePayload, Writer, ordered};
use crate::protocol::name::Name;

/// Identifies a write, unique among all writes.
pub type WriteId = u128;

/// Commands that change the store. Append only: the variant's number is stored on disk.
///
/// The hidden ones occur only in [old logs](crate::migrate::cache).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Command {
    #[doc(hidden)]
    Write { key: Key, by: Writer, id: WriteId, write: WritePayload },
    #[doc(hidden)]
    Fence { partition: u16, node: Name, session: Session, skip: u64 },
    #[doc(hidden)]
    Replace { epoch: u64, view: View },
    #[doc(hidden)]
    TakeOver { epoch: u64, skip: u64 },
    #[doc(hidden)]
    Evict { by: Writer, keys: Vec<(Key, u64)> },
    /// Sets the policy that applies when the store is full.
    SetPolicy {
        /// The policy.
        policy: Policy,
        /// If true, sets the policy only if none was ever set.
        if_none: bool,
    },
    #[doc(hidden)]
    Claim { key: Key, id: WriteId, lease_ms: u64 },
    #[doc(hidden)]
    RenewLoad { key: Key, ticket: u64, lease_ms: u64 },
    #[doc(hidden)]
    Invalidating(Selector),
    #[doc(hidden)]
    ClearFence(Key),
    #[doc(hidden)]
    BeginRemoval { id: u64, by: Name, scope: Scope },
    #[doc(hidden)]
    EndRemoval(u64),
    /// Sets the offset of Unix time from cluster time, in milliseconds.
    SetClock(u64),
    #[doc(hidden)]
    Batch(ordered::WriteBatch),
    /// Logs how long a node's [leases](super::readers) may be.
    RecordLease {
        /// The node that holds the leases.
        holder: SenderId,
        /// The length of the lease in milliseconds.
        lease_ms: u64,
    },
    /// Makes the store accept reads and writes, unless an import is running.
    Open,
    /// Applies the effects of writes. Only the first command of an entry can do so.
    Effects(Piece),
    /// Executes a step of the [import from Redis](import).
    Import(import::Step),
    /// Sets the policy to evict, and replaces the declared places. Since format 8.
    Declare(Places),
}

/// A change that a node asks the leader for. The [executor](super::executor) turns it into a log
/// entry.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Task {
    /// Executes a batch of [ordered writes](super::stream).
    Write(WriteBatch),
    /// Begins a load of a missing key, unless one is in progress.
    Claim {
        /// The key.
        key: Key,
        /// The request id. A retry with the same id gets the same ticket.
        id: WriteId,
        /// How long the load lasts unless it is renewed.
        lease_ms: u64,
    },
    /// Renews a load, or ends it.
    RenewLoad {
        /// The key.
        key: Key,
        /// Identifies the load.
        ticket: u64,
        /// How long the load lasts from now. 0 ends the load.
        lease_ms: u64,
    },
    /// Removes the fence of a key.
    ClearFence(Key),
    /// Evicts each key that still has the given version, unless expired keys free as much room.
    Evict(Vec<(Key, u64)>),
    /// Logs a command as it is.
    Log(Command),
    /// Returns the elements of overdue [pops](super::pops). The leader adds this by itself.
    ReturnPops,
}

impl Task {
    /// Returns the priority and ordering key with which this task is queued.
    pub fn priority_and_order_key(&self) -> (Priority, OrderKey) {
        let priority =
            if matches!(self, Self::RenewLoad { .. }) { Priority::Renewal } else { Priority::Work };
        (priority, self.key().map_or(OrderKey::NONE, |key| OrderKey::of(key.as_str())))
    }

    /// Returns the approximate size in bytes.
    pub fn size(&self) -> usize {
        let most_of_it = if let Self::Write(batch) = self {
            batch.size()
        } else if let Self::Evict(keys) = self {
            keys.iter().map(|(key, _)| key.as_str().len() + 12).sum()
        } else if let Self::Log(Command::Import(step)) = self {
            step.size()
        } else {
            self.key().map_or(0, |key| key.as_str().len())
        };
        most_of_it + 64
    }

    const fn key(&self) -> Option<&Key> {
        let (Self::Claim { key, .. } | Self::RenewLoad { key, .. } | Self::ClearFence(key)) = self
        else {
            return None;
        };
        Some(key)
    }
}

/// The result of a command or a task. Append only: the variant's number is sent over the network.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CommandResult {
    /// The result of an old log's `Write`.
    #[doc(hidden)]
    Written { item: Item<Value>, outcome: Option<Outcome>, ttl_ms: Option<u64> },
    /// The store is not open. Nothing was changed.
    Fenced,
    /// The store is full. Nothing was changed.
    Full {
        /// Bytes in use.
        used: u64,
        /// Limit in bytes.
        limit: u64,
    },
    /// Whether there was something to do.
    Is(bool),
    /// Result of `Claim`: other keys must be evicted first, to make room for this many
    /// bytes. Nothing was changed.
    NoRoom(u64),
    /// Result of `Evict`: the number of keys.
    Evicted(u64),
    /// Result of `Claim`: the ticket of the load.
    Claimed(u64),
    /// The result of an old log's `Batch`.
    #[doc(hidden)]
    Batch(ordered::BatchResult),
    /// Result of `Effects`: the index of the entry, or `None` if its guard has failed.
    Applied(Option<u64>),
    /// Result of [`Task::Write`].
    Executed(BatchResult),
}

/// A query of the store.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Query {
    /// Reads one key.
    Get(Key),
    /// Lists keys, sorted by name.
    Keys {
        /// Selects the keys to list.
        of: Selector,
        /// Start after this key.
        after: Option<Key>,
        /// Maximum number of keys (at most [`PAGE_MAX`]).
        limit: u32,
    },
    /// Returns the size and the limit of the store.
    Size,
    /// Like `Size`, but with the policy and eviction statistics.
    Usage,
    /// Returns the evictable keys at these ranks in the eviction order.
    Sample(Vec<Run>),
    /// Whether a key is being loaded, and its expired value.
    Loading(Key),
    /// Reads several keys from one consistent state of the store.
    Items(Vec<Key>),
    /// The progress of the removal with this id.
    Removal(u64),
    /// Returns a page of a collection.
    Elements {
        /// The key of the collection.
        key: Key,
        /// Where the page begins: see [`Page::of`](super::elements::Page::of).
        cursor: u64,
    },
}

/// Maximum number of keys in a page: the store does nothing else while it lists them.
pub const PAGE_MAX: u32 = 200;
/// Size of names and tags after which a page ends.
pub const PAGE_BYTES: usize = 512 * 1024;

/// A filter for keys.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Selector {
    /// Keys with this prefix; an empty one matches all keys.
    Prefix(String),
    /// Keys with this tag.
    Tag(Tag),
}

impl Selector {
    pub(crate) fn matches(&self, key: &str, tags: &[Tag]) -> bool {
        match self {
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Tag(tag) => tags.contains(tag),
        }
    }

    pub(super) fn size(&self) -> usize {
        match self {
            Self::Prefix(prefix) => prefix.len(),
            Self::Tag(tag) => tag.as_str().len(),
        }
    }
}

/// The result of a query.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum QueryResult {
    /// Result of `Get`.
    Item {
        /// The item.
        item: Item<Value>,
        /// Remaining time to live.
        ttl_ms: Option<u64>,
        /// The latest version of any key, including skipped versions.
        versions: u64,
    },
    /// Result of `Keys`.
    Keys {
        /// One page; it may be shorter than the limit even if there are more keys.
        keys: Vec<KeyView>,
        /// Whether more keys follow this page.
        more: bool,
    },
    /// Result of `Size`.
    Size(Size),
    /// Result of `Usage`.
    Usage(Usage),
    /// Result of `Sample`, oldest first.
    Sample(Vec<Candidate>),
    /// Result of `Loading`.
    Loading {
        /// The request whose load is in progress, if there is one.
        holder: Option<WriteId>,
        /// The value that has expired, if it is still kept, and for how many milliseconds it has
        /// been expired.
        expired: Option<(Item<Value>, u64)>,
    },
    /// Result of `Items`: as many of the first keys as fit into a reply, but at least one.
    Items(Vec<Held>),
    /// Result of `Removal`: the number of keys that it has deleted, and whether it is finished.
    Removal(u64, bool),
    /// Result of `Elements`.
    Elements(Contents),
}

/// A key in a list.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyView {
    /// The key.
    pub key: Key,
    /// The version of the key.
    pub version: u64,
    /// Size of the value in bytes, or of the elements of a collection.
    pub bytes: u64,
    /// The type and the number of elements, if the key holds a collection.
    #[doc(hidden)]
    pub collection: Option<(Kind, usize)>,
    /// Remaining time to live.
    pub ttl_ms: Option<u64>,
    /// The tags of the key.
    pub tags: Arc<[Tag]>,
}

/// Size of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Size {
    /// Number of keys.
    pub keys: u64,
    /// Bytes in use, including overhead.
    pub bytes: u64,
    /// The size limit in bytes, or 0 if there is none.
    pub limit: u64,
}

/// A request of a node to the store.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StoreRequest {
    /// A change.
    Do(Task),
    /// A query.
    Look(Query),
    /// A message about a node's lease.
    Report(Report),
    /// Redis commands that only read.
    Read(Vec<Transaction>),
}

/// A reply of the store.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StoreReply {
    /// Reply to `Do`.
    Done(CommandResult),
    /// Reply to `Look`.
    Found(QueryResult),
    /// Reply to `Report`.
    Reported(ReportReply),
    /// Reply to a batch of writes, with an index that is stable.
    Executed(BatchResult, u64),
    /// Reply to `Read`.
    Read(Read),
}
