//! Handles one incoming connection, from the handshake until it closes.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;

use bytes::BytesMut;
use dsync::codec::{FRAME_MAX_CLIENT, FRAME_MAX_PEER};
use dsync::dial::{MIXED, member_for_role, too_old_message};
use dsync::net::Stream;
use dsync::net::local::local_address;
use dsync::preamble::{ClientHello, Plane, Refusal};
use dsync::secure::member_of;
use dsync::transport::StallTimeouts;
use dsync::transport::serve::{ConnectionLimits, FIRST_REQUEST, Link};
use dsync_core::access::Right;
use dsync_core::compat::format::Format;
use dsync_core::node::Role;
use futures::FutureExt as _;
use futures::future::OptionFuture;
use tokio::io::AsyncReadExt as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout};

use super::accept::Shared;
use super::handler::{NodeHandler, PeerHandler};
use super::handshake::{self, Hail, HandshakeResult};
use super::log_throttle::LogThrottle;
use super::placement::Placement;
use super::rejected_connections;
use super::serve::{ClientService, PeerService, Scope};
use super::visitors::{self, HttpConnection, RespConnection};
use crate::gateways::{http, resp};
use crate::inbound::arrival::ArrivalWatch;
use crate::inbound::handshake_slots::Slot;
use crate::inbound::{Caller, Counters, Gauge, increment_counter};
use crate::security::Admission;

/// Performs the handshake of a connection, and then serves it.
pub(super) async fn connect<N: NodeHandler, P: PeerHandler>(
    shared: &Arc<Shared<N, P>>,
    stream: Stream,
    from: SocketAddr,
    slot: Slot,
    connection: u64,
    mut arrivals: ArrivalWatch,
) {
    let began = {
        let _ungreeted = Gauge::increment(&shared.counters.ungreeted);
        let handshake = pin!(perform_handshake(shared, stream, from));
        tokio::select! {
            began = arrivals.during(handshake) => began,
            () = slot.wait_for_eviction() => return,
        }
    };
    let Some(began) = began else { return };
    // An HTTP health probe that got no client slot keeps its handshake slot instead.
    let slot = matches!(&began, Accepted::Http(http) if http.slot_permit.is_none()).then_some(slot);
    let names_role = matches!(&began, Accepted::Rpc(rpc) if rpc.hail.role.is_some());
    let placement = Placement::new(shared);
    let server = Arc::clone(shared);
    let placed = placement.clone();
    let serving = match began {
        Accepted::Rpc(mut rpc) => {
            rpc.stream = placed.wrap(rpc.stream);
            // A connection that names its role stays on that role's thread, so its requests need
            // not be counted for placement.
            let placed = rpc.hail.role.map_or(placed, |role| {
                placement.record_request(role);
                Placement::default()
            });
            async move { serve_rpc_connection(&server, *rpc, from, connection, placed).await }
                .boxed()
        }
        Accepted::Resp(resp) => {
            placed.record_request(Role::Cache);
            async move { visitors::resp(&server, resp, from, connection, placed).await }.boxed()
        }
        Accepted::Http(http) => async move {
            visitors::serve_http_connection(&server, http, from, connection, placed, arrivals)
                .await;
        }
        .boxed(),
    };
    tokio::select! {
        biased;
        () = placement.run(shared, serving, names_role) => {}
        Some(()) = OptionFuture::from(slot.as_ref().map(Slot::wait_for_eviction)) => {}
    }
}

