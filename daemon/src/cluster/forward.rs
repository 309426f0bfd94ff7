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
use dsync_core::collections::priority_queue::Priority;
use dsync_core::collections::vec_map::VecMap;
use dsync_core::config::NodeConfig;
use dsync_core::node::{ClusterId, Role};
use dsync_core::protocol::error::CausedFault;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster::directory::{Nodes, OwnHello};
use crate::cluster::shared_connection::SharedConnection;
use crate::raft::RaftNode;

/// Maximum time for one connection attempt.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);

/// If a node had less time than this to answer, a missing answer says nothing about the connection.
const SILENCE_THRESHOLD: Duration = Duration::from_secs(1);

/// The kind of a forwarded request. Each kind uses a separate connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Calls,
    /// Requests that wait for an event (long polls).
    Waits,
    /// Renewals and releases, when the usual connection is so busy that they might be delayed.
    Urgent,
}

/// The connection to one address, for one kind of requests.
#[derive(Debug, Default)]
struct Route {
    connection: SharedConnection<NodeClient>,
    /// Whether an answer has arrived since the last liveness check. If so, the next check needs no
    /// ping.
    answered: AtomicBool,
}

/// Connections to other nodes, which all forwarded requests share.
#[derive(Debug)]
pub struct Forwarder {
    net: Net,
    own_hello: OwnHello,
    node: String,
    role: Role,
    address: String,
    nodes: Arc<Nodes>,
    routes: Mutex<VecMap<(String, Kind), Arc<Route>>>,
}

impl Forwarder {
    /// Creates a forwarder that identifies itself as this node.
    pub fn new(net: Net, own_hello: OwnHello, config: &NodeConfig, nodes: Arc<Nodes>) -> Self {
        let node = config.node_id.clone();
        let address = config.advertise.clone();
        Self { net, own_hello, node, role: config.role, address, nodes, routes: Mutex::default() }
    }

    /// Returns the `NODE_ID` of this node.
    pub fn node(&self) -> &str {
        &self.node
    }

    /// The wall clock of this node, in milliseconds since 1970.
    pub fn wall_ms(&self) -> u64 {
        self.net.wall_time().map_or_else(crate::telemetry::wall_ms, dsync_ops::human::millis)
    }

    /// Wraps a result of this node as an answer.
    pub fn wrap_local_result<T>(&self, result: Result<T, CausedFault>) -> NodeAnswer<T> {
        NodeAnswer::new(self.node.clone(), self.address.clone(), result)
    }

    /// Returns a Raft member's address from the directory, or else the address in its membership
    /// record.
    pub fn address_of(&self, member: &RaftNode) -> String {
        self.nodes.address_of(&member.node).unwrap_or_else(|| member.address.clone())
    }

    /// Forwards a request to `address`. If this node belongs to or serves a cluster for the
    /// target's role, the target must be in that cluster, because any process can take over a name
    /// or address.
    ///
    /// # Errors
    /// `Unavailable`, with effect `None` if it was not sent, and `Unknown` if the answer was lost.
    pub async fn forward_request<R: ServiceRequest>(
        &self,
        address: &str,
        head: &RequestHeader,
        request: R,
        until: Instant,
    ) -> Result<NodeAnswer<R::Reply>, CausedFault> {
        let route = self.route_for_request(address, &request);
        let mut ready = self.prepare_request(address, &route, head, until).await?;
        if let Some(wanted) = self.expected_cluster(ready.0.greeting().role) {
            // The node may have joined its cluster after this connection was opened, so reconnect.
            if ready.0.greeting().cluster.is_none() {
                route.connection.discard(&ready.0);
                ready = self.prepare_request(address, &route, head, until).await?;
            }
            let Greeting { id, role, cluster, .. } = ready.0.greeting();
            if *cluster != Some(wanted) {
                return Err(CausedFault::unavailable(format!(
                    "{id} at {address} is not a member of the {role} cluster {wanted}"
                )));
            }
        }
        let (client, head, left) = ready;
        self.send(address, &route, client, head, left, request).await
    }

    /// Sends a request about a specific node to that node, regardless of its cluster.
    ///
    /// # Errors
    /// See [`Self::forward_request`].
    pub async fn ask_node<R: ServiceRequest>(
        &self,
        address: &str,
        head: &RequestHeader,
        request: R,
        until: Instant,
    ) -> Result<NodeAnswer<R::Reply>, CausedFault> {
        let route = self.route_for_request(address, &request);
        let (client, head, left) = self.prepare_request(address, &route, head, until).await?;
        self.send(address, &route, client, head, left, request).await
    }

    fn expected_cluster(&self, role: Role) -> Option<ClusterId> {
        if role == self.role {
            self.nodes.own_cluster()
        } else {
            self.nodes.with_clusters(|all, _| all.chosen_cluster(role))
        }
    }

    async fn send<R: ServiceRequest>(
        &self,
        address: &str,
        route: &Route,
        client: NodeConnection,
        head: RequestHeader,
        left: Duration,
        request: R,
    ) -> Result<NodeAnswer<R::Reply>, CausedFault> {
        let sent = client.send(head, request, left).await;
        if sent.is_ok() {
            route.answered.store(true, Ordering::Relaxed);
        }
        let broken = match &sent {
            Err(CallError::NotSent | CallError::Lost(_)) => true,
            Err(CallError::TimedOut(limit)) => *limit >= SILENCE_THRESHOLD,
            Ok(_) | Err(CallError::TooLarge(_) | CallError::Unreadable(_)) => false,
        };
        if broken {
            // Do not reuse a connection on which an answer was lost.
            route.connection.discard(&client);
        }
        self.convert_call_result(address, sent)
    }

