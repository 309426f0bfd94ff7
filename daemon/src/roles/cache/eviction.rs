//! Makes room in the store. [`dsync_core::cache::eviction`] chooses the keys.
//!
//! Every node does this for the writes that pass through it, so there is no evictor that could
//! fail. A node checks the store's usage whenever it has written a hundredth of the limit, and at
//! once if a write finds no room.

mod uses;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync::peer::{CacheAnswer, CacheCall};
use dsync_core::Code;
use dsync_core::cache::command::{Query, QueryResult, Task};
use dsync_core::cache::eviction::{
    Candidate, FULL_OF_DATA, HIGH_PERCENT, LOW_PERCENT, Policy, Usage, choose_sample_ranges,
    victims,
};
use dsync_core::cache::op::Key;
use dsync_core::cache::uses::hash_of;
use dsync_core::problem::Problem;
use dsync_core::protocol::error::CausedFault;
use dsync_core::time::ExponentialBackoff;
use dsync_core::work::Turnover;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use self::uses::UseCounts;
use super::backing::{RaftBacking, unexpected_reply};
use crate::task::spawn;

/// Interval at which the store's usage is checked while this node writes little.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum time for one request to the store.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the use counts of another node. A missing answer only makes the choice of keys less
/// accurate.
const NODE_TIMEOUT: Duration = Duration::from_millis(300);
/// For how long a node that did not answer is left out, so that it does not delay every round.
const SILENT_FOR: Duration = Duration::from_secs(5);
/// The initial and the maximum pause after a round that has evicted nothing.
const PAUSE: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// An upper bound on the bytes that a key needs, apart from its name and value.
const OVERHEAD: u64 = 1_024;

/// The number of bytes that a write needs, and the channel that tells it when they are free.
type Waiter = (u64, oneshot::Sender<Result<(), CausedFault>>);

/// Evicts keys for this node's writes.
#[derive(Debug)]
pub(crate) struct Evictor {
    backing: RaftBacking,
    /// The number of written bytes after which the usage is checked.
    check_bytes: u64,
    seed: u64,
    pub(crate) uses: UseCounts,
    waiters: Mutex<Vec<Waiter>>,
    wanted: Notify,
    /// Approximate number of bytes that this node has written since they last triggered a usage
    /// check.
    written: AtomicU64,
    usage: Mutex<Option<Usage>>,
    turnover: Mutex<Turnover>,
    /// When to ask again each node that did not answer, by address.
    silent: Mutex<BTreeMap<String, Instant>>,
}

impl Evictor {
    /// Starts the task that keeps the store below its limit, until `stop` is cancelled.
    pub(crate) fn start(backing: RaftBacking, seed: u64, stop: &CancellationToken) -> Arc<Self> {
        let evictor = Arc::new(Self {
            check_bytes: backing.cached_limit() / 100,
            backing,
            seed,
            uses: UseCounts::new(seed),
            waiters: Mutex::default(),
            wanted: Notify::new(),
            written: AtomicU64::new(0),
            usage: Mutex::default(),
            turnover: Mutex::default(),
            silent: Mutex::default(),
        });
        spawn(stop.clone().run_until_cancelled_owned(Box::pin(Arc::clone(&evictor).run())));
        evictor
    }

    /// Returns the result of the last usage query, if the store answered it.
    pub(crate) fn last_usage(&self) -> Option<Usage> {
        *self.usage.lock()
    }

    /// Returns a problem if the cache is evicting values before they are read.
    pub(crate) fn early_eviction_problem(&self) -> Option<Problem> {
        self.turnover.lock().problem(self.backing.now_ms())
    }

    pub(crate) async fn query_usage(&self, until: Instant) -> Result<Usage, CausedFault> {
        let QueryResult::Usage(usage) = self.backing.query(Query::Usage, until).await? else {
            return Err(unexpected_reply());
        };
        *self.usage.lock() = Some(usage);
        if usage.policy == Policy::Evict {
            self.uses.ensure_capacity(usage.evictable);
        }
        Ok(usage)
    }

    /// Counts the size of a write, and triggers a usage check once the total reaches 1% of the
    /// limit.
    pub(crate) fn record_write_size(&self, key: &Key, value_bytes: usize) {
        let bytes = u64::try_from(key.as_str().len() + value_bytes).unwrap_or(0) + OVERHEAD;
        if self.written.fetch_add(bytes, Ordering::Relaxed) + bytes >= self.check_bytes {
            self.written.store(0, Ordering::Relaxed);
            self.wanted.notify_one();
        }
    }

    /// Waits until `bytes` are free in the store. The space is not reserved, so another write may
    /// take it.
    ///
    /// # Errors
    /// `LimitReached` if eviction cannot free that much. `Unavailable` on timeout.
    pub(crate) async fn wait_for_room(
        &self,
        bytes: u64,
        until: Instant,
    ) -> Result<(), CausedFault> {
        let (sender, made) = oneshot::channel();
        self.waiters.lock().push((bytes, sender));
        self.wanted.notify_one();
        let late =
            || CausedFault::unavailable("the cache is full, and no key could be evicted in time");
        timeout_at(until, made).await.map_err(|_| late())?.map_err(|_| late())?
    }

    async fn run(self: Arc<Self>) {
        let mut rounds = 0_u64;
        loop {
            drop(timeout(CHECK_INTERVAL, self.wanted.notified()).await);
            self.make_room(&mut rounds).await;
        }
    }

