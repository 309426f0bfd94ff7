//! Connects openraft with a replicated state machine.
//!
//! The machine is in memory behind a mutex: this module applies entries to it, and its role reads
//! it. The log and the snapshots are durable; after a start, the machine is restored from the
//! latest snapshot and the log.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use dsync_core::compat::format::Format;
use dsync_core::node::ClusterId;
use dsync_core::problem::Explanation;
use dsync_core::raft::LogPosition;
use dsync_core::raft::ObservedTime;
use dsync_core::raft::roster::Roster;
use futures::{Stream, TryStreamExt};
use openraft::OptionalSend;
use openraft::entry::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{oneshot, watch};

use super::encode;
use super::hashes::Hashes;
use super::migration::Migration;
use super::replica::{self, Replica, Response, Step};
use crate::raft::reporting::problems::ProblemKind;
use crate::raft::storage::snapshot::{SnapshotData, SnapshotStore, Stored, Written};
use crate::raft::storage::snapshot_maintenance::{Frozen, SnapshotMaintenance};
use crate::raft::types::{Entry, LogId, Proposal, SnapshotMeta, StoredMembership, TypeConfig};

mod contract;
mod origin;

pub(crate) use self::contract::{AnyMachine, AnyState};
pub use self::contract::{Count, Machine, Read};

/// Information about the applied entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedState {
    /// The log id of the last applied entry.
    pub last: Option<LogId>,
    /// The current membership.
    pub membership: StoredMembership,
    /// The active format.
    pub format: Format,
    /// The membership changes that operators have requested.
    pub roster: Arc<Roster>,
}

impl AppliedState {
    /// Returns the index of the entry that set the membership.
    pub(crate) fn membership_index(&self) -> Option<u64> {
        self.membership.log_id().as_ref().map(LogId::index)
    }
}

type Term = u64;
type Answer = oneshot::Sender<Response>;

/// Proposals of this node that wait for their entry to be applied.
///
/// An entry belongs to a proposal if both the term and the nonce match: only one node proposes in a
/// term, and it never uses a nonce twice.
#[derive(Default)]
pub(crate) struct Pending {
    waiting: Mutex<HashMap<u64, (Term, Answer)>>,
}

impl Pending {
    pub(crate) fn insert(&self, nonce: u64, term: u64) -> oneshot::Receiver<Response> {
        let (sender, receiver) = oneshot::channel();
        self.waiting.lock().insert(nonce, (term, sender));
        receiver
    }

    pub(crate) fn remove(&self, nonce: u64) {
        self.waiting.lock().remove(&nonce);
    }

    fn take(&self, nonce: u64, term: u64) -> Option<Answer> {
        let mut waiting = self.waiting.lock();
        match waiting.get(&nonce) {
            Some((proposed_in, _)) if *proposed_in == term => {
                waiting.remove(&nonce).map(|(_, sender)| sender)
            }
            _ => None,
        }
    }
}

/// State shared by the engine and openraft's state-machine worker.
pub(crate) struct Shared<M: ?Sized = dyn AnyMachine> {
    pub(crate) pending: Pending,
    /// This node's estimate of cluster time, from the entries that it has applied and the times in
    /// the leader's append requests.
    pub(crate) time: Mutex<ObservedTime>,
    pub(crate) applied: watch::Sender<AppliedState>,
    /// The id of the cluster, which includes the format at which the cluster was formed.
    cluster: watch::Receiver<Option<ClusterId>>,
    pub(crate) snapshots: SnapshotMaintenance,
    pub(crate) hashes: Hashes,
    pub(crate) migration: Migration,
    /// Why this machine has failed, as a message for operators.
    pub(crate) failed: OnceLock<Explanation>,
    /// Whether blocking work runs on the calling thread, which keeps simulations reproducible.
    pub(crate) in_place: bool,
    /// The term of the last applied entry that carried an `Origin`, the starting point of the
    /// cluster's counters.
    origin_term: AtomicU64,
    /// How long the last entry took from its proposal until it was applied here.
    pub(crate) commit_ms: AtomicU64,
    /// Held while a snapshot is written, and while the state is replaced. A replacement discards
    /// the old state first, and a snapshot must neither see that gap nor keep the old state in
    /// memory.
    snapshot_lock: Mutex<()>,
    /// The replicated state. This must be the last field, so that `Shared<M>` can be coerced to
    /// `Shared<dyn AnyMachine>`.
    pub(crate) machine: Mutex<Replica<M>>,
}

