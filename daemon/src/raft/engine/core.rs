//! The part of the engine that does not depend on the state machine's type, and is therefore
//! compiled only once.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use dsync_core::collections::vec_map::VecMap;
use dsync_core::config::Timers;
use dsync_core::node::RaftId;
use dsync_core::problem::Explanation;
use dsync_core::protocol::unique_numbers::CountFrom;
use dsync_core::raft::LeaderClock;
use dsync_core::raft::downtime::ClockRun;
use dsync_ops::human::millis;
use futures::FutureExt as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::storage::RaftLogStorage as _;
use openraft::{Instant as _, Raft, ReadPolicy};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::ProposeError;
use super::downtime::Downtime;
use super::memory::Memory;
use crate::raft::backup::{with_cluster_trailer, with_limit_trailer, with_memory_trailer};
use crate::raft::engine::options::{EngineOptions, raft_config};
use crate::raft::peers::network::PeerNetworkFactory;
use crate::raft::peers::transport::Transport;
use crate::raft::peers::validate::OwnNumbers;
use crate::raft::state::encode::{self, Encode};
use crate::raft::state::machine::{AppliedState, Shared, StateMachine};
use crate::raft::state::replica::{Kind, Piece, Response, encode};
use crate::raft::storage::log::{LogReader, LogStore, LogWatch};
use crate::raft::types::{LogId, RaftNode, TypeConfig};

/// The metrics that openraft publishes.
pub type Metrics = openraft::RaftMetrics<TypeConfig>;

/// How far a node has committed and applied the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Progress {
    /// Committed index, as known here.
    pub committed: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Term of the last applied entry.
    pub term: u64,
}

/// Maximum size of a state that is hashed on request, because this takes some milliseconds.
const HASH_ON_REQUEST_MAX_BYTES: u64 = 4 << 20;

/// The Raft engine with the state machine's type erased. Cheap to clone.
#[derive(Clone)]
pub struct Core {
    pub(super) inner: Arc<Inner>,
}

impl std::fmt::Debug for Core {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Core").field("id", self.inner.raft.node_id()).finish_non_exhaustive()
    }
}

/// A cached hash of the state.
#[derive(Debug, Default)]
struct Hashed {
    index: u64,
    hash: u64,
}

pub(super) struct Inner {
    pub(super) raft: Raft<TypeConfig, StateMachine>,
    pub(super) shared: Arc<Shared>,
    transport: Arc<Transport>,
    log: LogWatch,
    pub(super) entries: LogReader,
    clock: Mutex<Option<(u64, LeaderClock)>>,
    pub(super) downtime: Downtime,
    pub(super) nonce: AtomicU64,
    /// Keeps proposals in order while they wait for capacity.
    pub(super) proposal_order: tokio::sync::Mutex<()>,
    pub(super) started: Instant,
    timers: Timers,
    pub(super) command_max: usize,
    pub(super) count_from: CountFrom,
    awaits_followers: bool,
    state_hash: Mutex<Hashed>,
    pub(super) memory: Mutex<Memory>,
}

impl Core {
    /// Loads the state from disk into the empty state machine, and starts the engine.
    ///
    /// # Errors
    /// Fails if the log or the latest snapshot cannot be read. The message names the file.
    pub(super) async fn open(
        shared: Arc<Shared>,
        mut log: LogStore,
        transport: Arc<Transport>,
        timers: Timers,
        options: EngineOptions,
    ) -> io::Result<Self> {
        shared.load()?;
        let time = Arc::downgrade(&shared);
        transport.set_cluster_time_callback(Box::new(move |term, t_ms| {
            if let Some(shared) = time.upgrade() {
                shared.time.lock().record_announced_time(term, t_ms);
            }
        }));
        let watch = log.watch();
        let entries = log.get_log_reader().await;
        let covered = shared.applied.borrow().last;
        shared.snapshots.store.check_covers(covered, watch.status().purged)?;
        let network =
            PeerNetworkFactory::new(Arc::clone(&transport), watch.clone(), options.commit_delay());
        let config = raft_config(&timers, options)?;
        let machine = StateMachine(Arc::clone(&shared));
        let raft = Raft::new(transport.raft_id(), config, network, log, machine).await;
        let raft = raft.map_err(io::Error::other)?;
        let downtime = Downtime::new(shared.machine.lock().machine.counts_downtime());
        let inner = Inner {
            raft,
            shared,
            transport,
            log: watch,
            entries,
            clock: Mutex::new(None),
            downtime,
            nonce: AtomicU64::new(1),
            proposal_order: tokio::sync::Mutex::default(),
            started: Instant::now(),
            timers,
            command_max: options.command_max,
            count_from: options.count_from,
            awaits_followers: options.awaits_followers,
            state_hash: Mutex::default(),
            memory: Mutex::new(Memory::new(options.memory_bytes)),
        };
        let core = Self { inner: Arc::new(inner) };
        // Measure memory before the first request, because the loaded state may already fill it.
        core.update_memory_usage(&VecMap::default());
        let clock = Arc::downgrade(&core.inner);
        core.inner.transport.set_clock(Box::new(move || {
            clock.upgrade().map_or(0, |inner| inner.leader_time().map_or(0, |(_, t)| t))
        }));
        Ok(core)
    }

