//! Forwards requests to the node that can serve them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync::api::{AdminRequest, HOPS_MAX, NodeAnswer, NodeClient, RequestHeader, ServiceRequest};
use dsync::connection::IN_FLIGHT_PEER;
use dsync::net::Net;
use dsync::preamble::{Greeting, Plane};
use dsync::{CallError, NodeConnection};
use dsync_core::Code;
use dsync_core::config::NodeConfig;
use dsync_core::error::Fault;
use dsync_core::lanes::Priority;
use dsync_core::node::{ClusterId, Role};
use dsync_core::vec_map::VecMap;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster::directory::{Nodes, OwnGreeting};
use crate::cluster::shared_connection::SharedConnection;
use crate::raft::RaftNode;

/// Maximum time for one connection attempt.
const DIAL: Duration = Duration::from_secs(1);

/// If a node had less time than this to answer, a missing answer says nothing about the connection.
const SILENCE: Duration = Duration::from_secs(1);

/// The kinds of requests that have connections of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Calls,
    /// They wait for an event.
    Waits,
    /// Renewals and releases, while so many calls are in flight that they might have to wait for room.
    Urgent,
}

/// The connection to one address, for one kind of requests.
#[derive(Debug, Default)]
struct Route {
    connection: SharedConnection<NodeClient>,
    /// An answer has arrived since the last check, which then needs no ping.
    answered: AtomicBool,
}

/// Connections to other nodes, which all forwarded requests share.
#[derive(Debug)]
pub struct Forwarder {
    net: Net,
    own_greeting: OwnGreeting,
    node: String,
    role: Role,
    address: String,
    nodes: Arc<Nodes>,
    routes: Mutex<VecMap<(String, Kind), Arc<Route>>>,
}

impl Forwarder {
    /// Forwards requests in the name of this node.
    pub fn new(
        net: Net,
        own_greeting: OwnGreeting,
        config: &NodeConfig,
        nodes: Arc<Nodes>,
    ) -> Self {
        let (node, address) = (config.node_id.clone(), config.advertise.clone());
        Self {
            net,
            own_greeting,
            node,
            role: config.role,
            address,
            nodes,
            routes: Mutex::default(),
        }
    }

    /// NODE_ID of this node.
    pub fn node(&self) -> &str {
        &self.node
    }

    /// The wall clock of this node, in milliseconds since 1970.
    pub fn wall_ms(&self) -> u64 {
        self.net.wall_time().map_or_else(crate::telemetry::wall_ms, dsync_ops::human::millis)
    }

    /// Wraps a result of this node as an answer.
    pub fn answer<T>(&self, result: Result<T, Fault>) -> NodeAnswer<T> {
        NodeAnswer::new(self.node.clone(), self.address.clone(), result)
    }

    /// The current address of a member.
    pub fn address_of(&self, member: &RaftNode) -> String {
        self.nodes.address_of(&member.node).unwrap_or_else(|| member.address.clone())
    }

    /// Forwards a request, unless the node at that address is not of the cluster that this node has or serves in
    /// its role: any process can come by a name or an address.
    ///
    /// # Errors
    /// `Unavailable`, with effect `None` if it was not sent, and `Unknown` if the answer was lost.
    pub async fn forward_request<R: ServiceRequest>(
        &self,
        address: &str,
        head: &RequestHeader,
        request: R,
        until: Instant,
    ) -> Result<NodeAnswer<R::Reply>, Fault> {
        let way = self.way_of(address, &request);
        let mut ready = self.prepare(address, &way, head, until).await?;
        if let Some(wanted) = self.cluster_of(ready.0.greeting().role) {
            // The connection may be older than its membership.
            if ready.0.greeting().cluster.is_none() {
                way.connection.discard(&ready.0);
                ready = self.prepare(address, &way, head, until).await?;
            }
            let Greeting { id, role, cluster, .. } = ready.0.greeting();
            if *cluster != Some(wanted) {
                return Err(Fault::unavailable(format!(
                    "{id} at {address} is no member of the {role} cluster {wanted}"
                )));
            }
        }
        self.send(address, &way, ready, request).await
    }

    /// Sends a request about one node to that node, whatever its cluster is.
    ///
    /// # Errors
    /// As of [`Self::forward_request`].
    pub async fn ask_node<R: ServiceRequest>(
        &self,
        address: &str,
        head: &RequestHeader,
        request: R,
        until: Instant,
    ) -> Result<NodeAnswer<R::Reply>, Fault> {
        let way = self.way_of(address, &request);
        let ready = self.prepare(address, &way, head, until).await?;
        self.send(address, &way, ready, request).await
    }

    fn cluster_of(&self, role: Role) -> Option<ClusterId> {
        if role == self.role {
            self.nodes.own_cluster()
        } else {
            self.nodes.clusters(|all, _| all.served(role))
        }
    }

    async fn send<R: ServiceRequest>(
        &self,
        address: &str,
        way: &Route,
        (client, head, left): (NodeConnection, RequestHeader, Duration),
        request: R,
    ) -> Result<NodeAnswer<R::Reply>, Fault> {
        let sent = client.send(head, request, left).await;
        if sent.is_ok() {
            way.answered.store(true, Ordering::Relaxed);
        }
        let broken = match &sent {
            Err(CallError::NotSent | CallError::Lost(_)) => true,
            Err(CallError::TimedOut(limit)) => *limit >= SILENCE,
            Ok(_) | Err(CallError::TooLarge(_) | CallError::Unreadable(_)) => false,
        };
        if broken {
            // Do not reuse a connection on which an answer was lost.
            way.connection.discard(&client);
        }
        self.finish(address, sent)
    }

