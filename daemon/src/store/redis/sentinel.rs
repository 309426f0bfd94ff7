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

/// Timeout for connecting to one Sentinel, and for its reply.
const SENTINEL_TIMEOUT: Duration = Duration::from_millis(500);

/// Advice that is appended to the error of a Sentinel that denies this node access.
const ACCESS_ADVICE: &str = "; a sentinel must have no password, or the same one as Redis \
    (REDIS_PASSWORD), and allow the commands listed under \"Failovers of Redis\" in \
    docs/operate/redis.md";

/// An error from querying a Sentinel.
#[derive(Debug, thiserror::Error)]
pub(super) enum SentinelError {
    /// The Sentinel is reachable, but denies this node access.
    #[error("{0}{ACCESS_ADVICE}")]
    Refused(String),
    #[error("{0}")]
    Other(String),
}

/// What a Sentinel knows about the master.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MasterInfo {
    pub(super) master: (String, u16),
    /// Whether the Sentinel is about to promote a replica, or may have done so.
    pub(super) promotes: bool,
    /// Whether the Sentinel refuses `SENTINEL master`, so that the progress of a failover is
    /// unknown.
    pub(super) hides_progress: bool,
    /// Whether the Sentinel cannot reach this master, and so may have missed a failover.
    blind: bool,
    /// The configuration epoch of the last failover that the Sentinel knows of.
    pub(super) epoch: u64,
}

impl MasterInfo {
    /// Reads the answer to `SENTINEL master`, which is empty if this Sentinel does not permit it.
    fn parse(master: (String, u16), fields: &BTreeMap<String, String>) -> Self {
        let get = |name: &str| fields.get(name).map_or_default(String::as_str);
        let epoch = get("config-epoch").parse().unwrap_or(0);
        let has = |flag| get("flags").split(',').any(|one| one == flag);
        // A Sentinel in `wait_start` may never get the votes of the others, unless the failover is
        // forced. In the states after `wait_promotion`, the new master is known.
        let promotes = match get("failover-state") {
            "wait_start" => has("force_failover"),
            "select_slave" | "send_slaveof_noone" | "wait_promotion" => true,
            _ => false,
        };
        // Ignore the "disconnected" flag, which is also set briefly after a switch to a new master.
        let blind = has("s_down") || has("o_down");
        Self { master, promotes, hides_progress: fields.is_empty(), blind, epoch }
    }
}

/// What a Sentinel announces about the master.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// The Sentinel has begun to replace the master at this address.
    Begins((String, u16)),
    /// The Sentinel has switched to a new master.
    Switched,
}

impl Event {
    const CHANNELS: [&str; 3] = ["+try-failover", "+elected-leader", "+switch-master"];

    /// Parses a Sentinel message. Returns `None` unless it is about the master called `name`.
    fn parse(channel: &str, text: &str, name: &str) -> Option<Self> {
        match (channel, text.split(' ').collect::<Vec<_>>().as_slice()) {
            ("+switch-master", [of, ..]) => (*of == name).then_some(Self::Switched),
            (_, ["master", of, host, port, ..]) if *of == name => {
                Some(Self::Begins(((*host).to_owned(), port.parse().ok()?)))
            }
            _ => None,
        }
    }
}

/// Returns the error for a write to the master at `address` while a failover is replacing it.
pub(super) fn failover_fault(address: &str) -> CausedFault {
    CausedFault::outage(KnownError::Failover.at(address)).detail("writes wait for the new master")
}

