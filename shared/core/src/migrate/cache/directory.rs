//! What the *directory* stored in the log. It served the cache with write-back, and before format 6.
//!
//! Its nodes agreed on a *view*, and each key had a *home* among them. A home, or a node that it had
//! given a *session*, wrote the key with a command of its own.

use serde::{Deserialize, Serialize};

use crate::cache::op::{Key, Op, Value};
use crate::collections::vec_map::{VecMap, VecSet};
use crate::protocol::name::Name;

/// The run of a view whose members used the replica instead of the directory.
pub const ORDERED_RUN: &str = "raft/ordered";
const DIRECTORY_RUN: &str = "raft";
/// More versions than a write-back node assigned to a key before it stored the value.
const WRITE_BACK_VERSIONS: u64 = 1 << 20;
/// The partition whose fences also applied to evictions.
pub(super) const EVICTING: u16 = 0;

/// One run of a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The `NODE_ID` of the node.
    pub node: Name,
    /// Identifies this run of the node.
    pub incarnation: u64,
    /// The node's advertised address.
    pub address: String,
    /// For how long the node could serve its copies without contact to the store.
    pub lease_ms: u64,
    /// Whether the node used write-back.
    pub writes_back: bool,
}

/// The members of the cache.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct View {
    /// The number of the view, or 0 if there has never been one.
    pub epoch: u64,
    /// The run of the store.
    pub run: String,
    /// The members, sorted by name.
    pub members: Vec<Member>,
    /// The members that were removed, but might still hold a lease.
    pub silent: Vec<Member>,
    /// Whether a node in this view or an earlier one used write-back.
    pub back: bool,
}

impl View {
    /// Returns the longest lease of any node in this view or an earlier one.
    pub fn longest_lease(&self) -> u64 {
        self.members.iter().chain(&self.silent).map(|member| member.lease_ms).max().unwrap_or(0)
    }

    pub(super) fn is_ordered(&self) -> bool {
        self.run == ORDERED_RUN && !self.members.iter().any(|member| member.writes_back)
    }
}

/// A lease of a node at a home.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Session {
    /// The epoch of the view.
    pub epoch: u64,
    /// The number of the session in that epoch, from 1.
    pub generation: u64,
}

/// The author of a write.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Writer {
    /// A node that held the key exclusively, and its session with the key's home.
    Holder(Name, Session),
    /// The home of the key, and the epoch in which it served.
    Home(u64),
}

/// The content of a write.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WritePayload {
    /// A change that the store evaluates.
    Apply(Op),
    /// A value that write-back had already acknowledged.
    Put {
        /// The value.
        value: Value,
        /// The version of the key.
        version: u64,
    },
    /// Several changes that were merged into one.
    Merged(Merged),
}

/// One change that has the effect of several.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Merged {
    /// The combined operation.
    pub op: Op,
    /// The number of merged changes minus one. The store skips this many versions.
    pub earlier: u16,
}

/// Returns whether `write` is the id of a merged write whose last change has the id `change`. If
/// so, both have the same outcome.
pub(crate) const fn merged_write_ends_with(write: u128, change: u128) -> bool {
    write >> 64 == change << 64 >> 64
}

/// Returns the partition of a key, by which sessions were fenced off.
pub fn partition_of(key: &Key) -> u16 {
    u16::try_from(xxhash_rust::xxh3::xxh3_64(key.as_str().as_bytes()) % 1_024).unwrap_or(0)
}

/// The directory's part of the store. It is empty once the leader has opened the store.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Directory {
    /// The last view.
    pub view: View,
    /// The epoch in which writes are accepted, or 0 if there is none.
    pub serving: u64,
    /// The first generation that may write, by partition and node.
    pub(super) fences: VecMap<u16, VecMap<Name, u64>>,
}

impl Directory {
    /// Returns how many versions nodes may have assigned without storing them.
    pub(crate) const fn unstored_versions(&self) -> u64 {
        if self.view.back { WRITE_BACK_VERSIONS } else { 0 }
    }

    /// Returns whether the current view has been taken over.
    pub(crate) const fn is_serving(&self) -> bool {
        self.serving != 0 && self.serving == self.view.epoch
    }

    pub(super) fn accepts_writer(&self, partition: u16, by: &Writer) -> bool {
        let (epoch, is_fenced) = match by {
            Writer::Home(epoch) => (*epoch, false),
            Writer::Holder(node, session) => {
                let fence = self.fences.get(&partition).and_then(|fences| fences.get(node));
                (session.epoch, fence.is_some_and(|first| session.generation < *first))
            }
        };
        self.serving != 0 && epoch == self.serving && !is_fenced
    }

    /// Returns the state after a restore of `backup`. It accepts no writes until a later epoch has
    /// waited for the leases of both.
    pub(crate) fn after_restore(&self, backup: &Self) -> Self {
        let (here, there) = (&self.view, &backup.view);
        let known = [&here.members, &here.silent, &there.members, &there.silent];
        let silent: VecSet<Member> = known.into_iter().flatten().cloned().collect();
        let view = View {
            epoch: here.epoch.max(there.epoch).saturating_add(1),
            run: if here.run == ORDERED_RUN { ORDERED_RUN } else { DIRECTORY_RUN }.to_owned(),
            members: here.members.clone(),
            silent: silent.into_iter().collect(),
            back: here.back || there.back,
        };
        Self { view, ..Self::default() }
    }
}
