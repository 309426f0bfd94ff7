//! State that the parts of a cache node share, and their requests to other nodes and the backing
//! store.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use dsync::peer::CacheAnswer;
use dsync_core::cache::command::{
    Command, CommandResult, Query, QueryResult, StoreReply, StoreRequest, WritePayload as Put,
    Writer,
};
use dsync_core::cache::item::{Item, Session};
use dsync_core::cache::line_events::{Change, Revocation, WritePolicy, WriteResult};
use dsync_core::cache::merge::{Merged, overwrites};
use dsync_core::cache::op::{Key, Outcome, Value};
use dsync_core::cache::resend::VersionHistory;
use dsync_core::cache::store::hash_of;
use dsync_core::cache::view::{Member, partition_of};
use dsync_core::config::CacheConfig;
use dsync_core::doctor::Problem;
use dsync_core::error::CausedFault;
use dsync_core::format::Rule;
use dsync_core::name::Name;
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::api::abandoned::Abandoned;
use super::api::loads::Watchers;
use super::api::merging::WriteQueues;
use super::backing::BackingStore;
use super::eviction::at_home::Evictions;
use super::eviction::capacity::Room;
use super::home::batches::PartialBatches;
use super::home::fences::Fenced;
use super::home::revocation_batches::PendingRevocation;
use super::home::{Executed, Home, HomeWork};
use super::invalidation::removals::Removals;
use super::invalidation::requests::Invalidation;
use super::local::journal::Journal;
use super::local::table::{Ctx, Table, Work};
use super::membership::active_view::ActiveView;
use super::membership::members::ViewNotifier;
use super::transport::home_batches::{QueuedHomeCall, VIEW_CHANGED};
use super::transport::outbox::Outbox;
use super::transport::peers::Peers;
use super::transport::store_batches::StoreOp;
use super::transport::store_calls::{Answered, AttemptHistory};
use crate::task::spawn;

/// Maximum time for one answer of the backing store, before the request is repeated.
pub(crate) const ANSWER: Duration = Duration::from_secs(1);
/// How long a home node tries to read a key before the request fails.
const READ: Duration = Duration::from_secs(2);
/// Pauses between attempts: the first and the longest one.
pub(crate) const PAUSE: Duration = Duration::from_millis(10);
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(200);

/// A cache node. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Cache {
    pub(crate) shared: Arc<Shared>,
}

/// Its parts.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) me: Member,
    pub(crate) config: CacheConfig,
    pub(crate) active: RwLock<ActiveView>,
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
    /// Most other nodes use another store.
    pub(crate) store_mismatch: Arc<AtomicBool>,
    /// The last heartbeat has failed.
    pub(crate) is_store_silent: AtomicBool,
    /// Dirty keys whose write was repeated, and is about to end its session.
    pub(crate) ending: AtomicUsize,
    /// Why the node has no lease.
    pub(crate) problem: Mutex<Option<Problem>>,
    /// Why the last heartbeat failed, if the cause is known.
    pub(crate) heartbeat_failure: Mutex<Option<Box<dsync_core::error::Cause>>>,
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
    pub(crate) room: Room,
    pub(crate) evictions: Evictions,
    pub(crate) watchers: Watchers,
    pub(crate) counters: Counters,
}

/// Counters since the start.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) stale: AtomicU64,
    pub(crate) writes: AtomicU64,
    pub(crate) executed: AtomicU64,
    pub(crate) revoked: AtomicU64,
    pub(crate) lost: AtomicU64,
    pub(crate) past: AtomicU64,
    pub(crate) asked: AtomicU64,
    pub(crate) opened: AtomicU64,
    pub(crate) unpinned: AtomicU64,
}

/// Increments a counter.
pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// The error for a reply that does not match its request.
pub(crate) fn unexpected() -> CausedFault {
    CausedFault::unavailable("the backing store sent an unexpected reply")
}

impl Cache {
    /// The node's clock, in milliseconds.
    pub(crate) fn now(&self) -> u64 {
        let now = self.shared.peers.net().boot_time();
        u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
    }

