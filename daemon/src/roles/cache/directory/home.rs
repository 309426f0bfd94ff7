//! This node as a home node: the directory of its keys, and the sessions of the other nodes.

use std::collections::hash_map::Entry as MapEntry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dsync::peer::{CacheAnswer, HomeAnswer};
use dsync_core::cache::directory::{Entry, HomeEffect, HomeRequest, Request, Sequences};
use dsync_core::cache::item::{GrantId, Item, Right, Session};
use dsync_core::cache::line_events::Revocation;
use dsync_core::cache::merge::Merged;
use dsync_core::cache::op::{Key, Value};
use dsync_core::cache::session::{HomeSessions, OpenResult};
use dsync_core::cache::store::hash_of;
use dsync_core::cache::view::Member;
use dsync_core::collections::vec_map::VecMap;
use dsync_core::limits::tunable_limit::TunableLimit;
use dsync_core::protocol::name::Name;
use parking_lot::Mutex;
use tokio::sync::oneshot;

pub(super) use self::recent::RecentItem;
use self::recent::RecentItems;
pub(super) use self::work::{Executed, HomeWork, Task, WorkKind};
use super::local::lost_writes::UnwrittenKey;

pub(crate) mod batches;
pub(crate) mod fences;
mod recent;
pub(crate) mod revocation;
pub(crate) mod revocation_batches;
mod unwritten;
mod work;

type KeyEntry = Entry<Name, Task>;
type Effects = Vec<HomeEffect<Name, Value, Task>>;

/// Number of shards of the directory. Each has its own lock.
const SHARDS: usize = 16;
/// Maximum number of entries in a shard before entries are evicted.
static ENTRIES_MAX: TunableLimit = TunableLimit::new("cache: entries of a home", 1, 65_536);

/// The kind of a pending request, and the channel for its answer.
#[derive(Debug)]
enum Awaited {
    Line(oneshot::Sender<HomeAnswer>),
    Execute(oneshot::Sender<HomeAnswer>),
    Clear,
}

/// The home node's state. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Home {
    shards: Arc<[Mutex<Keys>]>,
    sessions: Arc<Mutex<HomeSessions<Name>>>,
    /// Held from the end of a session until all entries have been updated, so that a late write of
    /// that session cannot overlap with a later session.
    ending: Arc<Mutex<()>>,
    lease_ms: u64,
    seed: u64,
    /// The name under which this home node writes. No other node uses it.
    executor: Name,
    /// For each write-back node, the keys that it may have changed when its session or the view
    /// ended. Kept until the node opens another session.
    before: Arc<Mutex<VecMap<Name, Vec<UnwrittenKey>>>>,
    /// The generation of this home's writes. It is fenced off and advanced after a resend.
    generation: Arc<AtomicU64>,
}

/// One shard of the directory, in one epoch.
#[derive(Debug)]
struct Keys {
    epoch: u64,
    numbers: Sequences,
    entries: HashMap<Key, KeyEntry>,
    recent: RecentItems,
    /// Candidates for eviction when the shard is full. The list is refilled only once it is empty,
    /// so that a new key stays for a while.
    surplus: Vec<Key>,
    asked: BTreeMap<u64, Awaited>,
    requests: u64,
    /// A key's remaining TTL and the store's latest version, from the read that is being processed.
    told: HashMap<Key, (Option<u64>, u64)>,
    /// Changes of earlier epochs, by epoch and request, that the backing store has not answered
    /// yet.
    late: HashMap<(u64, u64), oneshot::Sender<HomeAnswer>>,
}

impl Keys {
    fn new(epoch: u64, recent: RecentItems) -> Self {
        Self {
            epoch,
            numbers: Sequences::new(epoch),
            entries: HashMap::new(),
            recent,
            surplus: Vec::new(),
            asked: BTreeMap::new(),
            requests: 0,
            told: HashMap::new(),
            late: HashMap::new(),
        }
    }

