//! The messages of the cache service.

use std::time::Duration;

use dsync_core::cache::op::{Outcome, Value};
pub use dsync_core::public_api::cache::LostKey;
use dsync_core::public_api::cache::{LongKeyView, Policy, Selector, Size, Usage};
use serde::{Deserialize, Serialize};

mod keys;

pub use self::keys::{KeyRequest, LoadTurn};

/// Maximum number of keys in one request.
pub const KEYS_MAX: usize = 256;

/// How long a node remembers the reply to an invalidation, so that a retry gets the same reply.
pub const INVALIDATION_KNOWN: Duration = Duration::from_secs(30);

/// Requests of the cache service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheRequest {
    /// Deletes all matching keys that exist when the request arrives. The reply is
    /// [`CacheReply::Invalidated`].
    Invalidate {
        /// Selects the keys by prefix or tag.
        of: Selector,
    },
    /// Returns statistics of the node that answers. The reply is [`CacheReply::Stats`].
    Stats,
    /// Returns acknowledged changes that were or may have been lost before they reached the backing
    /// store, as far as the node that answers knows. The reply is [`CacheReply::Lost`].
    Lost {
        /// Number of entries to skip.
        from: u64,
    },
    /// Returns the nodes that form the cache. The reply is [`CacheReply::View`].
    View,
    /// A request about keys.
    Key(KeyRequest),
    /// Returns how full the backing store is. The reply is [`CacheReply::Usage`].
    Usage,
    /// Sets the policy that applies when the backing store is full. The reply is
    /// [`CacheReply::Usage`].
    SetPolicy(Policy),
}

/// Replies of the cache service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheReply {
    /// Reply to `Get`, in the order of the keys. If not all values fit into one reply, it has only
    /// the first ones, but at least one.
    Read(Vec<GetResult>),
    /// Reply to `Do`, in the order of the changes. The list ends with the first change that failed.
    Done(Vec<Result<Changed, dsync_core::Fault>>),
    /// Reply to `Invalidate`: the number of deleted keys.
    Invalidated(u64),
    /// Reply to `Inspect`.
    Inspected(Inspected),
    /// Reply to `Line`.
    Line(LineView),
    /// Reply to `Stats`.
    Stats(Box<CacheStats>),
    /// Reply to `Lost`.
    Lost {
        /// One page, with certain losses first.
        items: Vec<LostKey>,
        /// Whether more pages follow.
        more: bool,
    },
    /// Reply to `View`.
    View(ViewReport),
    /// Reply to [`KeyRequest::Keys`].
    Keys {
        /// The keys on this page.
        items: Vec<LongKeyView>,
        /// Whether more pages follow.
        more: bool,
    },
    /// Reply to [`KeyRequest::Load`].
    Load(LoadTurn),
    /// Reply to [`KeyRequest::RenewLoad`] and [`KeyRequest::ClearFence`]: whether the load or the
    /// fence existed.
    Found(bool),
    /// Reply to `Usage` and `SetPolicy`.
    Usage(Usage),
    /// Reply to `KeyRequest::Run`: the results of the first commands. The others were not executed.
    /// It is empty if the cache uses the directory.
    #[doc(hidden)]
    Ran(#[doc(hidden)] Vec<dsync_core::cache::stream::WriteResult>),
    /// Reply to `KeyRequest::Lookups`: how many reads have found their key, and how many have not.
    /// `None` if the cache uses the directory.
    #[doc(hidden)]
    Lookups(#[doc(hidden)] Option<(u64, u64)>),
}

/// The result of a read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetResult {
    /// The value; `None` if the key does not exist.
    pub value: Option<Value>,
    /// The version of the key. A missing key has one too.
    pub version: u64,
    /// Where the value came from.
    pub from: Source,
    /// Time until the key expires.
    pub ttl_ms: Option<u64>,
}

/// Where a value came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// The value came from the node's own cache line, which other nodes share.
    Shared,
    /// The value came from the node's own cache line, which no other node has.
    Exclusive,
    /// The value came from the node's own cache line, and is not in the backing store yet
    /// (write-back only).
    Modified,
    /// Fetched from the home node for this request.
    Fetched,
    /// The value was read from the backing store, without using a cache line.
    Memory,
    /// A copy that was current this many milliseconds ago.
    Stale(u64),
}

