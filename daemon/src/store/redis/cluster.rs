//! Connections to the masters of a Redis Cluster.
//!
//! The cluster client of the `redis` crate is unsuitable. It blocks all requests while it asks a
//! frozen server for the slots, and it resends a command without reporting that the first attempt
//! may have been executed.
//!
//! # Rules
//! - Each master has its own connection. While a master does not answer, commands for its slots
//!   fail immediately and without effect, and other masters are not affected.
//! - A command is resent only after a redirection, which proves that it was not executed.
//! - The slots are read from the servers that the cluster has reported, even if the seeds are gone.

mod topology;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{Cmd, Pipeline, RedisError, RedisFuture, RedisResult, Value};
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

use dsync_core::config::Redis;
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::errors::KnownError;

pub(super) use self::topology::hash_tag;
use self::topology::{Topology, slot_of, slot_of_command};
use super::connect::{self, RESPONSE_TIMEOUT};
use super::fault::error_message;
use crate::task::{join_few, spawn};

/// Interval at which the slots are read, so that new servers are known before they are needed.
const REFRESH: Duration = Duration::from_secs(2);
/// Minimum interval between reads of the slots. It applies after a redirection, and while a master
/// is down.
const REFRESH_MIN: Duration = Duration::from_millis(100);
/// Maximum number of redirections of one command.
const REDIRECTIONS: usize = 3;

/// A Redis Cluster. Cheap to clone.
#[derive(Clone)]
pub(super) struct Cluster {
    shared: Arc<Shared>,
    /// The slot to which commands without a key are routed. `None` routes them to any master.
    slot: Option<u16>,
    /// Stops the topology refresh task when the last clone is dropped.
    _refreshing: Arc<DropGuard>,
}

struct Shared {
    redis: Redis,
    topology: Mutex<Topology>,
    /// The connection to each master, or why there is none.
    masters: Mutex<BTreeMap<String, Result<Master, String>>>,
    outdated: Notify,
}

/// The connection to a master.
#[derive(Clone)]
struct Master {
    connection: MultiplexedConnection,
    /// Cancelled when the connection is no longer used.
    closed: CancellationToken,
}

impl Cluster {
    /// Connects to all masters that answer. The `learned` servers are asked for the slots if no
    /// seed reports them.
    pub(super) async fn open(redis: &Redis, learned: &[String]) -> RedisResult<Self> {
        let topology = match discover(redis, &redis.cluster).await {
            Ok(topology) => topology,
            Err(of_seeds) => discover(redis, learned).await.map_err(|_| of_seeds)?,
        };
        let redis = redis.clone();
        let topology = Mutex::new(topology);
        let shared = Shared { redis, topology, masters: Mutex::default(), outdated: Notify::new() };
        let shared = Arc::new(shared);
        shared.connect_all().await;
        let dropped = CancellationToken::new();
        spawn(dropped.clone().run_until_cancelled_owned(Arc::clone(&shared).refresh_forever()));
        Ok(Self { shared, slot: None, _refreshing: Arc::new(dropped.drop_guard()) })
    }

    /// Returns a handle that sends commands without a key to the master of `key`.
    pub(super) fn routed_to(&self, key: &[u8]) -> Self {
        Self { slot: Some(slot_of(key)), ..self.clone() }
    }

    /// Returns the addresses of all masters and replicas.
    pub(super) fn servers(&self) -> Vec<String> {
        self.shared.topology.lock().servers()
    }

    /// Describes each master that does not answer.
    pub(super) fn outages(&self) -> Vec<CausedFault> {
        let masters = self.shared.masters.lock();
        let down = masters.iter().filter_map(|(at, master)| Some((at, master.as_ref().err()?)));
        down.map(|(address, why)| master_down_fault(address, why)).collect()
    }

    /// Returns the error for a master that does not answer, or for a cluster without masters.
    pub(super) fn outage_error(&self) -> RedisError {
        let first = self.outages().into_iter().next();
        first.map_or_else(|| not_sent_error("the cluster has no master"), not_sent_error)
    }

    /// Returns the address of a connected master, and a token that is cancelled when that
    /// connection closes.
    pub(super) fn any_master(&self) -> Option<(String, CancellationToken)> {
        self.shared
            .connected_masters()
            .into_iter()
            .next()
            .map(|(address, one)| (address, one.closed))
    }