    /// Whether that node answers on both connections to this address. Opens them if needed, and
    /// sends a ping on one that was idle since the last call. If one fails, both are opened anew by
    /// the next request, so that a ping of another node through this one speaks for both.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn keep_open(&self, address: &str, node: &str, within: Duration) -> bool {
        let until = Instant::now() + within;
        let (calls, waits) = tokio::join!(
            biased;
            self.answers(address, node, Kind::Calls, until),
            self.answers(address, node, Kind::Waits, until),
        );
        if !(calls && waits) {
            self.reconnect(address);
        }
        calls && waits
    }

    /// The same for a node that is not checked regularly: earlier answers do not count.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn is_up(&self, address: &str, node: &str, within: Duration) -> bool {
        for kind in [Kind::Calls, Kind::Waits] {
            self.way(address, kind).answered.store(false, Ordering::Relaxed);
        }
        self.keep_open(address, node, within).await
    }

    async fn answers(&self, address: &str, node: &str, kind: Kind, until: Instant) -> bool {
        let way = self.way(address, kind);
        let was_used =
            way.answered.swap(false, Ordering::Relaxed) && way.connection.usable().is_some();
        let ready = self.prepare(address, &way, &RequestHeader::default(), until).await;
        let Ok((client, head, left)) = ready else { return false };
        if client.greeting().id != node {
            return false;
        }
        if was_used {
            return true;
        }
        if client.send(head, AdminRequest::Ping, left).await.is_ok() {
            way.answered.store(true, Ordering::Relaxed);
        }
        // On a busy connection, other answers may arrive while the ping waits for its turn.
        way.answered.load(Ordering::Relaxed)
    }

    /// Makes the next requests to this address open new connections. Running ones go on.
    pub fn reconnect(&self, address: &str) {
        for kind in [Kind::Calls, Kind::Waits, Kind::Urgent] {
            self.way(address, kind).connection.renew();
        }
    }

    fn way_of(&self, address: &str, request: &impl ServiceRequest) -> Arc<Route> {
        let kind = if request.wait().is_zero() { Kind::Calls } else { Kind::Waits };
        let usual = self.way(address, kind);
        // Each request in flight has a reference.
        let is_crowded = Arc::strong_count(&usual) > IN_FLIGHT_PEER / 2;
        if is_crowded && request.spec().priority < Priority::Work {
            return self.way(address, Kind::Urgent);
        }
        usual
    }

    fn way(&self, address: &str, kind: Kind) -> Arc<Route> {
        let mut routes = self.routes.lock();
        Arc::clone(routes.get_or_default((address.to_owned(), kind)))
    }

    /// Sends no more requests on the connections to this address, because the node may never answer
    /// there.
    pub fn forget(&self, address: &str) {
        self.routes.lock().retain(|(known, _), _| known != address);
    }

    async fn prepare(
        &self,
        address: &str,
        way: &Route,
        head: &RequestHeader,
        until: Instant,
    ) -> Result<(NodeConnection, RequestHeader, Duration), Fault> {
        if head.hops >= HOPS_MAX {
            return Err(Fault::unavailable(format!(
                "the request was forwarded {HOPS_MAX} times: the nodes disagree about which one \
                 serves it"
            )));
        }
        let client = match way.connection.usable() {
            Some(open) => open,
            // This is rare and large. The box keeps the future of every request small.
            None => Box::pin(self.dial(address, way, until)).await?,
        };
        let left = until.saturating_duration_since(Instant::now());
        Ok((client, RequestHeader { hops: head.hops + 1, ..head.clone() }, left))
    }

    /// Opens a connection, unless another request already does.
    async fn dial(
        &self,
        address: &str,
        way: &Route,
        until: Instant,
    ) -> Result<NodeConnection, Fault> {
        let open = |within| async move {
            let hail = self.own_greeting.hail(Plane::Forward);
            let opened = NodeConnection::open(&self.net, address, &hail, within).await;
            opened.map_err(|error| error.detail)
        };
        let dialed = way.connection.dial(DIAL, until, open).await;
        dialed.map_err(|why| {
            Fault::unavailable(format!("{} cannot reach {address}: {why}", self.node))
        })
    }

    fn finish<T>(
        &self,
        address: &str,
        sent: Result<NodeAnswer<T>, CallError>,
    ) -> Result<NodeAnswer<T>, Fault> {
        let error = match sent {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let why = format!("{} forwarded the request to {address}: {error}", self.node);
        match error {
            CallError::TooLarge(_) => return Err(Fault::new(Code::InvalidArgument, why)),
            // Clients check for this code to fall back to an older request.
            CallError::Unreadable(_) => return Err(Fault::new(Code::Incompatible, why)),
            CallError::NotSent | CallError::Lost(_) | CallError::TimedOut(_) => {}
        }
        if error.not_executed() {
            return Err(Fault::unavailable(why));
        }
        Err(Fault { code: Code::Unavailable, ..Fault::unknown(why) })
    }
}
