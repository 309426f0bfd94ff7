//! Sends hellos to all configured nodes: forms the cluster, fills the directory, and detects
//! missing nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dsync::PeerConnection;
use dsync::api::PeerView;
use dsync::connection::CallError;
use dsync::net::Net;
use dsync::preamble::Plane;
use dsync_core::collections::vec_map::VecMap;
use dsync_core::compat::format::{Format, Member};
use dsync_core::config::NodeConfig;
use dsync_core::node::{DirectoryEntry, Hello, Role};
use dsync_core::problem::pace::RoundTrips;
use dsync_core::problem::{Condition, DialClass, ExitReport};
use dsync_core::raft::advertise::{is_itself, observed_address};
use dsync_core::raft::formation::PeerAnswer;
use dsync_ops::human::millis;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::departures::{Departures, Shared};
use crate::cluster::directory::{Nodes, OwnHello};
use crate::task::join_few;

/// Timeout for one exchange of hellos.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);

/// State of one configured node.
#[derive(Debug, Default)]
struct Slot {
    /// The send time of the hello that produced this slot's result.
    asked: Option<Instant>,
    connection: Option<PeerConnection>,
    hello: Option<(Instant, Hello)>,
    /// The format that the node announced with its last answer.
    format: Option<Format>,
    error: Option<HelloError>,
    /// The durations of the hellos since the node was last down.
    round_trips: RoundTrips,
}

/// Why an exchange of hellos failed.
#[derive(Debug)]
struct HelloError {
    /// The kind of connection failure, or `None` if the error has no such class.
    class: Option<DialClass>,
    detail: String,
}

/// The configured nodes with their last answers. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Discovery {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    net: Net,
    own_hello: OwnHello,
    /// Role and address of this node.
    me: (Role, String),
    /// Addresses of the peers: PEER_ADDRESSES, or the other members if the node uses `JOIN` or the
    /// membership has changed.
    peers: Mutex<Vec<String>>,
    others: Vec<String>,
    nodes: Arc<Nodes>,
    slots: Mutex<VecMap<String, Slot>>,
    /// Current addresses of members that have moved and are in no list.
    moved: Mutex<BTreeSet<String>>,
    /// Additional addresses to send hellos to. No node is reported as missing if they do not
    /// answer.
    seeds: Mutex<BTreeSet<String>>,
    ended: Departures,
    started: Instant,
    /// The address that the others use for this node, once it was verified.
    called: watch::Sender<Option<String>>,
}