    /// Returns the underlying openraft handle.
    pub(crate) fn raft(&self) -> &Raft<TypeConfig, StateMachine> {
        &self.inner.raft
    }

    /// Returns the status of the log.
    pub fn log(&self) -> &LogWatch {
        &self.inner.log
    }

    /// Returns the connections to the peers.
    pub fn transport(&self) -> &Arc<Transport> {
        &self.inner.transport
    }

    /// Returns the configured heartbeat and election timers.
    pub fn timers(&self) -> &Timers {
        &self.inner.timers
    }

    /// Returns the current metrics of openraft.
    pub fn metrics(&self) -> Metrics {
        self.inner.raft.metrics().borrow_watched().clone()
    }

    /// Watches the applied entries.
    pub fn watch_applied(&self) -> watch::Receiver<AppliedState> {
        self.inner.shared.applied.subscribe()
    }

    /// Returns whether the replies to appends say how far this node has applied the log.
    pub(crate) fn reports_applied(&self) -> bool {
        self.inner.awaits_followers
    }

    /// Returns the index of the last applied entry.
    pub(crate) fn applied_index(&self) -> u64 {
        self.inner.shared.applied.borrow().last.as_ref().map_or(0, LogId::index)
    }

    /// Returns the committed and applied positions. This must stay cheap, because simulations call
    /// it after every step.
    pub fn log_progress(&self) -> Progress {
        let metrics = self.inner.raft.metrics();
        let committed = metrics.borrow_watched().local_committed.as_ref().map(LogId::index);
        let applied = self.inner.shared.applied.borrow();
        let last = applied.last.as_ref();
        Progress {
            committed: committed.unwrap_or(0),
            applied: last.map_or(0, LogId::index),
            term: last.map_or(0, |id| id.committed_leader_id().term),
        }
    }

    /// Returns this node's term, last log index and cluster time, against which calls from peers
    /// are validated.
    pub(crate) fn validation_baseline(&self) -> OwnNumbers {
        let metrics = self.inner.raft.metrics();
        let seen = metrics.borrow_watched();
        OwnNumbers {
            term: seen.current_term.max(seen.vote.leader_id().term),
            index: seen.last_log_index.unwrap_or(0),
            t_ms: self.inner.shared.time.lock().now_ms(),
        }
    }

    /// Returns the leader known to this node, which may be the node itself.
    pub fn leader(&self) -> Option<(u64, RaftNode)> {
        let metrics = self.inner.raft.metrics();
        let seen = metrics.borrow_watched();
        let id = seen.current_leader?;
        let node = seen.membership_config.membership().get_node(&id)?.clone();
        Some((id, node))
    }

    /// Returns whether a leader was heard within twice the maximum election timeout.
    pub fn hears_leader(&self) -> bool {
        let patience = Duration::from_millis(2 * self.inner.timers.election_max_ms);
        let heard = self.inner.transport.last_leader_contact();
        heard.is_some_and(|(_, at)| at.elapsed() < patience)
    }