    /// Sends a command to all masters that are connected, and returns each answer by address.
    pub(super) async fn query_all_masters(
        &self,
        command: &Cmd,
    ) -> Vec<(String, RedisResult<Value>)> {
        let answers = self.shared.connected_masters().into_iter().map(|(address, _)| async move {
            let answer = self.shared.send(&address, command, false).await;
            (address, answer.and_then(Value::extract_error))
        });
        join_few(answers).await
    }

    fn master_for(&self, command: Option<&Cmd>) -> RedisResult<String> {
        let Some(slot) = command.and_then(slot_of_command).or(self.slot) else {
            let any = self.any_master().map(|(address, _)| address);
            return any.ok_or_else(|| self.outage_error());
        };
        let master = self.shared.topology.lock().master_of(slot).cloned();
        master.ok_or_else(|| not_sent_error(format!("no master has slot {slot}")))
    }

    async fn send_following_redirections(&self, command: &Cmd) -> RedisResult<Value> {
        let mut address = self.master_for(Some(command))?;
        let mut answer = self.shared.send(&address, command, false).await?;
        for _ in 0..REDIRECTIONS {
            let Some((is_for_good, slot, to)) = parse_redirection(&answer, &address) else { break };
            if is_for_good {
                self.shared.topology.lock().record_move(slot, to.clone());
                self.shared.outdated.notify_one();
            }
            address = to;
            answer = self.shared.send(&address, command, !is_for_good).await?;
        }
        Ok(answer)
    }
}

impl ConnectionLike for Cluster {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        Box::pin(self.send_following_redirections(command))
    }

    /// Sends the pipeline to the master of its first command. Redirections are not followed.
    fn req_packed_commands<'a>(
        &'a mut self,
        commands: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        Box::pin(async move {
            let address = self.master_for(commands.cmd_iter().next())?;
            let mut master = self.shared.get_or_connect_master(&address).await?;
            let answers = master.connection.send_packed_commands(commands, offset, count).await;
            answers.inspect_err(|error| self.shared.close(&address, &master, error_message(error)))
        })
    }

    fn get_db(&self) -> i64 {
        0
    }
}

impl Shared {
    fn connected_masters(&self) -> Vec<(String, Master)> {
        let masters = self.masters.lock();
        masters.iter().filter_map(|(at, one)| Some((at.clone(), one.clone().ok()?))).collect()
    }

    /// Returns the connection to a master. An unknown master is connected now, whereas one that is
    /// down is reconnected in the background.
    async fn get_or_connect_master(&self, address: &str) -> RedisResult<Master> {
        let known = self.masters.lock().get(address).cloned();
        let master = match known {
            Some(master) => master,
            None => self.connect(address).await,
        };
        master.map_err(|why| not_sent_error(master_down_fault(address, &why)))
    }

    async fn connect(&self, address: &str) -> Result<Master, String> {
        let connection = connect::connect_to_address(&self.redis, address, RESPONSE_TIMEOUT).await;
        let new =
            connection.map(|connection| Master { connection, closed: CancellationToken::new() });
        let mut masters = self.masters.lock();
        let there = masters.entry(address.to_owned()).or_insert(Err(String::new()));
        if there.is_err() {
            *there = new.map_err(|error| error_message(&error));
        }
        there.clone()
    }

    /// Sends a command to one server. If `asking` is set, `ASKING` is sent first, because the slot
    /// is being migrated to that server.
    async fn send(&self, address: &str, command: &Cmd, asking: bool) -> RedisResult<Value> {
        let mut master = self.get_or_connect_master(address).await?;
        let answer = if asking {
            let mut both = redis::pipe();
            both.cmd("ASKING").add_command(command.clone());
            let answers = master.connection.send_packed_commands(&both, 1, 1).await;
            answers.map(|mut answers| answers.pop().unwrap_or(Value::Nil))
        } else {
            master.connection.send_packed_command(command).await
        };
        match &answer {
            Err(error) => self.close(address, &master, error_message(error)),
            Ok(Value::ServerError(error)) if error.code() == "NOAUTH" => {
                self.close(address, &master, error.to_string());
            }
            Ok(_) => {}
        }
        answer
    }

