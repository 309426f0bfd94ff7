//! Connects to Redis and checks the server.

use std::fmt;
use std::time::Duration;

use dsync_core::compat::format::Format;
use dsync_core::compat::released_texts::REDIS_AT;
use dsync_core::config::Redis;
use dsync_core::problem::{Explanation, Fix};
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::errors::{KnownError, RedisFailure};
use dsync_core::redis::formats;
use dsync_core::{Code, Effect};
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::io::tcp::{TcpSettings, socket2};
use redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionAddr, IntoConnectionInfo as _, Pipeline,
    RedisConnectionInfo, RedisFuture, RedisResult, TlsCertificates, Value,
};

use super::cluster::Cluster;
use super::dns::Names;
use super::fault::{classify, denied, error_message, unreachable_fault};
use super::format::{self, StoreState};
use super::history;
use super::inspect;
use super::losses;
use super::sentinel;
use super::server::Server;

/// Connection timeout.
const CONNECT: Duration = Duration::from_secs(1);
/// Response timeout.
pub(super) const ANSWER: Duration = Duration::from_secs(2);
/// Time without an acknowledgement after which the system closes a connection.
const USER_TIMEOUT: Duration = Duration::from_secs(5);

/// Why Redis cannot be used now.
#[derive(Debug, Clone)]
pub enum CannotConnect {
    /// A temporary problem.
    NotNow(CausedFault),
    /// The server may lose data, or contains data of another program.
    Refused(CausedFault),
}

impl CannotConnect {
    /// Explains why the node cannot start with this Redis server, and how to fix the problem.
    pub fn explanation(&self) -> Explanation {
        let (Self::NotNow(fault) | Self::Refused(fault)) = self;
        let usual = || fault.redis().map(|failure| failure.kind.fix(&failure.server));
        let fix = fault.hint.clone().or_else(usual).map(Fix::start);
        Explanation { fix, ..Explanation::new(&fault.message) }
    }

    /// Attaches a specific fix, which overrides the default fix for this kind of error.
    fn with_fix(self, fix: &str) -> Self {
        match self {
            Self::NotNow(fault) => Self::NotNow(fault.hint(fix)),
            Self::Refused(fault) => Self::Refused(fault.hint(fix)),
        }
    }
}

impl fmt::Display for CannotConnect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotNow(fault) | Self::Refused(fault) => fault.fmt(f),
        }
    }
}

fn refusal_error(failure: RedisFailure, message: String) -> CannotConnect {
    CannotConnect::Refused(CausedFault::new(Code::Unavailable, message).because(failure))
}

/// A single server or a Redis Cluster.
#[derive(Clone)]
pub(super) enum RedisConnection {
    One(MultiplexedConnection),
    Cluster(Cluster),
}

impl RedisConnection {
    /// The same, whose commands without a key go to the server of this one.
    pub(super) fn toward(&self, key: &[u8]) -> Self {
        match self {
            Self::One(_) => self.clone(),
            Self::Cluster(all) => Self::Cluster(all.toward(key)),
        }
    }
}

impl ConnectionLike for RedisConnection {
    fn req_packed_command<'a>(&'a mut self, cmd: &'a Cmd) -> RedisFuture<'a, Value> {
        match self {
            Self::One(one) => one.req_packed_command(cmd),
            Self::Cluster(all) => all.req_packed_command(cmd),
        }
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        cmd: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        match self {
            Self::One(one) => one.req_packed_commands(cmd, offset, count),
            Self::Cluster(all) => all.req_packed_commands(cmd, offset, count),
        }
    }

    fn get_db(&self) -> i64 {
        match self {
            Self::One(one) => one.get_db(),
            Self::Cluster(all) => all.get_db(),
        }
    }
}

/// A connection to a checked server.
#[derive(Clone)]
pub(super) struct CheckedConnection {
    pub(super) wire: RedisConnection,
    /// Description of its address.
    pub(super) address: String,
    pub(super) server: Server,
    /// Number of the store.
    pub(super) store: u64,
    /// The run of the server that has this number.
    pub(super) home: String,
    /// See [`history::promotion`].
    pub(super) promotion: String,
    pub(super) standing: StoreState,
}

/// The store as this node last knew it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LastKnownStore {
    pub(super) number: Option<u64>,
    pub(super) standing: Option<StoreState>,
}

