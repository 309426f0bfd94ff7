//! The store: the cache's state machine in the nodes' Raft log, and the route to its leader.
//!
//! # Consistency
//! It is linearizable: a write takes effect at one moment between request and answer, and a read
//! sees every write that was answered before it.

mod leases;
mod peers;
mod proposals;
mod published;
mod reads;
mod serve;
mod stable;
mod state;
mod waiters;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dsync::api::{HOPS_MAX, NodeAnswer};
use dsync::peer::{CacheAnswer, CacheCall};
use dsync_core::cache::command::{
    CommandResult, Query, QueryResult, StoreReply, StoreRequest, Task,
};
use dsync_core::limits::memory::CacheLimits;
use dsync_core::node::Role;
use dsync_core::protocol::error::CausedFault;
use dsync_core::work::usage::ScriptUsage;
use dsync_ops::human::millis;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::leases::Leases;
pub(crate) use self::leases::NOT_STABLE;
pub(crate) use self::peers::Peers;
use self::proposals::Leader;
use self::published::Published;
pub(crate) use self::reads::Reading;
use self::stable::StableIndex;
pub use self::state::{BackingState, noop};
pub(crate) use self::waiters::{Turn, Waiter};
use crate::raft::Engine;
use crate::roles::leader::{LeaderCall, LeaderClient, no_leader_fault};
use crate::roles::proposer::Proposer;
use crate::task::spawn;
use crate::telemetry::Metrics;

/// One node's access to the store. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RaftBacking {
    to_leader: LeaderClient<BackingState>,
    proposer: Proposer<BackingState>,
    pub(crate) leader: Arc<Leader>,
    /// The last term in which this node was the leader and had applied all earlier entries.
    caught_up_term: Arc<AtomicU64>,
    leases: Arc<Mutex<Leases>>,
    pub(crate) peers: Peers,
    pub(crate) published: Arc<Published>,
    pub(crate) stable: Arc<StableIndex>,
}

impl RaftBacking {
    /// Returns the scripts that have run slowly at this node.
    pub(crate) fn slow_scripts(&self) -> Vec<ScriptUsage> {
        let mut all = self.leader.interpreters.slow_scripts();
        all.extend(self.engine().peek(|state| state.scripts.interpreters.slow_scripts()));
        all
    }

    /// Starts the store on a running engine. `limits` apply while this node is the leader, capped
    /// by the available memory.
    pub(crate) fn start(
        to_leader: LeaderClient<BackingState>,
        peers: Peers,
        limits: CacheLimits,
        metrics: Arc<Metrics>,
    ) -> Self {
        let engine = to_leader.engine().clone();
        let leader = Arc::new(Leader::new(to_leader.clone(), limits));
        let (published, stable) =
            engine.peek(|state| (Arc::clone(&state.published), Arc::clone(&state.stable)));
        let proposer =
            Proposer::start(engine, to_leader.leadership(), Arc::clone(&leader), metrics);
        let backing = Self {
            to_leader,
            proposer,
            leader,
            caught_up_term: Arc::default(),
            leases: Arc::default(),
            peers,
            published,
            stable,
        };
        spawn(backing.clone().track_stable_index());
        backing
    }

    /// Returns the Raft engine.
    pub fn engine(&self) -> &Engine<BackingState> {
        self.to_leader.engine()
    }

    /// Returns the client that routes calls to the leader.
    pub(crate) fn leader_client(&self) -> &LeaderClient<BackingState> {
        &self.to_leader
    }

    /// Returns the limit on the size of all keys that applies while this node is the leader.
    pub(crate) fn key_limit(&self) -> u64 {
        self.leader.key_limit()
    }

    /// Returns the same for the cached values.
    pub(crate) fn cached_limit(&self) -> u64 {
        self.leader.limits.cached.min(self.key_limit())
    }

    /// Returns the node's clock in milliseconds. It keeps running while the process is paused.
    pub(crate) fn now_ms(&self) -> u64 {
        millis(self.peers.net().boot_time())
    }