    /// Closes a failed connection and triggers a topology refresh, unless it is already closed.
    fn close(&self, address: &str, master: &Master, why: String) {
        let mut masters = self.masters.lock();
        if !master.closed.is_cancelled() {
            master.closed.cancel();
            masters.insert(address.to_owned(), Err(why));
            self.outdated.notify_one();
        }
    }

    /// Connects to all masters of the current topology, and closes the connections to other
    /// servers.
    async fn connect_all(&self) {
        let mut wanted = self.topology.lock().masters();
        self.masters.lock().retain(|address, master| {
            let stays = wanted.contains(address);
            match master {
                Ok(_) if stays => drop(wanted.remove(address)),
                Ok(master) => master.closed.cancel(),
                Err(_) => {}
            }
            stays
        });
        join_few(wanted.iter().map(|address| self.connect(address))).await;
    }

    async fn refresh_forever(self: Arc<Self>) {
        loop {
            if self.masters.lock().values().all(Result::is_ok) {
                // Refresh after a notification or after the timeout, whichever comes first.
                drop(tokio::time::timeout(REFRESH, self.outdated.notified()).await);
            }
            if let Ok(topology) = self.read_topology().await {
                *self.topology.lock() = topology;
            }
            self.connect_all().await;
            tokio::time::sleep(REFRESH_MIN).await;
        }
    }

    /// Reads the topology, preferring the connected masters. A master that was replaced while it
    /// was down may still report the old topology.
    async fn read_topology(&self) -> RedisResult<Topology> {
        let connected = self.connected_masters().into_iter();
        let answers =
            connected.map(|(at, one)| async move { query_slots(one.connection, &at).await });
        if let Ok(topology) = first_answer(answers.collect()).await {
            return Ok(topology);
        }
        let mut servers = self.topology.lock().servers();
        servers.extend(self.redis.cluster.iter().cloned());
        discover(&self.redis, &servers).await
    }
}

/// Reads the topology from the first of these servers that answers.
async fn discover(redis: &Redis, servers: &[String]) -> RedisResult<Topology> {
    let answers = servers.iter().map(|address| async move {
        query_slots(connect::connect_to_address(redis, address, RESPONSE_TIMEOUT).await?, address)
            .await
    });
    first_answer(answers.collect()).await
}

/// Returns the first answer. Among errors, prefers a server's error reply to a timeout.
async fn first_answer(
    mut answers: FuturesUnordered<impl Future<Output = RedisResult<Topology>>>,
) -> RedisResult<Topology> {
    let mut failure = not_sent_error("the cluster has no servers".to_owned());
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(topology) => return Ok(topology),
            Err(error) if failure.is_io_error() => failure = error,
            Err(_) => {}
        }
    }
    Err(failure)
}

async fn query_slots(
    mut connection: MultiplexedConnection,
    address: &str,
) -> RedisResult<Topology> {
    let mut slots = redis::cmd("CLUSTER");
    let answer: Vec<Vec<Value>> = slots.arg("SLOTS").query_async(&mut connection).await?;
    Topology::read(&answer, address).ok_or_else(|| {
        not_sent_error(format!("{address} reports no hash slots: it has not joined a cluster yet"))
    })
}

/// Parses a redirection: whether it is permanent (`MOVED`), the slot, and its server.
fn parse_redirection(answer: &Value, asked: &str) -> Option<(bool, u16, String)> {
    let Value::ServerError(error) = answer else { return None };
    let is_for_good = match error.code() {
        "MOVED" => true,
        "ASK" => false,
        _ => return None,
    };
    let (slot, to) = error.details()?.split_once(' ')?;
    let (host, port) = to.rsplit_once(':')?;
    Some((is_for_good, slot.parse().ok()?, topology::address(host, port, asked)))
}

fn master_down_fault(address: &str, why: &str) -> CausedFault {
    let failure = KnownError::MasterDown.at(address);
    CausedFault::unavailable(format!("{failure}, so its queues are unavailable: {why}"))
        .because(failure)
}

/// Returns the error for a command that reached no server. It is treated like a refused connection.
fn not_sent_error(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> RedisError {
    io::Error::new(io::ErrorKind::ConnectionRefused, why).into()
}