/// The address of the server.
pub(super) async fn find(redis: &Redis) -> Result<(String, u16), CannotConnect> {
    if redis.sentinels.is_empty() {
        return Ok((redis.host.clone(), redis.port));
    }
    sentinel::master(redis).await.map_err(CannotConnect::NotNow)
}

pub(super) fn settings(redis: &Redis) -> RedisConnectionInfo {
    let mut settings = RedisConnectionInfo::default().set_db(redis.db.into());
    if let Some(username) = &redis.username {
        settings = settings.set_username(username);
    }
    if let Some(password) = &redis.password {
        settings = settings.set_password(password.expose());
    }
    settings
}

fn tcp() -> TcpSettings {
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(Duration::from_secs(5))
        .with_interval(Duration::from_secs(2));
    let settings = TcpSettings::default().set_nodelay(true).set_keepalive(keepalive);
    crate::platform::with_user_timeout(settings, USER_TIMEOUT)
}

/// A client for the current master, with a description of its address.
pub(super) async fn client(redis: &Redis) -> Result<(Client, String), CannotConnect> {
    let (host, port) = find(redis).await?;
    let address = format!("{host}:{port}");
    let client = open(redis, host, port).map_err(|error| not_now(&address, &error))?;
    Ok((client, address))
}

/// A client for that server, which is not connected yet.
pub(super) fn open(redis: &Redis, host: String, port: u16) -> RedisResult<Client> {
    let info = place(redis, host, port).into_connection_info()?;
    let info = info.set_redis_settings(settings(redis)).set_tcp_settings(tcp());
    if redis.tls { Client::build_with_tls(info, certificates(redis)?) } else { Client::open(info) }
}

fn place(redis: &Redis, host: String, port: u16) -> ConnectionAddr {
    if redis.tls {
        return ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None };
    }
    ConnectionAddr::Tcp(host, port)
}

/// The trusted CAs: those of the system, or those in a file.
fn certificates(redis: &Redis) -> RedisResult<TlsCertificates> {
    let root_cert = redis.tls_ca.as_deref().map(crate::security::read_pem).transpose()?;
    Ok(TlsCertificates { client_tls: None, root_cert })
}

/// A connection to the current master with this response timeout, and a description of its address.
pub(super) async fn one(
    redis: &Redis,
    answer: Duration,
) -> Result<(MultiplexedConnection, String), CannotConnect> {
    let (client, address) = client(redis).await?;
    let config = options(redis, CONNECT, answer);
    let connection = client.get_multiplexed_async_connection_with_config(&config).await;
    Ok((connection.map_err(|error| not_now(&address, &error))?, address))
}

/// A connection to the server at `host:port`, with this response timeout.
pub(super) async fn at(
    redis: &Redis,
    address: &str,
    answer: Duration,
) -> RedisResult<MultiplexedConnection> {
    let (host, port) = sentinel::split(address).unwrap_or_default();
    let config = options(redis, CONNECT, answer);
    open(redis, host, port)?.get_multiplexed_async_connection_with_config(&config).await
}

/// How to connect to one server, with these timeouts.
pub(super) fn options(redis: &Redis, connect: Duration, answer: Duration) -> AsyncConnectionConfig {
    AsyncConnectionConfig::new()
        .set_connection_timeout(Some(connect))
        .set_response_timeout(Some(answer))
        .set_dns_resolver(Names::of(redis))
}

/// A node speaks the protocol of Redis, but runs none of the scripts.
pub(super) fn own_node(address: &str, said: &str) -> CannotConnect {
    let fix = "set REDIS_HOST and REDIS_PORT to those of a Redis server, or STORE=raft";
    let message = format!("{address} is the port of a dsync node ({said}): {fix}");
    refusal_error(KnownError::Foreign.at(address), message).with_fix(fix)
}

/// An error before any request was sent, so it had no effect.
fn not_now(address: &str, error: &redis::RedisError) -> CannotConnect {
    if error.kind() == redis::ErrorKind::AuthenticationFailed {
        return CannotConnect::NotNow(denied(address, &error_message(error)));
    }
    let mut fault = classify(address, error).fault;
    let foreign = error.kind() == redis::ErrorKind::Parse;
    if !foreign && fault.code == Code::Unavailable && fault.effect != Effect::None {
        fault = unreachable_fault(address, error);
        if fault.redis().is_some_and(|failure| failure.kind == KnownError::Certificate) {
            fault.message = format!("{fault}; {}", KnownError::Certificate.fix(address));
        }
    }
    fault.effect = Effect::None;
    if fault.hint.is_none() {
        fault.hint = Some(
            "is redis-server running there? check REDIS_HOST and REDIS_PORT (under Compose \
             REDIS_HOST=redis)"
                .to_owned(),
        );
    }
    CannotConnect::NotNow(fault)
}

