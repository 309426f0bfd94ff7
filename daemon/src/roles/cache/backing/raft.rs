//! The backing store in the nodes' own Raft log: an acknowledged write is on the disks of a
//! majority.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync::api::NodeAnswer;
use dsync::peer::CacheCall;
use dsync_core::cache::command::{
    Command, CommandResult, HeartbeatRequest, Query, QueryResult, StoreReply, StoreRequest,
};
use dsync_core::cache::edit::EditKind;
use dsync_core::cache::snapshot::RAFT_RUN;
use dsync_core::cache::stream::{BatchResult, WriteBatch};
use dsync_core::cache::view::{HeartbeatReply, ORDERED_RUN};
use dsync_core::node::Role;
use dsync_core::protocol::error::CausedFault;
use dsync_ops::human::millis;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::heartbeats::Heartbeats;
use super::leases::Leases;
use super::stable::StableIndex;
use super::state::{BackingState, KeyLimit, noop};
use crate::raft::{Core, Engine};
use crate::roles::cache::Peers;
use crate::roles::leader::{LeaderCall, LeaderClient, no_leader_fault, read_fault};
use crate::roles::proposer::Proposer;
use crate::task::spawn;
use crate::telemetry::Metrics;

/// The backing store that the nodes replicate. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RaftBacking {
    pub(super) to_leader: LeaderClient<BackingState>,
    pub(super) proposer: Proposer<BackingState>,
    pub(super) peers: Peers,
    beats: Arc<Mutex<Heartbeats>>,
    limit: KeyLimit,
    /// The last term in which this node was the leader and had applied all earlier entries.
    caught_up_term: Arc<AtomicU64>,
    /// The version of the last change that this node has applied.
    applied_version: Arc<AtomicU64>,
    pub(super) leases: Arc<Mutex<Leases>>,
    pub(crate) stable: Arc<StableIndex>,
    keeps_directory: bool,
}

impl RaftBacking {
    /// Starts the store on a running engine. `budget` applies while this node is the leader, capped
    /// by the available memory.
    pub fn start(
        to_leader: LeaderClient<BackingState>,
        peers: Peers,
        budget: u64,
        metrics: Arc<Metrics>,
    ) -> Self {
        let engine = to_leader.engine().clone();
        let limit = KeyLimit { budget, engine: Core::clone(&engine) };
        let (applied_version, stable) =
            engine.peek(|state| (Arc::clone(&state.version), Arc::clone(&state.stable)));
        let proposer = Proposer::start(engine, to_leader.leadership(), limit.clone(), metrics);
        let backing = Self {
            to_leader,
            proposer,
            peers,
            beats: Arc::default(),
            limit,
            caught_up_term: Arc::default(),
            applied_version,
            leases: Arc::default(),
            stable,
            keeps_directory: false,
        };
        spawn(backing.clone().track_stable_index());
        backing
    }

    /// Sets [`CacheConfig::keeps_directory`](dsync_core::config::CacheConfig::keeps_directory).
    #[must_use]
    pub fn with_keeps_directory(self, keeps_directory: bool) -> Self {
        Self { keeps_directory, ..self }
    }

    /// Returns the client that routes calls to the leader.
    pub(crate) fn leader_client(&self) -> &LeaderClient<BackingState> {
        &self.to_leader
    }

    /// Returns the version of the last change that this node has applied.
    pub(crate) fn applied_version(&self) -> u64 {
        self.applied_version.load(Ordering::Relaxed)
    }

    /// Returns the node's clock in milliseconds. It keeps running while the process is paused.
    pub(crate) fn now_ms(&self) -> u64 {
        millis(self.peers.net().boot_time())
    }

    /// Sends a request once to the node at `address`. With `may_relay`, that node may be a follower
    /// that reaches the leader when this node does not.
    pub(crate) async fn send_to(
        &self,
        address: &str,
        request: StoreRequest,
        may_relay: bool,
        until: Instant,
    ) -> Result<StoreReply, CausedFault> {
        let is_relayed = may_relay && self.is_relay_address(address);
        let call = if is_relayed { CacheCall::PassOn(request) } else { CacheCall::Memory(request) };
        let reply = self.peers.call(address, 0, call, until).await?.into_store_reply();
        reply.ok_or_else(|| CausedFault::unknown(format!("{address} sent an unexpected reply")))
    }