/// Serves a connection after its handshake, until it ends.
async fn serve_rpc_connection<N: NodeHandler, P: PeerHandler>(
    shared: &Shared<N, P>,
    welcome: RpcConnection,
    from: SocketAddr,
    connection: u64,
    placement: Placement,
) {
    let RpcConnection { stream, hail, admission, leftover, slot_permit, accepted } = welcome;
    let Hail { hello: ClientHello { plane, id, version, .. }, role, .. } = hail;
    let caller =
        Arc::new(Caller { id, version, plane, role, address: from, connection, admission });
    tracing::debug!(%from, id = %caller.id, %plane, connection, "connected");
    let limits = &shared.limits;
    let idle = match caller.plane {
        Plane::Client => Some(limits.idle),
        // Connections between nodes may be idle. Keepalive detects dead nodes.
        Plane::Forward | Plane::Peer | Plane::Bulk => None,
    };
    let stall_timeouts = StallTimeouts { write_stall: limits.write_stall, idle };
    let _open = Gauge::increment(match plane {
        Plane::Client | Plane::Forward => &shared.counters.clients,
        Plane::Peer | Plane::Bulk => &shared.counters.peers,
    });
    let memory = shared.budgets.open(connection);
    let _tracked = (plane == Plane::Client).then(|| {
        memory.meter.set_name_once(&caller.id);
        memory.meter.set_token(caller.admission.token_name());
        shared.counters.users.track(connection, "dsync", from, &memory.meter)
    });
    let inbound_budget =
        (plane == Plane::Client).then(|| shared.intake.budget_for_right(caller.admission.right));
    let link = Link { stream, leftover, stall_timeouts, inbound_budget };
    let scope = Scope {
        protocol: "dsync",
        caller: Arc::clone(&caller),
        identity: Arc::clone(&shared.identity),
        counters: Arc::clone(&shared.counters),
        memory,
        conversions: Arc::default(),
        placement,
        accepted,
    };
    let talking = pin!(async {
        tokio::select! {
            biased;
            () = wait_for_token_invalidation(shared, &caller) => {}
            ended = wait_and_serve_requests(shared, link, &scope) => return ended,
        }
        let service = ClientService { handler: shared.handlers.node.clone(), scope: scope.clone() };
        Box::pin(service.cancel_lock_conversions()).await;
        Ok(())
    });
    let ended = match plane {
        Plane::Client => shared.costly_connections.throttle_if_costly(talking, &scope.memory).await,
        Plane::Forward | Plane::Peer | Plane::Bulk => talking.await,
    };
    record_connection_end(&shared.counters, &caller, ended);
    drop(slot_permit);
}

async fn wait_and_serve_requests<N: NodeHandler, P: PeerHandler>(
    shared: &Shared<N, P>,
    mut link: Link,
    scope: &Scope,
) -> io::Result<()> {
    if wait_for_first_bytes(shared, &mut link).await? {
        return serve_plane(shared, link, scope).await;
    }
    Ok(())
}

async fn wait_for_token_invalidation<N, P>(shared: &Shared<N, P>, caller: &Caller) {
    match &shared.lock {
        Some(lock) => lock.security.wait_for_token_invalidation(&caller.admission).await,
        None => std::future::pending().await,
    }
    let Caller { address, id, .. } = caller;
    tracing::info!(from = %address, %id, "disconnected: its token is no longer valid");
}

/// An accepted connection, classified by its protocol.
enum Accepted {
    /// The connection uses dsync's own protocol.
    Rpc(Box<RpcConnection>),
    /// The connection uses HTTP.
    Http(HttpConnection),
    /// The connection uses the Redis protocol.
    Resp(RespConnection),
}

/// A connection in dsync's own protocol that has completed its handshake.
struct RpcConnection {
    stream: Stream,
    hail: Hail,
    admission: Admission,
    leftover: BytesMut,
    slot_permit: OwnedSemaphorePermit,
    /// An instant before the client received the reply to its handshake.
    accepted: Instant,
}

