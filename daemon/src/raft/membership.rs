//! Cluster formation and membership changes: executes the decisions of
//! [`dsync_core::raft::formation`].

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::Code;
use dsync_core::collections::vec_map::VecMap;
use dsync_core::logs::NodeEvent;
use dsync_core::node::{ClusterId, Hello, RaftId, Role};
use dsync_core::protocol::error::CausedFault;
use dsync_core::raft::formation::{self, Decision, PeerAnswer};
use dsync_core::raft::slow_disks::WRITE_TIMEOUT;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::engine::{Core, ProposeError};
use super::storage::identity::Identity;
use super::types::RaftNode;

mod changes;
pub(super) mod removal;
mod replace;

pub use self::changes::Wanted;
use self::replace::PendingVoter;

/// How long a node without peers waits before forming a cluster, in case it belongs to an existing
/// one. A leader calls a missing member twice a second.
const STARTUP_LISTEN_TIME: Duration = Duration::from_secs(1);
/// A node does not form a cluster for this long after an existing cluster has called a member with
/// its name.
const EXISTING_CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);
/// A voter that answered this recently is alive, and cannot be replaced.
const ALIVE: Duration = Duration::from_secs(3);
/// A voter that lacks more entries than this cannot become the leader soon.
const BEHIND_MAX: u64 = 1_000;

/// Forms the cluster, replaces members that lost their data, and adds and removes members.
#[derive(Debug)]
pub struct Members {
    engine: Core,
    identity: Arc<Mutex<Identity>>,
    role: Role,
    seed: u64,
    /// The encoded no-op command.
    noop: Result<Vec<u8>, ProposeError>,
    waiting_reason: Mutex<String>,
    /// Locked during a membership change: there is only one at a time.
    changing: Arc<tokio::sync::Mutex<()>>,
    /// Held while an operator's request is validated and written, so that the next request is
    /// validated against the result.
    request_lock: tokio::sync::Mutex<()>,
    /// Held by the background task that carries out the operators' requests.
    driver_lock: Arc<tokio::sync::Mutex<()>>,
    pending_voter: PendingVoter,
}

impl Members {
    /// Creates the membership manager. `seed` determines the cluster id if this node forms the
    /// cluster.
    pub fn new(
        engine: Core,
        identity: Arc<Mutex<Identity>>,
        role: Role,
        seed: u64,
        noop: Result<Vec<u8>, ProposeError>,
    ) -> Self {
        let waiting_reason = Mutex::new(String::new());
        let changing = Arc::default();
        let (request_lock, driver_lock, pending_voter) = <_>::default();
        Self {
            engine,
            identity,
            role,
            seed,
            noop,
            waiting_reason,
            changing,
            request_lock,
            driver_lock,
            pending_voter,
        }
    }

    /// Returns true once the log contains a membership.
    pub async fn is_initialized(&self) -> bool {
        // Check the log first, because discovery needs this result, and openraft does not answer
        // while it waits for the disk.
        let log = self.engine.log().status();
        log.last.is_some()
            || log.vote.is_some_and(|vote| vote.leader_id().term > 0)
            || self.engine.log().has_term_ended(0)
            || self.engine.raft().is_initialized().await.unwrap_or(false)
    }

    /// Returns why this node is not a member yet, or an empty string if it is.
    pub fn current_waiting_reason(&self) -> String {
        // The node may have received a membership since the last discovery round.
        if self.voters().is_empty() { self.waiting_reason.lock().clone() } else { String::new() }
    }

    /// Records what this node is waiting for, and logs it if it has changed.
    fn set_waiting_reason(&self, text: String) {
        let mut waiting_reason = self.waiting_reason.lock();
        if *waiting_reason != text {
            if !text.is_empty() {
                tracing::info!("{text}");
            }
            *waiting_reason = text;
        }
    }