    /// Returns a key without waiters that can be evicted to make room for `new`.
    fn next_key_to_evict(&mut self, new: &Key) -> Option<Key> {
        let idle =
            |key: &Key, entry: &KeyEntry| key != new && entry.queued_request_count().is_none();
        while let Some(key) = self.surplus.pop() {
            if self.entries.get(&key).is_some_and(|entry| idle(&key, entry)) {
                return Some(key);
            }
        }
        let all = self.entries.iter().filter(|(key, entry)| idle(key, entry));
        self.surplus = all.map(|(key, _)| key.clone()).collect();
        self.surplus.pop()
    }
}

impl Home {
    /// Creates an empty home. `seed` prevents clients from choosing keys whose hashes collide.
    pub(crate) fn new(me: &Member, seed: u64) -> Self {
        let shard = |_| Mutex::new(Keys::new(0, RecentItems::new(0, seed)));
        let lease_ms = me.lease_ms;
        let executor = Name::parse("name", &format!("home/{}", me.node));
        Self {
            executor: executor.unwrap_or_else(|_| me.node.clone()),
            before: Arc::default(),
            generation: Arc::new(AtomicU64::new(1)),
            shards: (0..SHARDS).map(shard).collect(),
            sessions: Arc::new(Mutex::new(HomeSessions::new(0, lease_ms))),
            ending: Arc::default(),
            lease_ms,
            seed,
        }
    }

    /// Starts a new epoch without sessions and entries. Waiting requests get no answer, except
    /// those for changes that were already sent to the backing store.
    /// `recent_bytes` is the capacity for [`RecentItems`].
    pub(crate) fn begin_epoch(&self, epoch: u64, recent_bytes: u64) {
        *self.sessions.lock() = HomeSessions::new(epoch, self.lease_ms);
        for shard in &*self.shards {
            let mut keys = shard.lock();
            let recent = RecentItems::new(recent_bytes, self.seed);
            let before = std::mem::replace(&mut *keys, Keys::new(epoch, recent));
            let executing: HashSet<u64> =
                before.entries.values().filter_map(KeyEntry::executing_request).collect();
            keys.late = before.late;
            for (id, asked) in before.asked {
                let Awaited::Execute(to) = asked else { continue };
                if executing.contains(&id) {
                    keys.late.insert((before.epoch, id), to);
                } else {
                    drop(to.send(HomeAnswer::NotNow("the cache view has changed".to_owned())));
                }
            }
        }
    }

