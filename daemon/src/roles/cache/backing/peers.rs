//! Connections to the other cache nodes, one for each. They are peer connections, because only a
//! member may report on its lease.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync::net::Net;
use dsync::peer::{CacheAnswer, CacheCall, PeerClient};
use dsync::preamble::Plane;
use dsync::{CallError, PeerConnection};
use dsync_core::collections::vec_map::VecMap;
use dsync_core::node::{ClusterId, Role};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::directory::OwnHello;
use crate::cluster::shared_connection::SharedConnection;
use crate::roles::leader::no_leader_fault;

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
pub(crate) struct Peers {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    net: Net,
    own_hello: OwnHello,
    node: Name,
    cluster: watch::Receiver<Option<ClusterId>>,
    routes: Mutex<VecMap<String, Arc<Route>>>,
}

impl Peers {
    pub(crate) fn new(net: Net, node: &Name, cluster: watch::Receiver<Option<ClusterId>>) -> Self {
        let (own_hello, node) = (OwnHello::new(node.as_str()), node.clone());
        Self {
            shared: Arc::new(Shared { net, own_hello, node, cluster, routes: Mutex::default() }),
        }
    }

    /// Returns the network interface, which also provides the clock.
    pub(super) fn net(&self) -> &Net {
        &self.shared.net
    }

    /// Calls the node at `address`.
    ///
    /// # Errors
    /// `Unavailable`, with effect `None` if it was not sent, and `Unknown` if the answer was lost;
    /// or the other node's error.
    ///
    /// # Cancel safety
    /// The call may still be executed.
    pub(crate) async fn call(
        &self,
        address: &str,
        call: CacheCall,
        until: Instant,
    ) -> Result<CacheAnswer, CausedFault> {
        let shared = &*self.shared;
        let cluster = *shared.cluster.borrow();
        let cluster = cluster.ok_or_else(|| no_leader_fault(Role::Cache))?;
        let route = self.get_or_create_route(address);
        let connection = self.connection(address, &route, until).await?;
        let left = until.saturating_duration_since(Instant::now());
        let answers = route.answers.load(Ordering::Relaxed);
        let error = match connection.cache(cluster, call, left).await {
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