/// Reads the handshake, and accepts the connection if it is valid, the caller is authorised, and
/// there is a free slot.
async fn perform_handshake<N, P>(
    shared: &Shared<N, P>,
    stream: Stream,
    from: SocketAddr,
) -> Option<Accepted> {
    let local = local_address(&stream);
    let handshake = tokio::select! {
        handshake = accept_tls_and_read_hello(shared, stream) => handshake,
        () = shared.stop.cancelled() => return None,
    };
    let refused = match handshake {
        Ok((Some(mut stream), HandshakeResult::Hail(hail, leftover))) => {
            match admit_and_reserve_slot(shared, &stream, &hail) {
                Ok((admission, slot_permit)) => {
                    let accepted = Instant::now();
                    handshake::send_welcome(&mut stream, shared.identity_of(hail.role))
                        .await
                        .ok()?;
                    let rpc =
                        RpcConnection { stream, hail, admission, leftover, slot_permit, accepted };
                    return Some(Accepted::Rpc(Box::new(rpc)));
                }
                Err(refusal) => {
                    handshake::refuse_busy(&mut stream, refusal.encode().as_bytes()).await;
                    // The doctor finds an old node by itself, and sees at once when it is upgraded.
                    if refusal.code == "version" && is_from_node(&hail) {
                        record_connection_refusal(
                            &shared.counters,
                            &shared.log_throttle,
                            from,
                            &refusal,
                        );
                        return None;
                    }
                    refusal
                }
            }
        }
        Ok((Some(mut stream), HandshakeResult::Http(_))) if !shared.limits.http => {
            let refusal = Refusal::new("http", "this node does not answer HTTP: it has HTTP=false");
            handshake::refuse_busy(&mut stream, &http::refusal_response(&refusal, false)).await;
            refusal
        }
        Ok((Some(mut stream), HandshakeResult::Http(head))) => {
            match reserve_slot(shared, Plane::Client) {
                // Answer health probes even without a slot. Otherwise a full node would be
                // restarted, or lose its existing clients.
                Err(refusal) if shared.stop.is_cancelled() || !http::is_probe(&head) => {
                    handshake::refuse_busy(&mut stream, &http::refusal_response(&refusal, true))
                        .await;
                    refusal
                }
                reserved => {
                    let slot_permit = reserved.ok();
                    return Some(Accepted::Http(HttpConnection { stream, head, slot_permit }));
                }
            }
        }
        Ok((Some(mut stream), HandshakeResult::Resp(head))) => {
            match reserve_slot(shared, Plane::Client) {
                Ok(slot_permit) => {
                    let connection = RespConnection { stream, head, local, slot_permit };
                    return Some(Accepted::Resp(connection));
                }
                Err(refusal) => {
                    handshake::refuse_busy(&mut stream, &resp::refuse_busy(&refusal)).await;
                    refusal
                }
            }
        }
        Ok((_, HandshakeResult::Refused(refusal))) => refusal,
        Ok((_, HandshakeResult::Foreign(protocol))) => {
            let has_secret = shared.lock.is_some();
            let has_resp = shared.limits.resp;
            let counters = &shared.counters;
            rejected_connections::record_wrong_protocol(
                counters, from, protocol, has_secret, has_resp,
            );
            Refusal::new("foreign", format!("unsupported protocol ({protocol:?})"))
        }
        Ok((None, _) | (_, HandshakeResult::Gone)) => return None,
        Err(_) => {
            record_handshake_timeout(shared, from);
            return None;
        }
    };
    record_connection_refusal(&shared.counters, &shared.log_throttle, from, &refused);
    rejected_connections::record_refused_handshake(&shared.counters, from, &refused);
    None
}

fn record_handshake_timeout<N, P>(shared: &Shared<N, P>, from: SocketAddr) {
    increment_counter(&shared.counters.silent);
    if shared.log_throttle.should_log("silent") {
        let limit = shared.limits.greet;
        tracing::info!(%from, "clients do not greet within {limit:?} (GREET_TIMEOUT_MS)");
    }
}

/// Does the TLS handshake if the cluster has a secret, then reads the client's first message. Each
/// step has its own timeout, because in a burst every handshake waits for all the others.
async fn accept_tls_and_read_hello<N, P>(
    shared: &Shared<N, P>,
    mut stream: Stream,
) -> Result<(Option<Stream>, HandshakeResult), Elapsed> {
    let limit = shared.limits.greet;
    let mut head = BytesMut::new();
    if let Some(lock) = &shared.lock {
        let Some(head) = timeout(limit, handshake::read_first_bytes(&mut stream)).await? else {
            return Ok((None, HandshakeResult::Gone));
        };
        let handshake =
            Box::pin(lock.turns.run(handshake::accept_tls(&lock.acceptor, head, stream)));
        stream = match timeout(limit, handshake).await? {
            Ok(stream) => stream,
            Err(handshake) => return Ok((None, handshake)),
        };
        if member_of(&stream).is_none() {
            lock.security.wait_for_token_sync().await;
        }
    } else if shared.limits.resp && shared.identity_of(Some(Role::Cache)).role == Role::Cache {
        // Some Redis clients say nothing until their first command, and take a closed connection for a failure.
        head = handshake::read_first_bytes(&mut stream).await.unwrap_or_default();
    }
    let node = shared.identity.node.as_str();
    let answers_resp = shared.limits.resp;
    let handshake =
        timeout(limit, handshake::receive(&mut stream, head, node, answers_resp)).await?;
    Ok((Some(stream), handshake))
}

