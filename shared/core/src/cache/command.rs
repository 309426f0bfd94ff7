//! Commands and queries of the backing store.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::eviction::{Candidate, Policy, Run, Usage};
use super::item::{Expiry, Item, Session};
use super::merge::Merged;
use super::op::{Key, Op, Outcome, Tag, Value};
use super::readers::{Report, ReportReply};
use super::removal::Scope;
use super::stream::{BatchResult, SenderId, WriteBatch};
use super::view::{HeartbeatReply, Member, View};
use crate::Effect;
use crate::collections::priority_queue::{OrderKey, Priority};
use crate::protocol::name::Name;
use crate::resp::plan::Held;

/// Identifies a write, unique among all writes.
pub type WriteId = u128;

/// The author of a write: a node that holds the key, or its home.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Writer<N = Name> {
    /// A node that holds the key exclusively, and its session with the key's home.
    Holder(N, Session),
    /// The home of the key, and the epoch in which it serves.
    Home(u64),
}

/// The content of a write to the backing store.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WritePayload {
    /// A change that the backing store evaluates.
    Apply(Op),
    /// A value that was already acknowledged (write-back), with its version. The key already
    /// exists and has no time to live.
    Put {
        /// The value.
        value: Value,
        /// The version of the key.
        version: u64,
    },
    /// Like `Apply`, but for several changes merged into one. Since format 4.
    Merged(Merged),
}

/// Encodes a single change as `Apply`, which all formats support.
impl From<Merged> for WritePayload {
    fn from(change: Merged) -> Self {
        if change.earlier == 0 { Self::Apply(change.op) } else { Self::Merged(change) }
    }
}

/// Commands that change the backing store. Append only: the variant's number is stored on disk.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Command {
    /// Writes a key.
    Write {
        /// The key.
        key: Key,
        /// The author of the write.
        by: Writer,
        /// Id of the write.
        id: WriteId,
        /// The change.
        write: WritePayload,
    },
    /// Refuses writes of this session, and of earlier sessions of the node, to this partition.
    Fence {
        /// The partition in which the session's writes are refused.
        partition: u16,
        /// The node that owns the session.
        node: Name,
        /// The latest session whose writes are refused.
        session: Session,
        /// Number of versions to skip: the session may have used some that are now lost.
        skip: u64,
    },
    /// Replaces the current cache view with `view`, if the current view has the given epoch.
    Replace {
        /// Epoch of the view to replace.
        epoch: u64,
        /// The next view.
        view: View,
    },
    /// From now on, accepts writes only in this epoch.
    TakeOver {
        /// The epoch to take over, which must be that of the current view.
        epoch: u64,
        /// Number of versions to skip, because some that were assigned in earlier epochs may be
        /// lost.
        skip: u64,
    },
    /// Evicts keys that no node has a copy of. This and all later variants require at least format
    /// 3.
    Evict {
        /// The home of the keys. It is checked against the fence of [`EVICTING`], regardless of the
        /// partitions of the keys.
        by: Writer,
        /// The keys with their versions. A key is evicted only if it still has that version and is
        /// not a lock.
        keys: Vec<(Key, u64)>,
    },
    /// Sets the policy that applies when the store is full.
    SetPolicy {
        /// The policy.
        policy: Policy,
        /// If true, sets the policy only if none was ever set. In Redis, an `Evict` policy that was
        /// set in this way counts as unset.
        if_none: bool,
    },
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
    /// Announces an invalidation, so that loads in progress do not fill the keys that it covers.
    Invalidating(Selector),
    /// Removes the fence of a key.
    ClearFence(Key),
    /// Like `Invalidating`, but also records a [removal](super::removal). Returns `Claimed` with
    /// the highest version that the removal covers, or `Is(false)` if too many removals are
    /// pending. This and all later variants require format 4.
    BeginRemoval {
        /// Identifies the removal. A retry uses the same id.
        id: u64,
        /// The node that executes the removal.
        by: Name,
        /// The keys to remove.
        scope: Scope,
    },
    /// Deletes the record of the finished removal with this id.
    EndRemoval(u64),
    /// Sets the offset of Unix time from cluster time, in milliseconds. Redis uses its own clock.
    SetClock(u64),
    /// Executes a batch of [ordered writes](super::stream). Since format 6, and only on Raft.
    Batch(WriteBatch),
    /// Logs how long a node's [leases](super::readers) may be. Since format 6, and only on Raft.
    RecordLease {
        /// The node that holds the leases.
        holder: SenderId,
        /// The length of the lease in milliseconds.
        lease_ms: u64,
    },
}

