//! The connection to Redis, which is restored automatically.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dsync_core::Effect;
use dsync_core::compat::format::Rule;
use dsync_core::compat::released_texts::REDIS_AT;
use dsync_core::config::Redis;
use dsync_core::logs::NodeEvent;
use dsync_core::node::{ClusterId, data_id};
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::errors::KnownError;
use dsync_core::redis::formats::Announcement;
use dsync_core::redis::{Call, Reply};
use parking_lot::Mutex;
use redis::{Cmd, RedisError, Value};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::connect::{self, CannotConnect, CheckedConnection, LastKnownStore, RedisConnection};
use super::failover::Failovers;
use super::fault::{ErrorClass, classify, out_of_memory, server_restarted_fault, unavailable};
use super::inspect;
use super::reply::reply;
use super::script::Script;
use super::sentinel;
use super::server::Server;
use crate::task::spawn;

mod data_loss;
mod durable_write;
mod format;
mod reconnect;
mod slot_migration;

pub use self::data_loss::LastUsed;
use self::durable_write::Durable;
pub use self::durable_write::{CONFIRM, Written};
use self::slot_migration::with_absent;

/// How long replicas have to confirm what was written as a failover began.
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
    /// Runs of servers that have lost their data, with a description.
    losses: Mutex<BTreeMap<String, CausedFault>>,
    stop: CancellationToken,
}

#[derive(Clone)]
enum State {
    Up(Arc<Up>),
    Down(CannotConnect),
}

/// A connection, and a token that is cancelled when it is no longer usable.
type CancellableConnection<'a> = (&'a Up, &'a CancellationToken);

/// A connection in use.
struct Up {
    met: CheckedConnection,
    /// The last information about the server.
    server: Mutex<Server>,
    full: AtomicBool,
    /// The connections that wait for a disk or a replica: a wait blocks all later commands.
    durable: tokio::sync::Mutex<Option<Durable>>,
    broken: CancellationToken,
    /// How many failovers had begun before it was made.
    failovers: u64,
    /// This node knew another store at this address.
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
        let error_class = classify(&self.met.address, error);
        ErrorClass {
            broken: error_class.broken && matches!(self.met.wire, RedisConnection::One(_)),
            ..error_class
        }
    }
}

impl RedisLink {
    /// Tries to connect once, and then retries in the background. `seed` becomes the number of a
    /// new store; one that was `last_used` and is empty now keeps its number.
    ///
    /// # Errors
    /// [`CannotConnect::Refused`]: the server must not be used.
    pub async fn open(
        redis: Redis,
        seed: u64,
        last_used: Option<LastUsed>,
        stop: CancellationToken,
    ) -> Result<Self, CannotConnect> {
        let place = redis.in_words();
        let known = LastKnownStore {
            number: last_used.as_ref().and_then(|last| last.number(&place)),
            standing: None,
        };
        let servers = last_used.as_ref().map(|last| last.servers(&place)).unwrap_or_default();
        let first = connect::connect(&redis, seed, known, &servers).await;
        if matches!(first, Err(CannotConnect::NotNow(_)))
            && let Some((address, said)) = inspect::dsync_node(&redis).await
        {
            return Err(connect::own_node(&address, &said));
        }
        if let Err(refused @ CannotConnect::Refused(_)) = first {
            return Err(refused);
        }
        let state = watch::Sender::new(State::Down(CannotConnect::NotNow(unavailable(
            KnownError::Silent.at(inspect::name(&redis)),
            "has not been reached yet",
        ))));
        let shared = Shared {
            failovers: Failovers::follow(&redis, &stop),
            redis,
            seed,
            state,
            known: Mutex::new(known),
            servers: Mutex::new(servers),
            peer_differs: Notify::new(),
            me: Mutex::default(),
            last_used,
            losses: Mutex::default(),
            stop: stop.clone(),
        };
        let link = Self { shared: Arc::new(shared) };
        link.enter(first, 0);
        spawn(stop.run_until_cancelled_owned(link.clone().keep()));
        Ok(link)
    }

    fn up(&self) -> Result<Arc<Up>, CausedFault> {
        match &*self.shared.state.borrow() {
            State::Up(up) => Ok(Arc::clone(up)),
            State::Down(CannotConnect::NotNow(fault) | CannotConnect::Refused(fault)) => {
                Err(fault.clone())
            }
        }
    }