impl<M: Machine> Shared<M> {
    /// Wraps an empty machine. Call [`load`](Shared::load) next to restore its state.
    pub(crate) fn new(
        machine: M,
        snapshots: SnapshotStore,
        cluster: watch::Receiver<Option<ClusterId>>,
        oldest_served: Format,
        in_place: bool,
    ) -> Self {
        let last = None;
        let membership = StoredMembership::default();
        Self {
            pending: Pending::default(),
            time: Mutex::default(),
            applied: watch::Sender::new(AppliedState {
                last,
                membership,
                format: Format::FIRST,
                roster: Arc::default(),
            }),
            cluster,
            snapshots: SnapshotMaintenance::new(snapshots),
            hashes: Hashes::default(),
            migration: Migration::new(oldest_served),
            failed: OnceLock::new(),
            in_place,
            origin_term: AtomicU64::new(0),
            commit_ms: AtomicU64::new(0),
            snapshot_lock: Mutex::default(),
            machine: Mutex::new(Replica::new(machine)),
        }
    }
}

impl Shared {
    /// Restores the machine from the latest snapshot, if there is one.
    pub(crate) fn load(&self) -> io::Result<()> {
        let mut machine = self.machine.lock();
        machine.activate_format(formed_at(&self.cluster))?;
        let mut last = None;
        let mut membership = StoredMembership::default();
        if let Some(snapshot) = self.snapshots.store.open_current()? {
            (last, membership) = (snapshot.meta.last_log_id, snapshot.meta.last_membership.clone());
            machine.restore(last.as_ref(), snapshot.into_source())?;
        }
        let format = machine.format();
        self.migration.record_format(format);
        let roster = Arc::clone(&machine.roster);
        self.applied.send_replace(AppliedState { last, membership, format, roster });
        self.time.lock().record_applied_time(machine.machine.now_ms());
        Ok(())
    }

    /// The active format.
    pub(crate) fn format(&self) -> Format {
        // Until a new cluster has applied its first entry, use the format that it was formed with.
        self.applied.borrow().format.max(formed_at(&self.cluster))
    }

    fn freeze(&self) -> io::Result<Frozen> {
        let machine = self.machine.lock();
        if machine.is_loading {
            return Err(io::Error::other("the leader's snapshot could not be read"));
        }
        let applied = self.applied.borrow().clone();
        let meta = SnapshotMeta { last_log_id: applied.last, last_membership: applied.membership };
        Ok(Frozen { meta, state: machine.frozen(), estimate: machine.estimated_snapshot_bytes() })
    }