    /// Sends a request to the backing store. Boxed, because the futures are large and mostly run in
    /// their own tasks.
    pub(crate) fn ask_memory<'a>(
        &'a self,
        req: &'a StoreRequest,
        until: Instant,
    ) -> BoxFuture<'a, Result<StoreReply, CausedFault>> {
        count(&self.shared.counters.asked);
        Box::pin(self.shared.backing.ask(req, until))
    }

    /// Runs a state change of a cache line in the current context.
    pub(crate) fn with<R>(
        &self,
        gives_up: bool,
        step: impl FnOnce(Ctx<'_>) -> (R, Vec<Work>),
    ) -> R {
        let (result, work) = {
            let active = self.shared.active.read();
            let policy = if active.flushing_sessions > 0 {
                WritePolicy::Through
            } else {
                self.shared.config.write
            };
            step(Ctx { now: self.now(), active: &active, policy, gives_up })
        };
        self.perform(work);
        result
    }

    /// Executes what cache lines request.
    pub(crate) fn perform(&self, work: Vec<Work>) {
        for work in work {
            match work {
                Work::Ask { key, request, right, session } => {
                    self.request_key_access_from_home(key, request, right, session);
                }
                Work::Write { key, id, change: Change::Apply(change), session }
                    // A batch reply omits the value, so the write id must identify it. In older
                    // formats, an earlier write of another value may have the same id.
                    if overwrites(&change.op.action) && self.shared.backing.format().has(Rule::DerivedWriteIds) =>
                {
                    self.send_to_store(key, StoreOp::Overwrite { id, change, session });
                }
                Work::Write { key, id, change, session } => {
                    let (cache, history) = (self.clone(), AttemptHistory::first_attempt());
                    spawn(async move { cache.write(key, id, session, change, history).await });
                }
                Work::Lost { key, version, certain } => self.lose(&key, version, certain),
            }
        }
    }

    /// Returns when the node uses a later epoch.
    pub(crate) async fn epoch_over(&self, epoch: u64) {
        let mut adopted = self.shared.adopted.subscribe();
        if adopted.wait_for(|now| *now > epoch).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns when the member is not in the view any more.
    pub(crate) async fn gone(&self, member: &Member) {
        let mut adopted = self.shared.adopted.subscribe();
        while self.shared.active.read().view.has(&member.node, member.incarnation) {
            if adopted.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    /// Handles the information in an answer that grants nothing.
    pub(crate) fn apply_hints(&self, key: &Key, session: Session, answer: CacheAnswer) {
        if let CacheAnswer::View(view) = answer {
            self.shared.notifier.view(view);
        } else if answer == CacheAnswer::Over {
            let mut active = self.shared.active.write();
            if let Some(number) = active.home(key).map(|(number, _)| number) {
                active.over(number, session, self.now());
            }
        }
    }

    /// Returns the home node of `key` and the epoch of the current view.
    pub(crate) fn home_of(&self, key: &Key) -> Option<(Member, u64)> {
        let active = self.shared.active.read();
        active.home(key).map(|(_, member)| (member.clone(), active.view.epoch))
    }

    /// The epoch in which this node serves as a home node now.
    pub(crate) fn serves(&self) -> Option<u64> {
        let active = self.shared.active.read();
        let may = active.serving && !active.closing && self.now() < active.until;
        may.then_some(active.view.epoch)
    }

    /// Writes the change of a cache line until the backing store has answered.
    pub(crate) async fn write(
        &self,
        key: Key,
        id: u64,
        session: Session,
        change: Change<Value, Merged>,
        history: AttemptHistory,
    ) {
        let shared = &*self.shared;
        let by = Writer::Holder(shared.me.node.clone(), session);
        let flush = matches!(change, Change::Put(_));
        let (write_id, write) = match change {
            Change::Apply(change) => (change.op.request, change.into()),
            Change::Put(Item { version, value }) => {
                let value = value.unwrap_or_default();
                // The numbers of other nodes' requests and writes must not match: two nodes may
                // have started in the same millisecond, and both count from 1.
                let run = hash_of(shared.me.incarnation, &shared.me.node);
                let write_id = (u128::from(run) << 64) | u128::from(id);
                (write_id, Put::Put { value, version })
            }
        };
        let command = Command::Write { key: key.clone(), by, id: write_id, write };
        let wanted = || shared.table.awaits_write(&key, id);
        let (sent, written, repeated) = self.retry_command(history, command, wanted).await;
        if repeated {
            // An earlier copy may still be in transit, and would take effect after later changes.
            // Ending the session makes the home node fence it off before anybody else gets the key.
            Box::pin(self.end_session(&key, session, flush)).await;
        }
        let written = match written {
            Answered::Done(CommandResult::Written { item, outcome, ttl_ms }) => {
                let until = ttl_ms.map(|ttl| sent + ttl);
                WriteResult::Done { item, outcome, until }
            }
            Answered::Done(CommandResult::Full { used, limit }) => {
                if flush {
                    // It is written again immediately if a request waits for the key.
                    tokio::time::sleep(PAUSE_MAX).await;
                }
                WriteResult::Not(Outcome::Full { used, limit })
            }
            Answered::Done(CommandResult::NoRoom(bytes)) => {
                if flush {
                    drop(self.wait_for_room(bytes, Instant::now() + PAUSE_MAX).await);
                }
                WriteResult::Not(Outcome::NoRoom(bytes))
            }
            // The cache line stays dirty, and is written again while the session lasts.
            Answered::NotDone(_) if flush => {
                tokio::time::sleep(PAUSE_MAX).await;
                WriteResult::Not(Outcome::Unmet(None))
            }
            Answered::Done(_) | Answered::NotDone(_) => WriteResult::Fenced,
            Answered::Unknown => WriteResult::Unknown,
        };
        self.complete_cache_line_write(&key, id, written);
    }

    /// Reports the result of write `id` to the key's cache line.
    pub(crate) fn complete_cache_line_write(
        &self,
        key: &Key,
        id: u64,
        written: WriteResult<Value, Outcome>,
    ) {
        let version = if let WriteResult::Done { item, .. } = &written { item.version } else { 0 };
        self.with(false, |ctx| {
            let step = self.shared.table.step(key, ctx, |line, env| line.written(env, id, written));
            ((), step)
        });
        self.shared.abandoned.notify_write_finished(id, version);
    }

    /// Returns a cache line to its home.
    pub(crate) async fn give_back(&self, key: &Key, revocation: Revocation) -> CacheAnswer {
        use super::local::table::Revoked;
        let table = &self.shared.table;
        count(&self.shared.counters.revoked);
        match self.with(true, |ctx| table.revoke(key, revocation, ctx)) {
            Revoked::Now(kept) => CacheAnswer::Acknowledged { kept },
            Revoked::Over => CacheAnswer::Over,
            Revoked::Later(answer, attempt) => {
                let lease = Duration::from_millis(self.shared.config.lease_ms);
                if let Ok(Ok(kept)) = tokio::time::timeout(lease, answer).await {
                    return CacheAnswer::Acknowledged { kept };
                }
                table.forget_ack(key, revocation.id, attempt);
                CacheAnswer::NotNow("a write to the backing store is in progress".to_owned())
            }
        }
    }

    pub(crate) async fn read_for_home(
        &self,
        epoch: u64,
        key: Key,
        history: AttemptHistory,
    ) -> Vec<HomeWork> {
        // Allow extra time, because reading a key that has just expired requires a commit.
        let until = history.begun + READ + self.shared.backing.extra_commit_timeout();
        let found = self.read_memory(&key, until).await.ok();
        self.shared.home.read(epoch, &key, found)
    }

    /// Reads a key, its remaining time and the latest version of all keys from the backing store.
    pub(crate) async fn read_memory(
        &self,
        key: &Key,
        until: Instant,
    ) -> Result<(Item<Value>, Option<u64>, u64), CausedFault> {
        let req = StoreRequest::Look(Query::Get(key.clone()));
        let mut pause = PAUSE;
        loop {
            let by =
                until.min(Instant::now() + ANSWER + self.shared.backing.extra_commit_timeout());
            match self.ask_memory(&req, by).await {
                Ok(StoreReply::Found(QueryResult::Item { item, ttl_ms, versions })) => {
                    return Ok((item, ttl_ms, versions));
                }
                Ok(_) => return Err(unexpected()),
                Err(fault) if !fault.retryable || Instant::now() + pause >= until => {
                    return Err(fault);
                }
                Err(_) => tokio::time::sleep(pause).await,
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    pub(crate) async fn execute(
        &self,
        epoch: u64,
        key: Key,
        request: u64,
        change: Merged,
        mut history: AttemptHistory,
    ) -> Vec<HomeWork> {
        let shared = &*self.shared;
        let node = shared.home.executor();
        let executed = loop {
            let session = shared.home.executing(epoch);
            let (by, id) = (Writer::Holder(node.clone(), session), change.op.request);
            let command = Command::Write { key: key.clone(), by, id, write: change.clone().into() };
            let is_home = || self.is_home_in(epoch);
            let (_, done, repeated) = self.retry_command(history, command, is_home).await;
            if repeated {
                // An earlier copy of the write may still be in transit. Make the store reject
                // writes of this and earlier sessions before the key is used again.
                shared.home.execute_anew(session);
                self.fence_off(partition_of(&key), &node, session, 0).await;
            }
            break match done {
                // It was fenced off because of another key in the partition: nothing was done.
                Answered::Done(CommandResult::Fenced)
                    if shared.home.executing(epoch) != session =>
                {
                    history = AttemptHistory::first_attempt();
                    continue;
                }
                Answered::Done(done) => Executed::from_result(&done)
                    .unwrap_or_else(|| Executed::Not(VIEW_CHANGED.to_owned())),
                Answered::NotDone(why) => Executed::Not(why.message),
                Answered::Unknown => Executed::Unknown,
            };
        };
        shared.home.executed(epoch, &key, request, executed)
    }
}
