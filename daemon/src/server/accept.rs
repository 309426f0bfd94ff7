//! The accept loop.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use dsync::net::{BACKLOG, Listener, Stream};
use dsync::secure::Acceptor;
use dsync::transport::InboundBudget;
use dsync_core::node::Role;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Instrument as _;

use super::connect::connect;
use super::handler::{Handlers, NodeHandler, PeerHandler};
use super::log_throttle::LogThrottle;
use super::placement::CLIENTS_PER_ROLE;
use super::turns::Turns;
use crate::gateways::http::{FollowUps, Sampler, UsedKeys};
use crate::gateways::resp;
use crate::inbound::arrival::ArrivalWatch;
use crate::inbound::handshake_slots::{HandshakeSlots, Slot};
use crate::inbound::memory::Budgets;
use crate::inbound::{Counters, Identity, Limits, MessageBudget, increment_counter};
use crate::security::Security;

/// A server on one listener.
pub struct Server {
    /// The source of connections.
    pub listener: Box<dyn Listener>,
    /// When the listener was opened. Connections may have been waiting in its backlog since then.
    pub listening_since: Instant,
    /// The identity of the node, for handshakes.
    pub identity: Identity,
    /// Connection limits and timeouts.
    pub limits: Limits,
    /// Counters for metrics.
    pub counters: Arc<Counters>,
    /// Authentication of callers. With `None`, anyone may connect.
    pub security: Option<Arc<Security>>,
    /// One entry per role if the process has all roles; otherwise empty.
    pub roles: Vec<RoleThread>,
    /// The runtime for the connections that the queue's or the cache's thread has no room for. With
    /// `None`, they stay on the runtime that accepted them.
    pub overflow: Option<Handle>,
    /// The runtime for the connections that use several roles.
    pub mixed: Option<Handle>,
}

/// The runtime and identity of one role in a process with all roles.
#[derive(Debug)]
pub struct RoleThread {
    /// The identity that the role presents in handshakes.
    pub identity: Arc<Identity>,
    /// The runtime on which the role runs.
    pub runtime: Handle,
    /// Limits the number of client connections on the role's runtime.
    pub(super) clients: Semaphore,
}

impl RoleThread {
    /// Describes a role that runs on this runtime.
    pub fn new(identity: Identity, runtime: Handle) -> Self {
        Self { identity: Arc::new(identity), runtime, clients: Semaphore::new(CLIENTS_PER_ROLE) }
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("identity", &self.identity).finish_non_exhaustive()
    }
}

/// Slots for connections after their handshake. Clients, and requests that nodes forward for them,
/// cannot take the slots of nodes: a cluster whose nodes cannot reach each other has no leader.
#[derive(Debug)]
pub(super) struct ConnectionSlots {
    pub(super) clients: Arc<Semaphore>,
    /// Slots for admins, used once all client slots are taken.
    pub(super) admins: Arc<Semaphore>,
    /// Slots for nodes that forward client requests: half of the slots for nodes.
    pub(super) forwards: Arc<Semaphore>,
    /// Slots for Raft, the cache and discovery: the other half of the slots for nodes.
    pub(super) peers: Arc<Semaphore>,
    /// HTTP requests that wait for something to happen: at most half of the clients' slots.
    pub(super) waits: Arc<Semaphore>,
}

/// Creates the budget for long incoming messages, which counts and logs those that must wait.
fn message_budget(
    bytes: usize,
    counters: &Arc<Counters>,
    log_throttle: &Arc<LogThrottle>,
) -> MessageBudget {
    MessageBudget::new(bytes, |bytes| {
        let counters = Arc::clone(counters);
        let log_throttle = Arc::clone(log_throttle);
        InboundBudget::new(bytes, move || {
            increment_counter(&counters.waited);
            if log_throttle.should_log("arriving") {
                tracing::warn!(
                    "{bytes} bytes of long messages are being received (MAX_ARRIVING_BYTES): \
                     further long messages wait"
                );
            }
        })
    })
}

fn memory_budgets(log_throttle: &Arc<LogThrottle>) -> Budgets {
    let log_throttle = Arc::clone(log_throttle);
    Budgets::new(move |what| {
        if log_throttle.should_log(what) {
            tracing::warn!(
                "the memory budget for client {what} is exhausted: new ones wait or are refused"
            );
        }
    })
}