    /// Returns the names and addresses of the members, sorted by name.
    pub(crate) fn members(&self) -> Vec<(String, String)> {
        let forwarder = self.to_leader.forwarder();
        let applied = self.engine().watch_applied();
        let nodes: Vec<_> = applied.borrow().membership.nodes().map(|(_, it)| it.clone()).collect();
        let mut all: Vec<_> =
            nodes.iter().map(|it| (it.node.clone(), forwarder.address_of(it))).collect();
        all.sort();
        all
    }

    /// Sends a request to the leader, and retries it until shortly before `until`.
    ///
    /// # Errors
    /// `Unavailable`. With effect `Unknown`, a `Do` may have been done, or may still be.
    ///
    /// # Cancel safety
    /// If the future is dropped, a `Do` may or may not take effect.
    pub async fn ask(&self, ask: &StoreRequest, until: Instant) -> Result<StoreReply, CausedFault> {
        self.route(ask, 0, until).await
    }

    /// Like [`Self::ask`], for a request that has passed `hops` nodes.
    pub(crate) async fn route(
        &self,
        ask: &StoreRequest,
        hops: u8,
        until: Instant,
    ) -> Result<StoreReply, CausedFault> {
        // Boxed, because this future is large and the callers' futures contain it.
        Box::pin(self.to_leader.call(&StoreCall { backing: self, ask, hops }, until)).await.result
    }

    /// Like [`Self::ask`], for a query.
    pub(crate) async fn query(
        &self,
        query: Query,
        until: Instant,
    ) -> Result<QueryResult, CausedFault> {
        let reply = self.ask(&StoreRequest::Look(query), until).await?;
        if let StoreReply::Found(found) = reply { Ok(found) } else { Err(unexpected_reply()) }
    }

    /// Like [`Self::ask`], for a task that is safe to repeat.
    pub(crate) async fn execute(
        &self,
        task: Task,
        until: Instant,
    ) -> Result<CommandResult, CausedFault> {
        let reply = self.ask(&StoreRequest::Do(task), until).await?;
        if let StoreReply::Done(done) = reply { Ok(done) } else { Err(unexpected_reply()) }
    }

    /// Sends a request that has passed `hops` nodes once to `address`, which may be a follower that
    /// reaches the leader when this node does not.
    pub(crate) async fn send_to(
        &self,
        address: &str,
        request: StoreRequest,
        hops: u8,
        until: Instant,
    ) -> Result<StoreReply, CausedFault> {
        if hops >= HOPS_MAX {
            return Err(no_leader_fault(Role::Cache));
        }
        let call = CacheCall::Store { request, hops: hops + 1 };
        let CacheAnswer::Store(reply) = self.peers.call(address, call, until).await? else {
            return Err(CausedFault::unknown(format!("{address} sent an unexpected reply")));
        };
        Ok(reply)
    }
}

/// Returns the error for a reply that does not match its request.
pub(crate) fn unexpected_reply() -> CausedFault {
    CausedFault::unavailable("the leader of the cache nodes sent an unexpected reply")
}

/// Returns the error for a request that comes before the store is open.
pub(crate) fn closed_fault() -> CausedFault {
    CausedFault::unavailable("the cache is not open yet")
        .hint("`dsctl cluster status` shows whether it is importing its values from Redis")
}

/// A store request that is being routed to the leader.
struct StoreCall<'a> {
    backing: &'a RaftBacking,
    ask: &'a StoreRequest,
    hops: u8,
}

impl LeaderCall for StoreCall<'_> {
    type Reply = StoreReply;

    fn is_long_poll(&self) -> bool {
        false
    }

    fn was_forwarded(&self) -> bool {
        self.hops > 0
    }

    /// Only its sender resends a batch, because each copy records which callers have gone.
    fn known_for(&self) -> Duration {
        let is_batch = matches!(self.ask, StoreRequest::Do(Task::Write(_)));
        if is_batch { Duration::ZERO } else { Duration::MAX }
    }

    async fn serve_locally(&self, until: Instant) -> Result<StoreReply, CausedFault> {
        self.backing.serve_locally(self.ask, until).await
    }

    async fn forward_to(
        &self,
        address: &str,
        until: Instant,
    ) -> Result<NodeAnswer<StoreReply>, CausedFault> {
        let reply = self.backing.send_to(address, self.ask.clone(), self.hops, until).await?;
        Ok(self.backing.to_leader.forwarder().wrap_local_result(Ok(reply)))
    }
}
