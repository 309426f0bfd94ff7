//! Manages the pooled connections from a client to one address.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dsync_core::node::Role;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::route::Routes;
use crate::connection::{IN_FLIGHT_CLIENT, IN_FLIGHT_PEER, NodeConnection};
use crate::dial::{Class, ConnectError, format_rounded_ms};
use crate::preamble::Plane;

/// Number of requests on one connection before another one is opened. It is below the node's limit,
/// because a cancelled request counts there until its cancellation arrives.
const fn max_requests_per_connection(plane: Plane) -> usize {
    match plane {
        Plane::Client => IN_FLIGHT_CLIENT - 16,
        Plane::Peer | Plane::Bulk | Plane::Forward => IN_FLIGHT_PEER / 2,
    }
}
/// Maximum number of connections of one kind to one address; further requests share them.
const CONNECTIONS_MAX: usize = 32;
/// How long to wait for the handshake before opening another connection through a load balancer.
const REDIAL_AFTER: Duration = Duration::from_millis(400);
/// Maximum number of additional connection attempts through a load balancer.
const REDIALS_MAX: u32 = 7;

/// The connection pools for one address: one for ordinary calls, and one for long polls.
#[derive(Debug)]
pub(super) struct Link {
    address: String,
    calls: Pool,
    waits: Pool,
}

/// The open connections to one address for one kind of request.
#[derive(Debug, Default)]
struct Pool {
    open: Mutex<Vec<Arc<Load>>>,
    /// Held while connecting, so that only one task dials and the others wait. Contains the last
    /// attempt that timed out, and its time.
    dialing: tokio::sync::Mutex<Option<(Instant, ConnectError)>>,
}

/// A connection and the number of requests in flight on it.
#[derive(Debug)]
struct Load {
    connection: NodeConnection,
    in_flight: AtomicUsize,
}

/// A connection borrowed for one request, which counts as in flight until this is dropped.
#[derive(Debug)]
pub(super) struct PooledConnection {
    pub(super) connection: NodeConnection,
    load: Arc<Load>,
}

impl PooledConnection {
    fn new(load: &Arc<Load>) -> Self {
        load.in_flight.fetch_add(1, Ordering::Relaxed);
        Self { connection: load.connection.clone(), load: Arc::clone(load) }
    }

    /// Returns whether the peer has `role` and had not joined a cluster at the time of the
    /// handshake.
    pub(super) fn lacks_cluster(&self, role: Role) -> bool {
        let greeting = self.connection.greeting();
        greeting.role == role && greeting.cluster.is_none()
    }
}

