//! The Raft group of a node, independent of its state machine.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dsync::api::{AdminReply, Probe, RaftStatus};
use dsync::peer::{Destination, RaftCall, RaftReply};
use dsync_core::Code;
use dsync_core::collections::vec_map::VecMap;
use dsync_core::compat::format::{Format, Upgrade};
use dsync_core::node::{ClusterId, Hello, RaftId, Role};
use dsync_core::problem::Problem;
use dsync_core::protocol::error::CausedFault;
use dsync_core::raft::change::MemberList;
use dsync_core::raft::formation::PeerAnswer;
use dsync_core::raft::roster::Roster;
use dsync_core::raft::slow_disks::WRITE_TIMEOUT;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::backup::{Transfers, Upload};
use super::engine::{Core, Engine, ProposeError};
use super::leadership::monitor::Leadership;
use super::membership::{Members, Wanted};
use super::peers::service::RaftService;
use super::reporting::metrics::EngineStats;
use super::reporting::status;
use super::state::machine::Machine;
use super::state::replica::{Kind, encode};
use super::storage::identity::Identity;
use super::types::RaftNode;
use crate::cluster::discovery::Discovery;

/// Timeout for closing the log during a stop.
const LOG_CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The Raft group that replicates one role's state machine.
pub struct RaftGroup {
    engine: Core,
    members: Arc<Members>,
    service: RaftService,
    backups: Transfers,
    leadership: watch::Receiver<Leadership>,
    role: Role,
    /// The encoded no-op command, which probes write to the log.
    noop: Result<Vec<u8>, ProposeError>,
}

impl RaftGroup {
    /// Creates the group. `seed` determines the cluster id if this node forms the cluster, and
    /// `noop` is the command that probes write to the log.
    pub fn new<M: Machine>(
        engine: &Engine<M>,
        identity: &Arc<Mutex<Identity>>,
        leadership: watch::Receiver<Leadership>,
        role: Role,
        seed: u64,
        noop: &M::Command,
    ) -> Self {
        let engine = Core::clone(engine);
        let noop = encode(Kind::Command, noop);
        engine.peer_reports().attach_identity(identity);
        Self {
            members: Arc::new(Members::new(
                engine.clone(),
                Arc::clone(identity),
                role,
                seed,
                noop.clone(),
            )),
            service: RaftService::new(engine.clone(), Arc::clone(identity)),
            engine,
            backups: Transfers::default(),
            leadership,
            role,
            noop,
        }
    }

    /// Returns the Raft engine of this group.
    pub fn engine(&self) -> &Core {
        &self.engine
    }

    /// Returns whether this node is the leader.
    pub fn is_leader(&self) -> bool {
        self.engine.leader_time().is_some()
    }

    /// Returns the leader known to this node, which may be the node itself.
    pub fn leader(&self) -> Option<(RaftId, RaftNode)> {
        self.engine.leader()
    }

    /// Returns whether this node is a leader with a quorum, or has recently heard from a leader.
    pub fn has_leader(&self) -> bool {
        let known = self.leadership.borrow().clone();
        // The monitor can learn of an election a whole poll interval after the status reports it.
        if known.mine || self.is_leader() {
            return self.engine.quorum_lost_for().is_none();
        }
        known.leader.is_some() && self.engine.hears_leader()
    }

    /// Returns whether this node has applied the entries that it missed while down or partitioned.
    pub fn has_caught_up(&self) -> bool {
        let (_, applied) = self.engine.snapshot_and_applied_index();
        self.engine.has_served_format()
            && (self.is_leader() || applied >= self.engine.transport().catch_up_index())
    }

    /// Returns a receiver that watches the id of this node's cluster.
    pub fn cluster(&self) -> watch::Receiver<Option<ClusterId>> {
        self.engine.transport().watch_cluster()
    }

    /// Returns the names of all voters and learners.
    pub fn member_names(&self) -> Vec<String> {
        self.members.names().collect()
    }

    /// Returns the voters, keyed by raft id.
    pub fn voters(&self) -> VecMap<RaftId, RaftNode> {
        self.members.voters()
    }