    /// Returns whether `node` answers at `address` on both the connection for calls and the one for
    /// long polls.
    ///
    /// Opens the connections if needed, and pings those that were idle since the last check. If
    /// either fails, the next requests reopen both, so that a ping that another node sends through
    /// this one is representative of both.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn check_connections_alive(
        &self,
        address: &str,
        node: &str,
        within: Duration,
    ) -> bool {
        let until = Instant::now() + within;
        let (calls, waits) = tokio::join!(
            biased;
            self.check_connection(address, node, Kind::Calls, until),
            self.check_connection(address, node, Kind::Waits, until),
        );
        if !(calls && waits) {
            self.reconnect(address);
        }
        calls && waits
    }

    /// Like `check_connections_alive`, but ignores earlier answers. Use it for a node that is not
    /// checked regularly.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn is_up(&self, address: &str, node: &str, within: Duration) -> bool {
        for kind in [Kind::Calls, Kind::Waits] {
            self.route_to(address, kind).answered.store(false, Ordering::Relaxed);
        }
        self.check_connections_alive(address, node, within).await
    }

    async fn check_connection(
        &self,
        address: &str,
        node: &str,
        kind: Kind,
        until: Instant,
    ) -> bool {
        let route = self.route_to(address, kind);
        let was_used = route.answered.swap(false, Ordering::Relaxed)
            && route.connection.current_if_open().is_some();
        let ready = self.prepare_request(address, &route, &RequestHeader::default(), until).await;
        let Ok((client, head, left)) = ready else { return false };
        if client.greeting().id != node {
            return false;
        }
        if was_used {
            return true;
        }
        if client.send(head, AdminRequest::Ping, left).await.is_ok() {
            route.answered.store(true, Ordering::Relaxed);
        }
        // On a busy connection, other answers may arrive while the ping waits for its turn.
        route.answered.load(Ordering::Relaxed)
    }

    /// Makes the next requests to this address open new connections. Requests in flight are not
    /// affected.
    pub fn reconnect(&self, address: &str) {
        for kind in [Kind::Calls, Kind::Waits, Kind::Urgent] {
            self.route_to(address, kind).connection.renew();
        }
    }

    fn route_for_request(&self, address: &str, request: &impl ServiceRequest) -> Arc<Route> {
        let kind = if request.wait().is_zero() { Kind::Calls } else { Kind::Waits };
        let usual = self.route_to(address, kind);
        // Each request in flight holds a reference to the route, so the count measures its load.
        let is_crowded = Arc::strong_count(&usual) > IN_FLIGHT_PEER / 2;
        if is_crowded && request.spec().priority < Priority::Work {
            return self.route_to(address, Kind::Urgent);
        }
        usual
    }

    fn route_to(&self, address: &str, kind: Kind) -> Arc<Route> {
        let mut routes = self.routes.lock();
        Arc::clone(routes.get_or_default((address.to_owned(), kind)))
    }

    /// Sends no more requests on the connections to this address, because the node may never answer
    /// there.
    pub fn forget(&self, address: &str) {
        self.routes.lock().retain(|(known, _), _| known != address);
    }

    async fn prepare_request(
        &self,
        address: &str,
        route: &Route,
        head: &RequestHeader,
        until: Instant,
    ) -> Result<(NodeConnection, RequestHeader, Duration), CausedFault> {
        if head.hops >= HOPS_MAX {
            return Err(CausedFault::unavailable(format!(
                "the request was forwarded {HOPS_MAX} times: the nodes disagree about which one \
                 serves it"
            )));
        }
        let client = match route.connection.current_if_open() {
            Some(open) => open,
            // Dialing is rare and its future is large, so box it to keep the future of every
            // request small.
            None => Box::pin(self.dial(address, route, until)).await?,
        };
        let left = until.saturating_duration_since(Instant::now());
        Ok((client, RequestHeader { hops: head.hops + 1, ..head.clone() }, left))
    }

    /// Opens a connection, or waits for the request that is already opening one.
    async fn dial(
        &self,
        address: &str,
        route: &Route,
        until: Instant,
    ) -> Result<NodeConnection, CausedFault> {
        let open = |within| async move {
            let hail = self.own_hello.client_hello(Plane::Forward);
            let opened = NodeConnection::open(&self.net, address, &hail, within).await;
            opened.map_err(|error| error.detail)
        };
        let dialed = route.connection.dial(DIAL_TIMEOUT, until, open).await;
        dialed.map_err(|why| {
            CausedFault::unavailable(format!("{} cannot reach {address}: {why}", self.node))
        })
    }

    fn convert_call_result<T>(
        &self,
        address: &str,
        sent: Result<NodeAnswer<T>, CallError>,
    ) -> Result<NodeAnswer<T>, CausedFault> {
        let error = match sent {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let why = format!("{} forwarded the request to {address}: {error}", self.node);
        match error {
            CallError::TooLarge(_) => return Err(CausedFault::new(Code::InvalidArgument, why)),
            CallError::Unreadable(_) => return Err(CausedFault::new(Code::Incompatible, why)),
            CallError::NotSent | CallError::Lost(_) | CallError::TimedOut(_) => {}
        }
        if error.not_executed() {
            return Err(CausedFault::unavailable(why));
        }
        Err(CausedFault { code: Code::Unavailable, ..CausedFault::unknown(why) })
    }
}