    /// Returns whether this node has recently heard from a leader, or is a leader with a quorum.
    pub(crate) fn is_in_contact_with_majority(&self) -> bool {
        self.hears_leader() || self.quorum_ack_age().is_some() && self.quorum_lost_for().is_none()
    }

    /// Returns the current term and cluster time if this node is the leader, and the format is one
    /// that it serves.
    pub fn leader_time(&self) -> Option<(u64, u64)> {
        self.inner.leader_time().filter(|_| self.has_served_format())
    }

    /// Returns the time since a quorum last acknowledged this node, if it is the leader.
    pub fn quorum_ack_age(&self) -> Option<Duration> {
        self.inner.raft.as_leader().ok()?;
        self.inner.quorum_ack_age()
    }

    /// Returns the time since a quorum last acknowledged this leader, but only if that is so long
    /// ago that another leader may have been elected.
    pub fn quorum_lost_for(&self) -> Option<Duration> {
        let age = self.quorum_ack_age()?;
        (age > Duration::from_millis(2 * self.inner.timers.election_max_ms)).then_some(age)
    }

    /// Replicates one piece of a backup through the log. The last piece replaces the state on all
    /// nodes, and returns the number of restored locks, jobs or keys.
    ///
    /// # Errors
    /// [`ProposeError::Refused`] if the backup is damaged, or another restore has started.
    ///
    /// # Cancel safety
    /// See [`Engine::propose`](super::Engine::propose).
    pub(crate) async fn restore(&self, piece: Piece) -> Result<u64, ProposeError> {
        match self.write(encode(Kind::Restore, &piece)?).await? {
            Response::Restore(done) => done.map_err(ProposeError::Refused),
            Response::Command(_) | Response::Noted => Err(unexpected_response()),
        }
    }

    /// Waits until the state machine has applied all proposals that were answered before the call,
    /// and the time that has passed in an outage.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] if this node is not the leader; [`ProposeError::NoQuorum`] if no
    /// quorum confirms its leadership within `timeout`.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn wait_for_read_barrier(
        &self,
        timeout: Duration,
    ) -> Result<(), ProposeError> {
        let until = Instant::now() + timeout;
        self.confirm_leadership(timeout).await?;
        let corrected = tokio::time::timeout_at(until, self.wait_for_downtime_correction()).await;
        corrected
            .map_err(|_| ProposeError::NoQuorum("the new leader is still taking over".into()))?
            .map_err(|_| ProposeError::NotLeader)
    }

    /// Like [`Self::wait_for_read_barrier`], but does not wait for the time of an outage.
    pub(super) async fn confirm_leadership(&self, timeout: Duration) -> Result<(), ProposeError> {
        use openraft::errors::LinearizableReadError as E;
        let raft = &self.inner.raft;
        let ready = tokio::time::timeout(timeout, async {
            let reading = raft.get_read_linearizer(ReadPolicy::ReadIndex).await.map_err(
                |error| match error {
                    RaftError::APIError(E::ForwardToLeader(_)) => ProposeError::NotLeader,
                    RaftError::APIError(E::QuorumNotEnough(_)) => {
                        ProposeError::NoQuorum("too few members have answered".to_owned())
                    }
                    RaftError::Fatal(fatal) => {
                        ProposeError::Stopped(self.stop_reason(&fatal).message)
                    }
                },
            )?;
            reading
                .await_ready(raft)
                .await
                .map_err(|e| ProposeError::Stopped(self.stop_reason(&e).message))
        });
        // Box this large future, or it would enlarge the future of every request, although few
        // requests are reads.
        ready.boxed().await.map_or_else(
            |_| {
                let within = timeout.as_millis();
                Err(ProposeError::NoQuorum(format!("no acknowledgement within {within} ms")))
            },
            |done| done.map(drop),
        )?;
        if self.has_served_format() { Ok(()) } else { Err(ProposeError::NotLeader) }
    }

    /// Returns the index and cluster time of the last applied entry, and a backup of the state as
    /// it is now.
    pub(crate) fn backup(&self) -> (u64, u64, Encode) {
        let now_ms = self.leader_time().map_or(0, |(_, t)| t);
        let cluster = self.transport().cluster();
        let limit = self.memory().limit;
        let replica = self.inner.shared.machine.lock();
        let machine = &replica.machine;
        (
            self.log_progress().applied,
            machine.now_ms(),
            with_memory_trailer(
                with_cluster_trailer(with_limit_trailer(machine.backup(now_ms), limit), cluster),
                machine.memory(),
            ),
        )
    }

    /// Returns the last applied index and a hash of the state, which is equal on all nodes at the
    /// same index.
    ///
    /// This encodes the whole state once per index. The hash is 0 if the state is too large, is
    /// being loaded, or has an old format.
    pub fn state_hash(&self) -> (u64, u64) {
        let mut known = self.inner.state_hash.lock();
        let machine = self.inner.shared.machine.lock();
        let index = self.log_progress().applied;
        if known.index != index {
            if machine.is_loading
                || !self.has_served_format()
                || machine.estimated_snapshot_bytes() > HASH_ON_REQUEST_MAX_BYTES
            {
                return (index, 0);
            }
            let state = machine.frozen();
            drop(machine);
            *known = Hashed { index, hash: encode::hash(&state).unwrap_or_default() };
        }
        (index, known.hash)
    }

    /// Explains why the engine has stopped, preferring the error of the log or the state machine
    /// over openraft's `fatal` error.
    pub(crate) fn stop_reason(&self, fatal: &impl ToString) -> Explanation {
        let log = self.inner.log.failure().map(|failure| failure.explanation());
        let failed = log.or_else(|| self.inner.shared.failed.get().cloned());
        failed.unwrap_or_else(|| fatal.to_string().into())
    }

    /// Stops the engine; all answered commands are already on disk.
    pub async fn shutdown(&self) {
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not stop cleanly");
        }
    }
}

