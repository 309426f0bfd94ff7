//! The cache lines of a node in a sharded store, and the requests that wait for them.

use std::sync::Arc;

use dsync_core::cache::item::{GrantId, Item, Right, Session};
use dsync_core::cache::line::{Env, Line};
use dsync_core::cache::line_events::{
    Change, Effect, LineState, Revocation, WaitError, Waiter, WritePolicy,
};
use dsync_core::cache::merge::Merged;
use dsync_core::cache::op::{Key, Outcome, Value};
use dsync_core::cache::store::{Config, Counters, Limits, hash_of};
use dsync_core::config::CacheConfig;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::journal::Journal;
use super::lines::{Lines, States, Transitions};
use crate::roles::cache::directory::invalidation::removals::is_removed;
use crate::roles::cache::membership::active_view::ActiveView;

/// The cache line of a key at this node.
pub(crate) type KeyLine = Line<Value, Merged>;

/// Size of a shard, which has room for several of the largest values.
const SHARD_BYTES: u64 = 16 * 1024 * 1024;
/// Maximum number of shards.
const SHARDS_MAX: u64 = 16;

/// Returns the part of the node's cache memory that is reserved for the home's recent items.
pub(crate) const fn recent_items_capacity(config: &CacheConfig) -> u64 {
    config.bytes / 32
}

/// The answer for a waiting request.
#[derive(Debug)]
pub(crate) enum WaiterReply {
    /// The value, and when it expires.
    Read(Item<Value>, Option<u64>),
    /// The outcome of the change, and the new version.
    Changed(Outcome, u64),
    /// The request failed.
    Failed(WaitError),
}

/// Requests to other nodes or to the backing store.
#[derive(Debug)]
pub(crate) enum Work {
    /// Request a cache line from the home node.
    Ask { key: Key, request: u64, right: Right, session: Session },
    /// Write to the backing store.
    Write { key: Key, id: u64, change: Change<Value, Merged>, session: Session },
    /// Report a lost change.
    Lost { key: Key, version: u64, certain: bool },
}

/// The context of a state change.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ctx<'a> {
    pub(crate) now: u64,
    pub(crate) active: &'a ActiveView,
    pub(crate) policy: WritePolicy,
    /// Whether the state change only releases what a session granted, which is allowed even after
    /// the lease has expired.
    pub(crate) gives_up: bool,
}

impl Ctx<'_> {
    pub(crate) fn session(&self, key: &Key) -> Option<Session> {
        if self.gives_up {
            self.active.session_ignoring_lease(key)
        } else {
            self.active.session(key, self.now)
        }
    }
}

/// The result of a read.
#[derive(Debug)]
pub(crate) enum ReadResult {
    /// The value is available locally.
    Here {
        /// The value and its version.
        item: Item<Value>,
        /// The state of the cache line.
        state: LineState,
        /// When the value expires.
        until: Option<u64>,
    },
    /// The value is not available locally, so the read must wait for the cache line.
    Waits(Waiting),
}

/// The result of a revocation.
#[derive(Debug)]
pub(crate) enum Revoked {
    /// The revocation is acknowledged immediately. True if the cache line keeps its copy.
    Now(bool),
    /// The revocation will be acknowledged later. The number identifies the attempt.
    Later(oneshot::Receiver<bool>, u64),
    /// The revocation is for a session that this node no longer has.
    Over,
}

/// A waiting request, which is withdrawn when this is dropped.
#[derive(Debug)]
pub(crate) struct Waiting {
    table: Table,
    key: Key,
    waiter: Waiter,
    answer: oneshot::Receiver<WaiterReply>,
}

impl Waiting {
    /// Waits for the answer. If there is none, the node is stopping.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn recv_reply(&mut self) -> WaiterReply {
        (&mut self.answer).await.unwrap_or(WaiterReply::Failed(WaitError::Unknown))
    }

    /// Returns the reply to the waiting request, if it has already arrived.
    pub(crate) fn try_recv_reply(&mut self) -> Option<WaiterReply> {
        self.answer.try_recv().ok()
    }

    /// Stops waiting; returns true if the request had not started.
    pub(crate) fn cancel_wait(&self) -> bool {
        let mut shard = self.table.shard(&self.key).lock();
        if shard.waiters.remove(&self.waiter).is_none() {
            // The request has just been answered, so the change is done.
            return false;
        }
        shard.store.get_mut(&self.key).is_none_or(|line| line.forget(self.waiter))
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.cancel_wait();
    }
}

