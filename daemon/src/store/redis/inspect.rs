//! Examines Redis with a separate connection, and reports the result.

use std::io::ErrorKind;
use std::time::Duration;

use dsync_core::cache::statistics::common_prefixes;
use dsync_core::collections::vec_map::VecMap;
use dsync_core::config::Redis;
use dsync_core::problem::{RedisClass, RedisObservation};
use dsync_core::redis::errors::is_error_from_dsync_node;
use futures::future::select_ok;
use redis::RedisError;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::cluster::Cluster;
use super::connect::{
    CannotConnect, client_for_master, connection_options, find_master, query_master_infos,
};
use super::dns::Names;
use super::fault::{error_message, wrapped_failure_kind};
use super::losses::read_store_id;
use super::sentinel::split_host_port;
use super::server::{Flush, Server, parse_version};
use crate::telemetry::wall_ms;

/// A key that is written to test whether Redis accepts writes. It expires after a second.
const SCRATCH: &str = "dsync:doctor";

/// The hash in which `reserve.lua` keeps the reservations of the queues. Its empty field has their
/// sum. A Redis Cluster has no such sum.
const RESERVED: &str = "dsync:reserved";

/// The number of random keys that show who else uses a Redis.
const SAMPLED_KEYS: usize = 100;

/// Fields of `INFO` about the last writes to the disk.
const DISK: [&str; 3] =
    ["aof_last_write_status", "aof_last_bgrewrite_status", "rdb_last_bgsave_status"];

/// Examines Redis within `limit`. If `writes` is set, also tests a write. `servers` are the known
/// servers of a Redis Cluster besides its seeds.
///
/// # Cancel safety
/// Cancel safe.
pub async fn inspect(
    redis: &Redis,
    servers: &[String],
    writes: bool,
    limit: Duration,
) -> RedisObservation {
    let named = name(redis);
    match timeout(limit, observe(redis, servers, writes, limit)).await {
        Ok(look) => look,
        Err(_) => RedisObservation {
            address: named,
            class: RedisClass::Timeout,
            detail: format!("no answer within {} ms", limit.as_millis()),
            ..RedisObservation::default()
        },
    }
}

pub(super) fn name(redis: &Redis) -> String {
    if !redis.cluster.is_empty() {
        // Nodes may list the servers of one cluster in any order.
        let mut servers = redis.cluster.clone();
        servers.sort_unstable();
        return servers.join(",");
    }
    if !redis.sentinels.is_empty() {
        return format!("the master reported by the Sentinels {}", redis.sentinels.join(","));
    }
    format!("{}:{}", redis.host, redis.port)
}

async fn observe(
    redis: &Redis,
    servers: &[String],
    writes: bool,
    limit: Duration,
) -> RedisObservation {
    let mut observed = RedisObservation { address: name(redis), ..RedisObservation::default() };
    let is_cluster = !redis.cluster.is_empty();
    let found = if is_cluster {
        locate_cluster_server(redis, servers).await
    } else {
        match find_master(redis).await {
            Ok(master) => check_server(redis, master).await,
            Err(why) => return failed_to_connect(observed, &why),
        }
    };
    let one = match found {
        Ok(one) => one,
        Err((class, detail)) => return RedisObservation { class, detail, ..observed },
    };
    if !is_cluster {
        observed.address = format!("{}:{}", one.host, one.port);
    }
    let (client, _) = match client_for_master(&one).await {
        Ok(client) => client,
        Err(why) => return failed_to_connect(observed, &why),
    };
    let config = connection_options(redis, limit, limit);
    let asked = async {
        let mut to = client.get_multiplexed_async_connection_with_config(&config).await?;
        inspect_server(&mut to, &mut observed).await?;
        if observed.class == RedisClass::Foreign {
            return Ok(());
        }
        if is_cluster {
            let mut all = Cluster::open(redis, servers).await?;
            inspect_cluster(&mut all, &mut observed).await?;
            return if writes { test_write(&mut all, &mut observed).await } else { Ok(()) };
        }
        add_reserved_memory(&mut to, &mut observed).await;
        sample_foreign_keys(&mut to, &mut observed).await;
        if writes { test_write(&mut to, &mut observed).await } else { Ok(()) }
    };
    if let Err(error) = asked.await {
        let (class, detail) = classify(&error);
        observed.class = class;
        observed.detail = detail;
        observed.error = wrapped_failure_kind(&error);
    }
    observed
}

