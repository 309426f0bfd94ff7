//! The cache role: local reads that are never stale.
//!
//! Requests arrive at [`CacheRole::call`]. The state machines in `dsync_core::cache` decide; the
//! modules here add messages and time:
//! - `table`, `lines`: the cache lines of this node, and the requests that wait for them;
//! - `home`: the directory of the keys that this node is the home of, and the sessions of other
//!   nodes;
//! - `remote_calls`, `revocation`: requests to other nodes and to the backing store;
//! - `members`: heartbeats and the view; `sessions`: leases of nodes with home nodes;
//! - `keys`: reads and changes, with retries;
//! - `invalidate`: many keys at once; `peer_requests`: requests of other nodes;
//! - `report`: information for people;
//! - `journal`, `lost_writes`: lost changes, and the file of dirty keys;
//! - `backing`: the backing store.

mod active_view;
mod backing;
mod fences;
mod home;
mod invalidate;
mod journal;
mod keys;
mod lines;
mod lost_writes;
mod members;
mod peer_requests;
mod peers;
mod remote_calls;
mod report;
mod revocation;
mod sessions;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use dsync::api::{Answer, CacheReply, CacheRequest, Changed, GetResult, KEYS_MAX, RequestHeader};
use dsync::peer::{CacheAnswer, CacheCall, CacheSender};
use dsync_core::cache::command::{
    KeyView, PAGE_MAX, Query, QueryResult, Selector, StoreReply, StoreRequest,
};
use dsync_core::cache::membership::Membership;
use dsync_core::cache::op::{Action, Key, Op, check};
use dsync_core::cache::view::Member;
use dsync_core::config::CacheConfig;
use dsync_core::format::Format;
use dsync_core::{Code, Effect, Fault};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use self::active_view::ActiveView;
pub use self::backing::{BackingState, BackingStore, RaftBacking, RedisBacking, noop};
use self::home::Home;
use self::journal::Journal;
use self::members::{Members, ViewNotifier};
pub use self::peers::Peers;
use self::remote_calls::{Cache, Counters, Shared};
use self::table::Table;
use crate::cluster::forward::Forwarder;
use crate::roles::leader::{answer_by, stopping};

/// Maximum time for a request.
const BUDGET: Duration = Duration::from_secs(10);
/// Maximum time for deleting all keys with a prefix or a tag.
const INVALIDATE: Duration = Duration::from_secs(600);
/// Maximum size of the values in one reply, so that it fits into a frame.
const REPLY_BYTES: usize = 900 * 1024;
/// Size of the other data for each value.
const VALUE_OVERHEAD: usize = 64;
/// How long others are asked for the current value if this node has only an older copy.
const CURRENT: Duration = Duration::from_secs(1);
/// Minimum time left for asking another node.
const LEFT_MIN: Duration = Duration::from_millis(300);
/// Maximum number of keys that are deleted in parallel.
const TOGETHER: usize = 64;
/// The same at the beginning of a request for many keys: their values may be large.
const TOGETHER_FIRST: usize = 4;

/// The cache service of one node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct CacheRole {
    cache: Cache,
    members: Members,
    forwarder: Arc<Forwarder>,
}

/// What the role needs.
#[derive(Debug)]
pub struct Parts {
    /// This node.
    pub me: Member,
    /// The backing store.
    pub backing: BackingStore,
    /// Connections to the other nodes.
    pub peers: Peers,
    /// Forwards requests of clients.
    pub forwarder: Arc<Forwarder>,
    /// Random bits, so that others cannot choose keys whose hashes collide.
    pub seed: u64,
    /// Cancelled when the node has stopped.
    pub stop: CancellationToken,
    /// Path of the file of dirty keys, for write-back.
    pub notes: PathBuf,
    /// Set while most other nodes use another store. Then this node serves no keys.
    pub store_mismatch: Arc<AtomicBool>,
}

impl CacheRole {
    /// Addresses of the nodes that form the cache.
    pub fn addresses(&self) -> BTreeSet<String> {
        let active = self.cache.shared.active.read();
        active.view.members.iter().map(|member| member.address.clone()).collect()
    }

