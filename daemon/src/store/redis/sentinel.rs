//! Talks to Sentinels: asks for the master, and subscribes to its failovers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use dsync_core::config::Redis;
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::errors::KnownError;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use redis::aio::MultiplexedConnection;
use redis::{ErrorKind, RedisError, RedisResult};

use super::connect;
use super::fault::error_message;
use crate::task::join_few;

/// Timeout of one Sentinel.
const SENTINEL_TIMEOUT: Duration = Duration::from_millis(500);

/// Ends the error of a Sentinel that answers, but refuses this node.
const SHUT: &str = "; a sentinel must have no password, or the same one as Redis \
    (REDIS_PASSWORD), and allow the commands listed under \"Failovers of Redis\" in \
    docs/operate/redis.md";

/// An error from querying a Sentinel.
#[derive(Debug, thiserror::Error)]
pub(super) enum SentinelError {
    /// The Sentinel is reachable, but denies this node access.
    #[error("{0}{SHUT}")]
    Refused(String),
    #[error("{0}")]
    Other(String),
}

/// What a Sentinel knows about the master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MasterInfo {
    pub(super) master: (String, u16),
    /// It is about to promote a replica, or may have done so.
    pub(super) promotes: bool,
    /// It refuses the command that would show whether it does.
    pub(super) is_mute: bool,
    /// It cannot reach this master, so it may have missed a failover.
    blind: bool,
    /// Number of the last failover that it knows of.
    pub(super) epoch: u64,
}

impl MasterInfo {
    /// Reads the answer to `SENTINEL master`, which is empty if this Sentinel does not permit it.
    fn read(master: (String, u16), fields: &BTreeMap<String, String>) -> Self {
        let get = |name: &str| fields.get(name).map(String::as_str).unwrap_or_default();
        let epoch = get("config-epoch").parse().unwrap_or(0);
        let has = |flag| get("flags").split(',').any(|one| one == flag);
        // One that waits for the votes of the others may never get them, and the later states have a result.
        let promotes = match get("failover-state") {
            "wait_start" => has("force_failover"),
            "select_slave" | "send_slaveof_noone" | "wait_promotion" => true,
            _ => false,
        };
        // It is also "disconnected" for a moment from a master that it has just switched to.
        let blind = has("s_down") || has("o_down");
        Self { master, promotes, is_mute: fields.is_empty(), blind, epoch }
    }
}

/// What a Sentinel announces about the master.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// It begins to replace this master.
    Begins((String, u16)),
    /// It names another master.
    Switched,
}

impl Event {
    const CHANNELS: [&str; 3] = ["+try-failover", "+elected-leader", "+switch-master"];

    /// `None`: it is about another master than that of this `name`.
    fn read(channel: &str, text: &str, name: &str) -> Option<Self> {
        match (channel, text.split(' ').collect::<Vec<_>>().as_slice()) {
            ("+switch-master", [of, ..]) => (*of == name).then_some(Self::Switched),
            (_, ["master", of, host, port, ..]) if *of == name => {
                Some(Self::Begins(((*host).to_owned(), port.parse().ok()?)))
            }
            _ => None,
        }
    }
}

/// Why the master at that address gets no writes.
pub(super) fn replacing(address: &str) -> CausedFault {
    CausedFault::outage(KnownError::Failover.at(address)).detail("writes wait for the new master")
}

/// The address of the master. One Sentinel is not enough: if it is cut off from the others, or has
/// the wrong password of the servers, it still names the master of before the last failover.
pub(super) async fn master(redis: &Redis) -> Result<(String, u16), CausedFault> {
    let answers = redis.sentinels.iter().map(|sentinel| async move {
        ask(sentinel, redis).await.map_err(|why| format!("{sentinel}: {why}"))
    });
    let (mut known, mut failures) = (Vec::new(), Vec::new());
    for answer in join_few(answers).await {
        match answer {
            Ok(one) => known.push(one),
            Err(why) => failures.push(why),
        }
    }
    if let Some(MasterInfo { master: (host, port), .. }) = known.iter().find(|one| one.promotes) {
        return Err(replacing(&format!("{host}:{port}")));
    }
    latest(known).ok_or_else(|| {
        CausedFault::outage(KnownError::NoMaster.at(&redis.sentinel_master))
            .detail(failures.join("; "))
    })
}

