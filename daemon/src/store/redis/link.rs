//! The connection to Redis, which is restored automatically.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dsync_core::config::Redis;
use dsync_core::logs::NodeEvent;
use dsync_core::node::ClusterId;
use dsync_core::redis::formats::Announcement;
use dsync_core::redis::{Call, Reply};
use dsync_core::{Code, Fault};
use parking_lot::Mutex;
use redis::{Cmd, Value};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::connect::{self, CannotConnect, CheckedConnection, Known, Wire};
use super::fault::{judge, out_of_memory};
use super::losses;
use super::reply::reply;
use super::script::Script;
use super::server::Server;
use crate::task::spawn;

mod absent;
mod emptied;
mod format;
mod safely;

use self::absent::with_absent;
pub use self::emptied::LastUsed;
use self::safely::Durable;
pub use self::safely::{CONFIRM, Written};

/// Pause between two connection attempts.
const AGAIN: Duration = Duration::from_millis(200);
/// Interval at which the server's settings and replicas are checked, because they can change.
const LOOK: Duration = Duration::from_secs(2);

/// A connection that is restored whenever it breaks. Cheap to clone.
#[derive(Clone)]
pub struct RedisLink {
    shared: Arc<Shared>,
}

struct Shared {
    redis: Redis,
    seed: u64,
    state: watch::Sender<State>,
    known: Mutex<Known>,
    /// The announcement of this node in the store.
    me: Mutex<Option<Announcement>>,
    last_used: Option<LastUsed>,
    /// Runs of servers that have lost their data, with a description.
    losses: Mutex<BTreeMap<String, String>>,
    stop: CancellationToken,
}

#[derive(Clone)]
enum State {
    Up(Arc<Up>),
    Down(CannotConnect),
}

/// A connection, and a token that is cancelled when it is no longer usable.
type Way<'a> = (&'a Up, &'a CancellationToken);

/// A connection in use.
struct Up {
    met: CheckedConnection,
    /// The last information about the server.
    server: Mutex<Server>,
    full: AtomicBool,
    /// The connections that wait for a disk or a replica: a wait blocks all later commands.
    durable: tokio::sync::Mutex<Option<Durable>>,
    broken: CancellationToken,
}

impl fmt::Debug for RedisLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisLink").field("problem", &self.problem()).finish_non_exhaustive()
    }
}

impl Up {
    /// Updates the information about the server, and warns if its settings became unsafe, because
    /// the next connection would be refused.
    fn note(&self, server: Server) {
        let server = server.after(&self.server.lock());
        self.full.store(server.is_full(self.full.load(Ordering::Relaxed)), Ordering::Relaxed);
        let found = server.warnings();
        let known = std::mem::replace(&mut *self.server.lock(), server).warnings();
        for warning in found.iter().filter(|one| !known.contains(one)) {
            tracing::warn!("the settings of Redis at {} were changed: {warning}", self.met.address);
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
        let number = last_used.as_ref().and_then(|last| last.number(&redis.in_words()));
        let known = Known { number, standing: None };
        let first = connect::connect(&redis, seed, known).await;
        if let Err(refused @ CannotConnect::Refused(_)) = first {
            return Err(refused);
        }
        let state = watch::Sender::new(State::Down(CannotConnect::NotNow(Fault::unavailable(
            "Redis has not been reached yet",
        ))));
        let (known, me, losses) = (Mutex::new(known), Mutex::default(), Mutex::default());
        let shared = Shared { redis, seed, state, known, me, last_used, losses, stop };
        let link = Self { shared: Arc::new(shared) };
        link.enter(first);
        spawn(link.clone().keep());
        Ok(link)
    }

    fn enter(&self, outcome: Result<CheckedConnection, CannotConnect>) {
        let state = match outcome {
            Ok(met) => {
                report(&met);
                *self.shared.known.lock() =
                    Known { number: Some(met.store), standing: Some(met.standing) };
                self.compare(&met);
                let full = AtomicBool::new(met.server.is_full(false));
                let (server, durable) =
                    (Mutex::new(met.server.clone()), tokio::sync::Mutex::default());
                let broken = CancellationToken::new();
                State::Up(Arc::new(Up { met, server, full, durable, broken }))
            }
            Err(why) => {
                if self.problem() != Some(why.to_string()) {
                    tracing::warn!(event = %NodeEvent::RedisLost, "{why}");
                }
                State::Down(why)
            }
        };
        self.shared.state.send_replace(state);
    }

    async fn keep(self) {
        let stop = self.shared.stop.clone();
        stop.run_until_cancelled(async {
            loop {
                let up = match &*self.shared.state.borrow() {
                    State::Up(up) => Some(Arc::clone(up)),
                    State::Down(_) => None,
                };
                if let Some(up) = up {
                    self.watch(&up).await;
                    let text = format!("the connection to Redis at {} broke", up.met.address);
                    self.enter(Err(CannotConnect::NotNow(Fault::unavailable(text))));
                } else {
                    tokio::time::sleep(AGAIN).await;
                }
                let known = *self.shared.known.lock();
                let outcome = connect::connect(&self.shared.redis, self.shared.seed, known).await;
                if let Ok(met) = &outcome {
                    self.introduce(&met.wire).await;
                }
                self.enter(outcome);
            }
        })
        .await;
    }

    /// Checks the server periodically, until the connection is no longer usable.
    async fn watch(&self, up: &Up) {
        let mut count = 0_u16;
        self.find_losses(up, &up.met.server, count).await;
        while up.broken.run_until_cancelled(tokio::time::sleep(LOOK)).await.is_some() {
            if self.is_deposed(up).await {
                up.broken.cancel();
                return;
            }
            let mut wire = up.met.wire.clone();
            let number = losses::number(&mut wire, Some(up.met.store), up.met.store).await;
            let other = number.is_ok_and(|number| number != up.met.store.to_string());
            if other || !self.follow(up).await {
                up.broken.cancel();
                return;
            }
            count = count.wrapping_add(1);
            match connect::look(&mut wire).await {
                Ok(server) if server.master => {
                    self.find_losses(up, &server, count).await;
                    up.note(server);
                }
                Ok(_) => up.broken.cancel(),
                Err(error) if judge(&up.met.address, &error).broken => up.broken.cancel(),
                Err(_) => {}
            }
        }
    }

    /// True if the Sentinels report another master. A disconnected old master still accepts writes,
    /// but they will be lost.
    async fn is_deposed(&self, up: &Up) -> bool {
        let redis = &self.shared.redis;
        if redis.sentinels.is_empty() {
            return false;
        }
        let found = connect::find(redis).await;
        found.is_ok_and(|(host, port)| format!("{host}:{port}") != up.met.address)
    }

    fn up(&self) -> Result<Arc<Up>, Fault> {
        match &*self.shared.state.borrow() {
            State::Up(up) => Ok(Arc::clone(up)),
            State::Down(CannotConnect::NotNow(fault)) => Err(fault.clone()),
            State::Down(CannotConnect::Refused(why)) => Err(Fault::new(Code::Unavailable, why)),
        }
    }

    /// Why Redis cannot be used, if it cannot.
    pub fn problem(&self) -> Option<String> {
        self.up().err().map(|fault| fault.to_string())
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
            Ok(up) => format!("Redis at {}", up.met.address),
            Err(_) => self.shared.redis.in_words(),
        }
    }