    /// Starts the role. The node joins the cache once the backing store answers.
    pub fn start(parts: Parts, config: CacheConfig) -> Self {
        let Parts { me, backing, peers, forwarder, seed, stop, notes, store_mismatch } = parts;
        let journal = Arc::new(Journal::open(&notes, me.node.as_str(), me.writes_back));
        let (notifier, rung) = ViewNotifier::new();
        let standing = Arc::new(Mutex::new(Membership::new(me.clone())));
        let shared = Shared {
            active: RwLock::new(ActiveView::default()),
            table: Table::new(&config, seed, 0, &journal),
            home: Home::new(&me, seed.rotate_left(17)),
            backing,
            peers,
            notifier,
            stop,
            store_mismatch,
            problem: Mutex::default(),
            adopted: watch::Sender::new(0),
            opening: Mutex::default(),
            fenced: fences::Fenced::default(),
            invalidations: Mutex::default(),
            journal,
            counters: Counters::default(),
            me,
            config,
        };
        let cache = Cache { shared: Arc::new(shared) };
        let members = Members { cache: cache.clone(), standing };
        members.start(rung);
        Self { cache, members, forwarder }
    }

    /// Current problems, as text.
    pub fn problems(&self) -> Vec<String> {
        let own = self.cache.shared.problem.lock().clone();
        self.cache.shared.backing.problems().into_iter().chain(own).collect()
    }

    /// Whether the node is part of the cache: the backing store answers, and it is in the view.
    pub fn has_lease(&self) -> bool {
        self.cache.now() < self.cache.shared.active.read().until
    }