    /// Applies a committed entry. If this node proposed it, also sends the response to the
    /// proposer.
    fn apply(&self, entry: Entry) -> io::Result<()> {
        let id = entry.log_id;
        let _snapshot_guard =
            replica::is_last_restore_entry(&entry).then(|| self.snapshot_lock.lock());
        // Hold the lock until the applied position is updated, so that a snapshot always sees a
        // matching state and position.
        let mut machine = self.machine.lock();
        machine.activate_format(formed_at(&self.cluster))?;
        let format_before = machine.format();
        let (mut membership, mut answer, mut former) = (None, None, None);
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(members) => {
                machine.update_roster(&members);
                membership = Some(StoredMembership::new(Some(id), members));
            }
            EntryPayload::Normal(Proposal { t_ms, nonce, data }) => {
                let term = id.committed_leader_id().term;
                let at = LogPosition { index: id.index(), term, t_ms };
                let before_ms = machine.machine.now_ms();
                let response = match machine.begin_apply(at, &data)? {
                    Step::Done(response) => response,
                    Step::Restore(backup) => {
                        // Release the lock while decoding, so that the old state stays readable
                        // until it is replaced.
                        let read = MutexGuard::unlocked(&mut machine, || backup.read());
                        let (response, state) = machine.finish_restore(at, read);
                        former = state;
                        response
                    }
                };
                if replica::starts_with_origin_record(&data) {
                    self.origin_term.store(term, Ordering::Relaxed);
                }
                let mut time = self.time.lock();
                self.commit_ms.store(time.now_ms().saturating_sub(t_ms), Ordering::Relaxed);
                time.record_applied_time(machine.machine.now_ms());
                drop(time);
                if self.migration.is_done() {
                    self.hashes.queue_if_period_started(at.index, before_ms, &machine.machine);
                }
                answer = self.pending.take(nonce, term).map(|waiting| (waiting, response));
            }
        }
        self.applied.send_modify(|state| {
            state.last = Some(id);
            state.format = machine.format();
            if !Arc::ptr_eq(&state.roster, &machine.roster) {
                state.roster = Arc::clone(&machine.roster);
            }
            if let Some(membership) = membership {
                state.membership = membership;
            }
        });
        self.migration.record_entry(id.index(), format_before, machine.format());
        // Respond only after publishing the position, so that the proposer sees it as applied.
        if let Some((waiting, response)) = answer {
            // The proposer may have gone; the entry is applied nevertheless.
            drop(waiting.send(response));
        }
        drop(machine);
        former.into_iter().for_each(drop_in_background);
        Ok(())
    }
}

/// Drops a state on a separate thread, because dropping a large state is slow. If no thread can be
/// started, drops it on the calling thread.
fn drop_in_background(state: AnyState) {
    drop(std::thread::Builder::new().spawn(move || drop(state)));
}

/// Returns the format at which the cluster was formed; a node knows it before the first entry.
fn formed_at(cluster: &watch::Receiver<Option<ClusterId>>) -> Format {
    cluster.borrow().map_or(Format::FIRST, ClusterId::format)
}

/// Snapshot operations on behalf of openraft.
impl Shared {
    /// Stores the state as the latest snapshot, if there is space. Calls `frozen` once the state is
    /// frozen and the machine's lock is released.
    fn take_snapshot(&self, frozen: fn()) -> io::Result<SnapshotOf> {
        let _snapshot_guard = self.snapshot_lock.lock();
        let state = self.freeze()?;
        frozen();
        // If there was no space to save the snapshot, report an empty one. openraft ignores that,
        // and keeps the log.
        let meta = if self.snapshots.save_if_space(&state)? {
            state.meta
        } else {
            SnapshotMeta::default()
        };
        // The data can be empty, because openraft requests the snapshot again when it needs to send
        // it.
        Ok(SnapshotOf { meta, snapshot: SnapshotData::InMemory(Vec::new()) })
    }

    /// Replaces the state with a received snapshot. If loading fails, the node stops and its stored
    /// data is unchanged.
    fn install(&self, snapshot: Stored, written: Written) -> io::Result<()> {
        let _snapshot_guard = self.snapshot_lock.lock();
        let meta = snapshot.meta.clone();
        let index = self.applied.borrow().last.as_ref().map_or(0, LogId::index);
        let (former, reader) = {
            let mut machine = self.machine.lock();
            (machine.take_state(index), machine.machine.reader())
        };
        self.hashes.release_states_held_for_hashing(self.in_place);
        drop(former);
        let read = replica::read(snapshot.into_source(), reader)?;
        let mut machine = self.machine.lock();
        machine.activate_format(formed_at(&self.cluster))?;
        machine.install_decoded_snapshot(meta.last_log_id.as_ref(), read)?;
        self.time.lock().record_applied_time(machine.machine.now_ms());
        self.applied.send_replace(AppliedState {
            last: meta.last_log_id,
            membership: meta.last_membership,
            format: machine.format(),
            roster: Arc::clone(&machine.roster),
        });
        self.migration.record_format(machine.format());
        // Release the machine before the snapshot is synced to disk, because the role's thread
        // needs it to serve requests.
        drop(machine);
        self.snapshots.publish(written)
    }

