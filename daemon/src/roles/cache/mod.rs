//! The cache role: reads that are never stale.
//!
//! Requests arrive at [`CacheRole::call`]. The state machines in `dsync_core::cache` decide; the
//! modules here add messages and time. The view selects one of two modes:
//! - `replica`: on Raft, writes go to the leader in batches, and each node reads its own replica;
//! - `directory`: with Redis or write-back, nodes hold copies of keys, which their homes revoke.
//!
//! Both modes use the other modules:
//! - `api`: the requests of clients;
//! - `backing`: the backing store; `eviction`: keeps it below its size limit;
//! - `membership`: heartbeats and the view;
//! - `transport`: requests to other nodes and to the backing store;
//! - `shared`: the state of the node.

mod api;
mod backing;
mod directory;
mod eviction;
mod membership;
mod replica;
mod shared;
mod transport;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use dsync::api::{
    CacheReply, CacheRequest, KeyRequest, NodeAnswer, RequestHeader, ServiceRequest as _, Source,
};
use dsync::peer::{CacheAnswer, CacheCall, CacheSender};
use dsync_core::cache::membership::Membership;
use dsync_core::cache::op::Bytes;
use dsync_core::cache::view::Member;
use dsync_core::config::CacheConfig;
use dsync_core::problem::Problem;
use dsync_core::protocol::error::{Cause, CausedFault};
use dsync_core::{Code, Effect};
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::api::ordered::to_get_result;
use self::api::requests::validate_request;
use self::backing::NOT_STABLE;
pub use self::backing::{BackingState, BackingStore, RaftBacking, RedisBacking, noop};
use self::directory::home::Home;
use self::directory::local::journal::Journal;
use self::directory::local::table::Table;
pub(crate) use self::directory::many_keys::TOGETHER;
use self::membership::active_view::ActiveView;
use self::membership::members::{Members, ViewNotifier};
use self::replica::Replica;
use self::shared::{Cache, Counters, Shared};
pub use self::transport::peers::Peers;
use crate::cluster::forward::Forwarder;
use crate::roles::leader::reply_deadline;
use crate::task::spawn;

/// Maximum time for a request. Its write is resent for at least as long.
const BUDGET: Duration = Duration::from_millis(dsync_core::cache::resend::RESEND_WINDOW_MS);
/// Maximum time that a request waits for a loader, in addition to `BUDGET`.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// Maximum time for deleting all keys with a prefix or a tag.
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a read that accepts stale data tries to get the current value first.
const FRESH_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Minimum time that must remain before the deadline to forward a request to another node.
const FORWARD_TIME_MIN: Duration = Duration::from_millis(300);

/// The cache service of one node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct CacheRole {
    cache: Cache,
    members: Members,
    forwarder: Arc<Forwarder>,
}

/// The current value of a key, or `None` if the key does not exist.
#[derive(Debug)]
pub struct Hit(pub Option<Bytes>);

/// The availability and expiry statistics of the cache, as seen by one node.
#[derive(Debug, Clone, Copy)]
pub struct CacheState {
    /// Why this node cannot serve clients, or `None` if it can.
    pub cannot_serve: Option<&'static str>,
    /// Number of keys that will expire.
    pub expiring: u64,
    /// Number of keys that have expired so far.
    pub expired: u64,
    /// Whether the cache is known to use the directory, which cannot run Redis commands itself.
    pub uses_directory: bool,
    /// A version that the cache has certainly reached, or 0 with Redis.
    pub known_version: u64,
}

/// The dependencies that the cache role is started with.
#[derive(Debug)]
pub struct Parts {
    /// This node's identity as a member of the cache.
    pub me: Member,
    /// The backing store.
    pub backing: BackingStore,
    /// Connections to the other nodes.
    pub peers: Peers,
    /// Forwards requests of clients.
    pub forwarder: Arc<Forwarder>,
    /// A random seed, so that clients cannot choose keys whose hashes collide.
    pub seed: u64,
    /// Cancelled when the node has stopped.
    pub stop: CancellationToken,
    /// Path of the file of dirty keys, for write-back.
    pub notes: PathBuf,
    /// Set while most other nodes use another store. Then this node serves no keys.
    pub store_mismatch: Arc<AtomicBool>,
}

impl CacheRole {
    /// Returns the addresses of the nodes that form the cache.
    pub fn addresses(&self) -> BTreeSet<String> {
        let active = self.cache.shared.active.read();
        active.view.members.iter().map(|member| member.address.clone()).collect()
    }