pub(super) fn unexpected_response() -> ProposeError {
    ProposeError::Refused("the log has another entry at this index".to_owned())
}

impl Inner {
    fn local_ms(&self) -> u64 {
        millis(self.started.elapsed())
    }

    /// Returns the time since a quorum last acknowledged this leader. A single voter is always its
    /// own quorum, but openraft only counts acknowledgements of others.
    fn quorum_ack_age(&self) -> Option<Duration> {
        let metrics = self.raft.metrics();
        let seen = metrics.borrow_watched();
        let me = std::slice::from_ref(self.raft.node_id());
        let alone = |voters: &BTreeSet<RaftId>| voters.iter().eq(me);
        if seen.membership_config.membership().get_joint_config().iter().all(alone) {
            return Some(Duration::ZERO);
        }
        seen.last_quorum_acked.map(|at| at.elapsed())
    }

    /// Returns the current term and cluster time, or an error if this node is not the leader.
    pub(super) fn require_leadership(&self) -> Result<(u64, u64), ProposeError> {
        self.leader_time().ok_or(ProposeError::NotAppended)
    }

    pub(super) fn leader_time(&self) -> Option<(u64, u64)> {
        self.read_clock().map(|(run, t_ms)| (run.term, t_ms))
    }

    /// Returns the current run of the clock if this node is the leader.
    pub(super) fn clock_run(&self) -> Option<ClockRun> {
        self.read_clock().map(|(run, _)| run)
    }

    fn read_clock(&self) -> Option<(ClockRun, u64)> {
        let leader = self.raft.as_leader().ok()?;
        let term = Some(leader.term()).filter(|term| !self.log.has_term_ended(*term))?;
        let local = self.local_ms();
        let acked = self.quorum_ack_age().map(|age| local.saturating_sub(millis(age)));
        let mut clock = self.clock.lock();
        let mut seen = self.shared.time.lock();
        let now = match clock.as_mut() {
            Some((of, clock)) if *of == term => {
                clock.read(local, acked);
                clock.advance_to_at_least(seen.now_ms())
            }
            _ => {
                let base = seen.now_ms();
                *clock = Some((term, LeaderClock::new(base, local, self.timers.election_max_ms)));
                base
            }
        };
        // Record the time, because this node may be elected again without hearing from another
        // leader in between.
        seen.record_announced_time(term, now);
        let stopped_ms = clock.as_ref().map_or(0, |(_, clock)| clock.stopped_ms());
        Some((ClockRun { term, stopped_ms }, now))
    }
}