    /// Advances cluster formation or, once the cluster is formed, membership changes. Called after
    /// each discovery round.
    pub async fn advance_membership(self: &Arc<Self>, me: &Hello, peers: &[PeerAnswer]) {
        if self.is_initialized().await {
            self.set_waiting_reason(String::new());
            self.start_next_membership_fix(me, peers);
            self.drive_pending_change();
            return;
        }
        match formation::decide(me, peers) {
            Decision::Wait(why) => self.set_waiting_reason(why),
            Decision::LeaveTo(first) => {
                self.set_waiting_reason(format!("{first} forms the cluster"));
            }
            Decision::Join(member) => {
                let text = join_text(me, peers, &member, self.identity.lock().dir());
                self.set_waiting_reason(text);
            }
            Decision::Initialize
                if self.engine.transport().was_other_instance_called(EXISTING_CLUSTER_TIMEOUT) =>
            {
                self.set_waiting_reason(format!(
                    "an existing cluster has a member called {}: not forming a second cluster",
                    me.node
                ));
            }
            Decision::Initialize
                if peers.is_empty() && self.engine.uptime() < STARTUP_LISTEN_TIME =>
            {
                self.set_waiting_reason(
                    "this node has no JOIN and no peers: waiting in case an existing cluster contacts it"
                        .to_owned(),
                );
            }
            Decision::Initialize => {
                if let Err(why) = self.initialize(me, peers).await {
                    self.set_waiting_reason(why);
                }
            }
        }
    }

    /// Creates a cluster of this node and `peers`, unless it has been created in the meantime.
    ///
    /// # Errors
    /// Fails if a peer's format is too old, or the cluster id cannot be stored.
    pub(crate) async fn initialize(
        &self,
        me: &Hello,
        peers: &[PeerAnswer],
    ) -> Result<ClusterId, String> {
        let hellos = peers.iter().filter_map(|p| p.hello.as_ref().ok()).chain([me]);
        let members: BTreeMap<RaftId, RaftNode> = hellos
            .map(|h| (h.raft_id, RaftNode { node: h.node.to_string(), address: h.address.clone() }))
            .collect();
        let format = formation::common_format(peers);
        // There may have been a crash after the id was stored and before the cluster was formed:
        // keep the id.
        let kept = self.identity.lock().cluster();
        let cluster = kept.unwrap_or_else(|| ClusterId::formed_at(format, self.seed));
        if cluster.format() > format {
            return Err(format!(
                "the cluster is being formed at format {}, but a peer supports only format \
                 {format}: upgrade that peer, or move this node's DATA_DIR away",
                cluster.format()
            ));
        }
        let stored = self.identity.lock().save_cluster_id(cluster);
        stored.map_err(|error| format!("cannot write the cluster's id to DATA_DIR: {error}"))?;
        self.engine.transport().set_cluster(cluster);
        log_cluster_formation(me, cluster, &members, self.identity.lock().dir());
        self.set_waiting_reason(String::new());
        // NotAllowed means that the cluster is already formed, which is fine.
        if let Err(error) = self.engine.raft().initialize(members).await {
            tracing::info!(%error, "another node has formed the cluster meanwhile");
        }
        Ok(cluster)
    }

    fn is_alive(&self, id: RaftId) -> bool {
        let contact = self.engine.transport().contact(id);
        contact.and_then(|c| c.last_success).is_some_and(|at| at.elapsed() < ALIVE)
    }

    /// Returns the names of the voters and learners.
    pub fn names(&self) -> impl Iterator<Item = String> {
        let membership = self.engine.metrics().membership_config;
        let names: Vec<_> = membership.membership().nodes().map(|(_, n)| n.node.clone()).collect();
        names.into_iter()
    }

    /// Returns the voters and learners by name, with their addresses in the log.
    pub fn addresses(&self) -> VecMap<String, String> {
        let membership = self.engine.metrics().membership_config;
        let members = membership.membership().nodes();
        members.map(|(_, member)| (member.node.clone(), member.address.clone())).collect()
    }

    /// Returns the members in the log, by raft id.
    pub fn members(&self) -> formation::Members {
        let membership = self.engine.metrics().membership_config;
        let membership = membership.membership();
        let name = |id: RaftId| Some((id, membership.get_node(&id)?.node.clone()));
        formation::Members {
            voters: membership.voter_ids().filter_map(name).collect(),
            learners: membership.non_write_voter_ids().filter_map(name).collect(),
        }
    }

    /// Returns the voters by raft id.
    pub fn voters(&self) -> VecMap<RaftId, RaftNode> {
        let membership = self.engine.metrics().membership_config;
        let membership = membership.membership();
        membership
            .voter_ids()
            .filter_map(|id| membership.get_node(&id).map(|node| (id, node.clone())))
            .collect()
    }