/// Connects to Redis, and refuses an unsafe server. `seed` becomes the number of a new store.
/// `learned`: the servers that a Redis Cluster had when it was last seen.
pub(super) async fn connect(
    redis: &Redis,
    seed: u64,
    known: LastKnownStore,
    learned: &[String],
) -> Result<CheckedConnection, CannotConnect> {
    if let Some(file) = &redis.tls_ca {
        crate::security::certificates("REDIS_TLS_CA", file).map_err(|why| {
            refusal_error(KnownError::Certificate.at(inspect::name(redis)), why)
                .with_fix("correct REDIS_TLS_CA")
        })?;
    }
    let (mut wire, address) = if redis.cluster.is_empty() {
        let (connection, address) = one(redis, ANSWER).await?;
        (RedisConnection::One(connection), address)
    } else {
        let address = format!("cluster {}", redis.cluster.join(","));
        let cluster = Cluster::open(redis, learned).await;
        (RedisConnection::Cluster(cluster.map_err(|error| not_now(&address, &error))?), address)
    };
    let server = look(&mut wire).await.map_err(|error| not_now(&address, &error))?;
    if let Some(what) = server.as_dsync() {
        return Err(own_node(&address, &what));
    }
    if let Some(said) = server.describe_if_sentinel() {
        return Err(CannotConnect::NotNow(
            CausedFault::outage(KnownError::Sentinel.at(address)).detail(said),
        ));
    }
    if !server.master {
        return Err(CannotConnect::NotNow(CausedFault::outage(KnownError::Replica.at(address))));
    }
    let (kinds, found): (Vec<_>, Vec<_>) = server.unsafe_settings().into_iter().unzip();
    if let Some(kind) = kinds.last().filter(|_| !redis.allow_unsafe) {
        let found = found.join("; ");
        let text =
            format!("{REDIS_AT}{address} may lose data: {found}; or set REDIS_ALLOW_UNSAFE=true");
        return Err(refusal_error(kind.at(address), text));
    }
    check_script_support(&mut wire, &address).await?;
    let identify = async {
        let store = losses::number(&mut wire, known.number, seed | 1).await?;
        RedisResult::Ok((store, losses::home(&wire).await?, history::promotion(&mut wire).await?))
    };
    let (store, home, promotion) = identify.await.map_err(|error| not_now(&address, &error))?;
    let store = store.parse().map_err(|_| {
        let text =
            format!("dsync:store in {REDIS_AT}{address} is {store:?}: it was not written by dsync");
        refusal_error(KnownError::Rejected.at(&address), text)
    })?;
    // The state of another store is irrelevant.
    let before = known.standing.filter(|_| known.number == Some(store));
    let standing = format::standing(&mut wire, before).await;
    let standing = standing.map_err(|error| not_now(&address, &error))?;
    let standing = standing.map_err(|layout| unknown_layout(&address, &layout))?;
    Ok(CheckedConnection { wire, address, server, store, home, promotion, standing })
}

/// Fails if the server does not support `EVALSHA`. A real script call cannot detect this, because
/// Redis quotes the binary arguments in its error, which the client library then fails to parse.
async fn check_script_support(
    wire: &mut RedisConnection,
    address: &str,
) -> Result<(), CannotConnect> {
    let Err(error) = redis::cmd("EVALSHA").exec_async(wire).await else { return Ok(()) };
    let kind = classify(address, &error).fault.redis().map(|failure| failure.kind);
    if kind == Some(KnownError::MissingCommand) { Err(not_now(address, &error)) } else { Ok(()) }
}

/// Information about the server; for several servers, the weakest values.
pub(super) async fn look(wire: &mut RedisConnection) -> RedisResult<Server> {
    each(wire).await.map(weakest)
}