/// The TLS and authentication state of a server that has a cluster secret.
pub(super) struct AccessControl {
    pub(super) acceptor: Acceptor,
    pub(super) turns: Turns,
    pub(super) security: Arc<Security>,
}

impl AccessControl {
    fn from_security(security: Arc<Security>) -> Self {
        Self { acceptor: security.acceptor(), turns: Turns::new(), security }
    }
}

/// State that all connections of a server share.
pub(super) struct Shared<N, P> {
    pub(super) identity: Arc<Identity>,
    pub(super) roles: Vec<RoleThread>,
    pub(super) overflow: Option<Handle>,
    pub(super) mixed: Option<Handle>,
    pub(super) limits: Limits,
    pub(super) counters: Arc<Counters>,
    pub(super) lock: Option<AccessControl>,
    pub(super) handlers: Handlers<N, P>,
    pub(super) handshake_slots: Arc<HandshakeSlots>,
    pub(super) connection_slots: ConnectionSlots,
    pub(super) intake: MessageBudget,
    pub(super) budgets: Budgets,
    pub(super) costly_connections: Turns,
    pub(super) used_keys: Arc<UsedKeys>,
    pub(super) follow_ups: Arc<FollowUps>,
    pub(super) sampler: Arc<Sampler>,
    pub(super) resp: Arc<resp::Common>,
    pub(super) log_throttle: Arc<LogThrottle>,
    /// Cancelled when the server should stop.
    pub(super) stop: CancellationToken,
    /// Cancelled when the drain period is over, which closes all remaining connections.
    pub(super) kill: CancellationToken,
}

impl<N, P> Shared<N, P> {
    /// Returns the thread of `role`, or `None` if no role is given or the process has only one.
    pub(super) fn thread_of(&self, role: Option<Role>) -> Option<&RoleThread> {
        self.roles.iter().find(|one| Some(one.identity.role) == role)
    }

    /// Returns the identity of `role`, falling back to the node's identity.
    pub(super) fn identity_of(&self, role: Option<Role>) -> &Arc<Identity> {
        self.thread_of(role).map_or(&self.identity, |one| &one.identity)
    }
}

impl Server {
    /// Serves until `stop` is cancelled. Then gives requests in flight [`Limits::drain`] to finish,
    /// closes every connection and returns.
    ///
    /// # Cancel safety
    /// Dropping the future ends every connection immediately.
    pub async fn run<N: NodeHandler, P: PeerHandler>(
        self,
        handlers: Handlers<N, P>,
        stop: CancellationToken,
    ) {
        log_if_identity_invalid(&self.identity);
        let limits = self.limits;
        let kill = CancellationToken::new();
        let _killed_on_drop = kill.clone().drop_guard();
        let handshake_slots = HandshakeSlots::new(
            limits.ungreeted,
            limits.ungreeted_per_address,
            limits.ungreeted_grace,
        );
        let log_throttle = Arc::new(LogThrottle::default());
        let shared = Arc::new(Shared {
            intake: message_budget(limits.arriving, &self.counters, &log_throttle),
            budgets: memory_budgets(&log_throttle),
            costly_connections: Turns::new(),
            identity: Arc::new(self.identity),
            roles: self.roles,
            overflow: self.overflow,
            mixed: self.mixed,
            limits,
            counters: self.counters,
            lock: self.security.map(AccessControl::from_security),
            handlers,
            handshake_slots,
            connection_slots: ConnectionSlots {
                clients: Arc::new(Semaphore::new(limits.clients)),
                admins: Arc::new(Semaphore::new(crate::inbound::ADMIN_CONNECTIONS)),
                forwards: Arc::new(Semaphore::new(limits.nodes.div_ceil(2))),
                peers: Arc::new(Semaphore::new(limits.nodes.div_ceil(2))),
                waits: Arc::new(Semaphore::new(limits.clients.div_ceil(2))),
            },
            used_keys: Arc::default(),
            follow_ups: Arc::default(),
            sampler: Arc::default(),
            resp: Arc::default(),
            log_throttle,
            stop: stop.clone(),
            kill,
        });
        super::visitors::start_sampler(&shared);
        let tasks = TaskTracker::new();
        tokio::select! {
            () = accept(self.listener, self.listening_since, &shared, &tasks) => {}
            () = stop.cancelled() => {}
        }
        tasks.close();
        // Each connection enforces the drain timeout itself. This overall timeout is a fallback for
        // connections that hang.
        let limit = limits.drain + limits.ungreeted_grace + limits.accept_pause;
        if tokio::time::timeout(limit, tasks.wait()).await.is_err() {
            tracing::warn!(
                open = tasks.len(),
                "connections were closed by force: they did not finish in time"
            );
        }
    }
}

