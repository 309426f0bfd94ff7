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
    /// Log index that the leader had committed when it was heard for the first time, or again.
    owed: AtomicU64,
    led: Mutex<Option<Instant>>,
    elections: Elections,
    transfers: AtomicU64,
    /// Addresses in the directory at which another node answered, perhaps an old instance.
    wrong_addresses: Mutex<VecMap<RaftId, String>>,
    /// A leader that this node cannot connect to, and the follower that can. Without an id: this
    /// node hears no leader, but that member has one.
    relay_route: watch::Sender<Option<(Option<RaftId>, String)>>,
    /// The term in which this node has resigned as the leader, and until when.
    resigned: Mutex<Option<(u64, Instant)>>,
    links: Links,
    applied_by_peers: AppliedByPeers,
    peer_reports: PeerReports,
    /// A leader that no node can connect to, and until when it is not followed.
    unfollowed: Mutex<Option<(RaftId, Instant)>>,
    /// When a cluster last called a member of this node's name that had other data.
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
            owed: AtomicU64::new(0),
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

    /// This node's raft id.
    pub fn raft_id(&self) -> RaftId {
        self.raft_id
    }

    pub(crate) const fn applied_by_peers(&self) -> &AppliedByPeers {
        &self.applied_by_peers
    }

    /// The timers in force.
    pub fn timers(&self) -> &Timers {
        &self.timers
    }

    /// The elections that this node took part in.
    pub fn elections(&self) -> &Elections {
        &self.elections
    }

    /// The cluster of this node, if it has joined one.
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

    /// Sets the source of the leader's cluster time.
    pub(crate) fn set_clock(&self, clock: Clock) {
        *self.clock.write() = Some(clock);
    }

    /// Sets the callback for the cluster time of a leader.
    pub(crate) fn on_time(&self, told: OnTime) {
        *self.on_time.write() = Some(told);
    }

    /// The leader's cluster time; 0 if this node does not lead.
    pub(crate) fn clock(&self) -> u64 {
        self.clock.read().as_ref().map_or(0, |clock| clock())
    }

    /// Handles an append of the leader of a term, with its cluster time and what it has committed.
    pub fn heard_leader(&self, leader: RaftId, term: u64, t_ms: u64, committed: u64) {
        let before = self.leader_heard.lock().replace((leader, Instant::now()));
        let silence = Duration::from_millis(2 * self.timers.election_max_ms);
        if before.is_none_or(|(_, at)| at.elapsed() > silence) {
            self.owed.store(committed, Ordering::Relaxed);
        }
        if let Some(told) = self.on_time.read().as_ref() {
            told(term, t_ms);
        }
    }

    /// The log index from which on this node has what it missed while it heard no leader.
    pub fn owed(&self) -> u64 {
        self.owed.load(Ordering::Relaxed)
    }

    /// The last heard leader, and when.
    pub fn leader_heard(&self) -> Option<(RaftId, Instant)> {
        *self.leader_heard.lock()
    }

    /// Sends requests to that leader, or without an id to any, through the node at that address
    /// from now on; `None`: directly.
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

    /// Returns when requests to that leader go through another node.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn await_relay(&self, leader: RaftId) {
        let mut relay_route = self.relay_route.subscribe();
        while self.relay_route_address(leader).is_none() {
            // `self` contains the sender.
            drop(relay_route.changed().await);
        }
    }

    /// The address to use for that leader, if it is not its own.
    pub fn relay_route_address(&self, leader: RaftId) -> Option<String> {
        let relay_route = self.relay_route.borrow();
        relay_route
            .as_ref()
            .filter(|(of, _)| of.is_none_or(|of| of == leader))
            .map(|(_, by)| by.clone())
    }

    /// The address of a member that has a leader, while this node hears none.
    pub fn relay(&self) -> Option<String> {
        self.relay_route.borrow().as_ref().filter(|(of, _)| of.is_none()).map(|(_, by)| by.clone())
    }

    /// Stops following a leader that no node can connect to, until there was time for an election.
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

    /// True if that node is such a leader.
    pub(crate) fn is_unfollowed(&self, leader: RaftId) -> bool {
        let unfollowed = *self.unfollowed.lock();
        unfollowed.is_some_and(|(of, until)| of == leader && Instant::now() < until)
    }

    /// Sends no appends and heartbeats of this term until there was time for an election. A transfer
    /// cannot do this: it needs a follower that has all entries.
    pub(crate) fn resign(&self, term: u64) {
        let until = Instant::now() + Duration::from_millis(8 * self.timers.election_max_ms);
        *self.resigned.lock() = Some((term, until));
        tracing::warn!(
            node = self.own_hello.node(),
            "the heartbeats of this leader arrive, but its entries do not: another leader must be \
             elected"
        );
    }

    /// True while the leader of this term must be silent.
    pub(crate) fn has_resigned(&self, term: u64) -> bool {
        self.resigned.lock().is_some_and(|(of, until)| of == term && Instant::now() < until)
    }

    /// The node of the directory that has the name of this raft id.
    pub(crate) fn namesake(&self, id: RaftId) -> Option<RaftNode> {
        let mut all = self.nodes.list().into_iter();
        let found = all.find(|one| is_same_name(identity::raft_id(one.node.as_str(), 0), id))?;
        Some(RaftNode { node: found.node.to_string(), address: found.address })
    }

    /// Records a call for this node's name and other data.
    pub(crate) fn note_missed(&self) {
        *self.missed.lock() = Some(Instant::now());
    }

    /// Whether there was such a call within this time.
    pub(crate) fn is_missed(&self, within: Duration) -> bool {
        self.missed.lock().is_some_and(|at| at.elapsed() < within)
    }

    /// Returns the directory of known nodes.
    pub(crate) fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    /// The connections that are kept to the other members.
    pub(crate) fn links(&self) -> &Links {
        &self.links
    }

    /// Returns the log positions and disk states that the other members have reported.
    pub(crate) fn peer_reports(&self) -> &PeerReports {
        &self.peer_reports
    }

    /// Records that this node leads now.
    pub(crate) fn leads(&self) {
        *self.led.lock() = Some(Instant::now());
    }

    /// The reason for a new election.
    pub(crate) fn why_elect(&self) -> (ElectionReason, String) {
        let led = *self.led.lock();
        let heard = self.leader_heard();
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

    /// NODE_ID of a member, or its raft id if the name is unknown.
    pub fn name_of(&self, id: RaftId) -> String {
        self.names.read().get(&id).cloned().unwrap_or_else(|| format!("{id:016x}"))
    }

    /// The recent answers of the peer.
    pub fn contact(&self, peer: RaftId) -> Option<Contact> {
        self.contacts.lock().get(&peer).cloned()
    }

    pub(crate) fn next_transfer(&self) -> u64 {
        self.transfers.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn destination(&self, to: RaftId) -> Result<Destination, String> {
        let cluster = self.cluster().ok_or("this node belongs to no cluster yet")?;
        Ok(Destination { cluster, to, from: self.raft_id })
    }

    /// Connects to a member at its address in the directory; if this fails, at its address in the
    /// log, because the directory may be outdated.
    ///
    /// # Errors
    /// Why there is no connection.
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
        let hail = self.own_hello.hail(plane);
        let wrong_addresses = self.wrong_addresses.lock().get(&id).cloned();
        let known = self.nodes.address_of(&member.node);
        let known = known.filter(|a| *a != member.address && Some(a) != wrong_addresses.as_ref());
        if let Some(address) = known
            && let Ok(open) = PeerConnection::open(&self.net, &address, &hail, within).await
            && open.greeting().id == member.node
        {
            return Ok(open);
        }
        let open = PeerConnection::open(&self.net, &member.address, &hail, within).await;
        if open.is_err() {
            // So neither address is right, or the member answers by now at the other one.
            self.wrong_addresses.lock().remove(&id);
        }
        // Callers add the node and its address to the message.
        open.map_err(|error| error.detail)
    }

    /// Handles a refused call: perhaps the node at that address is not this member.
    pub(crate) fn refused(&self, id: RaftId, address: &str, fault: &CausedFault) -> String {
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
    pub(crate) fn note_failure(&self, peer: RaftId, node: &RaftNode, why: &str) {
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