impl Discovery {
    /// Creates the discovery service for the configured nodes.
    pub fn new(net: Net, own_hello: OwnHello, config: &NodeConfig, nodes: Arc<Nodes>) -> Self {
        let inner = Inner {
            net,
            own_hello,
            me: (config.role, config.advertise.clone()),
            peers: Mutex::new(config.peers.clone()),
            others: config.cluster.clone(),
            nodes,
            slots: Mutex::new(VecMap::new()),
            moved: Mutex::new(BTreeSet::new()),
            seeds: Mutex::default(),
            ended: Departures::default(),
            started: Instant::now(),
            called: watch::Sender::new(None),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Sends hellos in parallel to all configured nodes, `members` that have moved, the discovered
    /// nodes in `beside`, and the `seeds`.
    ///
    /// # Cancel safety
    /// Cancel safe: answers so far are kept.
    pub async fn run_hello_round(
        &self,
        me: &Hello,
        members: &BTreeSet<String>,
        beside: BTreeSet<String>,
        seeds: BTreeSet<String>,
    ) {
        let mut all = self.find_moved_members(me, members, beside);
        all.extend(self.peer_addresses().into_iter().chain(self.inner.others.iter().cloned()));
        let seeds: BTreeSet<String> = seeds.difference(&all).cloned().collect();
        all.extend(seeds.iter().cloned());
        *self.inner.seeds.lock() = seeds;
        self.inner.slots.lock().retain(|address, _| all.contains(address));
        join_few(all.iter().map(|address| self.send_hello(address, me))).await;
    }

    /// Returns the connections to the nodes that answered their last hello.
    pub fn connections(&self) -> Vec<PeerConnection> {
        self.inner.slots.lock().values().filter_map(|slot| slot.connection.clone()).collect()
    }

    /// Returns the open discovery connection to this address, or else a temporary one.
    pub async fn connect(&self, address: &str) -> Option<PeerConnection> {
        let open = self.inner.slots.lock().get(address).and_then(|slot| slot.connection.clone());
        self.reuse_or_dial(address, open).await.ok()
    }

    /// Returns whether discovery still contacts `address`, and at least one hello to it has been
    /// answered or has failed.
    pub fn has_attempted_hello(&self, address: &str) -> bool {
        self.inner.slots.lock().contains_key(address)
    }

    fn peer_addresses(&self) -> Vec<String> {
        self.inner.peers.lock().clone()
    }

    /// Replaces the list of peers. Returns the last hellos of the nodes that are no longer peers.
    pub fn replace_peers(&self, peers: Vec<String>) -> Vec<Hello> {
        let mut gone = self.peer_addresses();
        gone.retain(|address| !peers.contains(address) && !self.inner.others.contains(address));
        self.inner.moved.lock().retain(|address| !peers.contains(address));
        self.inner.seeds.lock().retain(|address| !peers.contains(address));
        *self.inner.peers.lock() = peers;
        let slots = self.inner.slots.lock();
        gone.iter().filter_map(|address| Some(slots.get(address)?.hello.clone()?.1)).collect()
    }

    /// Exchanges hellos once with the node at `address`, which need not be configured.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn exchange_hellos_once(&self, address: &str, me: &Hello) -> PeerAnswer {
        let answer = self
            .exchange_hellos(address, None, me)
            .await
            .inspect(|(_, hello)| self.record_hello(hello));
        let format = answer.as_ref().map_or(Format::FIRST, |(connection, _)| connection.format());
        let is_outdated = answer.as_ref().is_err_and(|it| it.class == Some(DialClass::Version));
        let hello = answer.map(|(_, hello)| hello).map_err(|error| error.detail);
        PeerAnswer { address: address.to_owned(), hello, format, is_outdated }
    }

    /// Looks up members in the directory that do not answer at their configured address: they have
    /// sent hellos from another address.
    fn find_moved_members(
        &self,
        me: &Hello,
        members: &BTreeSet<String>,
        beside: BTreeSet<String>,
    ) -> BTreeSet<String> {
        let inner = &self.inner;
        let peers = self.peer_addresses();
        let mut before = inner.moved.lock();
        let slots = inner.slots.lock();
        let listed = || peers.iter().chain(&inner.others);
        let here: BTreeSet<&str> = listed()
            .filter_map(|address| slots.get(address).filter(|slot| slot.error.is_none()))
            .filter_map(|slot| slot.hello.as_ref().map(|(_, hello)| hello.node.as_str()))
            .chain([me.node.as_str()])
            .collect();
        let elsewhere = members.iter().filter(|name| !here.contains(name.as_str()));
        let known = elsewhere.filter_map(|name| inner.nodes.address_of(name));
        let known = known.chain(beside.into_iter().filter(|address| *address != me.address));
        let moved: BTreeSet<String> = known.filter(|a| !listed().any(|one| one == a)).collect();
        before.clone_from(&moved);
        moved
    }

    async fn send_hello(&self, address: &str, me: &Hello) {
        let begun = Instant::now();
        let asked = Some(begun);
        let open = self.inner.slots.lock().get(address).and_then(|slot| slot.connection.clone());
        let answer = self.exchange_hellos(address, open, me).await;
        let mut slots = self.inner.slots.lock();
        let slot = slots.get_or_default(address.to_owned());
        // A later hello may already have been answered by another run of the node.
        if slot.asked > asked {
            return;
        }
        slot.asked = asked;
        // One missing answer may be a lost packet. Two in a row mean that the node is down.
        if answer.is_err() && slot.error.is_some() {
            slot.round_trips = RoundTrips::default();
        } else {
            slot.round_trips.record(self.now_ms(), millis(begun.elapsed()));
        }
        match answer {
            Ok((connection, hello)) => {
                self.record_hello(&hello);
                slot.format = Some(connection.format());
                slot.connection = Some(connection);
                slot.hello = Some((Instant::now(), hello));
                slot.error = None;
            }
            Err(why) => {
                if let Some((_, last)) = &slot.hello {
                    self.inner.nodes.with_clusters(|all, _| all.record_no_response(&last.address));
                }
                slot.connection = None;
                slot.error = Some(why);
            }
        }
    }

    /// Returns the time on the clock of [`Self::round_trips`].
    pub fn now_ms(&self) -> u64 {
        millis(self.inner.started.elapsed())
    }

    /// Returns the durations of the recent hellos to each node, by NODE_ID.
    pub fn round_trips(&self) -> Vec<(String, RoundTrips)> {
        let slots = self.inner.slots.lock();
        let of =
            |slot: &Slot| Some((slot.hello.as_ref()?.1.node.to_string(), slot.round_trips.clone()));
        slots.values().filter_map(of).collect()
    }

    async fn reuse_or_dial(
        &self,
        address: &str,
        open: Option<PeerConnection>,
    ) -> Result<PeerConnection, HelloError> {
        if let Some(connection) = open.filter(|open| !open.is_closed()) {
            return Ok(connection);
        }
        let hail = self.inner.own_hello.client_hello(Plane::Peer);
        PeerConnection::open(&self.inner.net, address, &hail, HELLO_TIMEOUT)
            .await
            // Callers add the address to the message.
            .map_err(|error| HelloError { class: Some(error.class), detail: error.detail })
    }

    async fn exchange_hellos(
        &self,
        address: &str,
        open: Option<PeerConnection>,
        me: &Hello,
    ) -> Result<(PeerConnection, Hello), HelloError> {
        let failed = |class, detail| HelloError { class, detail };
        let asked = async {
            let client = self.reuse_or_dial(address, open).await?;
            let hello = client
                .hello(me.clone(), HELLO_TIMEOUT)
                .await
                .map_err(|error| {
                    let is_silent = matches!(error, CallError::TimedOut(_));
                    failed(is_silent.then_some(DialClass::Silent), error.to_string())
                })?
                .map_err(|fault| failed(None, fault.message))?;
            hello.check().map_err(|fault| failed(None, fault.message))?;
            Ok((client, hello))
        };
        tokio::time::timeout(HELLO_TIMEOUT, asked).await.unwrap_or_else(|_| {
            let detail = format!("no answer within {} ms", HELLO_TIMEOUT.as_millis());
            Err(failed(Some(DialClass::Timeout), detail))
        })
    }

    /// Checks whether the others use another address for this node than the advertised one, and
    /// whether it can be reached there.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn learn_address(&self, me: &Hello, answers: &[PeerAnswer]) {
        let Some(address) = observed_address(me, answers) else { return };
        let found = self.exchange_hellos(&address, None, me).await;
        if found.is_ok_and(|(_, hello)| is_itself(me, &hello)) {
            self.inner.called.send_replace(Some(address));
        }
    }