/// Asks all configured Sentinels for the address of the master.
///
/// One Sentinel is not enough. If it is cut off from the others, or has the wrong password for the
/// servers, it still reports the master from before the last failover.
pub(super) async fn query_master_address(redis: &Redis) -> Result<(String, u16), CausedFault> {
    let answers = redis.sentinels.iter().map(|sentinel| async move {
        query_sentinel(sentinel, redis).await.map_err(|why| format!("{sentinel}: {why}"))
    });
    let (mut known, mut failures) = (Vec::new(), Vec::new());
    for answer in join_few(answers).await {
        match answer {
            Ok(one) => known.push(one),
            Err(why) => failures.push(why),
        }
    }
    if let Some(MasterInfo { master: (host, port), .. }) = known.iter().find(|one| one.promotes) {
        return Err(failover_fault(&format!("{host}:{port}")));
    }
    choose_master(known).ok_or_else(|| {
        CausedFault::outage(KnownError::NoMaster.at(&redis.sentinel_master))
            .detail(failures.join("; "))
    })
}

/// Returns the address from the first answer with the highest epoch.
///
/// Sentinels that cannot reach their master count only if there are no others. In that case the
/// master is down, or no Sentinel has the password for the servers.
fn choose_master(known: Vec<MasterInfo>) -> Option<(String, u16)> {
    let latest = known.into_iter().rev().max_by_key(|one| (!one.blind, one.epoch));
    latest.map(|one| one.master)
}

/// Asks the Sentinel at the given address what it knows about the master.
pub(super) async fn query_sentinel(
    sentinel: &str,
    redis: &Redis,
) -> Result<MasterInfo, SentinelError> {
    let found = try_credentials(sentinel, redis, query_master_info).await?;
    found.ok_or_else(|| {
        SentinelError::Other("this Sentinel does not know a master of that name".to_owned())
    })
}

/// Returns the addresses of the Sentinels that the configured ones know, or `None` if none of them
/// answers.
pub(super) async fn discover_sentinels(redis: &Redis) -> Option<BTreeSet<String>> {
    let ask = async |place, redis: Redis| -> RedisResult<Vec<BTreeMap<String, String>>> {
        let mut question = redis::cmd("SENTINEL");
        question.arg("sentinels").arg(&redis.sentinel_master);
        question.query_async(&mut connect_to_sentinel(place, &redis).await?).await
    };
    let answers = redis.sentinels.iter().map(|sentinel| try_credentials(sentinel, redis, ask));
    let lists: Vec<_> = join_few(answers).await.into_iter().flatten().collect();
    let address = |one: &BTreeMap<_, _>| Some(format!("{}:{}", one.get("ip")?, one.get("port")?));
    (!lists.is_empty()).then(|| lists.iter().flatten().filter_map(address).collect())
}

/// Subscribes to the failover events of a Sentinel. The stream ends when the connection closes.
pub(super) async fn subscribe_to_failover_events(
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
    let messages = try_credentials(sentinel, redis, subscribe).await?.into_on_message();
    let name = redis.sentinel_master.clone();
    let events = messages.filter_map(move |message| {
        let text: String = message.get_payload().unwrap_or_default();
        std::future::ready(Event::parse(message.get_channel_name(), &text, &name))
    });
    Ok(events.boxed())
}

/// Runs `attempt` with each set of credentials until the Sentinel accepts one.
///
/// It tries no password first, because most Sentinels need none. Then it tries the user of the
/// servers, and then only the password, because a Sentinel with `requirepass` has no other users.
async fn try_credentials<T, F: Future<Output = RedisResult<T>>>(
    sentinel: &str,
    redis: &Redis,
    attempt: impl Fn((String, u16), Redis) -> F,
) -> Result<T, SentinelError> {
    let place = split_host_port(sentinel)
        .ok_or_else(|| SentinelError::Other("the address is not HOST:PORT".to_owned()))?;
    // Sentinels have no databases.
    let of_servers = Redis { db: 0, ..redis.clone() };
    let by_password = Redis { username: None, ..of_servers.clone() };
    let nobody = Redis { password: None, ..by_password.clone() };
    let mut found = attempt(place.clone(), nobody).await;
    let known = [Some(of_servers), redis.username.as_ref().map(|_| by_password)];
    for caller in known.into_iter().flatten().filter(|caller| caller.password.is_some()) {
        if !found.as_ref().is_err_and(is_access_denied) {
            break;
        }
        found = attempt(place.clone(), caller).await;
    }
    found.map_err(|error| {
        let said = error_message(&error);
        if is_access_denied(&error) {
            SentinelError::Refused(said)
        } else {
            SentinelError::Other(said)
        }
    })
}

