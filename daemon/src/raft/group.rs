//! The Raft group of a node, independent of its state machine.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dsync::api::{AdminReply, Probe, RaftStatus};
use dsync::peer::{Destination, RaftCall, RaftReply};
use dsync_core::doctor::NodeProblem;
use dsync_core::error::Fault;
use dsync_core::format::{Format, Upgrade};
use dsync_core::node::{ClusterId, Hello, RaftId, Role};
use dsync_core::raft::change::MemberList;
use dsync_core::raft::formation::PeerAnswer;
use dsync_core::raft::roster::Roster;
use dsync_core::vec_map::VecMap;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::backup::{Transfers, Upload};
use super::engine::{Core, Engine, ProposeError};
use super::identity::Identity;
use super::machine::Machine;
use super::membership::{Members, Wanted};
use super::metrics::EngineStats;
use super::monitor::Leadership;
use super::replica::{Kind, encode};
use super::service::RaftService;
use super::status;
use super::types::RaftNode;
use crate::cluster::greeting::Greeter;
use crate::store::redis::RedisLink;

/// Timeout for closing the log during a stop.
const CLOSED_WITHIN: Duration = Duration::from_secs(3);

/// Operations on a Raft group that do not depend on the replicated state.
#[async_trait]
pub trait Group: fmt::Debug + Send + Sync {
    /// True while this node leads.
    fn leads(&self) -> bool;
    /// The leader as known here; may be this node.
    fn leader(&self) -> Option<(RaftId, RaftNode)>;
    /// True if this node leads with a quorum, or hears a leader.
    fn has_leader(&self) -> bool;
    /// Whether this node has the log that it missed while it was down or cut off.
    fn has_caught_up(&self) -> bool {
        true
    }
    /// The state name of a node that does not serve requests.
    fn idle_state(&self) -> &'static str {
        "no-leader"
    }
    /// The connection to Redis, if the role uses that instead of a Raft group.
    fn redis(&self) -> Option<&RedisLink> {
        None
    }
    /// Watches the leadership.
    fn leadership(&self) -> watch::Receiver<Leadership>;
    /// The cluster of this node.
    fn cluster(&self) -> watch::Receiver<Option<ClusterId>>;
    /// Names of voters and learners.
    fn names(&self) -> Vec<String>;
    /// Voters, by raft id.
    fn voters(&self) -> VecMap<RaftId, RaftNode>;
    /// True once the log contains a membership.
    async fn initialized(&self) -> bool;
    /// Why this node is not a member yet; empty if it is.
    fn waiting_for(&self) -> String;
    /// Called after each round of greetings.
    async fn step(&self, me: &Hello, peers: &[PeerAnswer]);
    /// The status of Raft.
    ///
    /// # Errors
    /// `WrongRole`: the node has no Raft group.
    fn status(&self, me: &Hello) -> Result<RaftStatus, Fault>;
    /// Current problems.
    fn problems(&self) -> Vec<NodeProblem>;
    /// The state for metrics.
    fn figures(&self, initialized: bool) -> EngineStats;
    /// Proposes an empty entry and measures its stages.
    async fn probe(&self, within: Duration) -> Result<Probe, Fault>;
    /// Transfers leadership to that voter.
    async fn transfer(&self, node: &str, within: Duration) -> Result<String, Fault>;
    /// Replaces the voter with that name by the node that now uses the name.
    async fn replace(&self, node: &str, me: &Hello, peers: &[PeerAnswer]) -> Result<String, Fault>;
    /// Adds or removes members, and lists them.
    async fn change(
        &self,
        wanted: Wanted<'_>,
        me: &Hello,
        peers: &[PeerAnswer],
    ) -> Result<MemberList, Fault>;
    /// The members by name with their addresses, if one was ever added or removed.
    fn edited_members(&self) -> Option<VecMap<String, String>> {
        None
    }
    /// What operators have asked of the members.
    fn roster(&self) -> Arc<Roster> {
        Arc::default()
    }
    /// Cancelled when this node learns that it was removed.
    fn removal(&self) -> CancellationToken {
        CancellationToken::new()
    }
    /// Returns a piece of a backup.
    async fn read_backup(&self, id: u64, at: u64, within: Duration) -> Result<AdminReply, Fault>;
    /// Receives a piece of a backup.
    async fn write_backup(&self, piece: Upload, within: Duration) -> Result<String, Fault>;
    /// Passes the formats of other nodes to the store, after a round of greetings.
    async fn settle(&self, _heard: &Greeter) {}
    /// The progress of an upgrade, as known here.
    ///
    /// # Errors
    /// `Unavailable`: the store does not answer.
    async fn upgrade(&self, heard: &Greeter) -> Result<Upgrade, Fault>;
    /// A format above the active one that is in the log of this node, but not committed.
    async fn pending_format(&self) -> Option<Format> {
        None
    }
    /// Activates a format on all nodes.
    ///
    /// # Errors
    /// `Unavailable`: it may still be activated.
    async fn set_format(&self, format: Format, within: Duration) -> Result<(), Fault>;
    /// Handles a call of a peer.
    async fn call(
        &self,
        by: Option<&str>,
        to: Destination,
        call: RaftCall,
    ) -> Result<RaftReply, Fault>;
    /// Transfers leadership, if this node leads.
    async fn hand_over(&self, within: Duration);
    /// Stops the engine.
    async fn shutdown(&self);
}

