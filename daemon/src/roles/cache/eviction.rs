//! Makes room in the backing store. [`dsync_core::cache::eviction`] chooses the keys.
//!
//! Every node does this for the writes that pass through it, so there is no evictor that could
//! fail. A node checks the store's usage whenever it has written a hundredth of the limit, and at
//! once if a write finds no room.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync::peer::{CacheAnswer, CacheCall};
use dsync_core::Code;
use dsync_core::cache::command::{Command, Query, QueryResult, Writer};
use dsync_core::cache::eviction::{
    Candidate, HIGH_PERCENT, LOCK_BYTES_MAX, LOW_PERCENT, Policy, Usage, choose_sample_ranges,
    is_unpinned_lock_write, victims,
};
use dsync_core::cache::op::{Action, Key, Outcome};
use dsync_core::cache::store::hash_of;
use dsync_core::cache::view::Member;
use dsync_core::protocol::error::CausedFault;
use dsync_core::work::Turnover;
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

use crate::roles::cache::shared::{Cache, PAUSE, PAUSE_MAX, increment_counter, unexpected_reply};

/// Interval at which the store's usage is checked while this node writes little.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum time for one request to the backing store.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for eviction requests to other nodes. A missing answer only makes the choice of keys
/// less accurate, or causes other keys to be evicted.
const NODE_TIMEOUT: Duration = Duration::from_millis(300);
/// An upper bound on the bytes that any store needs for a key, apart from its name and value.
const OVERHEAD: u64 = 1_024;

/// The number of bytes that a write needs, and the channel that tells it when they are free.
type Waiter = (u64, oneshot::Sender<Result<(), CausedFault>>);

/// This node's record of the backing store's usage, and the writes that wait for space.
#[derive(Debug, Default)]
pub(crate) struct Room {
    waiters: Mutex<Vec<Waiter>>,
    wanted: Notify,
    /// Approximate number of bytes that this node has written since they last triggered a usage
    /// check.
    written: AtomicU64,
    usage: Mutex<Option<Usage>>,
    pub(crate) turnover: Mutex<Turnover>,
}

impl Room {
    /// Asks the node to make room for this many bytes. The receiver completes when they are free,
    /// or with an error if they never can be.
    pub(crate) fn request_free_bytes(
        &self,
        bytes: u64,
    ) -> oneshot::Receiver<Result<(), CausedFault>> {
        let (sender, made) = oneshot::channel();
        self.waiters.lock().push((bytes, sender));
        self.wanted.notify_one();
        made
    }
}

impl Cache {
    /// Returns the result of the last usage query, if the store answered it.
    pub(crate) fn last_usage(&self) -> Option<Usage> {
        *self.shared.room.usage.lock()
    }

    /// Queries the usage of the backing store.
    pub(crate) async fn query_store_usage(&self, until: Instant) -> Result<Usage, CausedFault> {
        let QueryResult::Usage(usage) = self.query_store(Query::Usage, until).await? else {
            return Err(unexpected_reply());
        };
        *self.shared.room.usage.lock() = Some(usage);
        if usage.policy == Policy::Evict {
            self.shared.table.enable_use_counting(usage.size.keys);
        }
        Ok(usage)
    }

    /// Counts the size of a write, and triggers a usage check once the total reaches 1% of the
    /// limit.
    pub(crate) fn record_write_size(&self, key: &Key, value_bytes: usize) {
        let room = &self.shared.room;
        let bytes = u64::try_from(key.as_str().len() + value_bytes).unwrap_or(0) + OVERHEAD;
        if room.written.fetch_add(bytes, Ordering::Relaxed) + bytes
            >= self.shared.config.memory_bytes / 100
        {
            room.written.store(0, Ordering::Relaxed);
            room.wanted.notify_one();
        }
    }