    /// Why this node serves no keys at the moment, although the backing store answers.
    pub fn not_ready_reason(&self) -> Option<&'static str> {
        let (now, active) = (self.cache.now(), self.cache.shared.active.read());
        if now >= active.until {
            return Some("this node has no lease, so it serves no keys");
        }
        let waits = "the cache nodes wait until all leases from before their start, and those of failed \
             nodes, have expired";
        (!active.serving).then_some(waits)
    }

    /// Writes the dirty keys, and from now on writes through. The node still serves, and renews its
    /// leases: once it leaves, it has only the rest of them.
    pub async fn write_back(&self) {
        let (cache, shared) = (&self.cache, &*self.cache.shared);
        shared.journal.close();
        while shared.table.dirty() > 0 && cache.now() < shared.active.read().until {
            cache.with(true, |ctx| ((), shared.table.flush(ctx.now, ctx)));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Leaves the cache, so that the others need not wait for this node.
    pub async fn leave(&self) {
        // This is rare and large. The box keeps other futures small.
        Box::pin(self.members.leave()).await;
    }

    /// Answers another node.
    ///
    /// # Errors
    /// What is wrong with the request; `Unavailable` if it may be repeated.
    ///
    /// # Cancel safety
    /// The request may still take effect.
    pub async fn asked(
        &self,
        from: CacheSender,
        call: CacheCall,
        until: Instant,
    ) -> Result<CacheAnswer, Fault> {
        Box::pin(self.cache.asked(from, call, until)).await
    }

    /// Answers a client.
    ///
    /// # Errors
    /// See [`Fault`]: after effect `Unknown` a change may be repeated with the same request id, as
    /// long as nobody else changes the key.
    ///
    /// # Cancel safety
    /// A change that was started may still take effect.
    pub async fn call(
        &self,
        head: &RequestHeader,
        request: CacheRequest,
        within: Duration,
    ) -> Answer<CacheReply> {
        if let CacheRequest::Get { keys, .. } = &request
            && let [key] = &keys[..]
            && let Some(got) = self.cache.hit(key)
        {
            return self.forwarder.answer(Ok(CacheReply::Read(vec![got])));
        }
        // This is large, and less frequent than a hit. The box keeps hits fast.
        let working: BoxFuture<'_, _> = Box::pin(self.work_on(head, request, within));
        working.await
    }

    async fn work_on(
        &self,
        head: &RequestHeader,
        request: CacheRequest,
        within: Duration,
    ) -> Answer<CacheReply> {
        let many = matches!(request, CacheRequest::Invalidate { .. });
        let until = answer_by(Instant::now() + within.min(if many { INVALIDATE } else { BUDGET }));
        if let Err(fault) = admit(&request) {
            return self.forwarder.answer(Err(fault));
        }
        if !self.has_lease()
            && let CacheRequest::Get { keys, max_stale_ms } = &request
        {
            if head.hops > 0 && max_stale_ms.is_none() {
                // Another cache node asks, which has others to ask, or an older copy.
                return self.forwarder.answer(Err(self.cache.unavailable("no lease")));
            }
            if let (Some(most), [key]) = (max_stale_ms, &keys[..])
                && self.cache.recent(key, *most).is_some()
            {
                let strict = CacheRequest::Get { keys: keys.clone(), max_stale_ms: None };
                let soon = until.min(Instant::now() + CURRENT);
                let current = self.elsewhere(head, &strict, soon).await;
                if let Some(answer) = current.filter(|answer| answer.result.is_ok()) {
                    return answer;
                }
                // The copy has grown older meanwhile.
                if let Some(old) = self.cache.stale(key, *most) {
                    return self.forwarder.answer(Ok(CacheReply::Read(vec![old])));
                }
            }
        }
        if let Some(answer) = self.elsewhere(head, &request, until).await {
            return answer;
        }
        if let Some(answer) = self.where_it_is_known(head, &request, until).await {
            return answer;
        }
        let result = self.here(head, request, until).await;
        self.forwarder.answer(result)
    }

    /// Forwards a request to other nodes if the backing store does not answer this one, or if it
    /// stops; `None`: no node could serve it.
    async fn elsewhere(
        &self,
        head: &RequestHeader,
        request: &CacheRequest,
        until: Instant,
    ) -> Option<Answer<CacheReply>> {
        let keys = matches!(
            request,
            CacheRequest::Get { .. }
                | CacheRequest::Do { .. }
                | CacheRequest::Invalidate { .. }
                | CacheRequest::Keys { .. }
        );
        let cannot = || !self.has_lease() && !self.problems().is_empty();
        if !keys || head.hops > 0 || !(self.cache.is_leaving() || cannot()) {
            return None;
        }
        let (members, me) = {
            let active = self.cache.shared.active.read();
            (active.view.members.clone(), self.cache.shared.me.clone())
        };
        let reads = matches!(request, CacheRequest::Get { .. } | CacheRequest::Keys { .. });
        for member in members.into_iter().filter(|member| *member != me) {
            // If the next node is cut off too, there must be time for another one, and for the
            // answer.
            let left = until.saturating_duration_since(Instant::now());
            if left < LEFT_MIN {
                break;
            }
            let by = Instant::now() + left / 3;
            let sent =
                self.forwarder.forward_request(&member.address, head, request.clone(), by).await;
            match sent {
                Ok(answer) if !may_ask_another(answer.result.as_ref().err()) => {
                    return Some(answer);
                }
                Ok(_) => {}
                // A failed read has no effect, so others can be tried.
                Err(fault) if reads || may_ask_another(Some(&fault)) => {}
                Err(fault) => return Some(self.forwarder.answer(Err(fault))),
            }
        }
        None
    }

    async fn here(
        &self,
        head: &RequestHeader,
        request: CacheRequest,
        until: Instant,
    ) -> Result<CacheReply, Fault> {
        match request {
            CacheRequest::Get { keys, max_stale_ms } => self.read(&keys, max_stale_ms, until).await,
            CacheRequest::Do { changes } => {
                let made = self.change(head.request_id, changes, until).await;
                if self.cache.is_leaving()
                    && made.iter().all(|one| may_ask_another(one.as_ref().err()))
                {
                    // As a whole, it can be repeated at another node.
                    return Err(stopping());
                }
                Ok(CacheReply::Done(made))
            }
            CacheRequest::Invalidate { of } => {
                self.invalidate_once(head.request_id, of, until).await.map(CacheReply::Invalidated)
            }
            CacheRequest::Keys { of, after, limit } => {
                let (items, more) = self.page(of, after, limit, until).await?;
                Ok(CacheReply::Keys { items, more })
            }
            CacheRequest::Inspect { key } => {
                self.inspect(&key, until).await.map(CacheReply::Inspected)
            }
            CacheRequest::Line { key } => Ok(CacheReply::Line(self.line(&key))),
            CacheRequest::Stats => Ok(CacheReply::Stats(Box::new(self.stats(until).await))),
            CacheRequest::Lost { from } => {
                let from = usize::try_from(from).unwrap_or(usize::MAX);
                let (items, more) = self.cache.shared.journal.page(from, REPLY_BYTES / 2);
                Ok(CacheReply::Lost { items, more })
            }
            CacheRequest::View => Ok(CacheReply::View(self.view())),
        }
    }

    async fn read(
        &self,
        keys: &[Key],
        max_stale_ms: Option<u64>,
        until: Instant,
    ) -> Result<CacheReply, Fault> {
        let (mut all, mut room) = (Vec::with_capacity(keys.len()), REPLY_BYTES);
        // Values beyond the reply's size limit are fetched for nothing: start with few, and add
        // more while they fit.
        let (mut rest, mut some) = (keys, TOGETHER_FIRST);
        while !rest.is_empty() {
            let (now, later) = rest.split_at(some.min(rest.len()));
            for got in self.read_some(now, max_stale_ms, until).await? {
                let bytes = size(&got);
                // The first value always fits. The client requests the rest again.
                if bytes > room && !all.is_empty() {
                    return Ok(CacheReply::Read(all));
                }
                room = room.saturating_sub(bytes);
                all.push(got);
            }
            (rest, some) = (later, (some * 2).min(TOGETHER));
        }
        Ok(CacheReply::Read(all))
    }

    async fn read_some(
        &self,
        keys: &[Key],
        max_stale_ms: Option<u64>,
        until: Instant,
    ) -> Result<Vec<GetResult>, Fault> {
        let mut read: Vec<Option<GetResult>> = keys.iter().map(|key| self.cache.hit(key)).collect();
        let missing = keys.iter().zip(&read).filter(|(_, got)| got.is_none());
        let fetched = missing.map(|(key, _)| {
            let (cache, key) = (self.cache.clone(), key.clone());
            async move { cache.get(&key, max_stale_ms, until).await }
        });
        // Collected here, because a future that borrows from each key is not general enough for a
        // handler.
        let fetched: Vec<_> = fetched.collect();
        let fetched = futures::future::join_all(fetched).await;
        for (place, got) in read.iter_mut().filter(|got| got.is_none()).zip(fetched) {
            *place = Some(got?);
        }
        Ok(read.into_iter().flatten().collect())
    }

    /// Executes the changes of one key in order, and those of different keys in parallel.
    async fn change(
        &self,
        request: u128,
        changes: Vec<(Key, Action)>,
        until: Instant,
    ) -> Vec<Result<Changed, Fault>> {
        // Nodes of the first format do not derive ids, and may get a repetition with this one.
        let named = self.cache.shared.backing.format() > Format::FIRST;
        let mut of_keys: BTreeMap<Key, Vec<(u128, Action)>> = BTreeMap::new();
        for ((key, action), place) in changes.into_iter().zip(0..) {
            of_keys.entry(key).or_default().push((place, action));
        }
        let made = of_keys.into_iter().map(|(key, changes)| async move {
            let mut made = Vec::with_capacity(changes.len());
            for (place, action) in changes {
                let request = request.wrapping_add(place);
                let op = if named { Op::named(request, action) } else { Op { request, action } };
                made.push((place, self.cache.change(&key, op, until).await));
            }
            made
        });
        let made = futures::stream::iter(made).buffer_unordered(TOGETHER);
        let mut made: Vec<_> = made.collect::<Vec<_>>().await.into_iter().flatten().collect();
        made.sort_unstable_by_key(|(place, _)| *place);
        made.into_iter().map(|(_, changed)| changed).collect()
    }

    async fn page(
        &self,
        of: Selector,
        after: Option<Key>,
        limit: u32,
        until: Instant,
    ) -> Result<(Vec<KeyView>, bool), Fault> {
        let req = StoreRequest::Look(Query::Keys { of, after, limit: limit.clamp(1, PAGE_MAX) });
        let StoreReply::Found(QueryResult::Keys { keys, more }) =
            self.cache.ask_memory(&req, until).await?
        else {
            return Err(Fault::new(Code::Internal, "the backing store sent an unexpected reply"));
        };
        Ok((keys, more))
    }
}

/// Size of a value in a reply.
fn size(got: &GetResult) -> usize {
    let value = got.value.as_ref().map_or(0, |value| {
        let tags: usize = value.tags.iter().map(|tag| tag.as_str().len() + 4).sum();
        value.bytes.as_slice().len() + tags
    });
    value + VALUE_OVERHEAD
}

fn may_ask_another(fault: Option<&Fault>) -> bool {
    fault.is_some_and(|fault| fault.effect == Effect::None && fault.code == Code::Unavailable)
}

/// Refuses invalid requests.
fn admit(request: &CacheRequest) -> Result<(), Fault> {
    let count = match request {
        CacheRequest::Get { keys, .. } => keys.len(),
        CacheRequest::Do { changes } => {
            for (_, action) in changes {
                check(action)?;
            }
            changes.len()
        }
        CacheRequest::Invalidate { .. }
        | CacheRequest::Inspect { .. }
        | CacheRequest::Line { .. }
        | CacheRequest::Keys { .. }
        | CacheRequest::Stats
        | CacheRequest::Lost { .. }
        | CacheRequest::View => 1,
    };
    if count == 0 || count > KEYS_MAX {
        let text = format!("a request with {count} keys: allowed are 1 to {KEYS_MAX}");
        return Err(
            Fault::new(Code::InvalidArgument, text).hint("split them into several requests")
        );
    }
    Ok(())
}