/// Information about each server.
async fn each(wire: &mut RedisConnection) -> RedisResult<Vec<Server>> {
    let mut fsync = redis::cmd("CONFIG");
    // One pattern for both settings, because versions before 7 accept only one.
    fsync.arg("GET").arg("*appendfsync*");
    match wire {
        RedisConnection::One(one) => {
            let info: String = redis::cmd("INFO").query_async(one).await?;
            // Hosted servers may forbid this: then the policy is unknown.
            let pairs: Vec<String> = fsync.query_async(one).await.unwrap_or_default();
            Ok(vec![Server::read(&info, &pairs)])
        }
        RedisConnection::Cluster(all) => {
            let infos = infos(all).await?;
            let policies = all.ask_all(&fsync).await;
            let policies = policies.iter().filter_map(|(_, policy)| policy.as_ref().ok());
            let texts_of_all: Vec<String> = policies.flat_map(texts).collect();
            let pairs = || texts_of_all.iter().zip(texts_of_all.iter().skip(1));
            let with = |name: &str, value: &str| {
                pairs().filter(|(a, b)| *a == name && *b == value).count()
            };
            let all_always = with("appendfsync", "always") == infos.len()
                && with("no-appendfsync-on-rewrite", "yes") == 0;
            let config = if all_always {
                vec!["appendfsync".to_owned(), "always".to_owned()]
            } else {
                vec![]
            };
            let read = |(address, info): &(String, String)| Server::read(info, &config).at(address);
            Ok(infos.iter().map(read).collect())
        }
    }
}

/// The address and the output of `INFO` of each master of a Redis Cluster that answers; an error if none does.
pub(super) async fn infos(all: &mut Cluster) -> RedisResult<Vec<(String, String)>> {
    let mut info = redis::cmd("INFO");
    info.arg("everything");
    let mut infos = Vec::new();
    let mut failure = None;
    for (address, answer) in all.ask_all(&info).await {
        match answer.map(|info| texts(&info).concat()) {
            // Its replica has just taken over.
            Ok(info) if info.contains("role:slave") => {}
            Ok(info) => infos.push((address, info)),
            Err(error) => failure = Some(error),
        }
    }
    if infos.is_empty() {
        return Err(failure.unwrap_or_else(|| all.silence()));
    }
    Ok(infos)
}

/// All strings in a value, at any depth.
#[expect(clippy::wildcard_enum_match_arm, reason = "whatever else there is holds no text")]
fn texts(value: &Value) -> Vec<String> {
    match value {
        Value::BulkString(bytes) => vec![String::from_utf8_lossy(bytes).into_owned()],
        Value::SimpleString(text) | Value::VerbatimString { text, .. } => vec![text.clone()],
        Value::Array(items) => items.iter().flat_map(texts).collect(),
        Value::Map(pairs) => pairs.iter().flat_map(|(_, value)| texts(value)).collect(),
        _ => Vec::new(),
    }
}

/// The weakest values of several servers.
fn weakest(servers: Vec<Server>) -> Server {
    let all = servers.into_iter().reduce(|a, b| Server {
        mode: None,
        memory: a
            .memory
            .into_iter()
            .chain(b.memory)
            .max_by_key(|(used, limit)| used.saturating_mul(1_000).div_ceil(*limit)),
        version: a.version.min(b.version),
        release: if b.version < a.version { b.release } else { a.release },
        rewrite: a.rewrite.max(b.rewrite),
        file: a.file,
        dsync_node: a.dsync_node.or(b.dsync_node),
        master: a.master && b.master,
        eviction: if a.eviction == "noeviction" { b.eviction } else { a.eviction },
        aof: a.aof && b.aof,
        flush: a.flush.min(b.flush),
        replicas: a.replicas.min(b.replicas),
        runs: a.runs.into_iter().chain(b.runs).collect(),
    });
    all.unwrap_or_default()
}

fn unknown_layout(address: &str, layout: &str) -> CannotConnect {
    let (kind, why) = match formats::format_of(layout).map(Format::check) {
        Some(Err(why)) => (KnownError::LaterFormat, format!("{REDIS_AT}{address}: {why}")),
        Some(Ok(_)) | None => (
            KnownError::Rejected,
            format!(
                "the data in {REDIS_AT}{address} has layout {layout:?}, but this version expects \
                 {:?}: it was not written by dsync",
                formats::layout(Format::LATEST)
            ),
        ),
    };
    refusal_error(kind.at(address), why)
}
