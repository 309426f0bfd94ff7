//! Where a node keeps the state of its role: in a Raft group, or in Redis.

use std::time::Duration;

use dsync_core::Code;
use dsync_core::collections::vec_map::VecMap;
use dsync_core::compat::format::{Format, Upgrade};
use dsync_core::node::{ClusterId, Hello, RaftId};
use dsync_core::problem::Problem;
use dsync_core::protocol::error::CausedFault;
use dsync_core::raft::formation::PeerAnswer;
use tokio::sync::watch;

use crate::cluster::discovery::Discovery;
use crate::raft::{RaftGroup, RaftNode};
use crate::store::redis::{RedisLink, RedisStore};

/// The store of a node. Operations that apply to both kinds of store are methods of this type. For
/// the others, use [`Self::raft`] or [`Self::redis`].
#[derive(Debug)]
pub enum Storage {
    /// The nodes of the role replicate its state.
    Raft(Box<RaftGroup>),
    /// The nodes of the role keep its state in a shared Redis.
    Redis(Box<RedisStore>),
}

impl Storage {
    /// Returns the Raft group, if the node has one.
    pub fn raft(&self) -> Option<&RaftGroup> {
        match self {
            Self::Raft(group) => Some(group),
            Self::Redis(_) => None,
        }
    }

    /// Returns the Raft group for a request that requires one.
    ///
    /// # Errors
    /// Returns `WrongRole` if the node uses Redis.
    pub fn require_raft(&self) -> Result<&RaftGroup, CausedFault> {
        self.raft().ok_or_else(|| {
            CausedFault::new(
                Code::WrongRole,
                "this node keeps its state in Redis and has no Raft group",
            )
            .hint("ask a lock node, a cache node, or a queue node with STORE=raft")
        })
    }

    /// Returns the connection to Redis, if the node uses one.
    pub fn redis(&self) -> Option<&RedisLink> {
        match self {
            Self::Raft(_) => None,
            Self::Redis(store) => Some(store.link()),
        }
    }

    /// Returns whether this node sees a Raft leader, or Redis is usable.
    pub fn is_available(&self) -> bool {
        match self {
            Self::Raft(group) => group.has_leader(),
            Self::Redis(store) => store.is_available(),
        }
    }

    /// Returns the state name that the node reports while its store is unavailable.
    pub fn unavailable_state_name(&self) -> &'static str {
        match self {
            Self::Raft(_) => "no-leader",
            Self::Redis(_) => "no-store",
        }
    }

    /// Returns whether the Raft group has been formed. Always true with Redis.
    pub async fn is_initialized(&self) -> bool {
        match self {
            Self::Raft(group) => group.is_initialized().await,
            Self::Redis(_) => true,
        }
    }

    /// Returns whether this node has caught up on the Raft log. Always true with Redis.
    pub fn has_caught_up(&self) -> bool {
        self.raft().is_none_or(RaftGroup::has_caught_up)
    }

    /// Returns the names of the Raft voters and learners. Empty with Redis.
    pub fn member_names(&self) -> Vec<String> {
        self.raft().map_or_default(RaftGroup::member_names)
    }

    /// Returns the Raft voters by id. Empty with Redis.
    pub fn voters(&self) -> VecMap<RaftId, RaftNode> {
        self.raft().map_or_else(VecMap::new, RaftGroup::voters)
    }

    /// Returns the active format, or `None` until the node has joined a Raft cluster or identified
    /// its Redis store.
    pub fn format(&self) -> Option<Format> {
        match self {
            Self::Raft(group) => group.cluster().borrow().map(|_| group.format()),
            Self::Redis(store) => store.link().store_id().map(|_| store.link().format()),
        }
    }

    /// Returns a receiver for the id of this node's cluster.
    pub fn cluster(&self) -> watch::Receiver<Option<ClusterId>> {
        match self {
            Self::Raft(group) => group.cluster(),
            Self::Redis(store) => store.cluster(),
        }
    }

    /// Returns why this node is not a member yet or cannot use Redis, or an empty string.
    pub fn waiting_reason(&self) -> String {
        match self {
            Self::Raft(group) => group.waiting_reason(),
            Self::Redis(store) => store.unavailable_reason(),
        }
    }

    /// Returns the current problems of the store.
    pub fn problems(&self) -> Vec<Problem> {
        match self {
            Self::Raft(group) => group.problems(),
            Self::Redis(store) => store.problems(),
        }
    }

    /// Acts on the answers to a discovery round.
    pub async fn process_discovery_answers(&self, me: &Hello, peers: &[PeerAnswer]) {
        match self {
            Self::Raft(group) => Box::pin(group.process_discovery_round(me, peers)).await,
            Self::Redis(store) => store.check_peers_use_same_store(me, peers),
        }
    }

    /// Passes the formats of other nodes to the store, after a discovery round.
    pub async fn advance_redis_format_upgrade(&self, heard: &Discovery) {
        match self {
            Self::Raft(_) => {}
            Self::Redis(store) => Box::pin(store.advance_upgrade(heard)).await,
        }
    }

    /// Returns the progress of an upgrade, as far as this node knows.
    ///
    /// # Errors
    /// Fails if the node uses Redis and cannot query it.
    pub async fn upgrade_status(&self, heard: &Discovery) -> Result<Upgrade, CausedFault> {
        match self {
            Self::Raft(group) => Ok(group.upgrade_status(heard)),
            Self::Redis(store) => Box::pin(store.upgrade_progress(heard)).await,
        }
    }

    /// Activates a format on all nodes.
    ///
    /// # Errors
    /// Fails if the change was not confirmed. The format may still become active.
    pub async fn set_format(&self, format: Format, within: Duration) -> Result<(), CausedFault> {
        match self {
            Self::Raft(group) => Box::pin(group.set_format(format, within)).await,
            Self::Redis(store) => Box::pin(store.set_format(format, within)).await,
        }
    }
}