/// Why Redis cannot be examined.
type InspectError = (RedisClass, String);

fn failed_to_connect(observed: RedisObservation, why: &CannotConnect) -> RedisObservation {
    let (CannotConnect::NotNow(fault) | CannotConnect::Refused(fault)) = why;
    let error = fault.redis().map(|failure| failure.kind);
    RedisObservation { class: RedisClass::Other, detail: fault.to_string(), error, ..observed }
}

/// Checks that a server answers at this address. Returns the settings with that address.
async fn check_server(redis: &Redis, (host, port): (String, u16)) -> Result<Redis, InspectError> {
    let stream = connect(redis, &host, port).await?;
    // Skip the plaintext PING with TLS, where the server identifies itself with a certificate.
    if !redis.tls {
        check_ping_reply(stream).await?;
    }
    Ok(Redis { host, port, sentinels: Vec::new(), cluster: Vec::new(), ..redis.clone() })
}

/// Returns the settings for the first server of a Redis Cluster that answers. The others may be
/// down.
async fn locate_cluster_server(redis: &Redis, learned: &[String]) -> Result<Redis, InspectError> {
    let servers = redis.cluster.iter().chain(learned).filter_map(|server| split_host_port(server));
    let servers: Vec<_> = servers.collect();
    if servers.is_empty() {
        return Err((RedisClass::Dns, "REDIS_CLUSTER has no address".to_owned()));
    }
    let greeted = select_ok(servers.into_iter().map(|one| Box::pin(check_server(redis, one))));
    Ok(greeted.await?.0)
}

async fn connect(redis: &Redis, host: &str, port: u16) -> Result<TcpStream, InspectError> {
    let found = Names::new(redis).find(host, port).await;
    let found = found.map_err(|error| (RedisClass::Dns, error.to_string()))?;
    TcpStream::connect(found.as_slice()).await.map_err(|error| {
        if error.kind() == ErrorKind::ConnectionRefused {
            (RedisClass::Refused, "connection refused".to_owned())
        } else {
            (RedisClass::Other, error.to_string())
        }
    })
}

/// Checks whether the Redis address leads to a dsync node, and returns the address and the node's
/// message.
///
/// This uses a raw socket, because the client library drops the error with which such a node closes
/// the connection, or mistakes it for a wrong password.
pub(super) async fn detect_dsync_node(redis: &Redis) -> Option<(String, String)> {
    let asking = async {
        let first = redis.cluster.first().or(redis.sentinels.first());
        let (host, port) = first
            .map_or_else(|| Some((redis.host.clone(), redis.port)), |it| split_host_port(it))?;
        let said = send_raw_command(connect(redis, &host, port).await.ok()?, b"INFO server\r\n")
            .await
            .ok()?;
        let refusal = is_error_from_dsync_node(&said);
        let refusal =
            said.split_once(' ').filter(|_| refusal).map(|(_, why)| why.trim().to_owned());
        Some((
            format!("{host}:{port}"),
            refusal.or_else(|| Server::parse(&said, &[]).describe_if_dsync_node())?,
        ))
    };
    timeout(Duration::from_millis(500), asking).await.ok()?
}

