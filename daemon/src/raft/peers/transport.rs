//! State shared by all connections to peers: identity, addresses, cluster time and recent errors.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync::PeerConnection;
use dsync::net::Net;
use dsync::peer::Destination;
use dsync::preamble::Plane;
use dsync_core::Code;
use dsync_core::collections::vec_map::VecMap;
use dsync_core::config::Timers;
use dsync_core::node::{ClusterId, RaftId};
use dsync_core::protocol::error::CausedFault;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use tokio::time::Instant;

use super::applied::AppliedByPeers;
use super::contact::Contact;
use super::links::Links;
use crate::cluster::directory::{Nodes, OwnHello};
use crate::raft::divergence::rollback_detection::PeerReports;
use crate::raft::leadership::election::Elections;
use crate::raft::storage::identity::{self, is_same_name};
use crate::raft::types::RaftNode;
use crate::telemetry::{ElectionReason, Metrics};

type Clock = Box<dyn Fn() -> u64 + Send + Sync>;
type OnTime = Box<dyn Fn(u64, u64) + Send + Sync>;

/// Access to the peers, shared by all connections.
pub struct Transport {
    net: Net,
    own_hello: OwnHello,
    raft_id: RaftId,
    timers: Timers,
    nodes: Arc<Nodes>,
    cluster: watch::Sender<Option<ClusterId>>,
    clock: RwLock<Option<Clock>>,
    on_time: RwLock<Option<OnTime>>,
    names: RwLock<VecMap<RaftId, String>>,
    contacts: Mutex<VecMap<RaftId, Contact>>,
    leader_heard: Mutex<Option<(RaftId, Instant)>>,
    /// The leader's commit index when this node first heard from a leader, after startup or after a
    /// period without one.
    catch_up_index: AtomicU64,
    led: Mutex<Option<Instant>>,
    elections: Elections,
    transfers: AtomicU64,
    /// Addresses in the directory at which another node answered, perhaps an old instance.
    wrong_addresses: Mutex<VecMap<RaftId, String>>,
    /// A leader that this node cannot connect to, and the address of a follower that can relay to
    /// it. The id is `None` if this node hears no leader but that follower does.
    relay_route: watch::Sender<Option<(Option<RaftId>, String)>>,
    /// The term in which this node has resigned as the leader, and until when.
    resigned: Mutex<Option<(u64, Instant)>>,
    links: Links,
    applied_by_peers: AppliedByPeers,
    peer_reports: PeerReports,
    /// A leader that no node can connect to, and until when it is not followed.
    unfollowed: Mutex<Option<(RaftId, Instant)>>,
    /// When this node last received a call for a member with its name but a different raft id.
    missed: Mutex<Option<Instant>>,
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").field("raft_id", &self.raft_id).finish_non_exhaustive()
    }
}

impl Transport {
    /// Creates the transport of one node.
    pub fn new(
        net: Net,
        own_hello: OwnHello,
        raft_id: RaftId,
        timers: Timers,
        nodes: Arc<Nodes>,
        metrics: Arc<Metrics>,
    ) -> Arc<Self> {
        let elections = Elections::new(own_hello.node(), metrics);
        Arc::new(Self {
            net,
            own_hello,
            raft_id,
            timers,
            nodes,
            cluster: watch::Sender::new(None),
            clock: RwLock::new(None),
            on_time: RwLock::new(None),
            names: RwLock::new(VecMap::new()),
            contacts: Mutex::new(VecMap::new()),
            leader_heard: Mutex::new(None),
            catch_up_index: AtomicU64::new(0),
            led: Mutex::new(None),
            elections,
            transfers: AtomicU64::new(1),
            wrong_addresses: Mutex::default(),
            relay_route: watch::Sender::new(None),
            unfollowed: Mutex::default(),
            missed: Mutex::default(),
            resigned: Mutex::default(),
            links: Links::default(),
            applied_by_peers: AppliedByPeers::default(),
            peer_reports: PeerReports::default(),
        })
    }

    /// Returns this node's raft id.
    pub fn raft_id(&self) -> RaftId {
        self.raft_id
    }