    /// Waits until `learn_address` has verified another address for this node, and returns it.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_for_observed_address(&self) -> String {
        let mut called = self.inner.called.subscribe();
        let address = called.wait_for(Option::is_some).await.ok().and_then(|one| one.clone());
        // `None` means that the `Discovery` itself was dropped.
        match address {
            Some(address) => address,
            None => std::future::pending().await,
        }
    }

    /// Records a validated hello, whether it arrived as a request or as an answer.
    pub fn record_hello(&self, hello: &Hello) {
        self.inner.ended.discard_report_on_hello(hello);
        self.inner.nodes.with_clusters(|all, now| all.record_greeting(now, hello));
        let itself = DirectoryEntry {
            node: hello.node.clone(),
            role: hello.role,
            address: hello.address.clone(),
            incarnation: hello.incarnation,
            version: hello.version.clone(),
            heard_ms_ago: 0,
        };
        self.inner.nodes.merge(hello.directory.iter().cloned().chain([itself]));
    }

    /// Handles the notice of a node that it has stopped, with the reason.
    pub fn handle_exit_report(&self, exit: ExitReport) {
        let node = exit.node.as_str();
        let inner = &self.inner;
        if exit.reason.condition == Condition::Stopped {
            inner.nodes.forget_departed_node(node, &exit.address);
            return;
        }
        let running = if exit.reason.condition.is_address_or_data_dir_unavailable() {
            self.running_nodes()
        } else {
            Vec::new()
        };
        let shared = match running.iter().find(|(_, at)| *at == exit.address) {
            // The node was started twice by mistake: the first process keeps running.
            Some((name, _)) if name == node => return,
            Some(_) => Shared::Address,
            None if running.iter().any(|(name, _)| name == node) => Shared::Name,
            None => Shared::Nothing,
        };
        let peers = self.peer_addresses();
        let mut listed = peers.iter().chain(&inner.others);
        let is_known =
            inner.nodes.address_of(node).is_some() || listed.any(|one| *one == exit.address);
        if is_known && shared != Shared::Name {
            tracing::warn!(node, why = exit.reason.message, "a node has exited");
        }
        // Keep the report of an unknown node too, because a wrong name or port may be why it
        // exited.
        inner.ended.add(exit, shared);
    }

    /// Returns the names and addresses of this node and of the nodes that answered the last hello.
    fn running_nodes(&self) -> Vec<(String, String)> {
        let slots = self.inner.slots.lock();
        let answered = slots.values().filter(|slot| slot.error.is_none());
        let others = answered.filter_map(|slot| slot.hello.as_ref());
        let me = (self.node().to_owned(), self.inner.me.1.clone());
        others
            .map(|(_, hello)| (hello.node.to_string(), hello.address.clone()))
            .chain([me])
            .collect()
    }

    /// Returns the reason that the node at `address` reported when it stopped.
    pub fn shutdown_reason(&self, address: &str) -> Option<String> {
        let met = self.inner.nodes.find(address);
        self.inner
            .ended
            .exit_reason_message(met.as_ref().map_or("", |met| met.node.as_str()), address)
    }

    /// Returns the kind of connection failure if the last hello to `address` failed.
    pub fn last_dial_failure(&self, address: &str) -> Option<DialClass> {
        self.inner.slots.lock().get(address)?.error.as_ref()?.class
    }

    /// Returns the addresses of the peers whose version does not work with this one.
    pub fn outdated_peers(&self) -> Vec<String> {
        let mut peers = self.peer_addresses();
        peers.retain(|address| self.last_dial_failure(address) == Some(DialClass::Version));
        peers
    }

    /// Returns the exit reports of the nodes that have exited and not come back.
    pub fn exit_reports(&self) -> Vec<ExitReport> {
        self.inner.ended.list()
    }

    /// Returns the last answer or error from each peer.
    pub fn answers(&self) -> Vec<PeerAnswer> {
        let moved = self.inner.moved.lock().clone();
        self.answers_from(self.peer_addresses().iter().chain(&moved))
    }

    /// Returns the last hello of each peer that has ever answered.
    pub fn last_hellos(&self) -> Vec<Hello> {
        let addresses = self.peer_addresses();
        let slots = self.inner.slots.lock();
        addresses.iter().filter_map(|at| Some(slots.get(at)?.hello.as_ref()?.1.clone())).collect()
    }

    /// Returns the last answer or error from each seed address.
    pub fn seed_answers(&self) -> Vec<PeerAnswer> {
        let seeds = self.inner.seeds.lock().clone();
        self.answers_from(seeds.iter())
    }

    /// Returns the last answer or error from each of `addresses`.
    pub fn answers_from<'a>(&self, addresses: impl Iterator<Item = &'a String>) -> Vec<PeerAnswer> {
        let slots = self.inner.slots.lock();
        let answer = |address: &String| {
            let slot = slots.get(address);
            let error = slot.and_then(|s| Some(s.error.as_ref()?.detail.clone()));
            let hello = match (error, slot.and_then(|s| s.hello.as_ref())) {
                (Some(why), _) => Err(why),
                (None, Some((_, hello))) => Ok(hello.clone()),
                (None, None) => Err("not contacted yet".to_owned()),
            };
            let format = slot.and_then(|s| s.format).unwrap_or(Format::FIRST);
            let is_outdated =
                slot.and_then(|s| s.error.as_ref()?.class) == Some(DialClass::Version);
            PeerAnswer { address: address.clone(), hello, format, is_outdated }
        };
        addresses.map(answer).collect()
    }

    /// Returns the `NODE_ID` of this node.
    pub fn node(&self) -> &str {
        self.inner.own_hello.node()
    }

    /// Returns the format that each configured peer last announced.
    pub fn peer_formats(&self) -> Vec<Member> {
        let (role, _) = self.inner.me;
        self.peer_addresses()
            .iter()
            .map(|address| self.announced_version(role, address, address))
            .collect()
    }

    /// Returns the version and format that a member last announced, whether it is up or not. The
    /// member may be this node. `node` is its NODE_ID, or its address if the name is unknown.
    pub fn announced_version(&self, role: Role, node: &str, address: &str) -> Member {
        let (my_role, my_address) = &self.inner.me;
        if role == *my_role && node == self.inner.own_hello.node() {
            return Member {
                role,
                node: node.to_owned(),
                address: my_address.clone(),
                version: Some(crate::version::get().to_owned()),
                format: Some(Format::LATEST),
                up: true,
            };
        }
        let slots = self.inner.slots.lock();
        let met = slots.iter().filter_map(|(at, slot)| Some((at, slot, &slot.hello.as_ref()?.1)));
        let met = met.filter(|(at, _, hello)| {
            hello.role == role && (hello.node.as_str() == node || at.as_str() == node)
        });
        let last = met.max_by_key(|(_, slot, _)| slot.error.is_none());
        Member {
            role,
            node: last.map_or(node, |(_, _, hello)| hello.node.as_str()).to_owned(),
            address: last.map_or(address, |(_, _, hello)| &hello.address).to_owned(),
            version: last.map(|(_, _, hello)| hello.version.clone()),
            format: last.and_then(|(_, slot, _)| slot.format),
            up: last.is_some_and(|(_, slot, _)| slot.error.is_none()),
        }
    }

    /// Returns the state of each configured or moved node, for display.
    pub fn peer_views(&self) -> Vec<PeerView> {
        let moved = self.inner.moved.lock();
        let slots = self.inner.slots.lock();
        let view = |address: &String| {
            let slot = slots.get(address);
            let hello = slot.and_then(|s| s.hello.as_ref());
            PeerView {
                address: address.clone(),
                node: hello.map(|(_, h)| h.node.to_string()),
                last_hello_ms_ago: hello.map(|(at, _)| millis(at.elapsed())),
                last_error: slot.and_then(|s| Some(s.error.as_ref()?.detail.clone())).map(|why| {
                    self.shutdown_reason(address)
                        .map_or(why.clone(), |words| format!("{why}; {words}"))
                }),
            }
        };
        let moved = moved.iter().filter(|address| !self.inner.nodes.has_left(address));
        self.peer_addresses().iter().chain(&self.inner.others).chain(moved).map(view).collect()
    }
}