fn is_from_node(hail: &Hail) -> bool {
    hail.hello.plane != Plane::Client || hail.role.is_some()
}

fn admit<N, P>(shared: &Shared<N, P>, stream: &Stream, hail: &Hail) -> Result<Admission, Refusal> {
    let Hail { hello, format, role } = hail;
    let admission = match &shared.lock {
        Some(lock) => lock.security.admit(member_for_role(stream, *role), hello)?,
        None => Admission::OPEN,
    };
    if *format < Format::OLDEST_SERVED {
        return Err(Refusal::new("version", too_old_message(&hello.id, &hello.version)));
    }
    // A cluster cannot mix single-role nodes and nodes that run all roles: nodes identify each
    // other by name and address, which the roles of one process share.
    if is_from_node(hail) && role.is_none() != shared.roles.is_empty() {
        return Err(Refusal::new("cluster", MIXED));
    }
    Ok(admission)
}

fn admit_and_reserve_slot<N, P>(
    shared: &Shared<N, P>,
    stream: &Stream,
    hail: &Hail,
) -> Result<(Admission, OwnedSemaphorePermit), Refusal> {
    let admission = admit(shared, stream, hail)?;
    let slot = reserve_slot(shared, hail.hello.plane)
        .or_else(|refusal| reserve_admin_slot(shared, &hail.hello, &admission).ok_or(refusal))?;
    Ok((admission, slot))
}

/// Reserves a slot for this kind of connection, if there is one.
fn reserve_slot<N, P>(
    shared: &Shared<N, P>,
    plane: Plane,
) -> Result<OwnedSemaphorePermit, Refusal> {
    if shared.stop.is_cancelled() {
        return Err(Refusal::new("stopping", "this node is stopping; try another"));
    }
    let limits = &shared.limits;
    let (connection_slots, most, whose, key) = match plane {
        Plane::Client => {
            (&shared.connection_slots.clients, limits.clients, "clients", limits.clients_set_by)
        }
        Plane::Forward => {
            let half = limits.nodes.div_ceil(2);
            (
                &shared.connection_slots.forwards,
                half,
                "nodes that forward requests of clients",
                "half of MAX_NODES",
            )
        }
        Plane::Peer | Plane::Bulk => {
            (&shared.connection_slots.peers, limits.nodes.div_ceil(2), "nodes", "half of MAX_NODES")
        }
    };
    Arc::clone(connection_slots).try_acquire_owned().map_err(|_| {
        let text = format!(
            "the limit of {most} connections of {whose} is reached ({key}); try another node"
        );
        Refusal::new("busy", text)
    })
}

/// Reserves one of the slots that let an operator into a full node. They are only for `dsctl`,
/// because a leaking application may have an admin's rights too, as all do without a secret.
fn reserve_admin_slot<N, P>(
    shared: &Shared<N, P>,
    hello: &ClientHello,
    admission: &Admission,
) -> Option<OwnedSemaphorePermit> {
    let is_operator =
        hello.plane == Plane::Client && hello.id == "dsctl" && admission.right == Right::Admin;
    let slots =
        (is_operator && !shared.stop.is_cancelled()).then_some(&shared.connection_slots.admins)?;
    Arc::clone(slots).try_acquire_owned().ok()
}