/// Returns whether the Sentinel has denied access, because of the credentials or their permissions.
fn is_access_denied(error: &RedisError) -> bool {
    matches!(error.code(), Some("NOAUTH" | "WRONGPASS" | "NOPERM"))
        || error.kind() == ErrorKind::AuthenticationFailed
}

async fn connect_to_sentinel(
    (host, port): (String, u16),
    redis: &Redis,
) -> RedisResult<MultiplexedConnection> {
    let config = connect::connection_options(redis, SENTINEL_TIMEOUT, SENTINEL_TIMEOUT);
    connect::open(redis, host, port)?.get_multiplexed_async_connection_with_config(&config).await
}

async fn query_master_info(place: (String, u16), redis: Redis) -> RedisResult<Option<MasterInfo>> {
    let mut connection = connect_to_sentinel(place, &redis).await?;
    // During a failover, `SENTINEL master` reports a different address, so only its other fields
    // are used. They are read before the address, so that the address is the new one if they show a
    // finished failover.
    let mut question = redis::cmd("SENTINEL");
    question.arg("master").arg(&redis.sentinel_master);
    let fields = match question.query_async(&mut connection).await {
        Err(error) if error.code().is_none() => return Err(error),
        fields => fields.unwrap_or_default(),
    };
    let mut question = redis::cmd("SENTINEL");
    question.arg("get-master-addr-by-name").arg(&redis.sentinel_master);
    let master = question.query_async::<Option<_>>(&mut connection).await?;
    Ok(master.map(|master| MasterInfo::parse(master, &fields)))
}

/// Splits `host:port`. Unlike in dsync's own addresses, IPv6 may lack the brackets, because Redis
/// Cluster reports it that way.
pub(super) fn split_host_port(address: &str) -> Option<(String, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    Some((host.to_owned(), port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_answer_of_a_sentinel_that_reaches_the_master_wins() {
        let says = |port: u16, flags: &str, epoch: &str| {
            let fields = [("flags", flags), ("config-epoch", epoch)];
            let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned()));
            MasterInfo::parse(("r".to_owned(), port), &fields.into())
        };
        let port = |known: &[MasterInfo]| choose_master(known.to_vec()).map(|(_, port)| port);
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
        let silent = MasterInfo::parse(("r".to_owned(), 3), &BTreeMap::new());
        assert_eq!(port(&[silent, late]), Some(3), "the first of equal ones");
        assert_eq!(port(&[]), None);
    }

    #[test]
    fn a_failover_is_pending_from_its_election_to_its_promotion() {
        let promotes = |state: &str, flags: &str| {
            let fields = [("failover-state", state), ("flags", flags)];
            let fields = fields.map(|(name, value)| (name.to_owned(), value.to_owned()));
            MasterInfo::parse(("r".to_owned(), 1), &fields.into()).promotes
        };
        assert!(promotes("wait_start", "master,failover_in_progress,force_failover"));
        assert!(!promotes("wait_start", "master,o_down,failover_in_progress"), "it may be cut off");
        assert!(promotes("wait_promotion", "master,failover_in_progress"));
        assert!(!promotes("reconf_slaves", "master,failover_in_progress"));
    }

    #[test]
    fn events_of_other_masters_are_ignored() {
        let read = |channel, text| Event::parse(channel, text, "jobs");
        let begins = Event::Begins(("r".to_owned(), 1));
        assert_eq!(read("+try-failover", "master jobs r 1"), Some(begins));
        assert_eq!(read("+try-failover", "master other r 1"), None);
        assert_eq!(read("+switch-master", "jobs r 1 s 2"), Some(Event::Switched));
        assert_eq!(read("+switch-master", "master jobs 1 s 2"), None);
    }
}