    /// Returns the Raft engine.
    pub fn engine(&self) -> &Engine<BackingState> {
        self.to_leader.engine()
    }

    /// Sends a request to the leader, on behalf of `BackingStore::ask`.
    ///
    /// # Errors
    /// See [`BackingStore::ask`](super::BackingStore::ask).
    ///
    /// # Cancel safety
    /// If the future is dropped, a `Do` may or may not take effect.
    pub async fn ask(&self, ask: &StoreRequest, until: Instant) -> Result<StoreReply, CausedFault> {
        let call = StoreCall { backing: self, ask, is_forwarded: false };
        self.to_leader.call(&call, until).await.result
    }

    /// Sends a request to the leader for another node that cannot reach it.
    ///
    /// # Errors
    /// Same as [`ask`](Self::ask).
    ///
    /// # Cancel safety
    /// Like [`ask`](Self::ask).
    pub async fn relay_to_leader(
        &self,
        ask: &StoreRequest,
        until: Instant,
    ) -> Result<StoreReply, CausedFault> {
        let call = StoreCall { backing: self, ask, is_forwarded: true };
        self.to_leader.call(&call, until).await.result
    }

    /// Returns whether this address belongs to a node that forwards requests, and not to the
    /// leader.
    pub(super) fn is_relay_address(&self, address: &str) -> bool {
        let leader = self.engine().leader();
        let around = leader.and_then(|(id, _)| self.engine().transport().relay_route_address(id));
        around.as_deref() == Some(address)
    }

    /// Answers a request that another node sent to the leader:
    /// [`BackingStore::serve`](super::BackingStore::serve).
    ///
    /// # Errors
    /// See [`BackingStore::ask`](super::BackingStore::ask).
    ///
    /// # Cancel safety
    /// If the future is dropped, a `Do` may or may not take effect.
    pub async fn serve(
        &self,
        ask: StoreRequest,
        until: Instant,
    ) -> Result<StoreReply, CausedFault> {
        if self.engine().leader_time().is_none() {
            return Err(no_leader_fault(Role::Cache));
        }
        self.serve_locally(&ask, until).await
    }

    /// Synchronises the store's clock with the leader's wall clock, if `requests` or any stored key
    /// use an absolute expiry time.
    pub(super) async fn sync_clock(
        &self,
        requests: &[StoreRequest],
        until: Instant,
    ) -> Result<(), CausedFault> {
        let engine = self.engine();
        let leader_time = || engine.leader_time().ok_or_else(|| no_leader_fault(Role::Cache));
        let (term, _) = leader_time()?;
        if self.caught_up_term.load(Ordering::Relaxed) != term {
            let within = until.saturating_duration_since(Instant::now());
            engine.read(within, |_| ()).await.map_err(read_fault)?;
            self.caught_up_term.store(term, Ordering::Relaxed);
        }
        let sets_absolute_expiry = requests.iter().any(
            |request| matches!(request, StoreRequest::Do(command) if command.uses_wall_clock()),
        );
        let (_, now) = leader_time()?;
        let wall_ms = self.to_leader.forwarder().wall_ms();
        let correction =
            engine.peek(|state| state.machine.clock_correction(now, wall_ms, sets_absolute_expiry));
        let Some(command) = correction else { return Ok(()) };
        let done = self.execute_command(command, until).await;
        done.map(drop).map_err(|fault| CausedFault::unavailable(fault.message))
    }