    /// Returns the latest snapshot, if there is one. A damaged snapshot is rebuilt from the state
    /// in memory.
    pub(crate) fn current_snapshot(&self) -> io::Result<Option<SnapshotOf>> {
        let on_disk = |file: Stored| SnapshotOf {
            meta: file.meta.clone(),
            snapshot: SnapshotData::OnDisk { file: Box::new(file), in_place: self.in_place },
        };
        let error = match self.snapshots.store.open_current() {
            Ok(current) => return Ok(current.map(on_disk)),
            Err(error) => error,
        };
        let active_problems = &self.snapshots.active_problems;
        active_problems.set(
            ProblemKind::Snapshot,
            error.explanation().with_consequence("its disk returned corrupted data"),
        );
        let _snapshot_guard = self.snapshot_lock.lock();
        let frozen = self.freeze()?;
        if self.snapshots.save_if_space(&frozen)?
            && let Ok(Some(file)) = self.snapshots.store.open_current()
        {
            return Ok(Some(on_disk(file)));
        }
        let snapshot = SnapshotData::InMemory(encode::to_vec(&frozen.state)?);
        Ok(Some(SnapshotOf { meta: frozen.meta, snapshot }))
    }

    /// Records why the state machine failed, because openraft reports only its own version of the
    /// error.
    fn record_failure(&self, why: &io::Error) {
        self.failed.get_or_init(|| crate::raft::explain(why));
    }
}

/// Niceness of the threads that encode or hash the state. Such a thread gets about a third as much
/// CPU time as a busy thread on the same core.
const BACKGROUND_NICENESS: i32 = 5;

/// Lowers this thread's priority below that of request handling, because encoding a large state
/// takes seconds of CPU time.
pub(crate) fn lower_priority() {
    crate::platform::lower_thread_priority(BACKGROUND_NICENESS);
}

/// openraft's handle of the state machine.
#[derive(Clone)]
pub(crate) struct StateMachine(pub(crate) Arc<Shared>);

impl StateMachine {
    /// Runs slow work (encoding, syncing) on another thread; in a simulation, runs it in place, so
    /// that a run is reproducible.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shared) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if self.0.in_place {
            return work(&*self.0);
        }
        let machine = Arc::clone(&self.0);
        tokio::task::spawn_blocking(move || work(&*machine)).await.map_err(io::Error::other)?
    }

    fn record_if_failed<T>(&self, done: io::Result<T>) -> io::Result<T> {
        done.inspect_err(|error| self.0.record_failure(error))
    }
}

pub(crate) type SnapshotOf = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf> {
        let machine = Arc::clone(&self.0);
        if machine.in_place {
            return machine.take_snapshot(|| {});
        }
        let (done, built) = oneshot::channel();
        let builder = std::thread::Builder::new().name("raft-snapshot".to_owned());
        let started = builder.spawn(move || drop(done.send(machine.take_snapshot(lower_priority))));
        match started {
            Ok(_) => built.await.map_err(io::Error::other)?,
            // The process may have reached its thread limit, so fall back to the blocking pool.
            Err(_) => self.run_blocking(|machine| machine.take_snapshot(|| {})).await,
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let state = self.0.applied.borrow();
        Ok((state.last, state.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let applied = if replica::is_last_restore_entry(&entry) {
                // The last entry of a restore decodes the whole backup, which can take seconds.
                // Heartbeats must not wait for it.
                self.run_blocking(|machine| machine.apply(entry)).await
            } else {
                self.0.apply(entry)
            };
            self.record_if_failed(applied)?;
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Self> {
        let is_allowed = self.0.migration.is_done() && !self.0.snapshots.is_backing_off();
        (force || is_allowed).then(|| self.clone())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta, data: SnapshotData) -> io::Result<()> {
        let SnapshotData::Received(file, written) = data else {
            return self.record_if_failed(Err(io::Error::other(
                "cannot install a snapshot that was not received from the leader",
            )));
        };
        let installed = self.run_blocking(|machine| machine.install(*file, written)).await;
        self.record_if_failed(installed)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf>> {
        // This reads a whole file and computes its checksum.
        self.run_blocking(Shared::current_snapshot).await
    }
}

#[cfg(test)]
mod tests;