#[cfg(test)]
mod tests {
    use dsync::net::{Network, TcpNetwork};
    use dsync_core::node::RaftId;
    use dsync_core::protocol::name::Name;
    use dsync_core::raft::formation::{self, Decision};

    use super::*;

    /// The log of a waiting node and the operator's view both print the address already.
    #[tokio::test]
    async fn dial_failure_reason_does_not_repeat_the_address() {
        let listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
        let free = listener.local_addr().unwrap().port();
        drop(listener);
        let config =
            crate::app::dev::lock_node_config(0, &[1, free], std::path::Path::new("unused"));
        let members = config.member_addresses();
        let me = Hello {
            node: Name::parse("node", &config.node_id).unwrap(),
            role: Role::Lock,
            address: config.advertise.clone(),
            incarnation: 1,
            version: String::new(),
            raft_id: RaftId::default(),
            fingerprint: formation::fingerprint(&members),
            members,
            initialized: false,
            cluster: None,
            voters: Vec::new(),
            directory: Vec::new(),
        };
        let own_hello = OwnHello::new(&config.node_id);
        let discovery = Discovery::new(Arc::new(TcpNetwork), own_hello, &config, Nodes::new());
        discovery.run_hello_round(&me, &BTreeSet::new(), BTreeSet::new(), BTreeSet::new()).await;
        let answers = discovery.answers();
        let Decision::Wait(why) = formation::decide(&me, &answers) else { panic!("{answers:?}") };
        let reason = "connection refused: nothing listens there";
        assert!(why.ends_with(&format!("; 127.0.0.1:{free}: {reason}")), "{why}");
        assert_eq!(why.matches(&free.to_string()).count(), 1, "{why}");
        let seen: Vec<_> =
            discovery.peer_views().into_iter().filter_map(|view| view.last_error).collect();
        assert_eq!(seen, [reason]);
    }
}
