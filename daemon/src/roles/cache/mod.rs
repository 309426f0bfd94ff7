//! The cache role: a replica on every node, and reads that are never stale.
//!
//! `dsync_core::cache` decides; the modules here add messages and time. Each one uses only those
//! below it in this list:
//! - `api`: the requests of clients;
//! - `pubsub`: delivers messages to subscribers;
//! - `replica`: sends writes to the leader in batches, and reads the node's own replica;
//! - `import`, `opening`: what the leader does before the cache serves;
//! - `eviction`: keeps the cache below its size limit;
//! - `backing`: the state machine on the Raft log, and the route to its leader;
//! - `feed`: the published messages, which `backing` adds and `pubsub` takes.

mod api;
mod backing;
mod eviction;
mod feed;
mod import;
mod opening;
mod pubsub;
mod replica;

use std::sync::Arc;
use std::time::Duration;

use dsync::api::{CacheReply, CacheRequest, KeyRequest, NodeAnswer, RequestHeader};
use dsync::net::Net;
use dsync::peer::{CacheAnswer, CacheCall};
use dsync_core::Code;
use dsync_core::cache::op::Bytes;
use dsync_core::cache::statistics::Statistics;
use dsync_core::cache::stream::{Transaction, WriteResult};
use dsync_core::limits::memory::CacheLimits;
use dsync_core::node::ClusterId;
use dsync_core::problem::Problem;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::work::usage::UsageReport;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use self::api::BlockingPops;
pub(crate) use self::api::Popped;
use self::api::{Cache, to_get_result};
pub use self::backing::{BackingState, RaftBacking, noop};
use self::backing::{NOT_STABLE, Peers};
use self::eviction::Evictor;
use self::import::Importer;
pub use self::import::Source;
pub use self::pubsub::PubSub;
pub(crate) use self::pubsub::Subscriber;
use self::replica::Replica;
use crate::roles::leader::{LeaderClient, reply_deadline};
use crate::task::spawn;
use crate::telemetry::{CacheMetrics, Metrics};

/// How long a stopping node refuses writes before it closes its connections. A busy client sends its
/// next write right after a reply, and must get a refusal to know that it had no effect.
const REDIRECT_PAUSE: Duration = Duration::from_millis(100);

/// The cache service of one node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct CacheRole(Arc<Cache>);

/// The current value of a key, or `None` if the key does not exist.
#[derive(Debug)]
pub struct Hit(pub Option<Bytes>);

/// The availability of the cache, as seen by one node.
#[derive(Debug, Clone, Copy)]
pub struct CacheState {
    /// Why this node cannot serve clients, or `None` if it can.
    pub cannot_serve: Option<&'static str>,
    /// Whether the cache is closed for its import from Redis, which can take minutes.
    pub is_importing: bool,
    /// A version that the cache has certainly reached.
    pub known_version: u64,
}

/// The dependencies that the cache role is started with.
#[derive(Debug)]
pub struct Parts {
    /// This node's `NODE_ID`.
    pub node: Name,
    /// Increases with each start of the node.
    pub incarnation: u64,
    /// The route to the leader.
    pub to_leader: LeaderClient<BackingState>,
    /// The network, which also provides the clock.
    pub net: Net,
    /// The limits of the cache while this node is the leader.
    pub limits: CacheLimits,
    /// The length of the node's read leases.
    pub lease_ms: u64,
    /// The node's metrics.
    pub metrics: Arc<Metrics>,
    /// A random seed, so that clients cannot choose keys whose hashes collide.
    pub seed: u64,
    /// Cancelled when the node has stopped.
    pub stop: CancellationToken,
    /// The Redis whose values a new cache imports.
    pub source: Option<Source>,
}

impl CacheRole {
    /// Starts the role. It serves once the leader has opened the store.
    pub fn start(parts: Parts) -> Self {
        let Parts {
            node,
            incarnation,
            to_leader,
            net,
            limits,
            lease_ms,
            metrics,
            seed,
            stop,
            source,
        } = parts;
        let peers = Peers::new(net, &node, to_leader.engine().transport().watch_cluster());
        let backing = RaftBacking::start(to_leader, peers, limits, metrics);
        let opening = Box::pin(opening::open_store(backing.clone(), source.is_some()));
        spawn(stop.clone().run_until_cancelled_owned(opening));
        let importer = Importer::start(backing.clone(), source, &stop);
        let evictor = Evictor::start(backing.clone(), seed, &stop);
        let replica =
            Replica::start(backing.clone(), Arc::clone(&evictor), incarnation, lease_ms, &stop);
        Self(Arc::new(Cache::new(node, backing, replica, evictor, importer, stop)))
    }

    /// Returns what keeps the import from Redis from finishing.
    pub fn problems(&self) -> Vec<Problem> {
        self.0.importer.problems()
    }

    /// Returns whether the store is open, and the leader has answered this node recently.
    pub fn has_lease(&self) -> bool {
        self.0.replica.hears_leader()
    }

    /// Reads a key if this node can do so without waiting or a remote call.
    pub fn try_read_locally(&self, key: &str) -> Option<Hit> {
        Some(Hit(self.0.read_at_once(key)?.value.map(|value| value.bytes)))
    }

    /// Runs a Redis command that only reads, if this node can do so without waiting or a remote
    /// call.
    pub fn try_run_locally(&self, transaction: &Transaction) -> Option<WriteResult> {
        self.0.run_at_once(transaction)
    }