impl Drop for PooledConnection {
    fn drop(&mut self) {
        self.load.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Pool {
    /// Returns the least loaded connection if it has spare capacity, or if the pool is full.
    fn find(&self, load_max: usize) -> Option<PooledConnection> {
        let mut open = self.open.lock();
        open.retain(|load| !load.connection.is_closed());
        let least = open.iter().min_by_key(|load| load.in_flight.load(Ordering::Relaxed))?;
        let free = least.in_flight.load(Ordering::Relaxed) < load_max;
        (free || open.len() >= CONNECTIONS_MAX).then(|| PooledConnection::new(least))
    }
}

impl Link {
    pub(super) fn new(address: &str) -> Arc<Self> {
        let (calls, waits) = (Pool::default(), Pool::default());
        Arc::new(Self { address: address.to_owned(), calls, waits })
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Returns whether a connection for ordinary calls is open.
    pub(super) fn is_open(&self) -> bool {
        self.calls.open.lock().iter().any(|load| !load.connection.is_closed())
    }

    /// Returns a connection for one request, and opens one if needed. `wait` selects the pool for
    /// long polls.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn get_connection(
        &self,
        routes: &Routes,
        wait: bool,
        limit: Duration,
    ) -> Result<PooledConnection, ConnectError> {
        let load_max = max_requests_per_connection(routes.hail.plane);
        let lanes = if wait { &self.waits } else { &self.calls };
        if let Some(lane) = lanes.find(load_max) {
            return Ok(lane);
        }
        let begun = Instant::now();
        let turn = tokio::time::timeout(limit, lanes.dialing.lock()).await;
        let Ok(mut last) = turn else {
            return Err(self.timeout_error(limit));
        };
        // Another task may have opened a connection while this one waited for the dial lock.
        if let Some(lane) = lanes.find(load_max) {
            return Ok(lane);
        }
        let left = limit.saturating_sub(begun.elapsed());
        // Do not dial again if another task has just timed out with at least as much time as this
        // one has left.
        let tried = last.as_ref().filter(|(at, error)| *at >= begun && error.elapsed >= left);
        if let Some((_, error)) = tried {
            return Err(error.clone());
        }
        let opened = self.dial(routes, left).await;
        let is_late = |error: &&ConnectError| matches!(error.class, Class::Timeout | Class::Silent);
        *last = opened.as_ref().err().filter(is_late).map(|error| (Instant::now(), error.clone()));
        let connection = opened?;
        routes.check_or_pin_cluster(&connection)?;
        let load = Arc::new(Load { connection, in_flight: AtomicUsize::new(0) });
        let lane = PooledConnection::new(&load);
        lanes.open.lock().push(load);
        Ok(lane)
    }

    /// Opens a connection. A load balancer may route it to a frozen node, so more connections are
    /// opened in parallel until a handshake completes. Only the first attempt's error is returned.
    async fn dial(&self, routes: &Routes, limit: Duration) -> Result<NodeConnection, ConnectError> {
        let open = |limit| NodeConnection::open(&routes.net, &self.address, &routes.hail, limit);
        let redials = if routes.may_be_balanced() { REDIALS_MAX } else { 0 };
        let delays = (1..=redials).map(|count| REDIAL_AFTER * count).filter(|delay| *delay < limit);
        let redial = |delay| async move {
            tokio::time::sleep(delay).await;
            open(limit.saturating_sub(delay)).await.ok()
        };
        let others: FuturesUnordered<_> = delays.map(redial).collect();
        let mut others = others.filter_map(std::future::ready);
        tokio::select! {
            biased;
            first = open(limit) => first,
            Some(other) = others.next() => Ok(other),
        }
    }

    /// Like [`Self::get_connection`], for a request to the service of a role. If the node had no cluster at
    /// the handshake, a client that knows its cluster repeats the handshake, and refuses a node
    /// that still has none.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn get_connection_for_role(
        &self,
        routes: &Routes,
        role: Role,
        wait: bool,
        limit: Duration,
    ) -> Result<PooledConnection, ConnectError> {
        let begun = Instant::now();
        let lane = self.get_connection(routes, wait, limit).await?;
        let Some(ours) = routes.cluster(role).filter(|_| lane.lacks_cluster(role)) else {
            return Ok(lane);
        };
        let lane =
            self.repeat_handshake(routes, wait, limit.saturating_sub(begun.elapsed())).await?;
        if !lane.lacks_cluster(role) {
            return Ok(lane);
        }
        let node = lane.connection.greeting().id.clone();
        Err(ConnectError {
            address: self.address.clone(),
            class: Class::NoCluster,
            detail: format!("dsd {node} has not joined a cluster yet; expected cluster {ours}"),
            node: Some(node),
            elapsed: begun.elapsed(),
        })
    }

    /// Opens a connection that replaces those whose handshake reported no cluster.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn repeat_handshake(
        &self,
        routes: &Routes,
        wait: bool,
        limit: Duration,
    ) -> Result<PooledConnection, ConnectError> {
        for lanes in [&self.calls, &self.waits] {
            lanes.open.lock().retain(|load| load.connection.greeting().cluster.is_some());
        }
        self.get_connection(routes, wait, limit).await
    }

    fn timeout_error(&self, limit: Duration) -> ConnectError {
        ConnectError {
            address: self.address.clone(),
            class: Class::Timeout,
            detail: format!("no connection within {}", format_rounded_ms(limit)),
            node: None,
            elapsed: limit,
        }
    }

    /// Starts no new requests on this connection. It closes after its last request has ended.
    pub(super) fn retire(&self, lane: &PooledConnection) {
        for lanes in [&self.calls, &self.waits] {
            lanes.open.lock().retain(|load| !Arc::ptr_eq(load, &lane.load));
        }
    }
}