/// Sends a raw command, and returns the first bytes of the reply.
async fn send_raw_command(mut to: TcpStream, command: &[u8]) -> std::io::Result<String> {
    to.write_all(command).await?;
    let mut answer = vec![0; 512];
    let read = to.read(&mut answer).await?;
    answer.truncate(read);
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

/// Sends PING, and checks from the first line of the reply that the server is an accessible Redis.
/// The client library would assume that any reply comes from Redis.
async fn check_ping_reply(to: TcpStream) -> Result<(), InspectError> {
    let answer = send_raw_command(to, b"*1\r\n$4\r\nPING\r\n").await;
    let answer = answer.map_err(|error| (RedisClass::Other, error.to_string()))?;
    let first = answer.lines().next().unwrap_or_default().to_owned();
    match first.split(' ').next().unwrap_or_default() {
        // The rest of this long message is advice, which the doctor replaces.
        "-DENIED" => {
            let what = first.split(". ").next().unwrap_or_default();
            Err((RedisClass::Protected, what.to_owned()))
        }
        "-LOADING" => Err((RedisClass::Loading, first)),
        // Later steps check the password and whether Redis accepts writes. A server that refuses
        // writes also answers PING with `MISCONF`.
        "+PONG" | "-NOAUTH" | "-NOPERM" | "-MISCONF" => Ok(()),
        "" => Err((
            RedisClass::Foreign,
            "the server closed the connection without an answer".to_owned(),
        )),
        _ if is_error_from_dsync_node(&first) => Err((RedisClass::Foreign, first)),
        _ if first.starts_with(['-', '+']) => Err((RedisClass::Other, first)),
        _ => Err((RedisClass::Foreign, format!("the server replied {first:?}"))),
    }
}

async fn inspect_server(
    to: &mut MultiplexedConnection,
    observed: &mut RedisObservation,
) -> Result<(), RedisError> {
    let begun = Instant::now();
    let pong: Result<String, RedisError> = redis::cmd("PING").query_async(to).await;
    observed.ping_us = u64::try_from(begun.elapsed().as_micros()).ok();
    let pong = match pong {
        Err(error) if error.code() == Some("MISCONF") => {
            observed.refuses_writes = Some(error_message(&error));
            "MISCONF".to_owned()
        }
        other => other?,
    };
    let info: String = redis::cmd("INFO").query_async(to).await?;
    let server = Server::parse(&info, &[]);
    if let Some(said) = server.describe_if_sentinel() {
        (observed.class, observed.detail) = (RedisClass::Other, said);
        return Ok(());
    }
    if let Some(what) = server.describe_if_dsync_node() {
        (observed.class, observed.detail) = (RedisClass::Foreign, what);
        return Ok(());
    }
    parse_info(&info, observed);
    observed.class = RedisClass::Ok;
    observed.detail = pong;
    let mut config = redis::cmd("CONFIG");
    // Ignore errors, because hosted Redis servers may forbid `CONFIG GET`.
    let pairs: Vec<String> =
        config.arg("GET").arg("*appendfsync*").query_async(to).await.unwrap_or_default();
    observed.never_syncs = Server::parse(&info, &pairs).flush == Flush::Never;
    if info.contains("\nloading:1") {
        observed.class = RedisClass::Loading;
        "the server is loading its data from disk".clone_into(&mut observed.detail);
    }
    let time: Result<(i64, i64), RedisError> = redis::cmd("TIME").query_async(to).await;
    if let Ok((seconds, micros)) = time {
        let mine = i64::try_from(wall_ms()).unwrap_or(i64::MAX);
        let theirs = seconds.saturating_mul(1_000).saturating_add(micros / 1_000);
        observed.clock_ahead_ms = Some(theirs.saturating_sub(mine));
    }
    Ok(())
}

/// Counts the memory that waiting jobs have reserved as used, as a push does.
async fn add_reserved_memory(to: &mut MultiplexedConnection, observed: &mut RedisObservation) {
    if observed.class != RedisClass::Ok || observed.limit.is_none_or(|limit| limit == 0) {
        return;
    }
    // Ignore errors, because the other steps report a server that refuses commands.
    let reserved: Option<u64> =
        redis::cmd("HGET").arg(RESERVED).arg("").query_async(to).await.unwrap_or_default();
    observed.used = observed.used.map(|used| used.saturating_add(reserved.unwrap_or(0)));
}

/// Finds out whose keys fill a Redis that is nearly full.
async fn sample_foreign_keys(to: &mut MultiplexedConnection, observed: &mut RedisObservation) {
    let limit = observed.limit.filter(|limit| *limit > 0);
    if observed.used.zip(limit).is_none_or(|(used, limit)| used < limit / 5 * 4) {
        return;
    }
    let mut sample = redis::pipe();
    for _ in 0..SAMPLED_KEYS {
        sample.cmd("RANDOMKEY");
    }
    // Ignore errors, because the node's user may lack the right.
    let keys: Vec<Option<Vec<u8>>> = sample.query_async(to).await.unwrap_or_default();
    let keys = keys.iter().flatten().filter_map(|key| str::from_utf8(key).ok());
    let mut keys: Vec<&str> = keys.filter(|key| !key.starts_with("dsync:")).collect();
    keys.sort_unstable();
    keys.dedup();
    observed.foreign_prefixes = common_prefixes(&keys).into_iter().map(|it| it.prefix).collect();
}

/// Examines all masters of a Redis Cluster. Reports the least safe values, because each master
/// holds some of the keys.
async fn inspect_cluster(
    all: &mut Cluster,
    observed: &mut RedisObservation,
) -> Result<(), RedisError> {
    if !all.outages().is_empty() {
        return Err(all.outage_error());
    }
    let servers = query_master_infos(all).await?;
    let servers = servers.iter().map(|(_, info)| {
        let mut one = RedisObservation::default();
        parse_info(info, &mut one);
        one
    });
    if let Some(weakest) = servers.reduce(|a, b| merge_least_safe_values(&a, &b)) {
        let RedisObservation {
            address, class, detail, never_syncs, clock_ahead_ms, ping_us, ..
        } = observed.clone();
        *observed = RedisObservation {
            address,
            class,
            detail,
            never_syncs,
            clock_ahead_ms,
            ping_us,
            ..weakest
        };
    }
    // Each server has its own run id, but all of them have the same store.
    observed.run_id = read_store_id(all).await?;
    observed.refuses_writes = describe_migrating_slot(all).await;
    Ok(())
}

/// Describes a slot that is being moved to another master. Only its current master lists it.
async fn describe_migrating_slot(all: &Cluster) -> Option<String> {
    let answers = all.query_all_masters(redis::cmd("CLUSTER").arg("NODES")).await;
    answers.into_iter().find_map(|(address, answer)| {
        // Hosted servers may forbid this command.
        let nodes: String = redis::from_redis_value(answer.ok()?).ok()?;
        let (_, slot) = nodes.split_once("->-")?.0.rsplit_once('[')?;
        Some(format!("TRYAGAIN slot {slot} is being moved away from {address}"))
    })
}

/// Combines two observations, keeping the less safe value of each property.
fn merge_least_safe_values(a: &RedisObservation, b: &RedisObservation) -> RedisObservation {
    let evicts =
        |one: &RedisObservation| one.eviction.as_deref().is_some_and(|how| how != "noeviction");
    let usage = |one: &RedisObservation| match (one.used, one.limit) {
        (Some(used), Some(limit)) if limit > 0 => u128::from(used) * 1_000 / u128::from(limit),
        _ => 0,
    };
    let number = |one: &RedisObservation| {
        parse_version(one.valkey_version.as_deref().or(one.version.as_deref()).unwrap_or_default())
    };
    let older = if number(b) < number(a) { b } else { a };
    let fuller = if usage(b) > usage(a) { b } else { a };
    let evicting = if evicts(b) { b } else { a };
    RedisObservation {
        version: older.version.clone(),
        valkey_version: older.valkey_version.clone(),
        replica: a.replica.max(b.replica),
        aof: a.aof.min(b.aof),
        disk_fault: a.disk_fault.clone().or_else(|| b.disk_fault.clone()),
        eviction: evicting.eviction.clone(),
        used: fuller.used,
        limit: fuller.limit,
        ..RedisObservation::default()
    }
}

/// Tests whether Redis accepts a write.
async fn test_write(
    to: &mut impl ConnectionLike,
    observed: &mut RedisObservation,
) -> Result<(), RedisError> {
    let mut set = redis::cmd("SET");
    set.arg(SCRATCH).arg("x").arg("PX").arg(1_000);
    if let Err(error) = set.exec_async(to).await {
        match error.code() {
            Some("NOPERM") => return Err(error),
            _ => observed.refuses_writes = Some(error_message(&error)),
        }
    }
    Ok(())
}

/// Copies the fields of `INFO` into `observed`.
fn parse_info(info: &str, observed: &mut RedisObservation) {
    let fields: VecMap<&str, &str> =
        info.lines().filter_map(|line| line.trim_end().split_once(':')).collect();
    let get = |name: &str| fields.get(name).map(|value| (*value).to_owned());
    let number = |name: &str| fields.get(name).and_then(|value| value.parse().ok());
    observed.run_id = get("run_id");
    observed.version = get("redis_version");
    observed.valkey_version = get("valkey_version");
    observed.replica = get("role").map(|role| role == "slave");
    let port = fields.get("master_port").and_then(|port| port.parse().ok());
    observed.master =
        get("master_host").zip(port).filter(|_| fields.get("master_link_status") == Some(&"up"));
    observed.aof = get("aof_enabled").map(|on| on == "1");
    observed.eviction = get("maxmemory_policy");
    observed.used = number("used_memory");
    observed.limit = number("maxmemory");
    let database = |(name, counts): (&&str, &&str)| {
        let keys = counts.strip_prefix("keys=")?.split(',').next()?;
        Some((name.strip_prefix("db")?.parse().ok()?, keys.parse().ok()?))
    };
    observed.databases = fields.iter().filter_map(database).collect();
    let failed = DISK.iter().find(|name| fields.get(*name).is_some_and(|status| *status == "err"));
    observed.disk_fault = failed.map(|name| format!("{name}:err"));
}

/// Classifies an error.
fn classify(error: &RedisError) -> (RedisClass, String) {
    let words = error_message(error);
    let class = match error.code() {
        Some("NOAUTH" | "WRONGPASS") => RedisClass::Auth,
        Some("NOPERM") => RedisClass::Denied,
        Some("DENIED") => RedisClass::Protected,
        Some("LOADING") => RedisClass::Loading,
        _ if error.kind() == redis::ErrorKind::AuthenticationFailed => RedisClass::Auth,
        _ if error.is_connection_refusal() => RedisClass::Refused,
        _ if error.is_timeout() => RedisClass::Timeout,
        _ => RedisClass::Other,
    };
    (class, words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_fields_are_parsed_and_missing_ones_stay_unknown() {
        let mut observed = RedisObservation::default();
        let info = "redis_version:7.0.15\r\nrun_id:0f\r\nrole:slave\r\naof_enabled:0\r\nused_memory:10\r\n\
                    maxmemory:20\r\nmaxmemory_policy:noeviction\r\naof_last_write_status:err\r\n";
        parse_info(info, &mut observed);
        assert_eq!((observed.replica, observed.aof), (Some(true), Some(false)));
        assert_eq!((observed.used, observed.limit), (Some(10), Some(20)));
        assert_eq!(observed.disk_fault.as_deref(), Some("aof_last_write_status:err"));
        let mut silent = RedisObservation::default();
        parse_info("", &mut silent);
        assert_eq!(silent, RedisObservation::default(), "what is not told is not known");
    }

    /// A single misconfigured server of a Redis Cluster is enough to lose data.
    #[test]
    fn cluster_observation_keeps_the_least_safe_values() {
        let server = |info: &str| {
            let mut observed = RedisObservation::default();
            parse_info(info, &mut observed);
            observed
        };
        let good = server(
            "redis_version:7.0.15\nrole:master\naof_enabled:1\nused_memory:10\nmaxmemory:100\n\
             maxmemory_policy:noeviction\n",
        );
        let bad = server(
            "redis_version:6.0.9\nrole:master\naof_enabled:0\nused_memory:95\nmaxmemory:100\n\
             maxmemory_policy:allkeys-lru\naof_last_write_status:err\n",
        );
        assert_eq!(
            [merge_least_safe_values(&good, &bad), merge_least_safe_values(&bad, &good)],
            [bad.clone(), bad]
        );
        assert_eq!(merge_least_safe_values(&good, &good), good);
    }
}