impl Command {
    /// Returns the priority and ordering key with which this command is queued.
    pub fn priority_and_order_key(&self) -> (Priority, OrderKey) {
        let (priority, key) = match self {
            Self::Write { key, write, .. } => {
                (write.op().map_or(Priority::Work, |op| op.action.priority()), key)
            }
            Self::RenewLoad { key, .. } => (Priority::Renewal, key),
            Self::Claim { key, .. } | Self::ClearFence(key) => (Priority::Work, key),
            Self::Fence { .. }
            | Self::Replace { .. }
            | Self::TakeOver { .. }
            | Self::Evict { .. }
            | Self::SetPolicy { .. }
            | Self::BeginRemoval { .. }
            | Self::EndRemoval(_)
            | Self::SetClock(_)
            | Self::Batch(_)
            | Self::RecordLease { .. }
            | Self::Invalidating(_) => return (Priority::Work, OrderKey::NONE),
        };
        (priority, OrderKey::of(key.as_str()))
    }
}

/// The partition whose fences also apply to evictions, so that a single fence stops a delayed copy
/// of an `Evict` command.
pub const EVICTING: u16 = 0;

/// The result of a command. Append only: the variant's number is sent over the network.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum CommandResult {
    /// Result of `Write`: it was executed, now or earlier.
    Written {
        /// The item after the write.
        item: Item<Value>,
        /// Outcome of the change; `None` for a value that was put.
        outcome: Option<Outcome>,
        /// Remaining time to live.
        ttl_ms: Option<u64>,
    },
    /// Result of `Write`: the writer had lost its right to write. Nothing was changed.
    Fenced,
    /// Result of `Write`: the backing store is full. Nothing was changed.
    Full {
        /// Bytes in use.
        used: u64,
        /// Limit in bytes.
        limit: u64,
    },
    /// A boolean result. For `Fence`, `Replace` and `TakeOver`, false means that the epoch did not
    /// match. For later commands, it means that there was nothing to do.
    Is(bool),
    /// Result of `Write` and `Claim`: other keys must be evicted first, to make room for this many
    /// bytes. Nothing was changed.
    NoRoom(u64),
    /// Result of `Evict`: the number of keys.
    Evicted(u64),
    /// Result of `Claim`: the ticket of the load.
    Claimed(u64),
    /// Result of `Batch`.
    Batch(BatchResult),
}

impl Command {
    /// Returns the operation if this command is a write that the store evaluates.
    pub const fn op(&self) -> Option<&Op> {
        if let Self::Write { write, .. } = self { write.op() } else { None }
    }

    /// Returns whether the command depends on the wall clock, which the leader must then log first.
    pub fn uses_wall_clock(&self) -> bool {
        matches!(self, Self::Batch(batch) if batch.uses_wall_clock())
            || self.op().is_some_and(|op| matches!(op.action.edit().expiry, Expiry::At(_)))
    }

    /// Returns whether an earlier, unanswered copy of the command may have an effect despite this
    /// result.
    ///
    /// That copy may have been executed and then forgotten when its key expired, or it may arrive
    /// later, when there is room for it.
    pub const fn leaves_doubt(&self, result: &CommandResult) -> bool {
        match result {
            CommandResult::Fenced => true,
            CommandResult::Full { .. } | CommandResult::NoRoom(_) => self.op().is_some(),
            CommandResult::Written { outcome: Some(outcome), .. } => {
                !matches!(outcome, Outcome::Set | Outcome::Deleted(_) | Outcome::Number(_))
            }
            CommandResult::Written { outcome: None, .. }
            | CommandResult::Is(_)
            | CommandResult::Evicted(_)
            | CommandResult::Batch(_)
            | CommandResult::Claimed(_) => false,
        }
    }
}

/// A query of the backing store.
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
    /// Like `Size`, but with the policy and eviction statistics. This and all later variants
    /// require at least format 3.
    Usage,
    /// Returns the evictable keys at these ranks in the eviction order.
    Sample(Vec<Run>),
    /// Whether a key is being loaded, and its expired value.
    Loading(Key),
    /// Like `Keys`, but includes keys whose expired value is still kept, so that an invalidation
    /// reaches those values too.
    KeysAndExpired {
        /// Selects the keys to list.
        of: Selector,
        /// Start after this key.
        after: Option<Key>,
    },
    /// Returns the version at which a key's value was stored, which a new time to live does not
    /// change. This and all later variants require format 6.
    ValueVersion(Key),
    /// Reads several keys from one consistent state of the store. Only supported on Raft.
    Items(Vec<Key>),
    /// The progress of the removal with this id. Only on Raft.
    Removal(u64),
}