    /// Returns true once the log contains a membership.
    pub async fn is_initialized(&self) -> bool {
        self.members.is_initialized().await
    }

    /// Returns why this node is not a member yet or still has an old format; empty otherwise.
    pub fn waiting_reason(&self) -> String {
        self.engine.old_format_reason().unwrap_or_else(|| self.members.current_waiting_reason())
    }

    /// Exchanges log positions and rosters with the peers, then advances cluster formation and
    /// membership changes. Called after each discovery round.
    pub async fn process_discovery_round(&self, me: &Hello, peers: &[PeerAnswer]) {
        let answered =
            peers.iter().filter_map(|peer| Some(peer.hello.as_ref().ok()?.node.as_str()));
        self.engine.report_position_to_all(&answered.collect::<Vec<_>>()).await;
        self.engine.compare_all_rosters(peers).await;
        self.members.advance_membership(me, peers).await;
    }

    /// Waits until this node's disk becomes nearly full, or has enough space again.
    pub async fn wait_for_disk_space_change(&self) {
        self.engine.peer_reports().space_changed.notified().await;
    }

    /// Creates a cluster of this node and `others`, at an operator's request.
    ///
    /// # Errors
    /// `Conflict` if a peer's format is too old, or the cluster id cannot be stored.
    pub async fn create_cluster(
        &self,
        me: &Hello,
        others: &[PeerAnswer],
    ) -> Result<ClusterId, CausedFault> {
        self.members
            .initialize(me, others)
            .await
            .map_err(|why| CausedFault::new(Code::Conflict, why))
    }

    /// Returns the active format.
    pub fn format(&self) -> Format {
        self.engine.format()
    }

    /// Returns this node's Raft status report.
    pub fn status(&self, me: &Hello) -> RaftStatus {
        status::status(&self.engine, me, &self.waiting_reason())
    }

    /// Returns the current problems of the engine and the membership.
    pub fn problems(&self) -> Vec<Problem> {
        let mut found = status::problems(&self.engine, &self.waiting_reason());
        found.extend(
            self.members.problem().into_iter().chain(self.members.duplicate_name_problems()),
        );
        found
    }

    /// Returns the engine statistics that are exported as metrics.
    pub fn engine_stats(&self, initialized: bool) -> EngineStats {
        let is_changing = self.members.pending_change().is_some();
        EngineStats { is_changing, ..self.engine.engine_stats(initialized) }
    }

    /// Proposes an empty entry and measures its stages.
    ///
    /// # Errors
    /// The entry was not committed in time.
    pub async fn probe(&self, within: Duration) -> Result<Probe, CausedFault> {
        status::probe(&self.engine, self.noop.clone(), within).await
    }

    /// Transfers leadership to the voter named `node`.
    ///
    /// # Errors
    /// Fails if `node` is not a voter, or does not take over in time.
    pub async fn transfer_leadership(
        &self,
        node: &str,
        within: Duration,
    ) -> Result<String, CausedFault> {
        self.members.transfer_leadership(node, within).await
    }

    /// Replaces the voter named `node` with the new instance that now uses that name.
    ///
    /// # Errors
    /// The replacement is refused, or was not committed.
    pub async fn replace_voter(
        &self,
        node: &str,
        me: &Hello,
        peers: &[PeerAnswer],
    ) -> Result<String, CausedFault> {
        self.members.replace_voter_by_name(node, me, peers).await
    }

    /// Adds or removes members, and lists them.
    ///
    /// # Errors
    /// The change is refused, or was not committed.
    pub async fn change_members(
        &self,
        wanted: Wanted<'_>,
        me: &Hello,
        peers: &[Hello],
    ) -> Result<MemberList, CausedFault> {
        self.members.handle_member_request(wanted, me, peers).await
    }

    /// Returns each member's address as recorded in the log, keyed by name.
    pub fn addresses(&self) -> VecMap<String, String> {
        self.members.addresses()
    }

    /// Returns the roster, which records the membership changes that operators have requested.
    pub fn roster(&self) -> Arc<Roster> {
        self.engine.roster()
    }

