//! The connection to Redis, which is restored automatically.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dsync_core::Effect;
use dsync_core::compat::format::Format;
use dsync_core::config::Redis;
use dsync_core::logs::NodeEvent;
use dsync_core::node::{ClusterId, data_id};
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::errors::KnownError;
use dsync_core::redis::fence::UNFENCED;
use dsync_core::redis::formats::Announcement;
use dsync_core::redis::{Call, Reply};
use parking_lot::Mutex;
use redis::{Cmd, RedisError, Value};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::connect::{self, CannotConnect, CheckedConnection, LastKnownStore, RedisConnection};
use super::failover::Failovers;
use super::fault::{ErrorClass, classify, out_of_memory_fault, unavailable_fault};
use super::inspect;
use super::reply::convert_script_reply;
use super::script::Script;
use super::sentinel;
use super::server::Server;
use super::upgrade::Wait;
use crate::task::spawn;

mod backup;
mod data_loss;
mod durable_write;
mod format;
mod reconnect;
mod slot_migration;
mod slowness;

pub use self::data_loss::LastUsed;
use self::durable_write::Durable;
pub use self::durable_write::{CONFIRM, Written};
pub(super) use self::slot_migration::with_absent_key;

/// How long replicas have to confirm a write that was sent just as a failover began.
const REPLICATED_MS: u64 = 200;

/// A connection that is restored whenever it breaks. Cheap to clone.
#[derive(Clone)]
pub struct RedisLink {
    shared: Arc<Shared>,
}

struct Shared {
    redis: Redis,
    seed: u64,
    state: watch::Sender<State>,
    known: Mutex<LastKnownStore>,
    /// The servers that a Redis Cluster had when it was last seen.
    servers: Mutex<Vec<String>>,
    failovers: Failovers,
    /// Notified when a peer has another [`data_id`].
    peer_differs: Notify,
    /// The announcement of this node in the store.
    me: Mutex<Option<Announcement>>,
    last_used: Option<LastUsed>,
    /// The servers that have lost their data, by run id, each with the error that describes the
    /// loss.
    losses: Mutex<BTreeMap<String, CausedFault>>,
    slowness: slowness::Slowness,
    stop: CancellationToken,
}

#[derive(Clone)]
enum State {
    Up(Arc<Up>),
    Down(CannotConnect),
}

/// A connection, and a token that is cancelled when it is no longer usable.
type CancellableConnection<'a> = (&'a Up, &'a CancellationToken);

/// An established connection and the state that belongs to it.
struct Up {
    checked: CheckedConnection,
    /// The most recently read settings and state of the server.
    server: Mutex<Server>,
    full: AtomicBool,
    /// Separate connections for waiting on the disk or a replica, because such a wait blocks all
    /// later commands on its connection.
    durable: tokio::sync::Mutex<Option<Durable>>,
    broken: CancellationToken,
    /// Notified when a script refuses keys that are not fenced.
    unfenced: Notify,
    /// The number of failovers that had begun when this connection was opened.
    failovers: u64,
    /// Whether this node previously used a different store at this address.
    replaces: bool,
    since: Instant,
}

impl fmt::Debug for RedisLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisLink").field("problem", &self.problem()).finish_non_exhaustive()
    }
}

impl Up {
    /// Classifies an error. A Redis Cluster restores the connections to its masters by itself.
    fn classify(&self, error: &RedisError) -> ErrorClass {
        let error_class = classify(&self.checked.address, error);
        ErrorClass {
            broken: error_class.broken && matches!(self.checked.wire, RedisConnection::One(_)),
            ..error_class
        }
    }
}

impl RedisLink {
    /// Tries to connect once, and then retries in the background. `seed` becomes the id of a new
    /// store. If the `last_used` store is empty now, it keeps its id.
    ///
    /// # Errors
    /// [`CannotConnect::Refused`]: the server must not be used.
    pub async fn open(
        redis: Redis,
        seed: u64,
        last_used: Option<LastUsed>,
        stop: CancellationToken,
    ) -> Result<Self, CannotConnect> {
        let place = redis.describe_location();
        let number = last_used.as_ref().and_then(|last| last.last_store_id(&place));
        // A store that this node has used is not new, even if it is empty: nodes of the previous
        // release may still need it.
        let known = LastKnownStore { number, format: number.map(|_| Format::OLDEST_SERVED) };
        let servers = last_used.as_ref().map_or_default(|last| last.servers(&place));
        let mut wait = Wait::default();
        let first = connect::connect(&redis, seed, known, &servers, &mut wait).await;
        if matches!(first, Err(CannotConnect::NotNow(_)))
            && let Some((address, said)) = inspect::detect_dsync_node(&redis).await
        {
            return Err(connect::dsync_node_error(&address, &said));
        }
        if let Err(refused @ CannotConnect::Refused(_)) = first {
            return Err(refused);
        }
        let state = watch::Sender::new(State::Down(CannotConnect::NotNow(unavailable_fault(
            KnownError::Silent.at(inspect::name(&redis)),
            "has not been reached yet",
        ))));
        let shared = Shared {
            failovers: Failovers::subscribe_to_sentinels(&redis, &stop),
            redis,
            seed,
            state,
            known: Mutex::new(known),
            servers: Mutex::new(servers),
            peer_differs: Notify::new(),
            me: Mutex::default(),
            last_used,
            losses: Mutex::default(),
            slowness: slowness::Slowness::default(),
            stop: stop.clone(),
        };
        let link = Self { shared: Arc::new(shared) };
        link.apply_connect_result(first, 0);
        spawn(stop.run_until_cancelled_owned(link.clone().maintain_connection(wait)));
        Ok(link)
    }