/// The address in the latest answer; of equal ones, the first. Those of blind Sentinels count only if
/// there are no others: then the master is down, or no Sentinel has the password of the servers.
fn latest(known: Vec<MasterInfo>) -> Option<(String, u16)> {
    let latest = known.into_iter().rev().max_by_key(|one| (!one.blind, one.epoch));
    latest.map(|one| one.master)
}

/// What the Sentinel at that address knows about the master.
pub(super) async fn ask(sentinel: &str, redis: &Redis) -> Result<MasterInfo, SentinelError> {
    let found = logged_in(sentinel, redis, ask_as).await?;
    found.ok_or_else(|| {
        SentinelError::Other("this Sentinel does not know a master of that name".to_owned())
    })
}

/// The addresses of the Sentinels that the configured ones know; `None`: none of them has answered.
pub(super) async fn others(redis: &Redis) -> Option<BTreeSet<String>> {
    let ask = async |place, redis: Redis| -> RedisResult<Vec<BTreeMap<String, String>>> {
        let mut question = redis::cmd("SENTINEL");
        question.arg("sentinels").arg(&redis.sentinel_master);
        question.query_async(&mut connection(place, &redis).await?).await
    };
    let answers = redis.sentinels.iter().map(|sentinel| logged_in(sentinel, redis, ask));
    let lists: Vec<_> = join_few(answers).await.into_iter().flatten().collect();
    let address = |one: &BTreeMap<_, _>| Some(format!("{}:{}", one.get("ip")?, one.get("port")?));
    (!lists.is_empty()).then(|| lists.iter().flatten().filter_map(address).collect())
}

/// What the Sentinel at that address announces from now on, until the connection ends.
pub(super) async fn events(
    sentinel: &str,
    redis: &Redis,
) -> Result<BoxStream<'static, Event>, SentinelError> {
    let subscribe = async |(host, port), redis: Redis| {
        let subscribed = async {
            let mut pubsub = connect::open(&redis, host, port)?.get_async_pubsub().await?;
            pubsub.subscribe(&Event::CHANNELS).await.map(|()| pubsub)
        };
        let subscribed = tokio::time::timeout(SENTINEL_TIMEOUT * 2, subscribed).await;
        subscribed.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
    };
    let messages = logged_in(sentinel, redis, subscribe).await?.into_on_message();
    let name = redis.sentinel_master.clone();
    let events = messages.filter_map(move |message| {
        let text: String = message.get_payload().unwrap_or_default();
        std::future::ready(Event::read(message.get_channel_name(), &text, &name))
    });
    Ok(events.boxed())
}

/// Tries without a password first, because most Sentinels need none; then with the user of the
/// servers, and then with only the password, because a Sentinel with `requirepass` has no other
/// users.
async fn logged_in<T, F: Future<Output = RedisResult<T>>>(
    sentinel: &str,
    redis: &Redis,
    attempt: impl Fn((String, u16), Redis) -> F,
) -> Result<T, SentinelError> {
    let place = split(sentinel)
        .ok_or_else(|| SentinelError::Other("the address is not HOST:PORT".to_owned()))?;
    // Sentinels have no databases.
    let of_servers = Redis { db: 0, ..redis.clone() };
    let by_password = Redis { username: None, ..of_servers.clone() };
    let nobody = Redis { password: None, ..by_password.clone() };
    let mut found = attempt(place.clone(), nobody).await;
    let known = [Some(of_servers), redis.username.as_ref().map(|_| by_password)];
    for caller in known.into_iter().flatten().filter(|caller| caller.password.is_some()) {
        if !found.as_ref().is_err_and(is_shut) {
            break;
        }
        found = attempt(place.clone(), caller).await;
    }
    found.map_err(|error| {
        let said = error_message(&error);
        if is_shut(&error) { SentinelError::Refused(said) } else { SentinelError::Other(said) }
    })
}