    /// Evicts keys until no write is waiting for space. If usage is above the high watermark, also
    /// evicts down to the low watermark.
    async fn make_room(&self, rounds: &mut u64) {
        let mut mark = HIGH_PERCENT;
        let mut backoff = ExponentialBackoff::new(PAUSE, PAUSE_MAX);
        let mut evicted = None;
        loop {
            let Ok(usage) = self.query_usage(Instant::now() + STORE_TIMEOUT).await else {
                *self.usage.lock() = None;
                if self.answer_waiters(None) == 0 {
                    return;
                }
                sleep(PAUSE_MAX).await;
                continue;
            };
            let usage = usage.with_cached_limit(self.backing.cached_limit());
            let needed = self.answer_waiters(Some(&usage));
            let is_stuck = evicted.replace(usage.evicted) == Some(usage.evicted);
            if needed == 0 && (is_stuck || usage.above(mark) == 0) {
                return;
            }
            if is_stuck {
                sleep(backoff.advance()).await;
            }
            (mark, *rounds) = (LOW_PERCENT, *rounds + 1);
            self.evict(&usage, needed, hash_of(self.seed, rounds)).await;
        }
    }

    /// Evicts only this node's share of the excess, because the other nodes may be evicting too.
    async fn evict(&self, usage: &Usage, needed: u64, random: u64) {
        let others = self.other_addresses();
        let nodes = u64::try_from(others.len()).unwrap_or(0) + 1;
        let lacking = usage.size.bytes.saturating_add(needed).saturating_sub(usage.size.limit);
        let bytes = usage.above(LOW_PERCENT).div_ceil(nodes).max(lacking);
        let sample = Query::Sample(choose_sample_ranges(usage, bytes, needed > 0, random));
        let found = self.backing.query(sample, Instant::now() + STORE_TIMEOUT).await;
        let Ok(QueryResult::Sample(found)) = found else { return };
        if found.is_empty() {
            return;
        }
        let counted = self.add_use_counts(found, others).await;
        let reads: Vec<u32> = counted.iter().map(|(_, reads)| *reads).collect();
        let victims = victims(counted, bytes);
        let freed = victims.iter().map(|one| one.bytes).sum();
        let own = usage.size.limit.saturating_sub(usage.kept_bytes()) / nodes;
        self.turnover.lock().record_eviction(self.backing.now_ms(), &reads, freed, own);
        let keys = victims.into_iter().map(|one| (one.key, one.version)).collect();
        // The next usage check shows whether the eviction has succeeded.
        drop(self.backing.execute(Task::Evict(keys), Instant::now() + STORE_TIMEOUT).await);
    }

    /// Answers the writes that need not wait any longer. Returns the largest number of bytes that a
    /// remaining write needs, or 0.
    fn answer_waiters(&self, usage: Option<&Usage>) -> u64 {
        let mut waiters = self.waiters.lock();
        for (bytes, to) in std::mem::take(&mut *waiters) {
            let answer = usage.and_then(|usage| {
                if usage.policy != Policy::Evict || usage.has_room(bytes) {
                    return Some(Ok(()));
                }
                (!usage.can_have_room(bytes)).then(|| Err(no_room_error(usage)))
            });
            match answer {
                Some(answer) => drop(to.send(answer)),
                None if to.is_closed() => {}
                None => waiters.push((bytes, to)),
            }
        }
        waiters.iter().map(|(bytes, _)| *bytes).max().unwrap_or(0)
    }

    /// Returns the addresses of the other members, except those that did not answer lately.
    fn other_addresses(&self) -> Vec<String> {
        let me = self.backing.leader_client().forwarder().node();
        let others = self.backing.members().into_iter().filter(|(node, _)| node != me);
        let mut silent = self.silent.lock();
        silent.retain(|_, until| *until > Instant::now());
        others.map(|(_, address)| address).filter(|address| !silent.contains_key(address)).collect()
    }

    /// Pairs each candidate with its number of recent uses, summed over the nodes that respond.
    async fn add_use_counts(
        &self,
        found: Vec<Candidate>,
        others: Vec<String>,
    ) -> Vec<(Candidate, u32)> {
        let keys: Vec<Key> = found.iter().map(|one| one.key.clone()).collect();
        let asked = others.into_iter().map(|address| self.fetch_use_counts(address, keys.clone()));
        let mut all: Vec<_> = found.into_iter().map(|one| (one, 0)).collect();
        for counts in join_all(asked).await.into_iter().chain([self.uses.counts(&keys)]) {
            for ((_, sum), count) in all.iter_mut().zip(counts) {
                *sum += u32::from(count);
            }
        }
        all
    }

    async fn fetch_use_counts(&self, address: String, keys: Vec<Key>) -> Vec<u8> {
        // A call that runs into its own deadline would close the connection that leases depend on.
        let until = Instant::now() + NODE_TIMEOUT + STORE_TIMEOUT;
        let asking = Box::pin(self.backing.peers.call(&address, CacheCall::Reads(keys), until));
        if let Ok(Ok(CacheAnswer::Reads(counts))) = timeout(NODE_TIMEOUT, asking).await {
            return counts;
        }
        self.silent.lock().insert(address, Instant::now() + SILENT_FOR);
        Vec::new()
    }
}

/// Returns the error for a write that no eviction can make room for.
pub(crate) fn no_room_error(usage: &Usage) -> CausedFault {
    let (data, limit) = (usage.kept_bytes(), usage.size.limit);
    let text = format!("the cache has no room for this write: data takes {data} of {limit} bytes");
    CausedFault { retryable: true, ..CausedFault::new(Code::LimitReached, text).hint(FULL_OF_DATA) }
}