    fn current_connection(&self) -> Result<Arc<Up>, CausedFault> {
        match &*self.shared.state.borrow() {
            State::Up(up) => Ok(Arc::clone(up)),
            State::Down(CannotConnect::NotNow(fault) | CannotConnect::Refused(fault)) => {
                Err(fault.clone())
            }
        }
    }

    /// Returns why Redis cannot be used, or `None` while it is connected.
    pub fn problem(&self) -> Option<CausedFault> {
        self.current_connection().err()
    }

    /// Sets the cause of `fault` to a failure of the given kind on this Redis server.
    pub fn attach_cause(&self, kind: KnownError, fault: CausedFault) -> CausedFault {
        let address = self.current_connection().map(|up| up.checked.address.clone());
        fault.because(kind.at(address.unwrap_or_else(|_| inspect::name(self.redis()))))
    }

    /// Builds an error for an unresponsive Redis server. `kind` constructs the error from a message
    /// that consists of the server's name followed by `what`.
    pub fn unresponsive_fault(&self, kind: fn(String) -> CausedFault, what: &str) -> CausedFault {
        self.attach_cause(KnownError::Silent, kind(format!("{} {what}", self.name())))
    }

    /// Returns the settings and state of the server, or `None` while disconnected.
    pub fn server(&self) -> Option<Server> {
        self.current_connection().ok().map(|up| up.server.lock().clone())
    }

    /// Returns whether Redis has reached its memory limit.
    pub fn is_full(&self) -> bool {
        self.current_connection().is_ok_and(|up| up.full.load(Ordering::Relaxed))
    }

    /// Returns the id of the store, or `None` while disconnected.
    pub fn store_id(&self) -> Option<u64> {
        self.current_connection().ok().map(|up| up.checked.store)
    }

    /// Returns an id of the server and database in use, for comparison with other nodes. Returns 0
    /// if the server is unknown, and for a Redis Cluster.
    pub fn data_id(&self) -> u64 {
        let up = self
            .current_connection()
            .ok()
            .filter(|up| !self.is_cluster() && !up.checked.home.is_empty());
        up.map_or(0, |up| data_id(&up.checked.home, self.shared.redis.db))
    }

    /// Signals that a peer's hello has reported a different store.
    pub fn notify_peer_store_mismatch(&self) {
        self.shared.peer_differs.notify_one();
    }