/// True if it requires a password, or a different one.
fn is_shut(error: &RedisError) -> bool {
    matches!(error.code(), Some("NOAUTH" | "WRONGPASS" | "NOPERM"))
        || error.kind() == ErrorKind::AuthenticationFailed
}

async fn connection(
    (host, port): (String, u16),
    redis: &Redis,
) -> RedisResult<MultiplexedConnection> {
    let config = connect::options(redis, SENTINEL_TIMEOUT, SENTINEL_TIMEOUT);
    connect::open(redis, host, port)?.get_multiplexed_async_connection_with_config(&config).await
}

async fn ask_as(place: (String, u16), redis: Redis) -> RedisResult<Option<MasterInfo>> {
    let mut connection = connection(place, &redis).await?;
    // Its fields have another address while a failover is in progress, so only the rest is used. They are
    // read first: if they say that a failover has its result, the address is the new one.
    let mut question = redis::cmd("SENTINEL");
    question.arg("master").arg(&redis.sentinel_master);
    let fields = match question.query_async(&mut connection).await {
        Err(error) if error.code().is_none() => return Err(error),
        fields => fields.unwrap_or_default(),
    };
    let mut question = redis::cmd("SENTINEL");
    question.arg("get-master-addr-by-name").arg(&redis.sentinel_master);
    let master = question.query_async::<Option<_>>(&mut connection).await?;
    Ok(master.map(|master| MasterInfo::read(master, &fields)))
}

/// Splits `host:port`, with IPv6 in brackets.
pub(super) fn split(address: &str) -> Option<(String, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    Some((host.to_owned(), port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_sentinel_that_sees_the_master_is_believed() {
        let says = |port: u16, flags: &str, epoch: &str| {
            let fields = [("flags", flags), ("config-epoch", epoch)];
            let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned()));
            MasterInfo::read(("r".to_owned(), port), &fields.into())
        };
        let port = |known: &[MasterInfo]| latest(known.to_vec()).map(|(_, port)| port);
        let blind = says(1, "s_down,master,disconnected", "0");
        let late = says(1, "master", "0");
        let new = says(2, "master", "1");
        assert_eq!(port(&[blind.clone(), new.clone()]), Some(2), "it has missed the failover");
        assert_eq!(port(&[late.clone(), new.clone()]), Some(2), "it has not heard of it yet");
        let switching = says(2, "master,disconnected", "1");
        assert_eq!(port(&[late.clone(), switching]), Some(2), "it has only just switched");
        let old = says(1, "s_down,master,disconnected", "7");
        assert_eq!(port(&[old, new]), Some(2), "it watches servers of an earlier time");
        assert_eq!(port(&[blind]), Some(1), "there is no better answer");
        let silent = MasterInfo::read(("r".to_owned(), 3), &BTreeMap::new());
        assert_eq!(port(&[silent, late]), Some(3), "the first of equal ones");
        assert_eq!(port(&[]), None);
    }

    #[test]
    fn a_failover_is_pending_from_its_election_to_its_promotion() {
        let promotes = |state: &str, flags: &str| {
            let fields = [("failover-state", state), ("flags", flags)];
            let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned()));
            MasterInfo::read(("r".to_owned(), 1), &fields.into()).promotes
        };
        assert!(promotes("wait_start", "master,failover_in_progress,force_failover"));
        assert!(!promotes("wait_start", "master,o_down,failover_in_progress"), "it may be cut off");
        assert!(promotes("wait_promotion", "master,failover_in_progress"));
        assert!(!promotes("reconf_slaves", "master,failover_in_progress"));
    }

    #[test]
    fn events_of_other_masters_are_ignored() {
        let read = |channel, text| Event::read(channel, text, "jobs");
        let begins = Event::Begins(("r".to_owned(), 1));
        assert_eq!(read("+try-failover", "master jobs r 1"), Some(begins));
        assert_eq!(read("+try-failover", "master other r 1"), None);
        assert_eq!(read("+switch-master", "jobs r 1 s 2"), Some(Event::Switched));
        assert_eq!(read("+switch-master", "master jobs 1 s 2"), None);
    }
}