/// Waits for the first bytes after the handshake. Returns false if the server stops first.
///
/// Until then a connection needs little more than its socket: its buffers and tasks are created for
/// the first request.
async fn wait_for_first_bytes<N, P>(shared: &Shared<N, P>, link: &mut Link) -> io::Result<bool> {
    let Link { stream, leftover, stall_timeouts, .. } = link;
    if !leftover.is_empty() {
        return Ok(true);
    }
    let idle = async {
        match stall_timeouts.idle {
            Some(limit) => tokio::time::sleep(limit).await,
            None => std::future::pending().await,
        }
    };
    let stopped = async {
        tokio::time::sleep(FIRST_REQUEST).await;
        shared.stop.cancelled().await;
    };
    tokio::select! {
        biased;
        read = stream.read_buf(leftover) => match read? {
            0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the peer closed the connection")),
            _ => Ok(true),
        },
        () = idle => Err(io::Error::new(io::ErrorKind::TimedOut, "no message since the greeting")),
        () = stopped => Ok(false),
    }
}

async fn serve_plane<N: NodeHandler, P: PeerHandler>(
    shared: &Shared<N, P>,
    link: Link,
    scope: &Scope,
) -> io::Result<()> {
    let limits = &shared.limits;
    let caller = &scope.caller;
    let scope = scope.clone();
    let (frame_max, in_flight) = match caller.plane {
        Plane::Client => (FRAME_MAX_CLIENT, limits.in_flight_client),
        Plane::Forward | Plane::Peer | Plane::Bulk => (FRAME_MAX_PEER, limits.in_flight_peer),
    };
    let handshake_slots = ConnectionLimits { frame_max, in_flight, drain: limits.drain };
    let busy = || {
        if caller.plane == Plane::Client {
            record_in_flight_limit(shared, caller);
        }
    };
    match caller.plane {
        Plane::Client | Plane::Forward => {
            let service = ClientService { handler: shared.handlers.node.clone(), scope };
            link.serve_client(&service, handshake_slots, &busy, &shared.stop).await
        }
        Plane::Peer | Plane::Bulk => {
            let resp = Arc::clone(&shared.resp);
            let follow_ups = Arc::clone(&shared.follow_ups);
            let handler = shared.handlers.peer.clone();
            let service = PeerService { handler, resp, follow_ups, scope };
            link.serve_peer(&service, handshake_slots, &shared.stop).await
        }
    }
}

/// Notes that a client has the maximum number of requests in flight, so that further ones wait.
fn record_in_flight_limit<N, P>(shared: &Shared<N, P>, caller: &Caller) {
    increment_counter(&shared.counters.full);
    if shared.log_throttle.should_log("in flight") {
        let most = shared.limits.in_flight_client;
        tracing::info!(
            from = %caller.address,
            id = %caller.id,
            "clients have {most} requests in flight on one connection (MAX_IN_FLIGHT): further \
             ones wait"
        );
    }
}

pub(super) fn record_connection_refusal(
    counters: &Counters,
    log_throttle: &LogThrottle,
    from: SocketAddr,
    refusal: &Refusal,
) {
    let (counter, worth_a_line) = match refusal.code.as_str() {
        "busy" => (&counters.refused, Some("busy")),
        "cluster" => (&counters.strangers, Some("cluster")),
        "denied" | "tls" => (&counters.strangers, Some("stranger")),
        "foreign" => (&counters.foreign, None),
        "stopping" => (&counters.refused, None),
        "version" => (&counters.malformed, Some("version")),
        _ => (&counters.malformed, None),
    };
    increment_counter(counter);
    // Thousands of attempts must not fill the log.
    if worth_a_line.is_some_and(|kind| log_throttle.should_log(kind)) {
        tracing::warn!(%from, %refusal, "refusing connections");
    } else {
        tracing::debug!(%from, %refusal, "refused a connection");
    }
}

fn record_connection_end(counters: &Counters, caller: &Caller, ended: io::Result<()>) {
    let Err(error) = ended else { return };
    let of = if error.kind() == io::ErrorKind::InvalidData {
        rejected_connections::record_unreadable_message(
            counters,
            caller.address,
            &error.to_string(),
        );
        &counters.bad_frames
    } else if error.kind() == io::ErrorKind::TimedOut {
        &counters.stalled
    } else {
        tracing::debug!(from = %caller.address, id = %caller.id, %error, "disconnected");
        return;
    };
    increment_counter(of);
    tracing::info!(from = %caller.address, id = %caller.id, %error, "connection ended");
}