    /// Increments the `unpinned` counter if this write stored a lock-like key (a small value set
    /// with NX and a TTL) without protection from eviction. The store does not report that, so it
    /// is inferred from the last known usage.
    pub(crate) fn count_unpinned_lock_write(&self, key: &Key, action: &Action, outcome: Outcome) {
        if outcome == Outcome::Set
            && self.last_usage().is_some_and(|usage| is_unpinned_lock_write(&usage, key, action))
        {
            increment_counter(&self.shared.counters.unpinned);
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
        let made = self.shared.room.request_free_bytes(bytes);
        let late = || self.unavailable("the cache is full, and no key could be evicted in time");
        tokio::time::timeout_at(until, made).await.map_err(|_| late())?.map_err(|_| late())?
    }

    /// Keeps the store below its limit, as long as the node runs.
    pub(crate) async fn run_eviction_loop(self) {
        let shared = &*self.shared;
        let mut rounds = 0_u64;
        loop {
            drop(tokio::time::timeout(CHECK_INTERVAL, shared.room.wanted.notified()).await);
            if self.replica_if_ordered().is_some() {
                shared.table.clear_idle_shards();
            }
            if !self.is_leaving() {
                self.make_room(&mut rounds).await;
            }
        }
    }

    /// Evicts keys until no write is waiting for space. If usage is above the high watermark, also
    /// evicts down to the low watermark.
    async fn make_room(&self, rounds: &mut u64) {
        let mut mark = HIGH_PERCENT;
        let mut pause = PAUSE;
        let mut evicted = None;
        loop {
            let Ok(usage) = self.query_store_usage(Instant::now() + STORE_TIMEOUT).await else {
                *self.shared.room.usage.lock() = None;
                if self.answer_waiters(None) == 0 {
                    return;
                }
                tokio::time::sleep(PAUSE_MAX).await;
                continue;
            };
            let needed = self.answer_waiters(Some(&usage));
            let is_stuck = evicted.replace(usage.evicted) == Some(usage.evicted);
            if needed == 0 && (is_stuck || usage.above(mark) == 0) {
                return;
            }
            if is_stuck {
                // The keys have copies at a node that does not answer, or their home is down.
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
            (mark, *rounds) = (LOW_PERCENT, *rounds + 1);
            // Evict only this node's share, because the other nodes may be evicting too.
            let nodes = u64::try_from(self.shared.active.read().view.members.len()).unwrap_or(1);
            let share = usage.above(LOW_PERCENT).div_ceil(nodes.max(1));
            let lacking = usage.size.bytes.saturating_add(needed).saturating_sub(usage.size.limit);
            let bytes = share.max(lacking);
            let random = hash_of(self.shared.me.incarnation, &(&self.shared.me.node, *rounds));
            let runs = choose_sample_ranges(&usage, bytes, needed > 0, random);
            let until = Instant::now() + STORE_TIMEOUT;
            if let Ok(QueryResult::Sample(found)) =
                self.query_store(Query::Sample(runs), until).await
            {
                let counted = self.add_use_counts(found).await;
                let reads: Vec<u32> = counted.iter().map(|(_, reads)| *reads).collect();
                let victims = victims(counted, bytes);
                let freed = victims.iter().map(|one| one.bytes).sum();
                let own = usage.size.limit / nodes.max(1);
                self.shared.room.turnover.lock().record_eviction(self.now(), &reads, freed, own);
                self.evict(victims).await;
            }
        }
    }

    /// Answers the writes that need not wait any longer. Returns the largest number of bytes that a
    /// remaining write needs, or 0.
    fn answer_waiters(&self, usage: Option<&Usage>) -> u64 {
        let mut waiters = self.shared.room.waiters.lock();
        for (bytes, to) in std::mem::take(&mut *waiters) {
            let answer = usage.and_then(|usage| {
                if usage.policy != Policy::Evict || usage.has_room(bytes) {
                    return Some(Ok(()));
                }
                (!usage.can_have_room(bytes)).then(|| Err(no_room_error(usage, bytes)))
            });
            match answer {
                Some(answer) => drop(to.send(answer)),
                None if to.is_closed() => {}
                None => waiters.push((bytes, to)),
            }
        }
        waiters.iter().map(|(bytes, _)| *bytes).max().unwrap_or(0)
    }

    /// Pairs each eviction candidate with its number of recent uses, summed over the nodes that
    /// respond.
    async fn add_use_counts(&self, found: Vec<Candidate>) -> Vec<(Candidate, u32)> {
        let keys: Vec<Key> = found.iter().map(|one| one.key.clone()).collect();
        let members = self.shared.active.read().view.members.clone();
        let asked: Vec<_> =
            members.iter().map(|member| self.fetch_use_counts(member, &keys)).collect();
        let mut all: Vec<_> = found.into_iter().map(|one| (one, 0)).collect();
        for counts in join_all(asked).await {
            for ((_, sum), count) in all.iter_mut().zip(counts) {
                *sum += u32::from(count);
            }
        }
        all
    }

    async fn fetch_use_counts(&self, member: &Member, keys: &[Key]) -> Vec<u8> {
        if *member == self.shared.me || keys.is_empty() {
            return self.shared.table.use_counts(keys);
        }
        let answer = self.call_with_short_timeout(member, CacheCall::Reads(keys.to_vec())).await;
        if let Some(CacheAnswer::Reads(counts)) = answer { counts } else { Vec::new() }
    }

    /// Evicts keys. With the directory, their homes do that, because they must revoke all copies.
    async fn evict(&self, victims: Vec<Candidate>) {
        if self.replica_if_ordered().is_some() {
            let by = Writer::Home(self.shared.active.read().view.epoch);
            let keys = victims.into_iter().map(|one| (one.key, one.version)).collect();
            // The next usage check shows whether the eviction has succeeded.
            drop(self.run(Command::Evict { by, keys }, Instant::now() + STORE_TIMEOUT).await);
            return;
        }
        let mut of_homes: BTreeMap<(Member, u64), Vec<(Key, u64)>> = BTreeMap::new();
        for Candidate { key, version, .. } in victims {
            if let Some(home) = self.home_of(&key) {
                of_homes.entry(home).or_default().push((key, version));
            }
        }
        let asked = of_homes.into_iter().map(|((home, epoch), keys)| async move {
            if home == self.shared.me {
                self.evict_here(epoch, keys).await;
            } else {
                self.call_with_short_timeout(&home, CacheCall::Evict { epoch, keys }).await;
            }
        });
        join_all(asked).await;
    }

    pub(crate) async fn call_with_short_timeout(
        &self,
        member: &Member,
        call: CacheCall,
    ) -> Option<CacheAnswer> {
        // A call that runs into its own deadline would close the connection that leases depend on.
        let until = Instant::now() + Duration::from_millis(member.lease_ms) + STORE_TIMEOUT;
        let asking = self.shared.peers.call(&member.address, member.incarnation, call, until);
        tokio::time::timeout(NODE_TIMEOUT, Box::pin(asking)).await.ok()?.ok()
    }
}

/// Returns the error for a write of `bytes` that no eviction can make room for.
pub(crate) fn no_room_error(usage: &Usage, bytes: u64) -> CausedFault {
    let limit = usage.size.limit;
    let pinned = usage.pinned_bytes;
    if bytes > limit {
        let text = format!("the key needs {bytes} bytes, but the cache is limited to {limit}");
        let fault = CausedFault::new(Code::LimitReached, text)
            .hint("raise CACHE_MEMORY_BYTES on all cache nodes");
        return CausedFault { retryable: true, ..fault };
    }
    pinned_keys_error(&format!(
        "the cache is full: {pinned} of {limit} bytes are used by lock-like keys (small values set with NX) and fencing tokens"
    ))
}

/// Returns the error for a new lock or fence that would exceed the pinned share of the cache.
pub(crate) fn pinned_limit_error() -> CausedFault {
    pinned_keys_error(
        "cannot store another lock or fencing token: lock-like keys (small values set with NX) and fencing tokens use at least half of the cache",
    )
}

fn pinned_keys_error(summary: &str) -> CausedFault {
    let text = format!("{summary}; they are pinned and cannot be evicted until they expire");
    let hint = format!(
        "raise CACHE_MEMORY_BYTES, or use fewer locks and fences: values of at most \
         {LOCK_BYTES_MAX} bytes that were set with NX are pinned until they expire, and fences are \
         kept for an hour after their key is gone"
    );
    CausedFault { retryable: true, ..CausedFault::new(Code::LimitReached, text).hint(hint) }
}