    /// Starts the role. The node joins the cache once the backing store answers.
    pub fn start(parts: Parts, config: CacheConfig) -> Self {
        let Parts { me, backing, peers, forwarder, seed, stop, notes, store_mismatch } = parts;
        let journal = Arc::new(Journal::open(&notes, me.node.as_str(), me.writes_back));
        let (notifier, view_events) = ViewNotifier::new();
        let standing = Arc::new(Mutex::new(Membership::new(me.clone())));
        let room = Arc::<eviction::Room>::default();
        let replica = match &backing {
            BackingStore::Raft(raft) => {
                let room = Arc::clone(&room);
                let lease_ms = config.replica_lease_ms;
                Some(Replica::start(raft.clone(), room, me.incarnation, lease_ms, &stop))
            }
            BackingStore::Redis(_) => None,
        };
        let shared = Shared {
            active: RwLock::new(ActiveView::default()),
            replica,
            table: Table::new(&config, seed, 0, &journal),
            home: Home::new(&me, seed.rotate_left(17)),
            backing,
            peers,
            write_queues: directory::merging::WriteQueues::default(),
            to_homes: directory::outbox::Outbox::default(),
            to_store: directory::outbox::Outbox::default(),
            to_holders: directory::outbox::Outbox::default(),
            partial_batches: directory::home::batches::PartialBatches::default(),
            notifier,
            stop,
            store_mismatch,
            is_store_silent: AtomicBool::new(false),
            ending: AtomicUsize::new(0),
            problem: Mutex::default(),
            heartbeat_failure: Mutex::default(),
            adopted: watch::Sender::new(0),
            opening: Mutex::default(),
            fenced: directory::home::fences::Fenced::default(),
            invalidations: Mutex::default(),
            version_history: Mutex::default(),
            journal,
            removals: directory::invalidation::removals::Removals::default(),
            abandoned: directory::abandoned::Abandoned::default(),
            room,
            evictions: directory::evictions::Evictions::default(),
            watchers: api::loads::Watchers::default(),
            counters: Counters::default(),
            me,
            config,
        };
        let cache = Cache { shared: Arc::new(shared) };
        let members = Members { cache: cache.clone(), standing };
        members.start(view_events);
        let stop = cache.shared.stop.clone();
        let keeping = Box::pin(cache.clone().run_eviction_loop());
        spawn(async move { stop.run_until_cancelled(keeping).await });
        Self { cache, members, forwarder }
    }

    /// Returns the current problems with the backing store and with this node's membership.
    pub fn problems(&self) -> Vec<Problem> {
        let own = self.cache.shared.problem.lock().clone();
        self.cache.shared.backing.problems().into_iter().chain(own).collect()
    }

    /// Returns why Redis is unusable or why the last command failed. Always `None` with Raft.
    pub fn store_failure(&self) -> Option<Box<Cause>> {
        self.cache.shared.backing.failure()
    }

    /// Returns whether the node is part of the cache: the backing store answers, and it is in the
    /// view.
    pub fn has_lease(&self) -> bool {
        self.cache.now() < self.cache.shared.active.read().until
    }

    /// Reads a key if this node can do so without waiting or a remote call.
    pub fn try_read_locally(&self, key: &str) -> Option<Hit> {
        if let Some(replica) = self.cache.replica_if_ordered() {
            let held = self.cache.read_ordered_at_once(replica, key)?;
            return Some(Hit(held.value.map(|value| value.bytes)));
        }
        self.cache.hit_with(key, |item, _| Hit(item.value.as_ref().map(|it| it.bytes.clone())))
    }

    /// Returns this node's availability and the cache's expiry statistics.
    pub fn state(&self) -> CacheState {
        let now = self.cache.now();
        let active = self.cache.shared.active.read();
        let expiring = active.news.expiring;
        let expired = active.news.expired;
        let replica = self.cache.shared.replica.as_ref();
        CacheState {
            cannot_serve: active.unavailable_reason(now),
            expiring,
            expired,
            uses_directory: replica.is_none_or(|it| active.view.epoch > 0 && !it.is_active()),
            known_version: replica.map_or(0, Replica::known_version),
        }
    }

    /// Returns a problem if the cache is evicting values before they are read.
    pub fn early_eviction_problem(&self) -> Option<Problem> {
        self.cache.shared.room.turnover.lock().problem(self.cache.now())
    }

