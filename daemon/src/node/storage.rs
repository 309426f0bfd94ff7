//! Where a node keeps the state of its role: in a Raft group, or in Redis.

use std::time::Duration;

use dsync_core::Code;
use dsync_core::doctor::Problem;
use dsync_core::error::Fault;
use dsync_core::format::{Format, Upgrade};
use dsync_core::node::{ClusterId, Hello, RaftId};
use dsync_core::raft::formation::PeerAnswer;
use dsync_core::vec_map::VecMap;
use tokio::sync::watch;

use crate::cluster::greeting::Greeter;
use crate::raft::{RaftGroup, RaftNode};
use crate::store::redis::{RedisLink, RedisStore};

/// The store of a node. Its methods are what every node is asked; all else is asked of
/// [`Self::raft`] or [`Self::redis`].
#[derive(Debug)]
pub enum Storage {
    /// The nodes of the role replicate its state.
    Raft(Box<RaftGroup>),
    /// They share a Redis.
    Redis(Box<RedisStore>),
}

impl Storage {
    /// The Raft group, if the node has one.
    pub fn raft(&self) -> Option<&RaftGroup> {
        match self {
            Self::Raft(group) => Some(group),
            Self::Redis(_) => None,
        }
    }

    /// The Raft group, for a request about it.
    ///
    /// # Errors
    /// `WrongRole`: the node has none.
    pub fn require_raft(&self) -> Result<&RaftGroup, Fault> {
        self.raft().ok_or_else(|| {
            Fault::new(Code::WrongRole, "this node keeps its state in Redis and has no Raft group")
                .hint("ask a lock node, or a node with STORE=raft")
        })
    }

    /// The connection to Redis, if the node uses one.
    pub fn redis(&self) -> Option<&RedisLink> {
        match self {
            Self::Raft(_) => None,
            Self::Redis(store) => Some(store.link()),
        }
    }

    /// True if the group has a leader, or Redis can be used.
    pub fn is_available(&self) -> bool {
        match self {
            Self::Raft(group) => group.has_leader(),
            Self::Redis(store) => store.is_available(),
        }
    }

    /// The state name of a node whose store is not available.
    pub fn idle_state(&self) -> &'static str {
        match self {
            Self::Raft(_) => "no-leader",
            Self::Redis(_) => "no-store",
        }
    }

    /// False while a Raft group is being formed.
    pub async fn initialized(&self) -> bool {
        match self {
            Self::Raft(group) => group.initialized().await,
            Self::Redis(_) => true,
        }
    }

    /// False while a member lacks the log that it missed.
    pub fn has_caught_up(&self) -> bool {
        self.raft().is_none_or(RaftGroup::has_caught_up)
    }

    /// Names of the voters and learners of a Raft group.
    pub fn names(&self) -> Vec<String> {
        self.raft().map(RaftGroup::names).unwrap_or_default()
    }

    /// Its voters, by raft id.
    pub fn voters(&self) -> VecMap<RaftId, RaftNode> {
        self.raft().map_or_else(VecMap::new, RaftGroup::voters)
    }

    /// The active format; `None` while the node has no cluster or store.
    pub fn format(&self) -> Option<Format> {
        match self {
            Self::Raft(group) => group.cluster().borrow().map(|_| group.format()),
            Self::Redis(store) => store.link().store().map(|_| store.link().format()),
        }
    }

    /// The cluster of this node.
    pub fn cluster(&self) -> watch::Receiver<Option<ClusterId>> {
        match self {
            Self::Raft(group) => group.cluster(),
            Self::Redis(store) => store.cluster(),
        }
    }

    /// Why this node is no member yet, or cannot use Redis; otherwise empty.
    pub fn waiting_for(&self) -> String {
        match self {
            Self::Raft(group) => group.waiting_for(),
            Self::Redis(store) => store.waiting_for(),
        }
    }

    /// Current problems.
    pub fn problems(&self) -> Vec<Problem> {
        match self {
            Self::Raft(group) => group.problems(),
            Self::Redis(store) => store.problems(),
        }
    }

    /// Acts on the answers to a round of greetings.
    pub async fn step(&self, me: &Hello, peers: &[PeerAnswer]) {
        match self {
            Self::Raft(group) => Box::pin(group.step(me, peers)).await,
            Self::Redis(store) => store.compare_peers(me, peers),
        }
    }

    /// Passes the formats of other nodes to the store, after a round of greetings.
    pub async fn settle(&self, heard: &Greeter) {
        match self {
            Self::Raft(_) => {}
            Self::Redis(store) => Box::pin(store.settle(heard)).await,
        }
    }

    /// The progress of an upgrade, as known here.
    ///
    /// # Errors
    /// `Unavailable`: the store does not answer.
    pub async fn upgrade(&self, heard: &Greeter) -> Result<Upgrade, Fault> {
        match self {
            Self::Raft(group) => Ok(group.upgrade(heard)),
            Self::Redis(store) => Box::pin(store.upgrade(heard)).await,
        }
    }

    /// Activates a format on all nodes.
    ///
    /// # Errors
    /// `Unavailable`: it may still be activated.
    pub async fn set_format(&self, format: Format, within: Duration) -> Result<(), Fault> {
        match self {
            Self::Raft(group) => Box::pin(group.set_format(format, within)).await,
            Self::Redis(store) => Box::pin(store.set_format(format, within)).await,
        }
    }
}