/// The cache lines of a node. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Table {
    shards: Arc<[Mutex<Lines>]>,
    seed: u64,
    /// Notified when home nodes should soon learn of evicted cache lines.
    pub(crate) evictions_pending: Arc<Notify>,
}

/// Statistics of the table.
#[derive(Debug, Clone, Default)]
pub(crate) struct TableStats {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
    pub(crate) dirty: u64,
    pub(crate) states: States,
    pub(crate) transitions: Transitions,
    pub(crate) counters: Counters,
}

impl Table {
    /// Creates an empty table. `seed` prevents clients from choosing keys whose hashes collide. The
    /// ids of requests and writes count up from `first`.
    pub(crate) fn new(config: &CacheConfig, seed: u64, first: u64, journal: &Arc<Journal>) -> Self {
        let count = (config.bytes / SHARD_BYTES).clamp(1, SHARDS_MAX);
        let entries = (config.entries > 0).then(|| config.entries.div_ceil(count));
        let limits =
            Limits { bytes: Some((config.bytes - recent_items_capacity(config)) / count), entries };
        let shard = Config { policy: config.policy, limits, seed };
        let evictions_pending = Arc::<Notify>::default();
        // The numbers of writes must be unique for the node.
        let lines = |number: u64| {
            let journal = Arc::clone(journal);
            let pending = Arc::clone(&evictions_pending);
            Mutex::new(Lines::new(shard, first | (number << 40), journal, pending))
        };
        Self { shards: (0..count).map(lines).collect(), seed, evictions_pending }
    }