    /// Returns the raft id of the voter named `node`.
    fn voter_id_by_name(&self, node: &str) -> Result<RaftId, CausedFault> {
        let voters = self.voters();
        voters.iter().find(|(_, n)| n.node == node).map(|(id, _)| *id).ok_or_else(|| {
            // Sorted by name, because the order of raft ids is meaningless to users.
            let names: BTreeSet<&str> = voters.values().map(|n| n.node.as_str()).collect();
            let names = names.into_iter().collect::<Vec<_>>().join(", ");
            CausedFault::new(
                Code::NotFound,
                format!("{node:?} is not a voter; the voters are {names}"),
            )
        })
    }

    /// Transfers leadership to the voter named `node`.
    ///
    /// # Errors
    /// `NotFound`: no such voter; `Unavailable`: it did not become the leader in time.
    pub async fn transfer_leadership(
        &self,
        node: &str,
        within: Duration,
    ) -> Result<String, CausedFault> {
        let to = self.voter_id_by_name(node)?;
        if self.engine.leader_time().is_some() && to == self.engine.transport().raft_id() {
            return Ok(format!("{node} leads"));
        }
        self.check_transfer_target(to, node)?;
        let until = Instant::now() + within;
        // Wait for the target before pausing proposals, so that a target with a hung disk is
        // rejected without delaying any writes.
        let last = self.engine.metrics().last_log_index.unwrap_or(0);
        let caught_up = async {
            while self.matched_index(to).is_some_and(|matched| matched < last) {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(within.min(WRITE_TIMEOUT) * 9 / 10, caught_up)
            .await
            .map_err(|_| sync_timeout_error(node))?;
        self.transfer_leadership_and_wait(to, node, until.saturating_duration_since(Instant::now()))
            .await
    }

    async fn transfer_leadership_and_wait(
        &self,
        to: RaftId,
        node: &str,
        within: Duration,
    ) -> Result<String, CausedFault> {
        self.check_transfer_target(to, node)?;
        let until = Instant::now() + within;
        let term = self.engine.metrics().current_term;
        let started =
            tokio::time::timeout(within.min(WRITE_TIMEOUT), self.start_leadership_transfer(to));
        started.await.map_err(|_| sync_timeout_error(node))??;
        while Instant::now() < until {
            let is_new_term = self.engine.metrics().current_term > term;
            match self.engine.leader() {
                Some((id, _)) if id == to => return Ok(format!("{node} leads")),
                Some((_, winner)) if is_new_term => {
                    let text =
                        format!("{node} did not take over: {} was elected first", winner.node);
                    return Err(CausedFault::unavailable(text).hint(format!(
                        "`dsctl doctor cluster health` shows whether the disk of {node} is slow"
                    )));
                }
                Some(_) | None => {}
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Err(CausedFault::unavailable(format!(
            "{node} did not take over within {} ms",
            within.as_millis()
        )))
    }

    /// Starts the transfer once the target has synced the whole log. The other voters campaign
    /// after one election timeout, which is too short for a slow sync.
    async fn start_leadership_transfer(&self, to: RaftId) -> Result<(), CausedFault> {
        let _paused = self.engine.pause_proposals().await;
        while self.entries_behind(to).is_some_and(|behind| behind > 0) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let started = self.engine.raft().trigger().transfer_leader(to).await;
        started.map_err(|error| CausedFault::unavailable(error.to_string()))
    }

    /// Returns how many entries member `id` has not acknowledged, or `None` if this node is not the
    /// leader.
    fn entries_behind(&self, id: RaftId) -> Option<u64> {
        let matched = self.matched_index(id)?;
        Some(self.engine.metrics().last_log_index.unwrap_or(0).saturating_sub(matched))
    }

    /// Returns the last index that member `id` has acknowledged, or `None` if this node is not the
    /// leader.
    fn matched_index(&self, id: RaftId) -> Option<u64> {
        let metrics = self.engine.metrics();
        Some(
            metrics
                .replication
                .as_ref()?
                .get(&id)
                .and_then(Option::as_ref)
                .map_or(0, openraft::LogId::index),
        )
    }

    /// Refuses a transfer to a voter that could not take over soon, because no writes are possible
    /// until there is a new leader.
    fn check_transfer_target(&self, to: RaftId, node: &str) -> Result<(), CausedFault> {
        let Some(behind) = self.entries_behind(to) else { return Ok(()) };
        if !self.is_responsive(to) {
            return Err(CausedFault::unavailable(format!(
                "{node} does not answer; nothing was changed"
            ))
            .hint("start it, or name a node that `dsctl raft status` shows as reachable"));
        }
        if behind > BEHIND_MAX {
            let text = format!("{node} is {behind} log entries behind; nothing was changed");
            return Err(CausedFault::unavailable(text).hint("try again when it has caught up"));
        }
        Ok(())
    }

    /// Transfers leadership to the live voter with the longest log. Gives up if that voter stops
    /// answering, because all nodes may be shutting down together.
    pub async fn hand_over(&self, within: Duration) {
        let Some((to, node)) = self.successor() else { return };
        let told = tokio::select! {
            told = self.transfer_leadership_and_wait(to, &node, within) => told,
            () = self.wait_until_unresponsive(to) => Err(CausedFault::unavailable(format!(
                "{node} no longer answers"))),
        };
        match told {
            Ok(text) => tracing::info!("leadership transferred: {text}"),
            Err(fault) => tracing::info!(reason = %fault.message, "leadership was not transferred"),
        }
    }

    /// Returns the live voter with the longest log, except this node.
    fn successor(&self) -> Option<(RaftId, String)> {
        let metrics = self.engine.metrics();
        let me = self.engine.transport().raft_id();
        let voters = self.voters();
        let best = metrics.replication.iter().flatten().filter(|(id, at)| {
            **id != me && voters.contains_key(id) && at.is_some() && self.is_responsive(**id)
        });
        let best = best.max_by_key(|(_, at)| at.as_ref().map(openraft::LogId::index));
        let (id, _) = best?;
        Some((*id, voters.get(id)?.node.clone()))
    }

    /// Returns whether the last call to the voter succeeded recently.
    fn is_responsive(&self, id: RaftId) -> bool {
        self.is_alive(id) && !self.has_last_call_failed(id)
    }

    fn has_last_call_failed(&self, id: RaftId) -> bool {
        let contact = self.engine.transport().contact(id);
        contact.is_some_and(|contact| contact.has_last_call_failed())
    }

    /// Waits until the most recent call to voter `id` has failed.
    async fn wait_until_unresponsive(&self, id: RaftId) {
        while !self.has_last_call_failed(id) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

fn sync_timeout_error(node: &str) -> CausedFault {
    CausedFault::unavailable(format!("{node} did not sync the log in time; nothing was changed"))
        .hint("`dsctl doctor cluster health` shows whether its disk is slow")
}

fn log_cluster_formation(
    me: &Hello,
    cluster: ClusterId,
    members: &BTreeMap<RaftId, RaftNode>,
    dir: &Path,
) {
    let names: Vec<&str> = members.values().map(|n| n.node.as_str()).collect();
    let members = names.join(", ");
    let event = NodeEvent::ClusterFormed;
    let dir = dir.display();
    if names.len() == 1 && !me.uses_join_list() {
        let why = "this node has no JOIN and no peers: forming a cluster of one node";
        tracing::warn!(%event, %cluster, members, "{why}, new and empty, in DATA_DIR {dir}");
    } else {
        let why = "all members agree: forming the cluster";
        tracing::info!(%event, %cluster, members, "{why}, new and empty, in DATA_DIR {dir}");
    }
}

/// Describes the situation of a node that meets a cluster of which it is not a member.
fn join_text(me: &Hello, peers: &[PeerAnswer], member: &str, dir: &Path) -> String {
    let voters = peers
        .iter()
        .filter_map(|p| p.hello.as_ref().ok())
        .find(|h| h.initialized && h.role == me.role)
        .map_or_default(|h| h.voters.as_slice());
    match voters.iter().find(|(name, _)| name == me.node.as_str()) {
        // The cluster is being formed at this moment.
        None if voters.is_empty() => format!("{member} forms the cluster"),
        Some((_, id)) if *id == me.raft_id => {
            format!("{member} already belongs to a cluster: waiting for its leader")
        }
        Some((_, id)) => format!(
            "the cluster of {member} knows this node by raft id {id:016x}, whose data is no \
             longer here, in DATA_DIR {}: waiting to be admitted again",
            dir.display()
        ),
        None => {
            let names: Vec<&str> = voters.iter().map(|(name, _)| name.as_str()).collect();
            format!(
                "{member} belongs to a cluster of [{}], and {} is not a member. If it replaces a lost \
                 member, restart it with that member's NODE_ID. As an additional node, it waits for \
                 `dsctl cluster add {}`. No second cluster is formed",
                names.join(", "),
                me.node,
                me.address
            )
        }
    }
}
