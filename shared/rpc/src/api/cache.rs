//! The messages of the cache service.

use std::time::Duration;

use dsync_core::cache::op::{Outcome, Value};
use dsync_core::cache::places::Places;
use dsync_core::public_api::cache::{LongKeyView, Policy, Selector, Usage};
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
    /// Returns the nodes that form the cache. The reply is [`CacheReply::View`].
    View,
    /// A request about keys.
    Key(KeyRequest),
    /// Returns how full the cache is. The reply is [`CacheReply::Usage`].
    Usage,
    /// Sets the policy that applies when the cache is full. The reply is
    /// [`CacheReply::Usage`].
    SetPolicy(Policy),
    /// Returns the progress of the import from Redis. The reply is `CacheReply::Import`.
    #[doc(hidden)]
    Import,
    /// Abandons the import from Redis, so that the cache starts empty. The reply is
    /// [`CacheReply::Found`].
    #[doc(hidden)]
    SkipImport,
    /// Returns figures from the replica of the node that answers. The reply is
    /// `CacheReply::Statistics`.
    #[doc(hidden)]
    Statistics,
    /// A request of format 7, whose number is not reused.
    #[doc(hidden)]
    LastingPrefixes,
    /// The same.
    #[doc(hidden)]
    ExemptingCollections,
    /// Returns the places that hold only cached values. The reply is `CacheReply::Places`.
    #[doc(hidden)]
    Places,
    /// Sets the policy to evict, and replaces those places. The reply is [`CacheReply::Usage`].
    #[doc(hidden)]
    Declare(#[doc(hidden)] Places),
    /// Counts the keys in some places. The reply is `CacheReply::Census`.
    #[doc(hidden)]
    Census(#[doc(hidden)] Places),
}

/// Replies of the cache service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CacheReply {
    /// Reply to `Get`, in the order of the keys. If not all values fit into one reply, it has only
    /// the first ones, but at least one.
    Read(Vec<GetResult>),
    /// Reply to `Do`, in the order of the changes. The list ends with the first change that failed.
    /// If an outage interrupts a change, the whole request fails instead, so that it is retried.
    Done(Vec<Result<Changed, dsync_core::Fault>>),
    /// Reply to `Invalidate`: the number of deleted keys.
    Invalidated(u64),
    /// Reply to `Inspect`.
    Inspected(Inspected),
    /// Reply to `Line`.
    Line(LineView),
    /// Reply to `Stats`.
    Stats(Box<CacheStats>),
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
    /// fence existed. Reply to `SkipImport`: whether an import was in progress.
    Found(bool),
    /// Reply to `Usage` and `SetPolicy`.
    Usage(Usage),
    /// Reply to `KeyRequest::Run`: the results of the commands. If one of them was too large, the
    /// list ends there, and the later ones were not executed.
    #[doc(hidden)]
    Ran(#[doc(hidden)] Vec<dsync_core::cache::stream::WriteResult>),
    /// Reply to `KeyRequest::Lookups`: how many reads have found their key, and how many have not.
    #[doc(hidden)]
    Lookups(#[doc(hidden)] (u64, u64)),
    /// Reply to `Import`; `None` if the cache has never imported from Redis.
    #[doc(hidden)]
    Import(#[doc(hidden)] Option<dsync_core::cache::import::Status>),
    /// Reply to `Statistics`.
    #[doc(hidden)]
    Statistics(#[doc(hidden)] Box<dsync_core::cache::statistics::Statistics>),
    /// A reply of format 7, whose number is not reused.
    #[doc(hidden)]
    Prefixes,
    /// Reply to `KeyRequest::Elements`.
    #[doc(hidden)]
    Elements(#[doc(hidden)] dsync_core::cache::elements::Contents),
    /// A reply of format 7, whose number is not reused.
    #[doc(hidden)]
    Collections,
    /// Reply to `Places`: the places, and the limit of the cached values in bytes.
    #[doc(hidden)]
    Places(#[doc(hidden)] Places, #[doc(hidden)] u64),
    /// Reply to `Census`.
    #[doc(hidden)]
    Census(#[doc(hidden)] Box<dsync_core::cache::statistics::Census>),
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
    /// The node read its own replica.
    Shared,
    /// The node asked the leader.
    Memory,
    /// The node read its own replica, which was current this many milliseconds ago.
    Stale(u64),
}

impl Source {
    /// Returns the name of this source in JSON output.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Shared => "shared",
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
    /// The version and size at the leader; `None` if the key does not exist.
    pub memory: Option<(u64, u64)>,
    /// Time until the key expires.
    pub ttl_ms: Option<u64>,
    /// The key's tags.
    pub tags: Vec<String>,
    /// The key at every node, or why the node did not answer.
    pub lines: Vec<(String, Result<LineView, String>)>,
}

/// A key in the replica of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineView {
    /// The version of the key; `None` if the replica does not have it.
    pub version: Option<u64>,
    /// Time until the node's read lease ends; `None` if it may not read its replica.
    pub lease_ms: Option<u64>,
}

/// Statistics of one node since its start.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CacheStats {
    /// The node's `NODE_ID`.
    pub node: String,
    /// Number of keys in the node's replica.
    pub entries: u64,
    /// Size of the replica in bytes.
    pub bytes: u64,
    /// Maximum size in bytes; 0 if there is no limit.
    pub bytes_max: u64,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not find their key.
    pub misses: u64,
    /// Reads that the node answered from its replica, under a lease.
    pub local: u64,
    /// Reads that the node sent to the leader.
    pub forwarded: u64,
    /// Reads that were answered with a value that may be stale.
    pub stale: u64,
    /// Changes requested at this node.
    pub writes: u64,
    /// Time until the node's read lease ends; `None` if it may not read its replica.
    pub lease_ms: Option<u64>,
    /// How full the cache is; `None` if the leader did not answer.
    pub usage: Option<Usage>,
}

/// The nodes that form the cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewReport {
    /// The members of the cache's Raft group, sorted by name; empty until the group is founded.
    pub members: Vec<ViewMember>,
    /// Whether the node that answered can serve keys.
    pub serving: bool,
}

/// A member of the cache's Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewMember {
    /// The member's `NODE_ID`.
    pub node: String,
    /// The address at which other nodes reach this node.
    pub address: String,
    /// Whether the member answered the node that made the report.
    pub live: bool,
    /// Time until the member's read lease ends; `None` if it may not read its replica, or did not
    /// answer.
    pub lease_ms: Option<u64>,
}