    #[expect(
        clippy::indexing_slicing,
        reason = "a rest of a division is below the number of shards"
    )]
    fn shard(&self, key: &Key) -> &Mutex<Keys> {
        let at = usize::try_from(hash_of(self.seed, key) >> 32).unwrap_or(0) % SHARDS;
        &self.shards[at]
    }

    /// Returns the name under which this home writes to the backing store.
    pub(crate) fn executor(&self) -> Name {
        self.executor.clone()
    }

    /// Returns the session under which this home writes to the backing store.
    pub(crate) fn executor_session(&self, epoch: u64) -> Session {
        Session { epoch, generation: self.generation.load(Ordering::Relaxed) }
    }

    /// Makes future changes use a later generation than that of the session `than`.
    pub(crate) fn advance_generation(&self, than: Session) {
        self.generation.fetch_max(than.generation + 1, Ordering::Relaxed);
    }

    /// Opens a session for a node.
    pub(crate) fn open(
        &self,
        node: &Name,
        asked: (u64, u64),
        now: u64,
    ) -> (CacheAnswer, Vec<HomeWork>) {
        let _ending = self.ending.lock();
        let opening = self.sessions.lock().open(node, asked, now);
        match opening {
            OpenResult::Wait(ms) => (CacheAnswer::Wait(ms), Vec::new()),
            OpenResult::Late => {
                let why = "a later request from the same node arrived first";
                (CacheAnswer::NotNow(why.to_owned()), Vec::new())
            }
            OpenResult::Opened { session, ended } => {
                self.forget_unwritten_keys(node);
                let work = ended.map(|ended| self.release_grants(node, ended)).unwrap_or_default();
                (CacheAnswer::Opened(session), work)
            }
        }
    }

    /// Renews a session, if it has not ended.
    pub(crate) fn renew(&self, node: &Name, session: Session, now: u64) -> bool {
        self.sessions.lock().renew(node, session, now)
    }

    /// Records that a node has evicted these cache lines.
    pub(crate) fn record_evictions(&self, node: &Name, lines: &[(Key, GrantId)]) {
        for (key, gid) in lines {
            let mut keys = self.shard(key).lock();
            if let MapEntry::Occupied(mut entry) = keys.entries.entry(key.clone()) {
                entry.get_mut().on_line_evicted(node, *gid);
                if entry.get().is_empty() {
                    entry.remove();
                }
            }
        }
    }

    /// Ends expired sessions. For write-back nodes, as selected by `back`, remembers which keys
    /// they may have changed: the next view shows whether the node had stopped after writing them.
    pub(crate) fn expire_sessions(&self, now: u64, back: impl Fn(&Name) -> bool) -> Vec<HomeWork> {
        let _ending = self.ending.lock();
        let gone = self.sessions.lock().end_expired_sessions(now);
        for (node, session) in gone.iter().filter(|(node, _)| back(node)) {
            self.remember_unwritten_keys(node, Some(*session));
        }
        gone.iter().flat_map(|(node, session)| self.release_grants(node, *session)).collect()
    }

    /// Returns when the next session expires.
    pub(crate) fn next_session_expiry(&self) -> Option<u64> {
        self.sessions.lock().next_expiry()
    }

    /// Ends a session that its node has reported as ended.
    pub(crate) fn end(&self, node: &Name, session: Session) -> Vec<HomeWork> {
        let _ending = self.ending.lock();
        let ended = self.sessions.lock().end(node, session);
        if ended { self.release_grants(node, session) } else { Vec::new() }
    }

    /// Returns whether this session of the node is valid at this home.
    pub(crate) fn is_live(&self, node: &Name, session: Session) -> bool {
        self.sessions.lock().live(node) == Some(session)
    }

    /// Takes back everything that was granted to this session, without notifying the node.
    fn release_grants(&self, node: &Name, session: Session) -> Vec<HomeWork> {
        let mut work = Vec::new();
        for shard in &*self.shards {
            let mut keys = shard.lock();
            let mut all: Vec<Key> = keys.entries.keys().cloned().collect();
            all.sort_unstable();
            for key in all {
                work.extend(self.update_entry(&mut keys, &key, |entry, _, _| {
                    entry.on_session_end(node, session)
                }));
            }
        }
        work
    }

    /// Handles a node's request for a cache line.
    pub(crate) fn request_line(
        &self,
        node: &Name,
        session: Session,
        key: &Key,
        right: Right,
    ) -> (oneshot::Receiver<HomeAnswer>, Vec<HomeWork>) {
        let by = Some((node.clone(), session));
        self.request(session.epoch, key, by, HomeRequest::Line(right), Awaited::Line)
    }

    /// Executes a change here, in this epoch only.
    pub(crate) fn execute(
        &self,
        epoch: u64,
        key: &Key,
        change: Merged,
    ) -> (oneshot::Receiver<HomeAnswer>, Vec<HomeWork>) {
        self.request(epoch, key, None, HomeRequest::Execute(Task::Change(change)), Awaited::Execute)
    }

    /// Evicts a key that has this version, in this epoch only.
    pub(crate) fn evict(
        &self,
        epoch: u64,
        key: &Key,
        version: u64,
    ) -> (oneshot::Receiver<HomeAnswer>, Vec<HomeWork>) {
        self.request(epoch, key, None, HomeRequest::Execute(Task::Evict(version)), Awaited::Execute)
    }

    fn request(
        &self,
        epoch: u64,
        key: &Key,
        by: Option<(Name, Session)>,
        want: HomeRequest<Task>,
        asked: impl FnOnce(oneshot::Sender<HomeAnswer>) -> Awaited,
    ) -> (oneshot::Receiver<HomeAnswer>, Vec<HomeWork>) {
        let (sender, answer) = oneshot::channel();
        let mut keys = self.shard(key).lock();
        if keys.epoch != epoch {
            // The epoch was checked before this lock was taken, so it may have changed.
            let why = "the cache view has changed";
            drop(sender.send(HomeAnswer::NotNow(why.to_owned())));
            return (answer, Vec::new());
        }
        keys.requests += 1;
        let id = keys.requests;
        keys.asked.insert(id, asked(sender));
        let request = Request { id, by, want };
        let mut work = self.update_entry(&mut keys, key, |entry, numbers, live| {
            entry.on_request(numbers, &live, request)
        });
        if keys.entries.len() > ENTRIES_MAX.get() {
            work.extend(self.start_entry_eviction(&mut keys, key));
        }
        (answer, work)
    }

    /// Revokes a key at all nodes, so that its entry can be evicted for `new`.
    fn start_entry_eviction(&self, keys: &mut Keys, new: &Key) -> Vec<HomeWork> {
        let Some(key) = keys.next_key_to_evict(new) else { return Vec::new() };
        keys.requests += 1;
        let id = keys.requests;
        keys.asked.insert(id, Awaited::Clear);
        let request = Request { id, by: None, want: HomeRequest::Clear };
        self.update_entry(keys, &key, |entry, numbers, live| {
            entry.on_request(numbers, &live, request)
        })
    }

    /// Handles a node's acknowledgement of a revocation.
    pub(crate) fn record_ack(
        &self,
        epoch: u64,
        key: &Key,
        node: &Name,
        id: u64,
        kept: bool,
    ) -> Vec<HomeWork> {
        self.update_entry_if_present(epoch, key, |entry, _, _| {
            entry.on_revocation_ack(node, id, kept)
        })
    }

    /// Records that the backing store now refuses the writes of this session.
    pub(crate) fn record_fence(&self, key: &Key, node: &Name, session: Session) -> Vec<HomeWork> {
        self.update_entry_if_present(session.epoch, key, |entry, _, _| {
            entry.on_session_fenced(node, session)
        })
    }

    /// Completes a read from the backing store. `found` holds the item, its remaining TTL and the
    /// store's latest version, or is `None` if the read failed.
    pub(crate) fn complete_read(
        &self,
        epoch: u64,
        key: &Key,
        found: Option<(Item<Value>, Option<u64>, u64)>,
    ) -> Vec<HomeWork> {
        let Some((item, ttl_ms, versions)) = found else {
            return self.update_entry_if_present(epoch, key, |entry, numbers, live| {
                entry.on_store_read_failed(numbers, &live)
            });
        };
        let mut keys = self.shard(key).lock();
        if keys.epoch != epoch {
            return Vec::new();
        }
        keys.told.insert(key.clone(), (ttl_ms, versions));
        let work = self.update_entry(&mut keys, key, |entry, numbers, live| {
            entry.on_store_read(numbers, &live, &item)
        });
        keys.told.remove(key);
        work
    }

    /// Completes a change with the backing store's answer.
    pub(crate) fn complete_change(
        &self,
        epoch: u64,
        key: &Key,
        request: u64,
        executed: Executed,
    ) -> Vec<HomeWork> {
        let answer = match executed {
            Executed::Done(outcome, version) => HomeAnswer::Executed(outcome, version),
            Executed::Not(why) => HomeAnswer::NotNow(why),
            Executed::Unknown => HomeAnswer::Unknown,
        };
        let mut keys = self.shard(key).lock();
        if keys.epoch != epoch {
            // The backing store executed changes of earlier epochs before all reads of later ones.
            if let Some(to) = keys.late.remove(&(epoch, request)) {
                drop(to.send(answer));
            }
            return Vec::new();
        }
        if let Some(Awaited::Execute(to)) = keys.asked.remove(&request) {
            drop(to.send(answer));
        }
        self.update_entry(&mut keys, key, |entry, numbers, live| {
            entry.on_change_executed(numbers, &live)
        })
    }

    fn update_entry_if_present(
        &self,
        epoch: u64,
        key: &Key,
        step: impl FnOnce(&mut KeyEntry, &mut Sequences, &dyn Fn(&Name) -> Option<Session>) -> Effects,
    ) -> Vec<HomeWork> {
        let mut keys = self.shard(key).lock();
        if keys.epoch != epoch || !keys.entries.contains_key(key) {
            return Vec::new();
        }
        self.update_entry(&mut keys, key, step)
    }

    fn update_entry(
        &self,
        keys: &mut Keys,
        key: &Key,
        step: impl FnOnce(&mut KeyEntry, &mut Sequences, &dyn Fn(&Name) -> Option<Session>) -> Effects,
    ) -> Vec<HomeWork> {
        let live = |node: &Name| self.sessions.lock().live(node);
        let entry = keys.entries.entry(key.clone()).or_default();
        let effects = step(entry, &mut keys.numbers, &live);
        if entry.may_have_write_in_flight() {
            keys.recent.remove(key);
        }
        if entry.is_empty() {
            keys.entries.remove(key);
        }
        let epoch = keys.epoch;
        let errand = |what| HomeWork { epoch, key: key.clone(), what };
        let mut work = Vec::new();
        for effect in effects {
            match effect {
                HomeEffect::Revoke { from, session, id, upto, take } => {
                    let revocation = Revocation { id, session, upto, take };
                    work.push(errand(WorkKind::Revoke { from, revocation }));
                }
                HomeEffect::Fence { node, session } => {
                    work.push(errand(WorkKind::Fence { node, session }));
                }
                HomeEffect::Read { .. } => work.push(errand(WorkKind::Read)),
                HomeEffect::Execute { request, change } => {
                    work.push(errand(WorkKind::Execute { request, task: change }));
                }
                HomeEffect::Grant { request, right, item, gid } => {
                    let (ttl_ms, after) = keys.told.get(key).copied().unwrap_or_default();
                    let granted = HomeAnswer::Granted { right, item, gid, ttl_ms, after };
                    if let Some(Awaited::Line(to)) = keys.asked.remove(&request) {
                        drop(to.send(granted));
                    }
                }
                HomeEffect::Refuse { request } => {
                    let why = "the session has expired, or the backing store did not answer";
                    if let Some(Awaited::Line(to)) = keys.asked.remove(&request) {
                        drop(to.send(HomeAnswer::NotNow(why.to_owned())));
                    }
                }
                HomeEffect::Cleared { request } => drop(keys.asked.remove(&request)),
            }
        }
        work
    }

    /// Returns a key's state as text, the nodes with a copy, and the number of waiting requests.
    pub(crate) fn inspect(&self, key: &Key) -> (String, Vec<Name>, u32) {
        let keys = self.shard(key).lock();
        let Some(entry) = keys.entries.get(key) else {
            return ("unused".to_owned(), Vec::new(), 0);
        };
        let holders: Vec<(Name, Right)> =
            entry.holders().map(|(node, right)| (node.clone(), right)).collect();
        let state = match holders.first() {
            None => "unused",
            Some((_, Right::Shared)) => "shared",
            Some((_, Right::Exclusive)) => "exclusive",
        };
        let waiting = entry.queued_request_count();
        let words = if waiting.is_some() { format!("busy {state}") } else { state.to_owned() };
        let waiting = u32::try_from(waiting.unwrap_or(0)).unwrap_or(u32::MAX);
        (words, holders.into_iter().map(|(node, _)| node).collect(), waiting)
    }

    /// Returns the number of entries in the directory.
    pub(crate) fn entries(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().entries.len()).sum()
    }
}

#[cfg(test)]
mod tests;