    pub(crate) const fn applied_by_peers(&self) -> &AppliedByPeers {
        &self.applied_by_peers
    }

    /// Returns the configured heartbeat and election timers.
    pub fn timers(&self) -> &Timers {
        &self.timers
    }

    /// Returns the elections that this node took part in.
    pub fn elections(&self) -> &Elections {
        &self.elections
    }

    /// Returns the cluster of this node, if it has joined one.
    pub fn cluster(&self) -> Option<ClusterId> {
        *self.cluster.borrow()
    }

    /// Sets the cluster, which is already stored on disk.
    pub fn set_cluster(&self, cluster: ClusterId) {
        self.nodes.set_own_cluster(cluster);
        self.cluster.send_replace(Some(cluster));
    }

    /// Watches the cluster of this node.
    pub fn watch_cluster(&self) -> watch::Receiver<Option<ClusterId>> {
        self.cluster.subscribe()
    }

    /// Returns this node's wall-clock time, in milliseconds since 1970.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.net.wall_time().map_or_else(crate::telemetry::wall_ms, dsync_ops::human::millis)
    }

    /// Sets the source of the leader's cluster time.
    pub(crate) fn set_clock(&self, clock: Clock) {
        *self.clock.write() = Some(clock);
    }

    /// Sets the callback for the cluster time of a leader.
    pub(crate) fn set_cluster_time_callback(&self, told: OnTime) {
        *self.on_time.write() = Some(told);
    }

    /// Returns the leader's cluster time, or 0 if this node does not lead.
    pub(crate) fn leader_clock_ms(&self) -> u64 {
        self.clock.read().as_ref().map_or(0, |clock| clock())
    }

    /// Records that a message from the leader of `term` has arrived, with the leader's cluster time
    /// and commit index.
    pub fn record_leader_contact(&self, leader: RaftId, term: u64, t_ms: u64, committed: u64) {
        let before = self.leader_heard.lock().replace((leader, Instant::now()));
        let silence = Duration::from_millis(2 * self.timers.election_max_ms);
        if before.is_none_or(|(_, at)| at.elapsed() > silence) {
            self.catch_up_index.store(committed, Ordering::Relaxed);
        }
        if let Some(told) = self.on_time.read().as_ref() {
            told(term, t_ms);
        }
    }

    /// Returns the log index that this node must apply to catch up on the entries that it missed
    /// while it had no leader.
    pub fn catch_up_index(&self) -> u64 {
        self.catch_up_index.load(Ordering::Relaxed)
    }

    /// Returns the leader that this node last heard from, and when.
    pub fn last_leader_contact(&self) -> Option<(RaftId, Instant)> {
        *self.leader_heard.lock()
    }

    /// Sets the address of the node that relays requests to the given leader, or to any leader if
    /// the id is `None`. With `way` set to `None`, requests are sent directly.
    pub fn set_relay(&self, way: Option<(Option<RaftId>, String)>) {
        if *self.relay_route.borrow() == way {
            return;
        }
        if let Some((leader, by)) = &way {
            let why = leader.map_or_else(
                || "hears no leader".to_owned(),
                |leader| format!("cannot connect to leader {}", self.name_of(leader)),
            );
            tracing::warn!(
                node = self.own_hello.node(),
                "this node {why}: requests go through {by}"
            );
        }
        self.relay_route.send_replace(way);
    }

    /// Waits until requests to `leader` are relayed through another node.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn await_relay(&self, leader: RaftId) {
        let mut relay_route = self.relay_route.subscribe();
        while self.relay_route_address(leader).is_none() {
            // This cannot fail, because `self` owns the sender.
            drop(relay_route.changed().await);
        }
    }

    /// Returns the address of the node that relays requests to `leader`, if there is one.
    pub fn relay_route_address(&self, leader: RaftId) -> Option<String> {
        let relay_route = self.relay_route.borrow();
        relay_route
            .as_ref()
            .filter(|(of, _)| of.is_none_or(|of| of == leader))
            .map(|(_, by)| by.clone())
    }

    /// Returns the address of a member that can relay to a leader while this node hears no leader.
    pub fn relay_for_unknown_leader(&self) -> Option<String> {
        self.relay_route.borrow().as_ref().filter(|(of, _)| of.is_none()).map(|(_, by)| by.clone())
    }

    /// Stops following a leader that no node can connect to, for long enough to elect another one.
    pub fn unfollow(&self, leader: RaftId) {
        let until = Instant::now() + Duration::from_millis(4 * self.timers.election_max_ms);
        if self.unfollowed.lock().replace((leader, until)).is_none_or(|(of, _)| of != leader) {
            let leader = self.name_of(leader);
            tracing::warn!(
                node = self.own_hello.node(),
                "no node can connect to leader {leader}, although it still reaches this node: \
                 another leader must be elected"
            );
        }
    }

    /// Returns whether this node currently refuses to follow `leader` because no node can connect
    /// to it.
    pub(crate) fn is_unfollowed(&self, leader: RaftId) -> bool {
        let unfollowed = *self.unfollowed.lock();
        unfollowed.is_some_and(|(of, until)| of == leader && Instant::now() < until)
    }

    /// Stops sending appends and heartbeats in `term` for long enough to elect another leader. A
    /// leadership transfer would not work, because it needs a follower that has all entries.
    pub(crate) fn resign(&self, term: u64) {
        let until = Instant::now() + Duration::from_millis(8 * self.timers.election_max_ms);
        *self.resigned.lock() = Some((term, until));
        tracing::warn!(
            node = self.own_hello.node(),
            "the heartbeats of this leader arrive, but its entries do not: another leader must be \
             elected"
        );
    }

    /// Returns whether this node has resigned in `term` and must not send appends yet.
    pub(crate) fn has_resigned(&self, term: u64) -> bool {
        self.resigned.lock().is_some_and(|(of, until)| of == term && Instant::now() < until)
    }

    /// Looks up the node in the directory whose name matches the name hash in raft id `id`.
    pub(crate) fn node_named_by_id(&self, id: RaftId) -> Option<RaftNode> {
        let mut all = self.nodes.list().into_iter();
        let found = all.find(|one| is_same_name(identity::raft_id(one.node.as_str(), 0), id))?;
        Some(RaftNode { node: found.node.to_string(), address: found.address })
    }

    /// Records a call addressed to a member with this node's name but a different raft id.
    pub(crate) fn record_call_for_other_instance(&self) {
        *self.missed.lock() = Some(Instant::now());
    }

    /// Returns whether a call for this node's name but a different raft id arrived within the last
    /// `within`.
    pub(crate) fn was_other_instance_called(&self, within: Duration) -> bool {
        self.missed.lock().is_some_and(|at| at.elapsed() < within)
    }

    /// Returns the directory of known nodes.
    pub(crate) fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    /// Returns the connections that are kept to the other members.
    pub(crate) fn links(&self) -> &Links {
        &self.links
    }

    /// Returns the log positions and disk states that the other members have reported.
    pub(crate) fn peer_reports(&self) -> &PeerReports {
        &self.peer_reports
    }

    /// Records that this node leads now.
    pub(crate) fn record_own_leadership(&self) {
        *self.led.lock() = Some(Instant::now());
    }

    /// Returns why an election is needed, as a metric label and as text.
    pub(crate) fn election_reason(&self) -> (ElectionReason, String) {
        let led = *self.led.lock();
        let heard = self.last_leader_contact();
        if let Some(led) = led.filter(|led| heard.is_none_or(|(_, at)| at < *led)) {
            let ago = led.elapsed().as_millis();
            let why = format!("this node led until {ago} ms ago and has heard no other leader");
            return (ElectionReason::QuorumLost, why);
        }
        match heard {
            // If the election timeout of the leader has not expired, the leader itself has
            // requested the election.
            Some((leader, at)) if at.elapsed() < self.election_min() => {
                let name = self.name_of(leader);
                (ElectionReason::Transfer, format!("leader {name} transfers leadership"))
            }
            Some((leader, at)) => {
                let name = self.name_of(leader);
                let silent = at.elapsed().as_millis();
                let why = format!("leader {name} was silent for {silent} ms");
                (ElectionReason::LeaderSilent, why)
            }
            None => {
                let why = "no leader was heard since this node started".to_owned();
                (ElectionReason::Started, why)
            }
        }
    }

    fn election_min(&self) -> Duration {
        Duration::from_millis(self.timers.election_min_ms)
    }

    /// Sets the names of members, for logs.
    pub(crate) fn set_names(&self, names: VecMap<RaftId, String>) {
        *self.names.write() = names;
    }

    /// Returns the NODE_ID of a member, or its raft id if the name is unknown.
    pub fn name_of(&self, id: RaftId) -> String {
        self.names.read().get(&id).cloned().unwrap_or_else(|| format!("{id:016x}"))
    }

    /// Returns the results of recent calls to `peer`.
    pub fn contact(&self, peer: RaftId) -> Option<Contact> {
        self.contacts.lock().get(&peer).cloned()
    }

    pub(crate) fn next_transfer_id(&self) -> u64 {
        self.transfers.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn destination(&self, to: RaftId) -> Result<Destination, String> {
        let cluster = self.cluster().ok_or("this node belongs to no cluster yet")?;
        Ok(Destination { cluster, to, from: self.raft_id })
    }

    /// Returns whether a member is running at its address in the log. A process that has its raft
    /// id at another address is then a copy, and the member has not moved.
    pub(crate) fn is_at_logged_address(&self, id: RaftId, member: &RaftNode) -> bool {
        self.nodes.with_clusters(|all, now| all.is_running_at(now, id, &member.address))
    }

    /// Connects to a member at its address in the directory; if this fails, at its address in the
    /// log, because the directory may be outdated.
    ///
    /// # Errors
    /// Returns the reason why the connection failed.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn dial(
        &self,
        id: RaftId,
        member: &RaftNode,
        bulk: bool,
        within: Duration,
    ) -> Result<PeerConnection, String> {
        let plane = if bulk { Plane::Bulk } else { Plane::Peer };
        let hail = self.own_hello.client_hello(plane);
        let wrong_addresses = self.wrong_addresses.lock().get(&id).cloned();
        let known = self.nodes.address_of(&member.node);
        let known = known.filter(|_| !self.is_at_logged_address(id, member));
        let known = known.filter(|a| *a != member.address && Some(a) != wrong_addresses.as_ref());
        if let Some(address) = known
            && let Ok(open) = PeerConnection::open(&self.net, &address, &hail, within).await
            && open.greeting().id == member.node
        {
            return Ok(open);
        }
        let open = PeerConnection::open(&self.net, &member.address, &hail, within).await;
        if open.is_err() {
            // Stop skipping the directory's address, because the member may answer there by now.
            self.wrong_addresses.lock().remove(&id);
        }
        // Callers add the node and its address to the message.
        open.map_err(|error| error.detail)
    }

    /// Returns the message of a refused call. If a different node answered at `address`, remembers
    /// to skip that address.
    pub(crate) fn handle_refusal(&self, id: RaftId, address: &str, fault: &CausedFault) -> String {
        if fault.code == Code::WrongCluster {
            self.wrong_addresses.lock().insert(id, address.to_owned());
        }
        fault.to_string()
    }

    /// Calls `update` on the peer's [`Contact`], creating it if necessary.
    pub(crate) fn update_contact<T>(
        &self,
        peer: RaftId,
        update: impl FnOnce(&mut Contact) -> T,
    ) -> T {
        update(self.contacts.lock().get_or_insert_with(peer, Contact::new))
    }

    /// Records a failure, and logs it once per outage.
    pub(crate) fn record_call_failure(&self, peer: RaftId, node: &RaftNode, why: &str) {
        if self.update_contact(peer, |contact| contact.record_failure(why)) {
            tracing::warn!(
                node = self.own_hello.node(),
                peer = %node.node,
                address = %node.address,
                reason = why,
                "peer does not answer"
            );
        }
    }
}