    #[expect(
        clippy::indexing_slicing,
        reason = "a rest of a division is below the number of shards"
    )]
    fn shard(&self, key: impl AsRef<str>) -> &Mutex<Lines> {
        let hash = hash_of(self.seed ^ 0x5bd1_e995, key.as_ref());
        let count = self.shards.len();
        let at = usize::try_from(hash >> 32).unwrap_or(0) % count;
        &self.shards[at]
    }

    /// Calls `take` with a key's item and cache line, if the key is readable locally. Does not
    /// count a miss.
    pub(crate) fn hit<T>(
        &self,
        key: &str,
        active: &ActiveView,
        now: u64,
        take: impl FnOnce(&Item<Value>, &KeyLine) -> T,
    ) -> Option<T> {
        let mut shard = self.shard(key).lock();
        let session = active.session(key, now);
        let line = shard.store.hit_if(key, |line| line.readable(now, session).is_some())?;
        let (item, _) = line.readable(now, session)?;
        (!is_removed(&active.news, key, item.value.as_ref(), item.version))
            .then(|| take(item, line))
    }

    /// Reads a key locally, or registers a waiter for its cache line.
    pub(crate) fn read(&self, key: &Key, ctx: Ctx<'_>) -> (ReadResult, Vec<Work>) {
        let mut shard = self.shard(key).lock();
        let session = ctx.session(key);
        let readable = |line: &KeyLine| line.readable(ctx.now, session).is_some();
        if let Some(line) = shard.store.get_if(key, readable)
            && let Some((item, _)) = line.readable(ctx.now, session)
        {
            let until = line.kept().and_then(|(_, _, _, until)| until);
            return (
                ReadResult::Here { item: item.clone(), state: line.state(), until },
                Vec::new(),
            );
        }
        let (waiting, work) = self.wait(&mut shard, key, ctx, KeyLine::read);
        (ReadResult::Waits(waiting), work)
    }

    /// Changes a key here, as soon as the node has write access.
    pub(crate) fn change(&self, key: &Key, op: Merged, ctx: Ctx<'_>) -> (Waiting, Vec<Work>) {
        let mut shard = self.shard(key).lock();
        self.wait(&mut shard, key, ctx, |line, env, waiter| line.change(env, waiter, op))
    }

    fn wait(
        &self,
        shard: &mut Lines,
        key: &Key,
        ctx: Ctx<'_>,
        step: impl FnOnce(&mut KeyLine, &mut Env<'_>, Waiter) -> Vec<Effect<Value, Merged>>,
    ) -> (Waiting, Vec<Work>) {
        shard.ids += 1;
        let waiter = shard.ids;
        let (sender, answer) = oneshot::channel();
        shard.waiters.insert(waiter, sender);
        let work = shard.update_line(key, ctx, |line, env| step(line, env, waiter));
        if shard.store.peek(key).is_none() {
            // There was no room even for the key. Requests that were already answered are not
            // affected.
            shard.reply_to_waiter(waiter, WaiterReply::Failed(WaitError::NoGrant));
        }
        (Waiting { table: self.clone(), key: key.clone(), waiter, answer }, work)
    }

    /// Returns the access that the node has to a key now.
    pub(crate) fn access_right(&self, key: &Key, ctx: Ctx<'_>) -> Option<Right> {
        let shard = self.shard(key).lock();
        let line = shard.store.peek(key)?;
        // A change in progress shows that this node writes the key.
        if line.state() == LineState::Ew {
            return Some(Right::Exclusive);
        }
        line.readable(ctx.now, ctx.session(key)).map(|(_, right)| right)
    }

    /// Changes the state of a cache line.
    pub(crate) fn update_line(
        &self,
        key: &Key,
        ctx: Ctx<'_>,
        step: impl FnOnce(&mut KeyLine, &mut Env<'_>) -> Vec<Effect<Value, Merged>>,
    ) -> Vec<Work> {
        self.shard(key).lock().update_line(key, ctx, step)
    }

    /// Handles a revocation by a home node.
    pub(crate) fn revoke(
        &self,
        key: &Key,
        revocation: Revocation,
        ctx: Ctx<'_>,
    ) -> (Revoked, Vec<Work>) {
        if ctx.session(key) != Some(revocation.session) {
            return (Revoked::Over, Vec::new());
        }
        let mut shard = self.shard(key).lock();
        if shard.store.peek(key).is_none() {
            return (Revoked::Now(false), Vec::new());
        }
        let (sender, mut answer) = oneshot::channel();
        shard.ids += 1;
        let attempt = shard.ids;
        shard.acks.insert((key.clone(), revocation.id), (attempt, sender));
        let work = shard.update_line(key, ctx, |line, env| line.revoke(env, revocation));
        let revoked = answer.try_recv().map_or(Revoked::Later(answer, attempt), Revoked::Now);
        (revoked, work)
    }

    /// Stops waiting for the acknowledgement of a revocation, unless a later attempt has replaced
    /// `attempt`.
    pub(crate) fn forget_ack(&self, key: &Key, id: u64, attempt: u64) {
        let mut shard = self.shard(key).lock();
        let of = (key.clone(), id);
        if shard.acks.get(&of).is_some_and(|(last, _)| *last == attempt) {
            shard.acks.remove(&of);
        }
    }

    /// Returns whether the answer of the backing store to this write is still expected.
    pub(crate) fn awaits_write(&self, key: &Key, id: u64) -> bool {
        self.shard(key).lock().store.peek(key).is_some_and(|line| line.awaits_write(id))
    }

    /// Returns the id of the in-flight write of the key's cache line, if any.
    pub(crate) fn pending_write_id(&self, key: &Key) -> Option<u64> {
        self.shard(key).lock().store.peek(key)?.pending_write_id()
    }

    /// Returns the local copy of a key with its session and expiry, even if it may not be read.
    pub(crate) fn local_copy(&self, key: &Key) -> Option<(Item<Value>, Session, Option<u64>)> {
        let shard = self.shard(key).lock();
        let (item, _, session, until) = shard.store.peek(key)?.kept()?;
        Some((item.clone(), session, until))
    }

    /// Returns a key's item and remaining TTL if it is readable locally. Does not count as a use.
    pub(crate) fn peek(&self, key: &Key, ctx: Ctx<'_>) -> Option<(Item<Value>, Option<u64>)> {
        let shard = self.shard(key).lock();
        let line = shard.store.peek(key)?;
        let (item, _) = line.readable(ctx.now, ctx.session(key))?;
        let (.., until) = line.kept()?;
        Some((item.clone(), until.map(|until| until.saturating_sub(ctx.now))))
    }

    /// Returns the state of a key's cache line, and the version of its value.
    pub(crate) fn inspect(&self, key: &Key) -> (LineState, Option<u64>) {
        let shard = self.shard(key).lock();
        let Some(line) = shard.store.peek(key) else { return (LineState::I, None) };
        (line.state(), line.kept().map(|(item, ..)| item.version))
    }

    /// Starts to write keys that have been dirty since before this time.
    pub(crate) fn flush(&self, before: u64, ctx: Ctx<'_>) -> Vec<Work> {
        let mut work = Vec::new();
        for shard in &*self.shards {
            let mut shard = shard.lock();
            let old = shard.dirty.iter().filter(|(_, since)| **since <= before);
            let keys: Vec<Key> = old.map(|(key, _)| key.clone()).collect();
            for key in keys {
                work.extend(shard.update_line(&key, ctx, KeyLine::flush));
            }
        }
        work
    }

    /// Enables use counting for at least `keys` keys, whether or not this node has copies of them.
    pub(crate) fn enable_use_counting(&self, keys: u64) {
        let each = keys / u64::try_from(self.shards.len()).unwrap_or(1);
        self.shards.iter().for_each(|shard| shard.lock().store.enable_use_counting(each));
    }

    /// Records a use of `key`, so that eviction considers writes as well as reads.
    pub(crate) fn record_key_access(&self, key: &str) {
        self.shard(key).lock().store.note_access(key);
    }

    /// Returns an estimate of how often each key was recently read or changed at this node.
    pub(crate) fn use_counts(&self, keys: &[Key]) -> Vec<u8> {
        let reads = |key| {
            u8::try_from(self.shard(key).lock().store.estimated_use_count(key)).unwrap_or(u8::MAX)
        };
        keys.iter().map(reads).collect()
    }

    /// Frees the copies that are left after the switch to the ordered mode.
    pub(crate) fn clear_idle_shards(&self) {
        self.shards.iter().for_each(|shard| shard.lock().clear_if_idle());
    }

    /// Returns the number of dirty cache lines.
    pub(crate) fn dirty_line_count(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().dirty.len()).sum()
    }

    /// Tells every dirty cache line that its session has ended.
    pub(crate) fn notify_sessions_ended(&self, ctx: Ctx<'_>) -> Vec<Work> {
        let mut work = Vec::new();
        for shard in &*self.shards {
            let mut shard = shard.lock();
            let keys: Vec<Key> = shard.dirty.keys().cloned().collect();
            for key in keys {
                work.extend(shard.update_line(&key, ctx, KeyLine::session_over));
            }
        }
        work
    }

    /// Removes and returns the cache lines that were evicted since the last call.
    pub(crate) fn take_evicted(&self) -> Vec<(Key, GrantId)> {
        self.shards.iter().flat_map(|shard| std::mem::take(&mut shard.lock().evicted)).collect()
    }

    /// Returns the statistics of all shards combined.
    pub(crate) fn stats(&self) -> TableStats {
        let mut all = TableStats::default();
        for shard in &*self.shards {
            let shard = shard.lock();
            all.entries += shard.store.len();
            all.bytes += shard.store.bytes();
            all.dirty += u64::try_from(shard.dirty.len()).unwrap_or(0);
            let counters = shard.store.counters();
            all.counters.hits += counters.hits;
            all.counters.misses += counters.misses;
            all.counters.insertions += counters.insertions;
            all.counters.evictions += counters.evictions;
            all.counters.rejections += counters.rejections;
            for (all, row) in all.transitions.iter_mut().zip(shard.transitions) {
                for (all, one) in all.iter_mut().zip(row) {
                    *all += one;
                }
            }
            for (all, one) in all.states.iter_mut().zip(shard.states) {
                *all += one;
            }
        }
        all
    }
}