    /// Waits until a peer reports a different store, or this node's [`data_id`](Self::data_id)
    /// differs from `compared`.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_until_store_comparison_needed(&self, compared: u64) {
        let mut state = self.shared.state.subscribe();
        while self.data_id() == compared {
            tokio::select! {
                _ = state.changed() => {}
                () = self.shared.peer_differs.notified() => return,
            }
        }
    }

    /// Returns the address of a connected master, and a token that is cancelled when that
    /// connection breaks.
    pub(super) fn any_master(&self) -> Option<(String, CancellationToken)> {
        let up = self.current_connection().ok()?;
        match &up.checked.wire {
            RedisConnection::One(_) => Some((up.checked.address.clone(), up.broken.clone())),
            RedisConnection::Cluster(all) => all.any_master(),
        }
    }

    /// Returns a receiver for the id of the store, once it is known. Clients use it as the cluster
    /// id.
    pub fn cluster(&self) -> watch::Receiver<Option<ClusterId>> {
        let (sender, receiver) = watch::channel(self.store_id().map(ClusterId));
        let link = self.clone();
        tokio::spawn(async move {
            while !sender.is_closed() {
                link.wait_for_connection_change().await;
                if let Some(store) = link.store_id() {
                    sender.send_replace(Some(ClusterId(store)));
                }
            }
        });
        receiver
    }

    /// Waits until the connection breaks or is restored.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_for_connection_change(&self) {
        let mut state = self.shared.state.subscribe();
        // An error means that the link itself was dropped.
        if state.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    pub(super) fn redis(&self) -> &Redis {
        &self.shared.redis
    }

    /// Returns the server's name for error messages: the current address, or else the configured
    /// one.
    pub fn name(&self) -> String {
        match self.current_connection() {
            Ok(up) => format!("Redis at {}", up.checked.address),
            Err(_) => self.shared.redis.describe_location(),
        }
    }

    /// Returns the error for a Redis that is out of memory.
    pub fn out_of_memory_fault(&self) -> CausedFault {
        let address = self.current_connection().map_or_default(|up| up.checked.address.clone());
        out_of_memory_fault(&address)
    }

    /// Returns the token that is cancelled when the node stops.
    pub fn shutdown_token(&self) -> &CancellationToken {
        &self.shared.stop
    }

    /// Calls a script.
    ///
    /// # Errors
    /// `Unavailable`, with effect `Unknown` if the answer is missing.
    ///
    /// # Cancel safety
    /// The script may still be executed.
    pub async fn run(&self, script: &Script, call: &Call) -> Result<Reply, CausedFault> {
        let up = self.current_connection()?;
        let mut connection = up.checked.wire.clone();
        self.route_and_call_script((&up, &up.broken), &mut connection, script, call)
            .await
            .map(convert_script_reply)
    }

    /// Returns whether the store is a Redis Cluster.
    pub fn is_cluster(&self) -> bool {
        !self.shared.redis.cluster.is_empty()
    }

    async fn route_and_call_script(
        &self,
        up: CancellableConnection<'_>,
        connection: &mut RedisConnection,
        script: &Script,
        call: &Call,
    ) -> Result<Value, CausedFault> {
        let keys = if self.is_cluster() { with_absent_key(&call.keys) } else { call.keys.clone() };
        let mut connection = connection.routed_to(keys.first().map_or(&[], Vec::as_slice));
        self.execute(up, &mut connection, script, &script.evalsha_command(&keys, &call.args)).await
    }

    /// Sends the `command` that calls this script, and the script itself if the server lacks it.
    async fn execute(
        &self,
        way: CancellableConnection<'_>,
        connection: &mut RedisConnection,
        script: &Script,
        command: &Cmd,
    ) -> Result<Value, CausedFault> {
        let (up, _) = way;
        let is_deposed = || self.shared.failovers.started_count() != up.failovers;
        if is_deposed() {
            return Err(sentinel::failover_fault(&up.checked.address));
        }
        let answer = match self.send(way, connection, command).await {
            Err((_, true)) => {
                self.send(way, connection, &script.load_command())
                    .await
                    .map_err(|(fault, _)| fault)?;
                self.send(way, connection, command).await
            }
            other => other,
        };
        let value = answer.map_err(|(fault, _)| fault)?;
        if is_deposed() && !self.is_replicated(way, connection).await {
            return Err(CausedFault {
                effect: Effect::Unknown,
                ..sentinel::failover_fault(&up.checked.address)
            });
        }
        Ok(value)
    }

    /// Returns whether all replicas, including the one that will be promoted, have received this
    /// connection's writes.
    async fn is_replicated(
        &self,
        way: CancellableConnection<'_>,
        connection: &mut RedisConnection,
    ) -> bool {
        let replicas = way.0.server.lock().replicas.max(1);
        let mut wait = redis::cmd("WAIT");
        let answer = self.send(way, connection, wait.arg(replicas).arg(REPLICATED_MS)).await;
        matches!(answer, Ok(Value::Int(count)) if count >= replicas.into())
    }

    /// Sends a command. The flag in an error says whether the script is missing from the server's
    /// cache.
    async fn send(
        &self,
        (up, broken): CancellableConnection<'_>,
        connection: &mut RedisConnection,
        command: &Cmd,
    ) -> Result<Value, (CausedFault, bool)> {
        command.query_async::<Value>(connection).await.map_err(|error| {
            let error_class = up.classify(&error);
            if error.code() == Some(UNFENCED) {
                up.unfenced.notify_one();
            }
            if error_class.broken {
                broken.cancel();
                // An error code from the server itself applies to all its connections.
                if error.code().is_some() {
                    up.broken.cancel();
                }
            }
            (error_class.fault, error_class.no_script)
        })
    }

    /// Notifies all nodes of a change in a queue. Correctness does not depend on its delivery.
    pub fn publish_queue_change(&self, queue: &str) {
        let Ok(up) = self.current_connection() else { return };
        let mut publish = redis::cmd("PUBLISH");
        publish.arg(super::notifications::CHANNEL).arg(queue);
        tokio::spawn(async move {
            let mut connection = up.checked.wire.clone();
            drop(publish.query_async::<Value>(&mut connection).await);
        });
    }
}

/// Logs a new connection, and warns about server settings that may lose data.
fn log_connection(checked: &CheckedConnection) {
    let server = &checked.server;
    let redis = &checked.address;
    let version = server.release.as_str();
    let aof = server.aof;
    let replicas = server.replicas;
    let event = NodeEvent::RedisConnected;
    tracing::info!(%event, %redis, version, aof, replicas, "connected to Redis");
    for found in server.warnings() {
        tracing::warn!(%redis, "Redis may lose data: {found}");
    }
}