/// The group that replicates a machine.
pub struct RaftGroup {
    engine: Core,
    identity: Arc<Mutex<Identity>>,
    members: Arc<Members>,
    service: RaftService,
    backups: Transfers,
    leadership: watch::Receiver<Leadership>,
    role: Role,
    /// An entry without effect.
    noop: Result<Vec<u8>, ProposeError>,
}

impl RaftGroup {
    /// `seed` is used for the id of a cluster that this node forms; `noop` is the command of a
    /// probe.
    pub fn new<M: Machine>(
        engine: &Engine<M>,
        identity: &Arc<Mutex<Identity>>,
        (leadership, role): (watch::Receiver<Leadership>, Role),
        seed: u64,
        noop: &M::Command,
    ) -> Self {
        let (engine, noop) = (Core::clone(engine), encode(Kind::Command, noop));
        engine.peer_reports().begin(identity.lock().seen());
        Self {
            identity: Arc::clone(identity),
            members: Arc::new(Members::new(engine.clone(), Arc::clone(identity), seed)),
            service: RaftService::new(engine.clone(), Arc::clone(identity)),
            engine,
            backups: Transfers::default(),
            leadership,
            role,
            noop,
        }
    }
}

impl fmt::Debug for RaftGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftGroup").field("engine", &self.engine).finish_non_exhaustive()
    }
}

#[async_trait]
impl Group for RaftGroup {
    fn leads(&self) -> bool {
        self.engine.leader_time().is_some()
    }

    fn leader(&self) -> Option<(RaftId, RaftNode)> {
        self.engine.leader()
    }

    fn has_leader(&self) -> bool {
        let known = self.leadership.borrow().clone();
        if known.mine {
            return self.engine.quorum_lost_for().is_none();
        }
        known.leader.is_some() && self.engine.hears_leader()
    }