    /// Returns the statistics of this node's replica, unless it is being replaced.
    pub fn statistics(&self) -> Option<Statistics> {
        self.0.statistics().ok()
    }

    /// Returns this node's pub/sub service.
    pub fn pubsub(&self) -> &PubSub {
        &self.0.pubsub
    }

    /// Returns this node's availability.
    pub fn state(&self) -> CacheState {
        CacheState {
            cannot_serve: self.0.unavailable_reason(),
            is_importing: self.0.is_importing(),
            known_version: self.0.replica.known_version(),
        }
    }

    /// Returns the service for the blocking pops of Redis clients.
    pub fn blocking_pops(&self) -> BlockingPops {
        BlockingPops(Arc::clone(&self.0))
    }

    /// Returns the problems in how clients use the cache.
    pub fn workload_problems(&self) -> Vec<Problem> {
        self.0.workload_problems()
    }

    /// Returns the largest prefixes and keys, and the slow scripts.
    pub fn largest_users(&self) -> UsageReport {
        self.0.largest_users()
    }

    /// Updates the metrics.
    pub fn update_metrics(&self, metrics: &CacheMetrics) {
        self.0.update_metrics(metrics);
    }

    /// Waits for the writes whose callers have gone, for as long as the leader answers.
    pub async fn finish_late_writes(&self) {
        while self.0.replica.has_late_writes() && self.has_lease() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Tells clients from now on to use another node. Their requests are still served. Returns once
    /// the workers that have just popped a job have had time to record it.
    pub async fn leave(&self) {
        self.0.leaving.cancel();
        self.0.wait_for_follow_ups_of_pops().await;
    }

    /// Refuses further writes, and waits until those in flight are answered. If the node stopped
    /// before that, their clients would not learn whether they took effect.
    pub async fn drain_writes(&self) {
        self.0.drain_writes().await;
        tokio::time::sleep(REDIRECT_PAUSE).await;
    }

    /// Gives up the lease for reading the replica, so that writes do not wait for this node. Call
    /// this after handing over the leadership, because the next leader waits for all members.
    pub async fn give_up_lease(&self) {
        Box::pin(self.0.replica.give_up_lease()).await;
    }

    /// Waits until no node answers from the state before a restore that this node has applied.
    ///
    /// # Errors
    /// `Unavailable` with effect `Unknown` if a node may still do so after `within`.
    pub async fn wait_for_restore(&self, within: Duration) -> Result<(), CausedFault> {
        let until = reply_deadline(Instant::now() + within);
        if self.0.replica.wait_until_all_is_stable(until).await {
            return Ok(());
        }
        Err(CausedFault::unknown(format!("the backup was restored, but {NOT_STABLE}"))
            .hint("the restore becomes visible when that lease ends"))
    }

    /// Handles a request from another node of `cluster`.
    ///
    /// # Errors
    /// `WrongCluster`, or `Unavailable` if the request may be retried.
    ///
    /// # Cancel safety
    /// The request may still take effect.
    pub async fn handle_peer_request(
        &self,
        cluster: ClusterId,
        call: CacheCall,
        until: Instant,
    ) -> Result<CacheAnswer, CausedFault> {
        let Cache { node, backing, evictor, .. } = &*self.0;
        if backing.engine().transport().cluster().is_some_and(|own| own != cluster) {
            let text = format!("{node} is not a member of the cache cluster {cluster}");
            return Err(CausedFault::new(Code::WrongCluster, text));
        }
        Ok(match call {
            CacheCall::Store { request, hops } => {
                CacheAnswer::Store(backing.route(&request, hops, until).await?)
            }
            CacheCall::Reads(keys) => CacheAnswer::Reads(evictor.uses.counts(&keys)),
            CacheCall::Subscriptions(inquiry) => {
                CacheAnswer::Subscriptions(self.0.pubsub.answer_locally(&inquiry))
            }
        })
    }

    /// Handles a client's cache request.
    ///
    /// # Errors
    /// See [`CausedFault`]: after effect `Unknown` a change may be repeated with the same
    /// request id.
    ///
    /// # Cancel safety
    /// A change that was started may still take effect.
    pub async fn call(
        &self,
        head: &RequestHeader,
        request: CacheRequest,
        within: Duration,
    ) -> NodeAnswer<CacheReply> {
        if let Some(answer) = self.try_answer_immediately(&request) {
            return answer;
        }
        // Box this large future, so that it does not slow down the more frequent cache hits.
        self.answer(Box::pin(self.0.serve(head, request, within)).await)
    }

    /// Answers a read of a single key, if that needs no waiting or remote call.
    pub fn try_answer_immediately(&self, request: &CacheRequest) -> Option<NodeAnswer<CacheReply>> {
        let CacheRequest::Key(KeyRequest::Get { keys, .. }) = request else { return None };
        let [key] = &keys[..] else { return None };
        let got = to_get_result(self.0.read_at_once(key.as_str())?, dsync::api::Source::Shared);
        Some(self.answer(Ok(CacheReply::Read(vec![got]))))
    }

    fn answer(&self, result: Result<CacheReply, CausedFault>) -> NodeAnswer<CacheReply> {
        self.0.backing.leader_client().forwarder().wrap_local_result(result)
    }
}
