//! Chooses the node for the next request.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use dsync_core::node::{ClusterId, Role};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

use super::ClientConfig;
use super::link::Link;
use crate::api::Affinity;
use crate::connection::NodeConnection;
use crate::dial::{Class, ConnectError};
use crate::net::Net;
use crate::preamble::{ClientHello, Plane};

/// How long an unreachable address that another node reported is not tried again.
const UNREACHABLE_RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long to wait for an endpoint's handshake before also connecting to the next endpoint.
const HEAD_START: Duration = Duration::from_millis(150);
/// How long an answer is held back to check the cluster of the node that gave it.
const CLUSTER_CHECK_TIMEOUT: Duration = Duration::from_millis(300);
/// Maximum number of unreachable addresses that are remembered.
const UNREACHABLE_ADDRESSES_MAX: usize = 256;

/// A client's links to the nodes, and the state that selects one of them for each request.
#[derive(Debug)]
pub(super) struct Routes {
    pub(super) config: ClientConfig,
    pub(super) net: Net,
    pub(super) hail: ClientHello,
    endpoints: Vec<Arc<Link>>,
    /// The endpoint for the next request.
    current: AtomicUsize,
    /// Direct links to the node in charge of each resource, if that node's address is reachable.
    direct: RwLock<HashMap<Affinity, Arc<Link>>>,
    /// Locked while the task of [`Self::prefer_direct_route`] runs. The lock is released even if
    /// that task's runtime shuts down.
    following: Arc<tokio::sync::Mutex<()>>,
    avoid: Mutex<HashMap<String, Instant>>,
    /// The cluster id of each role, or 0 if it is not known yet.
    clusters: [AtomicU64; 3],
    /// How long a node took to commit the last write, or to report that it needed more time.
    pub(super) last_write_ms: AtomicU64,
}

impl Routes {
    pub(super) fn new(config: ClientConfig, net: Net, plane: Plane) -> Self {
        let hail = ClientHello {
            plane,
            id: config.name.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            auth: None,
        };
        let endpoints: Vec<_> = config.endpoints.iter().map(|a| Link::new(a)).collect();
        // Different clients start with different endpoints; the same client always starts with the
        // same one.
        let start =
            config.name.bytes().fold(0_usize, |sum, b| sum.wrapping_mul(31) ^ usize::from(b));
        let current = AtomicUsize::new(start.checked_rem(endpoints.len()).unwrap_or_default());
        Self {
            config,
            net,
            hail,
            endpoints,
            current,
            direct: RwLock::default(),
            following: Arc::default(),
            avoid: Mutex::default(),
            clusters: Default::default(),
            last_write_ms: AtomicU64::new(0),
        }
    }

    /// Picks the link for an attempt. The first attempt goes to the node in charge, if that node is
    /// known and reachable. `turn` is the number of failures of this call, and `excluded` lists the
    /// endpoints that cannot reach the call's role.
    pub(super) fn pick_link(
        &self,
        affinity: Option<Affinity>,
        turn: usize,
        excluded: &[String],
    ) -> Option<Arc<Link>> {
        if !excluded.is_empty() {
            // Leave `self.current` unchanged, because it may be the only endpoint that can serve
            // calls to another role.
            let is_candidate = |link: &&Arc<Link>| excluded.iter().all(|one| one != link.address());
            let left: Vec<_> = self.endpoints.iter().filter(is_candidate).collect();
            return left.get(turn.checked_rem(left.len())?).copied().cloned();
        }
        if turn == 0
            && let Some(direct) = self.direct_link(affinity)
        {
            return Some(direct);
        }
        let at = self.current.load(Ordering::Relaxed).checked_rem(self.endpoints.len())?;
        self.endpoints.get(at).cloned()
    }

    fn direct_link(&self, affinity: Option<Affinity>) -> Option<Arc<Link>> {
        self.direct.read().get(&affinity?).cloned()
    }

    /// Returns whether there may be another node to try.
    pub(super) fn has_alternative_node(&self, affinity: Option<Affinity>) -> bool {
        self.endpoints.len() > 1 || self.may_be_balanced() || self.direct_link(affinity).is_some()
    }