/// Maximum number of keys in a page: the backing store does nothing else while it lists them.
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
    pub(super) fn matches(&self, key: &str, tags: &[Tag]) -> bool {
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
        /// A load is in progress.
        is_claimed: bool,
        /// The value that has expired, if it is still kept, and for how many milliseconds it has
        /// been expired.
        expired: Option<(Item<Value>, u64)>,
    },
    /// Result of `ValueVersion`, or `None` if the key is missing.
    ValueVersion(Option<u64>),
    /// Result of `Items`: as many of the first keys as fit into a reply, but at least one. `None`
    /// if the store is not in the ordered mode, because a node may then have a newer value.
    Items(Option<Vec<Held>>),
    /// Result of `Removal`: the number of keys that it has deleted, and whether it is finished.
    Removal(u64, bool),
}

/// A key in a list.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyView {
    /// The key.
    pub key: Key,
    /// The version of the key.
    pub version: u64,
    /// Size of the value in bytes.
    pub bytes: u64,
    /// Remaining time to live.
    pub ttl_ms: Option<u64>,
    /// The tags of the key.
    pub tags: Arc<[Tag]>,
}

/// Size of the backing store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Size {
    /// Number of keys.
    pub keys: u64,
    /// Bytes in use, including overhead.
    pub bytes: u64,
    /// The size limit in bytes, or 0 if there is none.
    pub limit: u64,
}

/// A heartbeat; the reply is [`HeartbeatReply`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HeartbeatRequest {
    /// The node that sends the heartbeat.
    pub member: Member,
    /// Increases with each heartbeat.
    pub count: u64,
    /// Whether this is the node's last heartbeat, because it is leaving.
    pub leaves: bool,
}

/// A request of a node to the backing store.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StoreRequest {
    /// A command.
    Do(Command),
    /// A query.
    Look(Query),
    /// A heartbeat.
    Live(HeartbeatRequest),
    /// A message about a node's lease. Since format 6, and only on Raft.
    Report(Report),
}

/// A reply of the backing store.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum StoreReply {
    /// Reply to `Do`.
    Done(CommandResult),
    /// Reply to `Look`.
    Found(QueryResult),
    /// Reply to `Live`.
    Seen(HeartbeatReply),
    /// Reply to `Report`.
    Reported(ReportReply),
    /// Reply to a batch of writes, with an index that is stable.
    Executed(BatchResult, u64),
}

/// The reply to one request of a batch. `Err` means that the request must be retried individually,
/// and says whether it may have taken effect.
pub type BatchReply = Result<StoreReply, Effect>;

impl WritePayload {
    const fn op(&self) -> Option<&Op> {
        match self {
            Self::Apply(op) | Self::Merged(Merged { op, .. }) => Some(op),
            Self::Put { .. } => None,
        }
    }

    /// Returns how many version numbers this write skips if it changes the key: one for each
    /// earlier change that was merged into it.
    pub(super) fn skipped_version_count(&self) -> u64 {
        if let Self::Merged(merged) = self { merged.earlier.into() } else { 0 }
    }

    /// Returns the bytes of the value that is written, or an empty slice if there is no value.
    pub fn bytes(&self) -> &[u8] {
        self.value().map(|value| value.bytes.as_slice()).unwrap_or_default()
    }

    /// Returns the value that is written, if any.
    fn value(&self) -> Option<&Value> {
        match self {
            Self::Apply(op) | Self::Merged(Merged { op, .. }) => op.action.value(),
            Self::Put { value, .. } => Some(value),
        }
    }
}

impl Command {
    /// Returns the approximate size of the command in a log entry.
    pub fn size(&self) -> usize {
        let most_of_it = match self {
            Self::Write { key, write, .. } => {
                let tags = write.value().map(|value| &*value.tags).unwrap_or_default();
                let tags: usize = tags.iter().map(|tag| tag.as_str().len()).sum();
                key.as_str().len() + write.bytes().len() + tags
            }
            Self::Replace { view, .. } => {
                let members = view.members.iter().chain(&view.silent);
                members.map(|one| one.node.as_str().len() + one.address.len() + 32).sum()
            }
            Self::Evict { keys, .. } => keys.iter().map(|(key, _)| key.as_str().len() + 12).sum(),
            Self::Claim { key, .. } | Self::RenewLoad { key, .. } | Self::ClearFence(key) => {
                key.as_str().len()
            }
            Self::Invalidating(of) => of.size(),
            Self::Batch(batch) => batch.size(),
            Self::BeginRemoval { scope, .. } => scope.any.iter().map(Selector::size).sum(),
            Self::Fence { .. }
            | Self::TakeOver { .. }
            | Self::SetPolicy { .. }
            | Self::EndRemoval(_)
            | Self::RecordLease { .. }
            | Self::SetClock(_) => 0,
        };
        most_of_it + 64
    }
}