    /// Switches to write-through, then writes the dirty keys and waits for abandoned changes to
    /// finish, for as long as the node has a lease. Call this before [`Self::leave`], which stops
    /// the renewal of leases.
    pub async fn flush_before_leaving(&self) {
        let cache = &self.cache;
        let shared = &*self.cache.shared;
        shared.journal.close();
        let has_unfinished_changes = || {
            shared.abandoned.has_unfinished_changes()
                || shared.replica.as_ref().is_some_and(Replica::has_late_writes)
        };
        while (shared.table.dirty_line_count() > 0 && self.has_lease())
            || (has_unfinished_changes() && self.state().cannot_serve.is_none())
        {
            cache.with_context(true, |ctx| ((), shared.table.flush(ctx.now, ctx)));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Leaves the cache, so that the others need not wait for this node.
    pub async fn leave(&self) {
        // This future is large and rarely used, so box it to keep the caller's future small.
        Box::pin(self.members.leave()).await;
    }

    /// Gives up the lease for reading the replica, so that writes do not wait for this node. Call
    /// this after handing over the leadership, because the next leader waits for all members.
    pub async fn give_up_lease(&self) {
        if let Some(replica) = &self.cache.shared.replica {
            Box::pin(replica.give_up_lease()).await;
        }
    }

    /// Waits until no node answers from the state before a restore that this node has applied.
    ///
    /// # Errors
    /// `Unavailable` with effect `Unknown` if a node may still do so after `within`.
    pub async fn wait_for_restore(&self, within: Duration) -> Result<(), CausedFault> {
        let until = reply_deadline(Instant::now() + within);
        if self.cache.replica_if_ordered().is_none() {
            // The nodes answer from their cache lines until they learn of the restore, for at most
            // one lease.
            tokio::time::sleep(Duration::from_millis(self.cache.shared.config.lease_ms)).await;
        }
        match self.cache.replica_if_ordered() {
            Some(replica) if !replica.wait_until_all_is_stable(until).await => {
                let text = format!("the backup was restored, but {NOT_STABLE}");
                Err(CausedFault::unknown(text)
                    .hint("the restore becomes visible when that lease ends"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Handles a request from another cache node.
    ///
    /// # Errors
    /// The request is invalid, or `Unavailable` if it may be retried.
    ///
    /// # Cancel safety
    /// The request may still take effect.
    pub async fn handle_peer_request(
        &self,
        from: CacheSender,
        call: CacheCall,
        until: Instant,
    ) -> Result<CacheAnswer, CausedFault> {
        Box::pin(self.cache.handle_peer_request(from, call, until)).await
    }

    /// Handles a client's cache request.
    ///
    /// # Errors
    /// See [`CausedFault`]: after effect `Unknown` a change may be repeated with the same request id, as
    /// long as nobody else changes the key.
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
        if is_bulk_removal(&request) && self.state().cannot_serve.is_none() {
            // Use a task that outlives the caller, because the request may have to wait for another
            // node before the removal has begun.
            let role = self.clone();
            let head = head.clone();
            let done =
                spawn(async move { Box::pin(role.handle_request(&head, request, within)).await })
                    .await;
            return done.unwrap_or_else(|_| {
                self.forwarder
                    .wrap_local_result(Err(CausedFault::unknown("the node is shutting down")))
            });
        }
        // Box this large future, so that it does not slow down the more frequent cache hits.
        let working: BoxFuture<'_, _> = Box::pin(self.handle_request(head, request, within));
        working.await
    }

    /// Answers a read of a single key, if that needs no waiting or remote call.
    pub fn try_answer_immediately(&self, request: &CacheRequest) -> Option<NodeAnswer<CacheReply>> {
        let CacheRequest::Key(KeyRequest::Get { keys, .. }) = request else { return None };
        let [key] = &keys[..] else { return None };
        let key = key.as_str();
        let got = match self.cache.replica_if_ordered() {
            Some(replica) => {
                to_get_result(self.cache.read_ordered_at_once(replica, key)?, Source::Shared)
            }
            None => self.cache.hit(key)?,
        };
        Some(self.forwarder.wrap_local_result(Ok(CacheReply::Read(vec![got]))))
    }

    async fn handle_request(
        &self,
        head: &RequestHeader,
        request: CacheRequest,
        within: Duration,
    ) -> NodeAnswer<CacheReply> {
        let budget = if is_bulk_removal(&request) {
            INVALIDATION_TIMEOUT
        } else {
            BUDGET + request.wait().min(WAIT_MAX)
        };
        let until = reply_deadline(Instant::now() + within.min(budget));
        if let Err(fault) = validate_request(&request) {
            return self.forwarder.wrap_local_result(Err(fault));
        }
        if !self.has_lease()
            && let CacheRequest::Key(KeyRequest::Get { keys, max_stale_ms }) = &request
        {
            if head.hops > 0 && max_stale_ms.is_none() {
                // Another cache node forwarded this read. It can try other nodes, or use a stale
                // copy.
                return self.forwarder.wrap_local_result(Err(self.cache.unavailable("no lease")));
            }
            if let (Some(most), [key]) = (max_stale_ms, &keys[..])
                && self.cache.peek_stale_copy(key, *most).is_some()
            {
                let strict = KeyRequest::Get { keys: keys.clone(), max_stale_ms: None }.into();
                let soon = until.min(Instant::now() + FRESH_READ_TIMEOUT);
                let current = Box::pin(self.forward_to_other_nodes(head, &strict, soon)).await;
                if let Some(answer) = current.filter(|answer| answer.result.is_ok()) {
                    return answer;
                }
                // Check the copy's age again, because forwarding took time.
                if let Some(old) = self.cache.read_stale_copy(key, *most) {
                    return self.forwarder.wrap_local_result(Ok(CacheReply::Read(vec![old])));
                }
            }
        }
        // Rare paths are boxed to keep this future small, because every request copies it.
        if (!self.has_lease() || self.cache.is_leaving())
            && let Some(answer) = Box::pin(self.forward_to_other_nodes(head, &request, until)).await
        {
            return answer;
        }
        if matches!(request, CacheRequest::Invalidate { .. })
            && self.cache.replica_if_ordered().is_none()
            && let Some(answer) = Box::pin(self.forward_invalidation(head, &request, until)).await
        {
            return answer;
        }
        let result = self.serve_locally(head, request, until).await;
        self.forwarder.wrap_local_result(result)
    }

    /// Forwards a request to other nodes if this node is stopping or cannot reach the backing
    /// store. Returns `None` if the request was not forwarded, or no node could serve it.
    async fn forward_to_other_nodes(
        &self,
        head: &RequestHeader,
        request: &CacheRequest,
        until: Instant,
    ) -> Option<NodeAnswer<CacheReply>> {
        let keys = !matches!(
            request,
            // Do not forward commands whose caller has gone, because they must stay ordered after
            // the earlier commands of their connection.
            CacheRequest::Key(
                KeyRequest::Inspect { .. }
                    | KeyRequest::Line { .. }
                    | KeyRequest::Lookups
                    | KeyRequest::Run { late: Some(_), .. }
            ) | CacheRequest::Stats
                | CacheRequest::Lost { .. }
                | CacheRequest::View
        );
        let cannot = || !self.has_lease() && !self.problems().is_empty();
        if !keys || head.hops > 0 || !(self.cache.is_leaving() || cannot()) {
            return None;
        }
        let (members, me) = {
            let active = self.cache.shared.active.read();
            (active.view.members.clone(), self.cache.shared.me.clone())
        };
        let reads = request.rules().is_read();
        for member in members.into_iter().filter(|member| *member != me) {
            // If the next node is cut off too, there must be time for another one, and for the
            // answer.
            let left = until.saturating_duration_since(Instant::now());
            if left < FORWARD_TIME_MIN {
                break;
            }
            let by = Instant::now() + left / 3;
            let sent =
                self.forwarder.forward_request(&member.address, head, request.clone(), by).await;
            match sent {
                Ok(answer) if !can_retry_on_another_node(answer.result.as_ref().err()) => {
                    return Some(answer);
                }
                Ok(_) => {}
                // A failed read has no effect, so it is safe to try another node.
                Err(fault) if reads || can_retry_on_another_node(Some(&fault)) => {}
                Err(fault) => return Some(self.forwarder.wrap_local_result(Err(fault))),
            }
        }
        None
    }
}

const fn is_bulk_removal(request: &CacheRequest) -> bool {
    matches!(request, CacheRequest::Invalidate { .. } | CacheRequest::Key(KeyRequest::Flush { .. }))
}

fn can_retry_on_another_node(fault: Option<&CausedFault>) -> bool {
    fault.is_some_and(|fault| fault.effect == Effect::None && fault.code == Code::Unavailable)
}