    /// Why Redis cannot be used, if it cannot.
    pub fn problem(&self) -> Option<CausedFault> {
        self.up().err()
    }

    /// Returns the server settings that can cause data loss, or an empty list while disconnected.
    pub fn unsafe_settings(&self) -> Vec<CausedFault> {
        let Ok(up) = self.up() else { return Vec::new() };
        let found = up.server.lock().unsafe_settings().into_iter();
        found
            .map(|(kind, text)| CausedFault::unavailable(text).because(kind.at(&up.met.address)))
            .collect()
    }

    /// Sets the cause of `fault` to a failure of the given kind on this Redis server.
    pub fn attach_cause(&self, kind: KnownError, fault: CausedFault) -> CausedFault {
        let address = self.up().map(|up| up.met.address.clone());
        fault.because(kind.at(address.unwrap_or_else(|_| inspect::name(self.redis()))))
    }

    /// Builds an error for an unresponsive Redis server. `kind` constructs the error from a message
    /// that consists of the server's name followed by `what`.
    pub fn unresponsive_fault(&self, kind: fn(String) -> CausedFault, what: &str) -> CausedFault {
        self.attach_cause(KnownError::Silent, kind(format!("{} {what}", self.name())))
    }

    /// Information about the server, while it is connected.
    pub fn server(&self) -> Option<Server> {
        self.up().ok().map(|up| up.server.lock().clone())
    }

    /// True if its memory is full.
    pub fn is_full(&self) -> bool {
        self.up().is_ok_and(|up| up.full.load(Ordering::Relaxed))
    }

    /// Number of the store, while it is connected.
    pub fn store(&self) -> Option<u64> {
        self.up().ok().map(|up| up.met.store)
    }

    /// Identifies the server and database in use, for comparison with other nodes; 0: there is none, or there
    /// are several.
    pub fn data_id(&self) -> u64 {
        let up = self.up().ok().filter(|up| !self.is_cluster() && !up.met.home.is_empty());
        up.map_or(0, |up| data_id(&up.met.home, self.shared.redis.db))
    }

    /// Notes that a peer has greeted from another store.
    pub fn peer_differs(&self) {
        self.shared.peer_differs.notify_one();
    }