fn log_if_identity_invalid(identity: &Identity) {
    if let Err(error) = identity.check() {
        tracing::error!(%error, "this node cannot accept connections: choose a shorter NODE_ID");
    }
}

async fn accept<N: NodeHandler, P: PeerHandler>(
    listener: Box<dyn Listener>,
    listening_since: Instant,
    shared: &Arc<Shared<N, P>>,
    tasks: &TaskTracker,
) {
    let mut number = 0_u64;
    let mut failing = false;
    let mut backlog = ArrivalWatch::new(listening_since);
    let mut accepts_since_check = 0;
    loop {
        let accepted = backlog.during(listener.accept()).await;
        log_accept_state_change(&mut failing, &accepted);
        let Ok((stream, from)) = accepted else {
            increment_counter(&shared.counters.accept_errors);
            tokio::time::sleep(shared.limits.accept_pause).await;
            continue;
        };
        increment_counter(&shared.counters.accepted);
        // The connection may have received its request while it was in the backlog.
        let arrivals = ArrivalWatch::new(backlog.earliest());
        // During a flood the backlog is never empty, but it cannot hold this many connections.
        accepts_since_check += 1;
        if accepts_since_check > 2 * BACKLOG {
            accepts_since_check = 0;
            backlog.record_drained();
        }
        let Some(slot) = reserve_handshake_slot(shared, from).await else { continue };
        number += 1;
        let shared = Arc::clone(shared);
        let connection = number;
        let connecting = async move {
            tokio::select! {
                () = connect(&shared, stream, from, slot, connection, arrivals) => {}
                () = shared.kill.cancelled() => {}
            }
        };
        tasks.spawn(connecting.in_current_span());
    }
}

/// Logs the first of several consecutive accept failures, and logs again when accepting works
/// again.
fn log_accept_state_change(failing: &mut bool, accepted: &io::Result<(Stream, SocketAddr)>) {
    match accepted {
        Err(error) if !*failing => tracing::warn!(%error, "cannot accept connections; retrying"),
        Ok(_) if *failing => tracing::info!("accepting connections again"),
        _ => {}
    }
    *failing = accepted.is_err();
}

async fn reserve_handshake_slot<N, P>(shared: &Shared<N, P>, from: SocketAddr) -> Option<Slot> {
    // An address with too many connections must not displace others.
    if !shared.handshake_slots.admit_or_evict_for_address(from.ip()) {
        increment_counter(&shared.counters.refused);
        let most = shared.limits.ungreeted_per_address;
        let why = format!(
            "refusing connections from an address: {most} of its connections have not greeted \
             yet (MAX_UNGREETED_PER_ADDRESS)"
        );
        warn_throttled(shared, from, "address", &why);
        return None;
    }
    // Let handshakes borrow free client slots, so that a burst is served up to the client limit. A
    // connection keeps its descriptor when it becomes a client, so the total stays the same.
    let clients = &shared.connection_slots.clients;
    let borrowed = || shared.limits.ungreeted_borrowed.min(clients.available_permits());
    if shared.handshake_slots.wait_for_free_slot_with_extra(borrowed).await {
        increment_counter(&shared.counters.evicted);
        let most = shared.limits.ungreeted + borrowed();
        let why = format!(
            "{most} connections have not greeted yet (MAX_UNGREETED): closing the oldest ones"
        );
        warn_throttled(shared, from, "evicted", &why);
        // Yield, so that the evicted connection's task runs and closes its descriptor.
        tokio::task::yield_now().await;
    }
    shared.handshake_slots.acquire_slot(from.ip()).ok()
}

fn warn_throttled<N, P>(shared: &Shared<N, P>, from: SocketAddr, kind: &'static str, why: &str) {
    if shared.log_throttle.should_log(kind) {
        tracing::warn!(%from, "{why}");
    }
}