    fn has_caught_up(&self) -> bool {
        let (_, applied) = self.engine.covered();
        self.leads() || applied >= self.engine.transport().owed()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    fn cluster(&self) -> watch::Receiver<Option<ClusterId>> {
        self.engine.transport().watch_cluster()
    }

    fn names(&self) -> Vec<String> {
        self.members.names().collect()
    }

    fn voters(&self) -> VecMap<RaftId, RaftNode> {
        self.members.voters()
    }

    async fn initialized(&self) -> bool {
        self.members.initialized().await
    }

    fn waiting_for(&self) -> String {
        self.members.waiting_for()
    }

    async fn step(&self, me: &Hello, peers: &[PeerAnswer]) {
        let formats = peers
            .iter()
            .filter_map(|peer| Some((peer.hello.as_ref().ok()?.node.to_string(), peer.format)));
        self.engine.stand_before_all(&formats.collect()).await;
        self.engine.compare_all_rosters(peers).await;
        self.members.step(me, peers).await;
    }

    fn status(&self, me: &Hello) -> Result<RaftStatus, Fault> {
        Ok(status::status(&self.engine, me, &self.members.waiting_for()))
    }

    fn problems(&self) -> Vec<NodeProblem> {
        let mut found = status::problems(&self.engine, &self.members.waiting_for());
        found.extend(self.members.problem());
        found
    }

    fn figures(&self, initialized: bool) -> EngineStats {
        let is_changing = self.members.pending().is_some();
        EngineStats { is_changing, ..self.engine.figures(initialized) }
    }

    async fn probe(&self, within: Duration) -> Result<Probe, Fault> {
        status::probe(&self.engine, self.noop.clone(), within).await
    }

    async fn transfer(&self, node: &str, within: Duration) -> Result<String, Fault> {
        self.members.transfer(node, within).await
    }

    async fn replace(&self, node: &str, me: &Hello, peers: &[PeerAnswer]) -> Result<String, Fault> {
        self.members.replace_named(node, me, peers).await
    }

    async fn change(
        &self,
        wanted: Wanted<'_>,
        me: &Hello,
        peers: &[PeerAnswer],
    ) -> Result<MemberList, Fault> {
        self.members.change(wanted, me, peers).await
    }

    fn edited_members(&self) -> Option<VecMap<String, String>> {
        self.engine.roster().is_edited().then(|| self.members.addresses())
    }

    fn roster(&self) -> Arc<Roster> {
        self.engine.roster()
    }

    fn removal(&self) -> CancellationToken {
        self.engine.removal().clone()
    }

    async fn read_backup(&self, id: u64, at: u64, within: Duration) -> Result<AdminReply, Fault> {
        self.backups.read(&self.engine, self.role, id, at, within).await
    }

    async fn write_backup(&self, piece: Upload, within: Duration) -> Result<String, Fault> {
        self.backups.write(&self.engine, self.role, piece, within).await
    }

    async fn upgrade(&self, heard: &Greeter) -> Result<Upgrade, Fault> {
        let members = self.members.addresses();
        let members = members.iter().map(|(node, at)| heard.announced(self.role, node, at));
        Ok(Upgrade {
            role: self.role,
            in_force: self.engine.format(),
            latest: Format::LATEST,
            // The cluster has not been formed yet.
            by_itself: self.engine.transport().cluster().is_none(),
            members: members.collect(),
        })
    }

    async fn pending_format(&self) -> Option<Format> {
        self.engine.pending_format().await
    }

    async fn set_format(&self, format: Format, within: Duration) -> Result<(), Fault> {
        let done = tokio::time::timeout(within, self.engine.set_format(format)).await;
        done.map_err(|_| Fault::unavailable("no quorum accepted the format in time"))?
            .map_err(|error| Fault::unavailable(error.to_string()))
    }

    async fn call(
        &self,
        by: Option<&str>,
        to: Destination,
        call: RaftCall,
    ) -> Result<RaftReply, Fault> {
        self.service.call(by, to, call).await
    }

    async fn hand_over(&self, within: Duration) {
        if self.leadership.borrow().mine {
            self.members.hand_over(within).await;
            // Once its server stops, it cannot learn what became of the entries that callers wait for.
            let (last, mut applied) = (self.engine.extents().0.index, self.engine.applied());
            let settled = applied.wait_for(|state| state.last.is_some_and(|id| id.index() >= last));
            drop(tokio::time::timeout(within / 2, settled).await);
        }
    }

    /// Returns when the log is closed: its last record shows the next start that it is complete.
    async fn shutdown(&self) {
        self.engine.learn();
        let seen = self.engine.peer_reports().of(&self.members.voters());
        self.engine.shutdown().await;
        if tokio::time::timeout(CLOSED_WITHIN, self.engine.log().closed()).await.is_err() {
            tracing::warn!("the log was not closed in time");
        }
        self.engine.report_final_position().await;
        if let Err(error) = self.identity.lock().remember(seen) {
            tracing::warn!(%error, "cannot save the log positions of the other nodes");
        }
    }
}