    async fn serve_locally(
        &self,
        ask: &StoreRequest,
        until: Instant,
    ) -> Result<StoreReply, CausedFault> {
        let received_ms = self.now_ms();
        // Do not synchronise the clock for heartbeats, because a lease renewal must not wait for a
        // log write.
        if !matches!(ask, StoreRequest::Live(_) | StoreRequest::Report(_)) {
            self.sync_clock(std::slice::from_ref(ask), until).await?;
        }
        match ask {
            StoreRequest::Do(Command::Batch(batch)) => {
                self.execute_batch(WriteBatch { received_ms, ..batch.clone() }, until).await
            }
            StoreRequest::Do(command) => {
                let reply = self.execute_command(command.clone(), until).await?;
                let index = self
                    .engine()
                    .peek(|it| it.changes().dependency_of_command(&it.machine, command));
                let stable = self.wait_until_stable(index, until).await;
                stable.map(|()| reply).map_err(|fault| CausedFault::unknown(fault.message))
            }
            StoreRequest::Report(report) => {
                self.answer_report(report, until).await.map(StoreReply::Reported)
            }
            StoreRequest::Look(query) => {
                self.answer_query(query, until).await.map(StoreReply::Found)
            }
            StoreRequest::Live(heartbeat) => {
                self.handle_heartbeat(heartbeat, until).await.map(StoreReply::Seen)
            }
        }
    }

    async fn execute_batch(
        &self,
        mut batch: WriteBatch,
        until: Instant,
    ) -> Result<StoreReply, CausedFault> {
        if self.engine().check_room().is_err() {
            batch.refuse_new_data();
        }
        let reply = self.execute_command(Command::Batch(batch), until).await?;
        let StoreReply::Done(CommandResult::Batch(result)) = reply else { return Ok(reply) };
        if let BatchResult::Done { index, .. } = &result {
            // Holding the reply usually saves the requesting node a separate call for the stable
            // index.
            self.hold_reply_until_stable(*index).await;
        }
        Ok(StoreReply::Executed(result, self.stable.known()))
    }

    /// Returns the result with which to refuse new data if the disks or the memory are full.
    pub(super) fn refusal_if_full(&self) -> Option<CommandResult> {
        self.engine().check_room().err()?;
        // Report a full disk or full memory as a full cache, because to the caller they all mean
        // that no further value fits.
        let used = self.engine().peek(|state| state.machine.used_bytes());
        Some(CommandResult::Full { used, limit: used })
    }

    async fn execute_command(
        &self,
        command: Command,
        until: Instant,
    ) -> Result<StoreReply, CausedFault> {
        if adds_data(&command)
            && let Some(full) = self.refusal_if_full()
        {
            return Ok(StoreReply::Done(full));
        }
        let proposed = self.proposer.submit(command);
        match tokio::time::timeout_at(until, proposed).await {
            Ok(done) => Ok(StoreReply::Done(done?)),
            Err(_) => Err(CausedFault::unknown("the quorum did not answer in time")),
        }
    }

    /// Reads a key. If a value has expired by this leader's clock but not yet by the log, an entry
    /// removes it before the read is answered. Otherwise it would reappear with the next leader,
    /// whose clock starts at the end of the log.
    async fn answer_query(
        &self,
        query: &Query,
        until: Instant,
    ) -> Result<QueryResult, CausedFault> {
        let mut query = query.clone();
        loop {
            let (found, index) = self.query_state(&query, until).await?;
            match found {
                Ok((found, false)) => {
                    return self.wait_until_stable(index, until).await.map(|()| found);
                }
                Ok((_, true)) => {}
                Err(rest) => {
                    query = rest;
                    continue;
                }
            }
            let entry = noop(self.limit.bytes());
            match tokio::time::timeout_at(until, self.engine().propose(&entry)).await {
                Ok(dropped) => drop(dropped.map_err(read_fault)?),
                Err(_) => {
                    return Err(CausedFault::unavailable("the quorum did not answer in time"));
                }
            }
        }
    }

    /// Returns the result of [`run_query`], and the index that it depends on.
    async fn query_state(
        &self,
        query: &Query,
        until: Instant,
    ) -> Result<(Result<(QueryResult, bool), Query>, u64), CausedFault> {
        let within = until.saturating_duration_since(Instant::now());
        let now = self.engine().leader_time().map_or(0, |(_, t)| t);
        let look = |state: &BackingState| {
            (
                run_query(state, now, query),
                state.changes().dependency_of_query(&state.machine, query),
            )
        };
        self.engine().read(within, look).await.map_err(read_fault)
    }

