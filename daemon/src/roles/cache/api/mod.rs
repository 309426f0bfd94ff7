//! Handles the requests of clients: reads, changes, loads and reports.

mod blocking;
mod keys;
mod loads;
mod redis;
mod report;
mod requests;
mod statistics;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub use self::blocking::BlockingPops;
pub(crate) use self::blocking::Popped;
pub(super) use self::keys::to_get_result;
use self::loads::Watchers;
use super::backing::RaftBacking;
use super::eviction::Evictor;
use super::import::Importer;
use super::pubsub::PubSub;
use super::replica::Replica;
use crate::roles::leader::node_stopping_fault;

const STOPPING: &str = "this node is stopping";
const CUT_OFF: &str = "this node does not reach a leader of the cache nodes";
const IMPORTING: &str = "the cache is importing its values from Redis";
/// More writes than a node can have in flight.
const WRITES_MAX: u32 = 1 << 28;

/// The parts of a cache node that serve requests.
#[derive(Debug)]
pub(super) struct Cache {
    pub(super) node: Name,
    pub(super) backing: RaftBacking,
    pub(super) replica: Replica,
    pub(super) evictor: Arc<Evictor>,
    pub(super) importer: Importer,
    pub(super) pubsub: PubSub,
    /// Cancelled when the node begins to stop.
    pub(super) leaving: CancellationToken,
    /// Cancelled when the node has stopped.
    stop: CancellationToken,
    /// Each write holds a permit until it is answered.
    writes: Semaphore,
    /// When a blocking pop last began to write, or delivered its elements.
    last_pop: Mutex<Option<Instant>>,
    watchers: Watchers,
    counters: Counters,
}

/// Event counts since the node started.
#[derive(Debug, Default)]
struct Counters {
    /// Keys that were read from the node's replica.
    local: AtomicU64,
    /// Keys that were read at the leader.
    forwarded: AtomicU64,
    /// Reads that found their key, and those that did not.
    found: AtomicU64,
    missing: AtomicU64,
    stale: AtomicU64,
    writes: AtomicU64,
}

fn increment_counter(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

impl Cache {
    pub(super) fn new(
        node: Name,
        backing: RaftBacking,
        replica: Replica,
        evictor: Arc<Evictor>,
        importer: Importer,
        stop: CancellationToken,
    ) -> Self {
        let (leaving, watchers, counters) = Default::default();
        let writes = Semaphore::new(usize::try_from(WRITES_MAX).unwrap_or(Semaphore::MAX_PERMITS));
        let pubsub = PubSub::start(backing.clone(), replica.clone(), &stop);
        Self {
            node,
            backing,
            replica,
            evictor,
            importer,
            pubsub,
            leaving,
            stop,
            writes,
            last_pop: Mutex::default(),
            watchers,
            counters,
        }
    }

    /// Refuses further writes, and waits until those in flight are answered.
    pub(super) async fn drain_writes(&self) {
        // The semaphore is fair, so no new write gets a permit while this waits.
        let all = self.writes.acquire_many(WRITES_MAX).await;
        self.writes.close();
        drop(all);
    }

    /// Returns the reason why clients should use another node, or `None` if this node can serve.
    pub(super) fn unavailable_reason(&self) -> Option<&'static str> {
        if self.leaving.is_cancelled() {
            Some(STOPPING)
        } else if self.replica.hears_leader() {
            None
        } else if self.backing.published.is_importing() {
            Some(IMPORTING)
        } else {
            Some(CUT_OFF)
        }
    }

    /// Returns whether the import keeps the store closed. The replica of a follower can lag behind
    /// the leader's answer that the store is open.
    pub(super) fn is_importing(&self) -> bool {
        self.backing.published.is_importing() && !self.replica.hears_leader()
    }

    /// Returns the error for a request that comes during the import.
    fn importing_fault(&self) -> CausedFault {
        match self.importer.status().and_then(|status| status.obstacle) {
            Some(obstacle) => {
                let text = format!("{IMPORTING}, but cannot continue: {}", obstacle.reason);
                CausedFault::unavailable(text).hint(obstacle.fix_or_skip())
            }
            None => {
                CausedFault::unavailable(IMPORTING).hint("`dsctl cache import` shows its progress")
            }
        }
    }

    /// Returns the error for a request that the leader has not answered in time.
    fn no_answer_fault(&self) -> CausedFault {
        if self.leaving.is_cancelled() { node_stopping_fault() } else { self.replica.delay_fault() }
    }
}