    /// Returns a token that is cancelled when this node learns that it was removed.
    pub fn removal(&self) -> CancellationToken {
        self.engine.removal().clone()
    }

    /// Returns a piece of a backup.
    ///
    /// # Errors
    /// The backup cannot be made, or is no longer kept.
    pub async fn read_backup(
        &self,
        id: u64,
        at: u64,
        within: Duration,
    ) -> Result<AdminReply, CausedFault> {
        self.backups.read_backup_piece(&self.engine, self.role, id, at, within).await
    }

    /// Checks that there is room to restore a backup.
    ///
    /// # Errors
    /// The disks or the memory are too full.
    pub fn check_restore(&self, backup: &dsync::api::RestoreCheck) -> Result<(), CausedFault> {
        super::backup::check_restore(&self.engine, backup)
    }

    /// Receives a piece of a backup. After the last one, returns the number of restored items.
    ///
    /// # Errors
    /// The piece or the whole backup is refused, or was not committed.
    pub async fn write_backup(
        &self,
        piece: Upload,
        within: Duration,
    ) -> Result<Option<u64>, CausedFault> {
        self.backups.receive_backup_piece(&self.engine, self.role, piece, within).await
    }

    /// Returns this node's view of the progress of an upgrade.
    pub fn upgrade_status(&self, heard: &Discovery) -> Upgrade {
        let members = self.members.addresses();
        let members = members.iter().map(|(node, at)| heard.announced_version(self.role, node, at));
        Upgrade {
            role: self.role,
            in_force: self.engine.format(),
            latest: Format::LATEST,
            by_itself: !self.engine.has_served_format(),
            members: members.collect(),
        }
    }

    /// Returns the format of an upgrade that is in this node's log but has not been applied yet.
    pub async fn pending_format(&self) -> Option<Format> {
        self.engine.pending_format().await
    }

    /// Activates a format on all nodes.
    ///
    /// # Errors
    /// `Unavailable`: it may still be activated.
    pub async fn set_format(&self, format: Format, within: Duration) -> Result<(), CausedFault> {
        let done = tokio::time::timeout(within, self.engine.set_format(format)).await;
        done.map_err(|_| CausedFault::unavailable("no quorum accepted the format in time"))?
            .map_err(|error| CausedFault::unavailable(error.to_string()))
    }

    /// Handles a Raft call from a peer.
    ///
    /// # Errors
    /// The call is not meant for this node, or the engine has stopped.
    pub async fn handle_peer_call(
        &self,
        by: Option<&str>,
        to: Destination,
        call: RaftCall,
    ) -> Result<RaftReply, CausedFault> {
        self.service.handle_call(by, to, call).await
    }

    /// Transfers leadership, if this node leads.
    pub async fn hand_over(&self, within: Duration) {
        self.engine.transport().elections().stop_campaigning();
        if self.is_leader() || self.leadership.borrow().mine {
            // The successor may need the vote of this node, which takes two syncs.
            let allowance = self.engine.extra_commit_timeout().min(WRITE_TIMEOUT);
            self.members.hand_over(within + allowance).await;
            // Wait for the remaining entries to be applied. Once the server stops, this node can no
            // longer learn the outcome of proposals that callers are waiting for.
            let last = self.engine.log_positions().0.index;
            let mut applied = self.engine.watch_applied();
            let settled = applied.wait_for(|state| state.last.is_some_and(|id| id.index() >= last));
            drop(tokio::time::timeout(within / 2, settled).await);
        }
    }

    /// Stops the engine.
    ///
    /// Waits for the log to be closed, because its final record tells the next startup that the log
    /// is complete.
    pub async fn shutdown(&self) {
        self.engine.record_follower_positions();
        self.engine.shutdown().await;
        if tokio::time::timeout(LOG_CLOSE_TIMEOUT, self.engine.log().closed()).await.is_err() {
            tracing::warn!("the log was not closed in time");
        }
        self.engine.report_final_position().await;
        self.engine.save_peer_log_positions().await;
    }
}

impl fmt::Debug for RaftGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftGroup").field("engine", &self.engine).finish_non_exhaustive()
    }
}