    async fn handle_heartbeat(
        &self,
        heartbeat: &HeartbeatRequest,
        until: Instant,
    ) -> Result<HeartbeatReply, CausedFault> {
        let term = || self.engine().leader_time().map(|(term, _)| term);
        let noted_in = term();
        let before = self.beats.lock().record(heartbeat, Instant::now());
        let within = until.saturating_duration_since(Instant::now());
        let look = |BackingState { machine, .. }: &BackingState| {
            let stamps = self
                .beats
                .lock()
                .stamps
                .stamps_of_nodes_in_view(machine.view(), noted_in.unwrap_or(0));
            let news = Some(machine.heartbeat_status(stamps));
            let run = if self.keeps_directory { RAFT_RUN } else { ORDERED_RUN };
            (machine.view().clone(), machine.serving_epoch(), run, news)
        };
        let (view, serving, run, news) =
            self.engine().read(within, look).await.map_err(read_fault)?;
        // If the term changed, another leader may have renewed leases in the meantime, so this
        // node's record of heartbeats may be incomplete.
        if noted_in.is_none() || term() != noted_in {
            return Err(no_leader_fault(Role::Cache));
        }
        let mut beats = self.beats.lock().all(&view, Instant::now());
        if let Some(before) = before {
            beats.retain(|beat| beat.member.node != before.member.node);
            beats.push(before);
            beats.sort();
        }
        Ok(HeartbeatReply { view, serving, run: run.to_owned(), beats, news })
    }
}

/// Returns whether the command sets a value. Other commands are not refused when the store is full.
pub(super) fn adds_data(command: &Command) -> bool {
    let Some(op) = command.op() else {
        return matches!(command, Command::Claim { .. });
    };
    !matches!(op.action.edit().kind, EditKind::Delete | EditKind::Remove { .. } | EditKind::Touch)
}

/// Runs `query` at time `now`. The returned flag is true if a value has expired by `now`, but not
/// yet by the time of the last log entry. `Err` holds the query to continue with.
pub(super) fn run_query(
    state: &BackingState,
    now: u64,
    query: &Query,
) -> Result<(QueryResult, bool), Query> {
    let found = state.machine.execute_query_bounded(now, query)?;
    let missing = missing_keys(&found);
    let over =
        missing.contains(&true) && missing_keys(&state.machine.execute_query(0, query)) != missing;
    Ok((found, over))
}

/// Returns for each key in a result whether it is missing.
fn missing_keys(found: &QueryResult) -> Vec<bool> {
    if let QueryResult::Items(Some(items)) = found {
        return items.iter().map(|held| held.value.is_none()).collect();
    }
    let QueryResult::Item { item, .. } = found else { return Vec::new() };
    vec![item.value.is_none()]
}

/// A store request that is being routed to the leader.
struct StoreCall<'a> {
    backing: &'a RaftBacking,
    ask: &'a StoreRequest,
    /// Whether this node is relaying the request for another node.
    is_forwarded: bool,
}

impl LeaderCall for StoreCall<'_> {
    type Reply = StoreReply;

    fn is_long_poll(&self) -> bool {
        false
    }

    fn was_forwarded(&self) -> bool {
        self.is_forwarded
    }

    /// Disables automatic resending of writes whose outcome is unknown, because their callers must
    /// know that an earlier copy may still arrive.
    fn known_for(&self) -> Duration {
        if matches!(self.ask, StoreRequest::Do(_)) { Duration::ZERO } else { Duration::MAX }
    }

    async fn serve_locally(&self, until: Instant) -> Result<StoreReply, CausedFault> {
        self.backing.serve_locally(self.ask, until).await
    }

    async fn forward_to(
        &self,
        address: &str,
        until: Instant,
    ) -> Result<NodeAnswer<StoreReply>, CausedFault> {
        let reply =
            self.backing.send_to(address, self.ask.clone(), !self.is_forwarded, until).await?;
        Ok(self.backing.to_leader.forwarder().wrap_local_result(Ok(reply)))
    }
}