    /// Waits until a peer has greeted from another store, or this node's [`data_id`](Self::data_id) is no longer
    /// the `compared` one.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn needs_comparing(&self, compared: u64) {
        let mut state = self.shared.state.subscribe();
        while self.data_id() == compared {
            tokio::select! {
                _ = state.changed() => {}
                () = self.shared.peer_differs.notified() => return,
            }
        }
    }

    /// The address of a master that answers, and a token that is cancelled when it no longer does.
    pub(super) fn any_master(&self) -> Option<(String, CancellationToken)> {
        let up = self.up().ok()?;
        match &up.met.wire {
            RedisConnection::One(_) => Some((up.met.address.clone(), up.broken.clone())),
            RedisConnection::Cluster(all) => all.any_master(),
        }
    }

    /// The number of the store, if it is known: clients use it as the id of the cluster.
    pub fn cluster(&self) -> watch::Receiver<Option<ClusterId>> {
        let (sender, receiver) = watch::channel(self.store().map(ClusterId));
        let link = self.clone();
        tokio::spawn(async move {
            while !sender.is_closed() {
                link.changed().await;
                if let Some(store) = link.store() {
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
    pub async fn changed(&self) {
        let mut state = self.shared.state.subscribe();
        // An error means that the link itself was dropped.
        if state.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    pub(super) fn redis(&self) -> &Redis {
        &self.shared.redis
    }

    /// The server for error messages: the current address, or the configured one.
    pub fn name(&self) -> String {
        match self.up() {
            Ok(up) => format!("{REDIS_AT}{}", up.met.address),
            Err(_) => self.shared.redis.in_words(),
        }
    }

    /// The error if Redis is out of memory.
    pub fn out_of_memory(&self) -> CausedFault {
        let address = self.up().map(|up| up.met.address.clone()).unwrap_or_default();
        out_of_memory(&address)
    }

    /// Cancelled when the node stops.
    pub fn stopped(&self) -> &CancellationToken {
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
        let up = self.up()?;
        let mut connection = up.met.wire.clone();
        self.call((&up, &up.broken), &mut connection, script, call).await.map(reply)
    }

    /// Calls a [guarded](Script::guarded) script at one run of the server: `wanted`, or the current one.
    /// Returns the run, which ends when the server is restarted or becomes a replica.
    ///
    /// # Errors
    /// See [`run`](Self::run). `Unavailable` with effect `None`: it is a different run, or one of
    /// several servers.
    ///
    /// # Cancel safety
    /// See [`run`](Self::run).
    pub async fn run_at(
        &self,
        wanted: Option<&str>,
        script: &Script,
        call: &Call,
    ) -> Result<(Reply, String), CausedFault> {
        let up = self.up()?;
        let CheckedConnection { home, promotion, .. } = &up.met;
        let run = self.run_of(&up.met);
        if self.is_cluster() || home.is_empty() || wanted.is_some_and(|wanted| wanted != run) {
            return Err(server_restarted_fault(&up.met.address));
        }
        let mut connection = up.met.wire.clone();
        let mut command = script.call(&call.keys, &call.args);
        command.arg(promotion);
        let value = self.execute((&up, &up.broken), &mut connection, script, &command).await?;
        Ok((reply(value), run))
    }

    /// The run of the server that [`run_at`](Self::run_at) reaches now.
    pub fn current_run(&self) -> Option<String> {
        self.up().ok().map(|up| self.run_of(&up.met))
    }

    fn run_of(&self, met: &CheckedConnection) -> String {
        let promotion =
            if self.format().has(Rule::RedisPromotions) { met.promotion.as_str() } else { "" };
        format!("{}{promotion}", met.home)
    }

    /// True if the keys are distributed over several servers.
    pub fn is_cluster(&self) -> bool {
        !self.shared.redis.cluster.is_empty()
    }

    async fn call(
        &self,
        up: CancellableConnection<'_>,
        connection: &mut RedisConnection,
        script: &Script,
        call: &Call,
    ) -> Result<Value, CausedFault> {
        let keys = if self.is_cluster() { with_absent(&call.keys) } else { call.keys.clone() };
        let mut connection = connection.toward(keys.first().map_or(&[], Vec::as_slice));
        self.execute(up, &mut connection, script, &script.call(&keys, &call.args)).await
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
        let is_deposed = || self.shared.failovers.begun() != up.failovers;
        if is_deposed() {
            return Err(sentinel::replacing(&up.met.address));
        }
        let answer = match self.send(way, connection, command).await {
            Err((_, true)) => {
                self.send(way, connection, &script.load()).await.map_err(|(fault, _)| fault)?;
                self.send(way, connection, command).await
            }
            other => other,
        };
        let value = answer.map_err(|(fault, _)| fault)?;
        if is_deposed() && !self.is_replicated(way, connection).await {
            return Err(CausedFault {
                effect: Effect::Unknown,
                ..sentinel::replacing(&up.met.address)
            });
        }
        Ok(value)
    }

    /// Whether all replicas have what this connection has written, and so the one that will be promoted.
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

    /// Sends a command; an error includes whether the server no longer has the script.
    async fn send(
        &self,
        (up, broken): CancellableConnection<'_>,
        connection: &mut RedisConnection,
        command: &Cmd,
    ) -> Result<Value, (CausedFault, bool)> {
        command.query_async::<Value>(connection).await.map_err(|error| {
            let error_class = up.classify(&error);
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
    pub fn tell(&self, queue: &str) {
        let Ok(up) = self.up() else { return };
        let mut publish = redis::cmd("PUBLISH");
        publish.arg(super::notifications::CHANNEL).arg(queue);
        tokio::spawn(async move {
            let mut connection = up.met.wire.clone();
            drop(publish.query_async::<Value>(&mut connection).await);
        });
    }
}

/// Logs the connection, and settings that may lose data.
fn report(met: &CheckedConnection) {
    let server = &met.server;
    let redis = &met.address;
    let version = server.release.as_str();
    let aof = server.aof;
    let replicas = server.replicas;
    let event = NodeEvent::RedisConnected;
    tracing::info!(%event, %redis, version, aof, replicas, "connected to Redis");
    for found in server.warnings() {
        tracing::warn!(%redis, "Redis may lose data: {found}");
    }
}
