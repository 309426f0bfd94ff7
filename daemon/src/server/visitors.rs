//! Hands the connections of other protocols to their gateways.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Once, OnceLock};

use bytes::BytesMut;
use dsync::net::Stream;
use dsync_core::node::Role;
use tokio::sync::OwnedSemaphorePermit;

use super::accept::Shared;
use super::access::NodeAuthenticator;
use super::handler::NodeHandler;
use super::placement::Placement;
use crate::gateways::{http, resp};
use crate::inbound::arrival::ArrivalWatch;
use crate::inbound::memory::Accounts;
use crate::inbound::{Authenticator, Gauge, increment_counter};

/// A connection with an HTTP request.
pub(super) struct HttpConnection {
    pub(super) stream: Stream,
    pub(super) head: BytesMut,
    /// The client slot, or `None` if the node is full and answers only this health probe.
    pub(super) slot_permit: Option<OwnedSemaphorePermit>,
}

/// A connection with a Redis command.
pub(super) struct RespConnection {
    pub(super) stream: Stream,
    pub(super) head: BytesMut,
    /// The local address of the connection.
    pub(super) local: Option<SocketAddr>,
    pub(super) slot_permit: OwnedSemaphorePermit,
}

fn authenticator<N: NodeHandler, P>(
    shared: &Shared<N, P>,
    protocol: &'static str,
    address: SocketAddr,
    connection: u64,
    memory: &Accounts,
    placement: &Placement,
) -> Arc<dyn Authenticator> {
    Arc::new(NodeAuthenticator {
        handler: shared.handlers.node.clone(),
        protocol,
        identity: Arc::clone(&shared.identity),
        counters: Arc::clone(&shared.counters),
        log_throttle: Arc::clone(&shared.log_throttle),
        security: shared.lock.as_ref().map(|lock| Arc::clone(&lock.security)),
        address,
        connection,
        memory: memory.clone(),
        placement: placement.clone(),
        open: OnceLock::new(),
        first_token: Once::new(),
    })
}

/// Starts sampling queue statistics on a node that serves queues, so that its web page already has
/// a history when it is first opened.
pub(super) fn start_sampler<N: NodeHandler, P>(shared: &Shared<N, P>) {
    if shared.limits.http && shared.identity_of(Some(Role::Queue)).role == Role::Queue {
        // Accepted connections are numbered from 1.
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let memory = shared.budgets.open(0);
        let authenticator =
            authenticator(shared, "http", address, 0, &memory, &Placement::default());
        shared.sampler.start(authenticator, shared.stop.clone());
    }
}

/// Serves HTTP requests until the connection ends.
pub(super) async fn serve_http_connection<N: NodeHandler, P>(
    shared: &Shared<N, P>,
    http_connection: HttpConnection,
    from: SocketAddr,
    connection: u64,
    placement: Placement,
    arrivals: ArrivalWatch,
) {
    let HttpConnection { stream, head, slot_permit } = http_connection;
    tracing::debug!(%from, connection, "connected by HTTP");
    let _open = slot_permit.is_some().then(|| Gauge::increment(&shared.counters.clients));
    let memory = shared.budgets.open(connection);
    let _tracked = shared.counters.users.track(connection, "http", from, &memory.meter);
    let state = http::HttpState {
        authenticator: authenticator(shared, "http", from, connection, &memory, &placement),
        node: Arc::clone(&shared.identity),
        limits: shared.limits,
        waits: Arc::clone(&shared.connection_slots.waits),
        used_keys: Arc::clone(&shared.used_keys),
        follow_ups: Arc::clone(&shared.follow_ups),
        sampler: Arc::clone(&shared.sampler),
        sqs: http::LastAttributes::default(),
        intake: shared.intake.clone(),
        replies: Arc::clone(&memory.replies),
        meter: Arc::clone(&memory.meter),
        keep_alive: slot_permit.is_some(),
        stop: shared.stop.clone(),
    };
    let mut serving = Box::pin(http::serve(placement.wrap(stream), head, arrivals, state));
    if let Err(error) =
        shared.costly_connections.throttle_if_costly(serving.as_mut(), &memory).await
    {
        if error.kind() == io::ErrorKind::TimedOut {
            increment_counter(&shared.counters.stalled);
        }
        tracing::debug!(%from, connection, %error, "HTTP connection ended");
    }
    drop(slot_permit);
}

/// Serves Redis commands until the connection ends.
pub(super) async fn resp<N: NodeHandler, P>(
    shared: &Shared<N, P>,
    resp_connection: RespConnection,
    from: SocketAddr,
    connection: u64,
    placement: Placement,
) {
    let RespConnection { stream, head, local, slot_permit } = resp_connection;
    tracing::debug!(%from, connection, "connected by the Redis protocol");
    let _open = Gauge::increment(&shared.counters.clients);
    let memory = shared.budgets.open(connection);
    let _tracked = shared.counters.users.track(connection, "resp", from, &memory.meter);
    let state = resp::RespState {
        authenticator: authenticator(shared, "resp", from, connection, &memory, &placement),
        node: Arc::clone(shared.identity_of(Some(Role::Cache))),
        limits: shared.limits,
        common: Arc::clone(&shared.resp),
        intake: shared.intake.clone(),
        memory: memory.clone(),
        counters: Arc::clone(&shared.counters),
        connection,
        from,
        local,
        // Use a child token. Otherwise all connections would contend on one lock whenever they wait
        // for it.
        stop: shared.stop.child_token(),
    };
    let mut serving = Box::pin(resp::serve(placement.wrap(stream), head, state));
    if let Err(error) =
        shared.costly_connections.throttle_if_costly(serving.as_mut(), &memory).await
    {
        if error.kind() == io::ErrorKind::TimedOut {
            increment_counter(&shared.counters.stalled);
        } else if error.kind() == io::ErrorKind::InvalidData {
            increment_counter(&shared.counters.bad_frames);
            super::rejected_connections::record_unreadable_message(
                &shared.counters,
                from,
                &error.to_string(),
            );
        }
        tracing::debug!(%from, connection, %error, "the connection of a Redis client ended");
    }
    drop(slot_permit);
}
