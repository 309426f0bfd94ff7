//! Connections to the other cache nodes, one for each.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync::net::Net;
use dsync::peer::{CacheAnswer, CacheCall, CacheSender, PeerClient};
use dsync::preamble::Plane;
use dsync::{CallError, PeerConnection};
use dsync_core::collections::vec_map::VecMap;
use dsync_core::node::ClusterId;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::directory::OwnHello;
use crate::cluster::shared_connection::SharedConnection;

/// Maximum time for one connection attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// Minimum timeout of a call for which a missing reply counts as evidence of a broken connection.
const SILENCE_MIN: Duration = Duration::from_millis(100);

/// The connection to one address.
#[derive(Debug, Default)]
struct Route {
    connection: SharedConnection<PeerClient>,
    /// The number of replies received from this address.
    answers: AtomicU64,
}

/// Connections to the other nodes. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Peers {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    net: Net,
    own_hello: OwnHello,
    node: Name,
    incarnation: u64,
    cluster: watch::Receiver<Option<ClusterId>>,
    routes: Mutex<VecMap<String, Arc<Route>>>,
    calls: AtomicU64,
}

impl Peers {
    /// Creates the connection pool for this node and incarnation. `cluster` identifies its store.
    pub fn new(
        net: Net,
        own_hello: OwnHello,
        node: Name,
        incarnation: u64,
        cluster: watch::Receiver<Option<ClusterId>>,
    ) -> Self {
        let routes = Mutex::default();
        let calls = AtomicU64::new(0);
        let shared = Shared { net, own_hello, node, incarnation, cluster, routes, calls };
        Self { shared: Arc::new(shared) }
    }

    /// Returns the network interface, which also provides the clock.
    pub fn net(&self) -> &Net {
        &self.shared.net
    }

    /// Returns the number of calls so far.
    pub fn call_count(&self) -> u64 {
        self.shared.calls.load(Ordering::Relaxed)
    }

    /// Returns the id of the backing store, if it is known.
    pub fn store_id(&self) -> Option<ClusterId> {
        *self.shared.cluster.borrow()
    }

    /// Calls the node at `address`. `to` is the intended incarnation of that node, or 0 for any.
    ///
    /// # Errors
    /// `Unavailable`, with effect `None` if it was not sent, and `Unknown` if the answer was lost;
    /// or the other node's error.
    ///
    /// # Cancel safety
    /// The call may still be executed.
    pub async fn call(
        &self,
        address: &str,
        to: u64,
        call: CacheCall,
        until: Instant,
    ) -> Result<CacheAnswer, CausedFault> {
        let shared = &*self.shared;
        let Some(store) = self.store_id() else {
            return Err(CausedFault::unavailable(format!(
                "{} has not identified its backing store yet",
                shared.node
            )));
        };
        let from =
            CacheSender { node: shared.node.clone(), incarnation: shared.incarnation, store, to };
        shared.calls.fetch_add(1, Ordering::Relaxed);
        let route = self.get_or_create_route(address);
        let connection = self.connection(address, &route, until).await?;
        let left = until.saturating_duration_since(Instant::now());
        let answers = route.answers.load(Ordering::Relaxed);
        let error = match connection.cache(from, call, left).await {
            Ok(answer) => {
                route.answers.fetch_add(1, Ordering::Relaxed);
                return answer;
            }
            Err(error) => error,
        };
        let is_broken = match error {
            CallError::NotSent | CallError::Lost(_) => true,
            // If other calls were answered meanwhile, only this one was slow.
            CallError::TimedOut(limit) => {
                limit >= SILENCE_MIN && route.answers.load(Ordering::Relaxed) == answers
            }
            CallError::TooLarge(_) | CallError::Unreadable(_) => false,
        };
        if is_broken {
            route.connection.discard(&connection);
        }
        Err(self.call_error_to_fault(address, &error))
    }

    /// Makes sure that there is a connection, so that the next call can be sent immediately.
    ///
    /// # Errors
    /// `Unavailable` with effect `None`.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn ensure_connected(&self, address: &str, until: Instant) -> Result<(), CausedFault> {
        self.connection(address, &self.get_or_create_route(address), until).await.map(drop)
    }

    fn get_or_create_route(&self, address: &str) -> Arc<Route> {
        let mut routes = self.shared.routes.lock();
        let known = routes.get(address).cloned();
        known.unwrap_or_else(|| Arc::clone(routes.get_or_default(address.to_owned())))
    }

    async fn connection(
        &self,
        address: &str,
        route: &Route,
        until: Instant,
    ) -> Result<PeerConnection, CausedFault> {
        if let Some(open) = route.connection.current_if_open() {
            return Ok(open);
        }
        let shared = &*self.shared;
        let open = |within| async move {
            let hail = shared.own_hello.client_hello(Plane::Peer);
            let opened = PeerConnection::open(&shared.net, address, &hail, within).await;
            opened.map_err(|error| error.detail)
        };
        let dialed = Box::pin(route.connection.dial(CONNECT_TIMEOUT, until, open)).await;
        dialed.map_err(|why| {
            CausedFault::unavailable(format!("{} cannot reach {address}: {why}", shared.node))
        })
    }

    fn call_error_to_fault(&self, address: &str, error: &CallError) -> CausedFault {
        let why = format!("the request from {} to {address} failed: {error}", self.shared.node);
        let code = dsync_core::Code::Unavailable;
        if error.not_executed() {
            CausedFault::unavailable(why)
        } else {
            CausedFault { code, ..CausedFault::unknown(why) }
        }
    }
}
