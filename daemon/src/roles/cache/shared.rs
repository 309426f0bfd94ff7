//! State that the parts of a cache node share, and their requests to other nodes and the backing
//! store.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use dsync_core::cache::command::{Query, QueryResult, StoreReply, StoreRequest};
use dsync_core::cache::item::Item;
use dsync_core::cache::op::{Key, Value};
use dsync_core::cache::resend::VersionHistory;
use dsync_core::cache::view::Member;
use dsync_core::config::CacheConfig;
use dsync_core::problem::Problem;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::api::loads::Watchers;
use super::backing::BackingStore;
use super::directory::abandoned::Abandoned;
use super::directory::evictions::Evictions;
use super::directory::home::Home;
use super::directory::home::batches::PartialBatches;
use super::directory::home::fences::Fenced;
use super::directory::home::revocation_batches::PendingRevocation;
use super::directory::home_batches::QueuedHomeCall;
use super::directory::invalidation::removals::Removals;
use super::directory::invalidation::requests::Invalidation;
use super::directory::local::journal::Journal;
use super::directory::local::table::Table;
use super::directory::merging::WriteQueues;
use super::directory::outbox::Outbox;
use super::directory::store_batches::StoreOp;
use super::eviction::Room;
use super::membership::active_view::ActiveView;
use super::membership::members::ViewNotifier;
use super::replica::Replica;
use super::transport::peers::Peers;

/// Timeout for one request to the backing store, after which it is retried.
pub(crate) const STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// The initial and the maximum pause between attempts.
pub(crate) const PAUSE: Duration = Duration::from_millis(10);
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(200);

/// A cache node. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Cache {
    pub(crate) shared: Arc<Shared>,
}

/// The state that all tasks of a cache node share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) me: Member,
    pub(crate) config: CacheConfig,
    pub(crate) active: RwLock<ActiveView>,
    /// The replica that serves reads and writes in the ordered mode, or `None` with Redis.
    pub(crate) replica: Option<Replica>,
    pub(crate) table: Table,
    pub(crate) home: Home,
    pub(crate) backing: BackingStore,
    pub(crate) peers: Peers,
    pub(crate) write_queues: WriteQueues,
    pub(crate) to_homes: Outbox<QueuedHomeCall>,
    pub(crate) to_store: Outbox<(Key, StoreOp)>,
    pub(crate) to_holders: Outbox<PendingRevocation>,
    pub(crate) partial_batches: PartialBatches,
    /// Notifies the membership task.
    pub(crate) notifier: ViewNotifier,
    pub(crate) stop: CancellationToken,
    /// Set while most other cache nodes use a different store.
    pub(crate) store_mismatch: Arc<AtomicBool>,
    /// Whether the last heartbeat failed.
    pub(crate) is_store_silent: AtomicBool,
    /// Number of dirty keys whose flush was resent, and that are waiting to end their session.
    pub(crate) ending: AtomicUsize,
    /// Why the node has no lease.
    pub(crate) problem: Mutex<Option<Problem>>,
    /// Why the last heartbeat failed, if the cause is known.
    pub(crate) heartbeat_failure: Mutex<Option<Box<dsync_core::protocol::error::Cause>>>,
    /// The epoch that the node uses.
    pub(crate) adopted: watch::Sender<u64>,
    /// Locks, so that only one session is opened at a time with each home node.
    pub(crate) opening: Mutex<HashMap<Name, Arc<tokio::sync::Mutex<()>>>>,
    pub(crate) fenced: Fenced,
    pub(crate) journal: Arc<Journal>,
    /// Results of the last requests to delete many keys.
    pub(crate) invalidations: Mutex<VecDeque<Invalidation>>,
    pub(crate) removals: Removals,
    pub(crate) abandoned: Abandoned,
    pub(crate) version_history: Mutex<VersionHistory>,
    pub(crate) room: Arc<Room>,
    pub(crate) evictions: Evictions,
    pub(crate) watchers: Watchers,
    pub(crate) counters: Counters,
}

/// Event counts since the node started.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) stale: AtomicU64,
    pub(crate) writes: AtomicU64,
    pub(crate) executed: AtomicU64,
    pub(crate) revoked: AtomicU64,
    pub(crate) lost: AtomicU64,
    pub(crate) past: AtomicU64,
    /// Keys that were read from the node's replica in the ordered mode.
    pub(crate) local: AtomicU64,
    /// Keys that were read at the leader in the ordered mode.
    pub(crate) forwarded: AtomicU64,
    /// The number of reads in the ordered mode that found their key. The next counter is for those
    /// that did not.
    pub(crate) found: AtomicU64,
    pub(crate) missing: AtomicU64,
    pub(crate) asked: AtomicU64,
    pub(crate) opened: AtomicU64,
    pub(crate) unpinned: AtomicU64,
}

/// Increments a counter.
pub(crate) fn increment_counter(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Returns the error for a reply that does not match its request.
pub(crate) fn unexpected_reply() -> CausedFault {
    CausedFault::unavailable("the backing store sent an unexpected reply")
}

impl Cache {
    /// Returns the node's clock, in milliseconds.
    pub(crate) fn now(&self) -> u64 {
        let now = self.shared.peers.net().boot_time();
        u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
    }

    /// Sends a request to the backing store. Boxed, because the futures are large and mostly run in
    /// their own tasks.
    pub(crate) fn send_store_request<'a>(
        &'a self,
        req: &'a StoreRequest,
        until: Instant,
    ) -> BoxFuture<'a, Result<StoreReply, CausedFault>> {
        increment_counter(&self.shared.counters.asked);
        Box::pin(self.shared.backing.ask(req, until))
    }

    /// Returns whether the node is stopping. From then on, it serves only what it has locally.
    pub(crate) fn is_leaving(&self) -> bool {
        self.shared.active.read().leaving
    }

    /// Returns an `Unavailable` error with the reason `why`. If the node has no lease, the message
    /// also explains that.
    pub(crate) fn unavailable(&self, why: &str) -> CausedFault {
        let mut cause = self.shared.backing.failure();
        let text = if self.now() < self.shared.active.read().until {
            why.to_owned()
        } else {
            cause = cause.or_else(|| self.shared.heartbeat_failure.lock().clone());
            let problem = self.shared.problem.lock().clone().map(|problem| problem.what.message);
            let name = self.shared.backing.name();
            let problem = problem.unwrap_or_else(|| format!("{name} does not answer this node"));
            format!("{why}; this node has no lease: {problem}")
        };
        CausedFault { cause, ..CausedFault::unavailable(text) }.hint(
            "`dsctl cache view` shows the cache nodes; reads with --max-stale accept an \
                 older copy",
        )
    }

    /// Reads a key, its remaining TTL and the latest version of any key from the backing store.
    pub(crate) async fn read_store(
        &self,
        key: &Key,
        until: Instant,
    ) -> Result<(Item<Value>, Option<u64>, u64), CausedFault> {
        let req = StoreRequest::Look(Query::Get(key.clone()));
        let mut pause = PAUSE;
        loop {
            let by = until
                .min(Instant::now() + STORE_TIMEOUT + self.shared.backing.extra_commit_timeout());
            match self.send_store_request(&req, by).await {
                Ok(StoreReply::Found(QueryResult::Item { item, ttl_ms, versions })) => {
                    return Ok((item, ttl_ms, versions));
                }
                Ok(_) => return Err(unexpected_reply()),
                Err(fault) if !fault.retryable || Instant::now() + pause >= until => {
                    return Err(fault);
                }
                Err(_) => tokio::time::sleep(pause).await,
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}