    /// The error if Redis is out of memory.
    pub fn out_of_memory(&self) -> Fault {
        let address = self.up().map(|up| up.met.address.clone()).unwrap_or_default();
        out_of_memory(&address, "it has space again when jobs are acknowledged")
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
    pub async fn run(&self, script: &Script, call: &Call) -> Result<Reply, Fault> {
        let up = self.up()?;
        let mut wire = up.met.wire.clone();
        self.call((&up, &up.broken), &mut wire, script, call).await.map(reply)
    }

    /// Calls a script at one run of the server: `wanted`, or the current one. Returns the run; a
    /// connection always leads to the same one.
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
    ) -> Result<(Reply, String), Fault> {
        let up = self.up()?;
        let run = &up.met.home;
        if self.is_cluster() || run.is_empty() || wanted.is_some_and(|wanted| wanted != run) {
            let address = &up.met.address;
            let text = format!("Redis at {address} was restarted, or is a different server");
            return Err(Fault::unavailable(text));
        }
        let mut wire = up.met.wire.clone();
        let value = self.call((&up, &up.broken), &mut wire, script, call).await?;
        Ok((reply(value), run.clone()))
    }

    /// True if the keys are distributed over several servers.
    pub fn is_cluster(&self) -> bool {
        !self.shared.redis.cluster.is_empty()
    }

    async fn call(
        &self,
        up: Way<'_>,
        wire: &mut Wire,
        script: &Script,
        call: &Call,
    ) -> Result<Value, Fault> {
        let keys = if self.is_cluster() { with_absent(&call.keys) } else { call.keys.clone() };
        let command = script.call(&keys, &call.args);
        match self.send(up, wire, &command).await {
            Err((_, true)) => {
                self.send(up, wire, &script.load()).await.map_err(|(fault, _)| fault)?;
                self.send(up, wire, &command).await.map_err(|(fault, _)| fault)
            }
            other => other.map_err(|(fault, _)| fault),
        }
    }

    /// Sends a command; an error includes whether the server no longer has the script.
    async fn send(
        &self,
        (up, broken): Way<'_>,
        wire: &mut Wire,
        command: &Cmd,
    ) -> Result<Value, (Fault, bool)> {
        command.query_async::<Value>(wire).await.map_err(|error| {
            let judged = judge(&up.met.address, &error);
            if judged.broken {
                broken.cancel();
                // An error code from the server itself applies to all its connections.
                if error.code().is_some() {
                    up.broken.cancel();
                }
            }
            (judged.fault, judged.no_script)
        })
    }

    /// Notifies all nodes of a change in a queue. Correctness does not depend on its delivery.
    pub fn tell(&self, queue: &str) {
        let Ok(up) = self.up() else { return };
        let mut publish = redis::cmd("PUBLISH");
        publish.arg(super::wakes::CHANNEL).arg(queue);
        tokio::spawn(async move {
            let mut wire = up.met.wire.clone();
            drop(publish.query_async::<Value>(&mut wire).await);
        });
    }
}

/// Logs the connection, and settings that may lose data.
fn report(met: &CheckedConnection) {
    let (server, redis) = (&met.server, &met.address);
    let version = server.release.as_str();
    let (aof, replicas) = (server.aof, server.replicas);
    let event = NodeEvent::RedisConnected;
    tracing::info!(%event, %redis, version, aof, replicas, "connected to Redis");
    for found in server.warnings() {
        tracing::warn!(%redis, "Redis may lose data: {found}");
    }
}