impl Source {
    /// Returns the name of this source in JSON output.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Shared => "shared",
            Self::Exclusive => "exclusive",
            Self::Modified => "modified",
            Self::Fetched => "fetched",
            Self::Memory => "memory",
            Self::Stale(_) => "stale",
        }
    }
}

/// The result of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changed {
    /// The outcome.
    pub outcome: Outcome,
    /// The version of the key after the change.
    pub version: u64,
}

/// The state of a key in the whole cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspected {
    /// The key's partition.
    pub partition: u16,
    /// Epoch of the cache view.
    pub epoch: u64,
    /// NODE_ID of the key's home node, if it has one.
    pub home: Option<String>,
    /// The directory entry at the home node: `unused`, `shared` or `exclusive`, with `busy` before
    /// it while a request is processed; `unknown` if the home node did not answer.
    pub directory: String,
    /// The `NODE_ID`s of the nodes that have a copy, according to the home node.
    pub holders: Vec<String>,
    /// Number of requests for the key that wait at its home node.
    pub waiting: u32,
    /// The version and size in the backing store; `None` if the key does not exist there.
    pub memory: Option<(u64, u64)>,
    /// Time until the key expires.
    pub ttl_ms: Option<u64>,
    /// The key's tags.
    pub tags: Vec<String>,
    /// The cache line at every node, or why the node did not answer.
    pub lines: Vec<(String, Result<LineView, String>)>,
}

/// The cache line of a key at one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineView {
    /// The coherence state of the line: `I`, `S`, `E`, `M`, `IS_D`, `IM_D`, `SM_D`, `E_W` or `M_F`.
    pub state: String,
    /// Version of the cached value.
    pub version: Option<u64>,
    /// Time until the lease that allows reading it ends.
    pub lease_ms: Option<u64>,
    /// Whether the lease has expired, so that the line must not be read.
    pub lapsed: bool,
}

/// Statistics of one node since its start.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CacheStats {
    /// The node's `NODE_ID`.
    pub node: String,
    /// Number of cache lines in each state, in the order of [`LineView::state`].
    pub states: Vec<(String, u64)>,
    /// Number of entries in the local store.
    pub entries: u64,
    /// Size of the local store in bytes.
    pub bytes: u64,
    /// Maximum size in bytes.
    pub bytes_max: u64,
    /// Maximum number of entries.
    pub entries_max: u64,
    /// The eviction policy of the local store: `lru` or `tinylfu`.
    pub policy: String,
    /// Reads that were answered from the local store.
    pub hits: u64,
    /// Reads that needed another node or the backing store.
    pub misses: u64,
    /// Reads that were answered with a copy that may be stale.
    pub stale: u64,
    /// Changes requested at this node.
    pub writes: u64,
    /// Changes that home nodes executed.
    pub executed: u64,
    /// Entries that were evicted to make room.
    pub evictions: u64,
    /// Entries that were not admitted.
    pub rejections: u64,
    /// Cache lines that home nodes revoked.
    pub revoked: u64,
    /// Number of entries in this node's directory.
    pub directory: u64,
    /// Number of partitions that this node is the home of.
    pub partitions: u32,
    /// Number of dirty cache lines.
    pub dirty: u64,
    /// Number of lost changes.
    pub lost: u64,
    /// Size of the backing store.
    pub memory: Option<Size>,
    /// The kind of backing store: `raft` or `redis`.
    pub store: String,
}

/// The nodes that form the cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewReport {
    /// The epoch; 0 if there is no view yet.
    pub epoch: u64,
    /// The members.
    pub members: Vec<ViewMember>,
    /// The `NODE_ID`s of excluded nodes whose leases have not expired yet.
    pub silent: Vec<String>,
    /// The kind of backing store: `raft` or `redis`.
    pub store: String,
    /// Whether this node may serve as a home node in this epoch.
    pub serving: bool,
    /// Time until this node's own lease ends.
    pub lease_ms: Option<u64>,
}

/// A member of the cache view.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewMember {
    /// The member's `NODE_ID`.
    pub node: String,
    /// The address at which other nodes reach this node.
    pub address: String,
    /// Identifies the current run of the node's process.
    pub incarnation: u64,
    /// The number of partitions, out of 1 024, for which the node is the home.
    pub partitions: u32,
    /// Whether the answering node has recently seen a heartbeat of this member.
    pub live: bool,
}
