//! Connects to Redis and checks the server.

use std::fmt;
use std::time::Duration;

use dsync_core::compat::format::Format;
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
use super::fault::{authentication_fault, classify, error_message, unreachable_fault};
use super::history;
use super::inspect;
use super::losses;
use super::sentinel;
use super::server::Server;
use super::upgrade::{self, NotServed, Wait};

/// Timeout for connecting to a server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the reply to a command.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time without an acknowledgement after which the system closes a connection.
const USER_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why this node cannot connect to Redis, or refuses to use it.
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

/// A connection to a single server or to a Redis Cluster.
#[derive(Clone)]
pub(super) enum RedisConnection {
    One(MultiplexedConnection),
    Cluster(Cluster),
}

impl RedisConnection {
    /// Returns a connection that sends commands without a key to the server that owns `key`.
    pub(super) fn routed_to(&self, key: &[u8]) -> Self {
        match self {
            Self::One(_) => self.clone(),
            Self::Cluster(all) => Self::Cluster(all.routed_to(key)),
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

/// A connection to a server that has passed the safety checks.
#[derive(Clone)]
pub(super) struct CheckedConnection {
    pub(super) wire: RedisConnection,
    /// The server's address, or the cluster's seeds, for messages.
    pub(super) address: String,
    pub(super) server: Server,
    /// The id of the store.
    pub(super) store: u64,
    /// The run id of the server that holds the store id.
    pub(super) home: String,
    /// The replication id if the server was promoted. See [`history::promotion`].
    pub(super) promotion: String,
    /// The active format of the store.
    pub(super) format: Format,
}

/// The store as this node last knew it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LastKnownStore {
    pub(super) number: Option<u64>,
    pub(super) format: Option<Format>,
}

/// Returns the host and port of the master, asking the Sentinels if there are any.
pub(super) async fn find_master(redis: &Redis) -> Result<(String, u16), CannotConnect> {
    if redis.sentinels.is_empty() {
        return Ok((redis.host.clone(), redis.port));
    }
    sentinel::query_master_address(redis).await.map_err(CannotConnect::NotNow)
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

fn tcp_settings() -> TcpSettings {
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(Duration::from_secs(5))
        .with_interval(Duration::from_secs(2));
    let settings = TcpSettings::default().set_nodelay(true).set_keepalive(keepalive);
    crate::platform::with_user_timeout(settings, USER_TIMEOUT)
}

/// Returns a client for the current master, and that master's address.
pub(super) async fn client_for_master(redis: &Redis) -> Result<(Client, String), CannotConnect> {
    let (host, port) = find_master(redis).await?;
    let address = format!("{host}:{port}");
    let client = open(redis, host, port).map_err(|error| temporary_error(&address, &error))?;
    Ok((client, address))
}

/// Creates a client for the given server, without connecting yet.
pub(super) fn open(redis: &Redis, host: String, port: u16) -> RedisResult<Client> {
    let info = connection_address(redis, host, port).into_connection_info()?;
    let info = info.set_redis_settings(settings(redis)).set_tcp_settings(tcp_settings());
    if redis.tls { Client::build_with_tls(info, certificates(redis)?) } else { Client::open(info) }
}

fn connection_address(redis: &Redis, host: String, port: u16) -> ConnectionAddr {
    if redis.tls {
        return ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None };
    }
    ConnectionAddr::Tcp(host, port)
}

/// Returns the trusted CAs: those in `REDIS_TLS_CA` if it is set, otherwise those of the system.
fn certificates(redis: &Redis) -> RedisResult<TlsCertificates> {
    let root_cert = redis.tls_ca.as_deref().map(crate::security::read_pem).transpose()?;
    Ok(TlsCertificates { client_tls: None, root_cert })
}

/// Connects to the current master with the response timeout `answer`. Also returns its address.
pub(super) async fn connect_to_master(
    redis: &Redis,
    answer: Duration,
) -> Result<(MultiplexedConnection, String), CannotConnect> {
    let (client, address) = client_for_master(redis).await?;
    let config = connection_options(redis, CONNECT_TIMEOUT, answer);
    let connection = client.get_multiplexed_async_connection_with_config(&config).await;
    Ok((connection.map_err(|error| temporary_error(&address, &error))?, address))
}

/// Connects to the server at `address` (`host:port`), with the response timeout `answer`.
pub(super) async fn connect_to_address(
    redis: &Redis,
    address: &str,
    answer: Duration,
) -> RedisResult<MultiplexedConnection> {
    let (host, port) = sentinel::split_host_port(address).unwrap_or_default();
    let config = connection_options(redis, CONNECT_TIMEOUT, answer);
    open(redis, host, port)?.get_multiplexed_async_connection_with_config(&config).await
}

/// Returns the options for connecting to one server with the given timeouts.
pub(super) fn connection_options(
    redis: &Redis,
    connect: Duration,
    answer: Duration,
) -> AsyncConnectionConfig {
    AsyncConnectionConfig::new()
        .set_connection_timeout(Some(connect))
        .set_response_timeout(Some(answer))
        .set_dns_resolver(Names::new(redis))
}

/// Returns the error for a Redis address that leads to a dsync node. A node speaks the Redis
/// protocol, but cannot run our scripts.
pub(super) fn dsync_node_error(address: &str, said: &str) -> CannotConnect {
    let fix = "set REDIS_HOST and REDIS_PORT to those of a Redis server, or STORE=raft";
    let message = format!("{address} is the port of a dsync node ({said}): {fix}");
    refusal_error(KnownError::Foreign.at(address), message).with_fix(fix)
}

/// Converts an error that occurred before any request was sent, and therefore had no effect.
fn temporary_error(address: &str, error: &redis::RedisError) -> CannotConnect {
    if error.kind() == redis::ErrorKind::AuthenticationFailed {
        return CannotConnect::NotNow(authentication_fault(address, &error_message(error)));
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

/// Connects to Redis, and refuses an unsafe server. `seed` becomes the id of a new store. `learned`
/// lists the servers that a Redis Cluster had when it was last seen.
///
/// Also [raises](upgrade) an old format. While old nodes prevent that, this fails, and leaves in
/// `wait` what the next attempt needs.
pub(super) async fn connect(
    redis: &Redis,
    seed: u64,
    known: LastKnownStore,
    learned: &[String],
    wait: &mut Wait,
) -> Result<CheckedConnection, CannotConnect> {
    // Any other failure restarts the wait, because it may have kept old nodes from Redis too.
    let waited = std::mem::take(wait);
    if let Some(file) = &redis.tls_ca {
        crate::security::read_certificates("REDIS_TLS_CA", file).map_err(|why| {
            refusal_error(KnownError::Certificate.at(inspect::name(redis)), why)
                .with_fix("correct REDIS_TLS_CA")
        })?;
    }
    let (mut wire, address) = if redis.cluster.is_empty() {
        let (connection, address) = connect_to_master(redis, RESPONSE_TIMEOUT).await?;
        (RedisConnection::One(connection), address)
    } else {
        let address = format!("cluster {}", redis.cluster.join(","));
        let cluster = Cluster::open(redis, learned).await;
        (
            RedisConnection::Cluster(cluster.map_err(|error| temporary_error(&address, &error))?),
            address,
        )
    };
    let server =
        query_server(&mut wire).await.map_err(|error| temporary_error(&address, &error))?;
    if let Some(what) = server.describe_if_dsync_node() {
        return Err(dsync_node_error(&address, &what));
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
            format!("Redis at {address} may lose data: {found}; or set REDIS_ALLOW_UNSAFE=true");
        return Err(refusal_error(kind.at(address), text));
    }
    check_script_support(&mut wire, &address).await?;
    let identify = async {
        let store = losses::get_or_create_store_id(&mut wire, known.number, seed | 1).await?;
        RedisResult::Ok((
            store,
            losses::store_run_id(&wire).await?,
            history::query_promotion_id(&mut wire).await?,
        ))
    };
    let (store, home, promotion) =
        identify.await.map_err(|error| temporary_error(&address, &error))?;
    let store = store.parse().map_err(|_| {
        let text =
            format!("dsync:store in Redis at {address} is {store:?}: it was not written by dsync");
        refusal_error(KnownError::Rejected.at(&address), text)
    })?;
    // The remembered state applies only if this is still the same store.
    let before = known.format.filter(|_| known.number == Some(store));
    let run = format!("{home}{promotion}");
    match upgrade::ensure_served_format(&mut wire, (&address, &run), before, waited).await {
        Ok(format) => {
            Ok(CheckedConnection { wire, address, server, store, home, promotion, format })
        }
        Err(NotServed::Waiting(fault, waited)) => {
            *wait = *waited;
            Err(CannotConnect::NotNow(fault))
        }
        Err(NotServed::Layout(layout)) => Err(unknown_layout_error(&address, &layout)),
        Err(NotServed::Redis(error)) => Err(temporary_error(&address, &error)),
    }
}

/// Fails if the server does not support `EVALSHA`. A real script call cannot detect this, because
/// Redis quotes the binary arguments in its error, which the client library then fails to parse.
async fn check_script_support(
    wire: &mut RedisConnection,
    address: &str,
) -> Result<(), CannotConnect> {
    let Err(error) = redis::cmd("EVALSHA").exec_async(wire).await else { return Ok(()) };
    let kind = classify(address, &error).fault.redis().map(|failure| failure.kind);
    if kind == Some(KnownError::MissingCommand) {
        Err(temporary_error(address, &error))
    } else {
        Ok(())
    }
}

/// Queries the settings and state of the server. For a Redis Cluster, returns the least safe values
/// of all masters.
pub(super) async fn query_server(wire: &mut RedisConnection) -> RedisResult<Server> {
    query_each_server(wire).await.map(merge_least_safe_settings)
}

/// Queries the settings and state of the single server, or of each master of a Redis Cluster.
async fn query_each_server(wire: &mut RedisConnection) -> RedisResult<Vec<Server>> {
    let mut fsync = redis::cmd("CONFIG");
    // One pattern for both settings, because versions before 7 accept only one.
    fsync.arg("GET").arg("*appendfsync*");
    match wire {
        RedisConnection::One(one) => {
            let info: String = redis::cmd("INFO").query_async(one).await?;
            // Hosted Redis servers may forbid `CONFIG GET`, in which case the fsync policy is
            // unknown.
            let pairs: Vec<String> = fsync.query_async(one).await.unwrap_or_default();
            Ok(vec![Server::parse(&info, &pairs)])
        }
        RedisConnection::Cluster(all) => {
            let infos = query_master_infos(all).await?;
            let policies = all.query_all_masters(&fsync).await;
            let policies = policies.iter().filter_map(|(_, policy)| policy.as_ref().ok());
            let texts_of_all: Vec<String> = policies.flat_map(collect_strings).collect();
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
            let read =
                |(address, info): &(String, String)| Server::parse(info, &config).at(address);
            Ok(infos.iter().map(read).collect())
        }
    }
}

/// Returns the address and the `INFO` output of each master of a Redis Cluster that answers. Fails
/// if none does.
pub(super) async fn query_master_infos(all: &mut Cluster) -> RedisResult<Vec<(String, String)>> {
    let mut info = redis::cmd("INFO");
    info.arg("everything");
    let mut infos = Vec::new();
    let mut failure = None;
    for (address, answer) in all.query_all_masters(&info).await {
        match answer.map(|info| collect_strings(&info).concat()) {
            // Skip a former master whose replica has just taken over.
            Ok(info) if info.contains("role:slave") => {}
            Ok(info) => infos.push((address, info)),
            Err(error) => failure = Some(error),
        }
    }
    if infos.is_empty() {
        return Err(failure.unwrap_or_else(|| all.outage_error()));
    }
    Ok(infos)
}

/// Returns the strings in a reply, at any depth.
#[expect(clippy::wildcard_enum_match_arm, reason = "whatever else there is holds no text")]
fn collect_strings(value: &Value) -> Vec<String> {
    match value {
        Value::BulkString(bytes) => vec![String::from_utf8_lossy(bytes).into_owned()],
        Value::SimpleString(text) | Value::VerbatimString { text, .. } => vec![text.clone()],
        Value::Array(items) => items.iter().flat_map(collect_strings).collect(),
        Value::Map(pairs) => pairs.iter().flat_map(|(_, value)| collect_strings(value)).collect(),
        _ => Vec::new(),
    }
}

/// Combines several servers into one description with the least safe value of each property.
fn merge_least_safe_settings(servers: Vec<Server>) -> Server {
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

fn unknown_layout_error(address: &str, layout: &str) -> CannotConnect {
    let (kind, why) = match formats::parse_layout_format(layout).map(Format::check) {
        Some(Err(why)) => (KnownError::LaterFormat, format!("Redis at {address}: {why}")),
        Some(Ok(_)) | None => (
            KnownError::Rejected,
            format!(
                "the data in Redis at {address} has layout {layout:?}, but this version expects \
                 {:?}: it was not written by dsync",
                formats::layout(Format::LATEST)
            ),
        ),
    };
    refusal_error(kind.at(address), why)
}