    /// Returns whether the only endpoint may be a load balancer, where each connection can lead to
    /// a different node. This never applies to nodes, which connect to each other directly.
    pub(super) fn may_be_balanced(&self) -> bool {
        self.endpoints.len() == 1 && self.hail.plane == Plane::Client
    }

    /// Makes sure that the current endpoint answers. Does nothing if a connection is open, or if
    /// there is only one endpoint.
    ///
    /// If a handshake does not complete within [`HEAD_START`], also connects to the next endpoint,
    /// and so on. The first endpoint to complete its handshake becomes the current one.
    ///
    /// # Errors
    /// Returns the connection error of each endpoint if all of them fail.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn connect_any(
        &self,
        affinity: Option<Affinity>,
        limit: Duration,
    ) -> Result<(), Vec<ConnectError>> {
        let count = self.endpoints.len();
        let first = self.current.load(Ordering::Relaxed);
        let link = |turn: usize| {
            let at = first.wrapping_add(turn).checked_rem(count)?;
            self.endpoints.get(at)
        };
        if count < 2 || self.direct_link(affinity).is_some() || link(0).is_some_and(|l| l.is_open())
        {
            return Ok(());
        }
        let mut dialing = FuturesUnordered::new();
        let mut errors = Vec::new();
        let mut turn = 0;
        loop {
            if turn < count
                && let Some(link) = link(turn)
            {
                let at = turn;
                dialing.push(async move { (at, link.get_connection(self, false, limit).await) });
                turn += 1;
            }
            let dialed = if turn < count {
                tokio::time::timeout(HEAD_START, dialing.next()).await
            } else {
                Ok(dialing.next().await)
            };
            match dialed {
                // The handshake is slow, so dial the next endpoint in parallel.
                Err(_) => {}
                Ok(Some((at, Ok(_)))) => {
                    // If the exchange fails, another call has already changed the current endpoint.
                    self.current
                        .compare_exchange(
                            first,
                            first.wrapping_add(at),
                            Ordering::Relaxed,
                            Ordering::Relaxed,
                        )
                        .unwrap_or_default();
                    return Ok(());
                }
                Ok(Some((_, Err(error)))) => errors.push(error),
                Ok(None) => return Err(errors),
            }
        }
    }

    /// Checks that all endpoints belong to the same cluster as the first one that answers.
    /// Endpoints that answer much later than the first are not checked.
    ///
    /// # Errors
    /// An endpoint belongs to another cluster.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn check_endpoints_share_cluster(
        &self,
        limit: Duration,
    ) -> Result<(), ConnectError> {
        if self.endpoints.len() < 2 {
            return Ok(());
        }
        let dialing = self.endpoints.iter().map(|link| link.get_connection(self, false, limit));
        let mut dialing: FuturesUnordered<_> = dialing.collect();
        let mut until = Instant::now() + limit;
        while let Ok(Some(dialed)) = tokio::time::timeout_at(until, dialing.next()).await {
            match dialed {
                Ok(_) => until = until.min(Instant::now() + HEAD_START),
                Err(error) if error.class == Class::WrongCluster => return Err(error),
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Reports that a link failed, so that following requests use another one. If many calls fail
    /// together, only the first one changes the endpoint.
    pub(super) fn mark_failed(&self, link: &Arc<Link>) {
        self.direct.write().retain(|_, direct| !Arc::ptr_eq(direct, link));
        let current = self.current.load(Ordering::Relaxed);
        let Some(at) = current.checked_rem(self.endpoints.len()) else { return };
        if self.endpoints.get(at).is_some_and(|e| Arc::ptr_eq(e, link)) {
            let next = current.wrapping_add(1);
            // If the exchange fails, another call has already changed the current endpoint.
            self.current
                .compare_exchange(current, next, Ordering::Relaxed, Ordering::Relaxed)
                .unwrap_or_default();
        }
    }

    /// Records that `node` is in charge of `affinity`. Checks in the background whether its address
    /// is reachable, and if so sends later requests directly to it.
    pub(super) fn prefer_direct_route(
        this: &Arc<Self>,
        affinity: Affinity,
        node: &str,
        address: &str,
    ) {
        let known = this.direct.read().values().find(|link| link.address() == address).cloned();
        if let Some(link) = known.filter(|link| link.is_open()) {
            this.direct.write().insert(affinity, link);
            return;
        }
        if this.is_marked_unreachable(address) {
            return;
        }
        let Ok(following) = Arc::clone(&this.following).try_lock_owned() else { return };
        let known = this.endpoints.iter().find(|link| link.address() == address);
        let link = known.cloned().unwrap_or_else(|| Link::new(address));
        let this = Arc::clone(this);
        let node = node.to_owned();
        tokio::spawn(async move {
            let limit = this.config.connect_timeout;
            match link.get_connection(&this, false, limit).await {
                Ok(lane) if lane.connection.greeting().id == node => {
                    tracing::debug!(
                        %node,
                        address = link.address(),
                        "connecting directly to the node that serves these requests"
                    );
                    this.direct.write().insert(affinity, link);
                }
                // The address is reachable, so `verify_node_cluster` must keep checking it.
                Err(error) if is_of_another_cluster(&error, &node) => {}
                Ok(_) => this.mark_unreachable(link.address()),
                Err(error) => {
                    tracing::debug!(%node, %error, "cannot connect directly; using the endpoints");
                    this.mark_unreachable(link.address());
                }
            }
            drop(following);
        });
    }

    /// Checks the cluster of a node whose answer came through a node of another role, which forwards
    /// to any cluster. This is only possible if its address is reachable from here.
    ///
    /// # Errors
    /// Fails if the node belongs to another cluster.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn verify_node_cluster(
        &self,
        node: &str,
        address: &str,
    ) -> Result<(), ConnectError> {
        if self.is_marked_unreachable(address) {
            return Ok(());
        }
        let known = self.endpoints.iter().find(|link| link.address() == address);
        let link = known.cloned().unwrap_or_else(|| Link::new(address));
        match link.get_connection(self, false, CLUSTER_CHECK_TIMEOUT).await {
            Err(error) if is_of_another_cluster(&error, node) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    fn is_marked_unreachable(&self, address: &str) -> bool {
        self.avoid.lock().get(address).is_some_and(|until| *until > Instant::now())
    }

    fn mark_unreachable(&self, address: &str) {
        let mut avoid = self.avoid.lock();
        let now = Instant::now();
        avoid.retain(|_, until| *until > now);
        if avoid.len() < UNREACHABLE_ADDRESSES_MAX {
            avoid.insert(address.to_owned(), now + UNREACHABLE_RETRY_DELAY);
        }
    }

    fn cluster_slot(&self, role: Role) -> &AtomicU64 {
        let [lock, queue, cache] = &self.clusters;
        match role {
            Role::Lock => lock,
            Role::Queue => queue,
            Role::Cache => cache,
        }
    }

    /// Returns the cluster of a role, if known.
    pub(super) fn cluster(&self, role: Role) -> Option<ClusterId> {
        let id = self.cluster_slot(role).load(Ordering::Relaxed);
        (id != 0).then_some(ClusterId(id))
    }

    /// Records the cluster that nodes of `role` must belong to.
    pub(super) fn pin_cluster(&self, role: Role, cluster: ClusterId) {
        self.cluster_slot(role).store(cluster.0, Ordering::Relaxed);
    }

    /// Rejects a node whose cluster differs from the one recorded for its role. If none is recorded
    /// yet, records the node's cluster.
    pub(super) fn check_or_pin_cluster(
        &self,
        connection: &NodeConnection,
    ) -> Result<(), ConnectError> {
        let greeting = connection.greeting();
        let Some(ClusterId(theirs)) = greeting.cluster else { return Ok(()) };
        let slot = self.cluster_slot(greeting.role);
        let ours = match slot.compare_exchange(0, theirs, Ordering::Relaxed, Ordering::Relaxed) {
            Ok(_) => theirs,
            Err(ours) => ours,
        };
        if ours == theirs {
            return Ok(());
        }
        Err(ConnectError {
            address: connection.address().to_owned(),
            class: Class::WrongCluster,
            detail: format!(
                "dsd {} belongs to cluster {}, this client to {}",
                greeting.id,
                ClusterId(theirs),
                ClusterId(ours)
            ),
            node: Some(greeting.id.clone()),
            elapsed: Duration::ZERO,
        })
    }
}

/// True if the expected node answered and belongs to another cluster.
fn is_of_another_cluster(error: &ConnectError, node: &str) -> bool {
    error.class == Class::WrongCluster && error.node.as_deref() == Some(node)
}
