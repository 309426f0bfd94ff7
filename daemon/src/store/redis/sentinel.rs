//! Asks Sentinel for the master.

use std::collections::BTreeMap;
use std::time::Duration;

use dsync_core::config::Redis;
use redis::{ErrorKind, RedisError, RedisResult};

use super::connect;
use super::fault::said;
use crate::task::join_few;

/// Timeout of one Sentinel.
const PATIENCE: Duration = Duration::from_millis(500);

/// What a Sentinel knows about the master.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Known {
    master: (String, u16),
    /// It cannot reach this master, so it may have missed a failover.
    blind: bool,
    /// Number of the last failover that it knows of.
    epoch: u64,
}

impl Known {
    /// Reads the answer to `SENTINEL master`, which is empty if this Sentinel does not permit it.
    fn read(master: (String, u16), fields: &BTreeMap<String, String>) -> Self {
        let get = |name: &str| fields.get(name).map(String::as_str).unwrap_or_default();
        let blind = |flag| matches!(flag, "s_down" | "o_down" | "disconnected");
        let epoch = get("config-epoch").parse().unwrap_or(0);
        Self { master, blind: get("flags").split(',').any(blind), epoch }
    }
}

/// The address of the master. One Sentinel is not enough: if it is cut off from the others, or has
/// the wrong password of the servers, it still names the master of before the last failover.
pub(super) async fn master(redis: &Redis) -> Result<(String, u16), String> {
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
    latest(known).ok_or_else(|| {
        format!("no sentinel knows the master {:?}: {}", redis.sentinel_master, failures.join("; "))
    })
}

/// The address in the latest answer; of equal ones, the first. Those of blind Sentinels count only if
/// there are no others: then the master is down, or no Sentinel has the password of the servers.
fn latest(known: Vec<Known>) -> Option<(String, u16)> {
    let latest = known.into_iter().rev().max_by_key(|one| (!one.blind, one.epoch));
    latest.map(|one| one.master)
}

/// Tries without a password first, because most Sentinels need none; then with the user of the
/// servers, and then with only the password, because a Sentinel with `requirepass` has no other
/// users.
async fn ask(sentinel: &str, redis: &Redis) -> Result<Known, String> {
    let place = split(sentinel).ok_or("it is not HOST:PORT")?;
    // Sentinels have no databases.
    let of_servers = Redis { db: 0, ..redis.clone() };
    let by_password = Redis { username: None, ..of_servers.clone() };
    let nobody = Redis { password: None, ..by_password.clone() };
    let mut found = ask_as(&place, &nobody).await;
    let known = [Some(of_servers), redis.username.as_ref().map(|_| by_password)];
    for caller in known.into_iter().flatten().filter(|caller| caller.password.is_some()) {
        if !found.as_ref().is_err_and(is_shut) {
            break;
        }
        found = ask_as(&place, &caller).await;
    }
    let found = found.map_err(|error| {
        let more = if is_shut(&error) {
            "; a sentinel must have no password, or the same one as Redis (REDIS_PASSWORD)"
        } else {
            ""
        };
        format!("{}{more}", said(&error))
    });
    found?.ok_or_else(|| "it does not know a master of that name".to_owned())
}

/// True if it requires a password, or a different one.
fn is_shut(error: &RedisError) -> bool {
    matches!(error.code(), Some("NOAUTH" | "WRONGPASS" | "NOPERM"))
        || error.kind() == ErrorKind::AuthenticationFailed
}

async fn ask_as((host, port): &(String, u16), redis: &Redis) -> RedisResult<Option<Known>> {
    let client = connect::open(redis, host.clone(), *port)?;
    let config = connect::options(redis, PATIENCE, PATIENCE);
    let mut connection = client.get_multiplexed_async_connection_with_config(&config).await?;
    let mut question = redis::cmd("SENTINEL");
    question.arg("get-master-addr-by-name").arg(&redis.sentinel_master);
    let Some(master) = question.query_async::<Option<_>>(&mut connection).await? else {
        return Ok(None);
    };
    // Its fields have another address while a failover is in progress, so only the rest is used.
    let mut question = redis::cmd("SENTINEL");
    question.arg("master").arg(&redis.sentinel_master);
    let fields = question.query_async(&mut connection).await.unwrap_or_default();
    Ok(Some(Known::read(master, &fields)))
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
            Known::read(("r".to_owned(), port), &fields.into())
        };
        let port = |known: &[Known]| latest(known.to_vec()).map(|(_, port)| port);
        let (blind, late) = (says(1, "s_down,master,disconnected", "0"), says(1, "master", "0"));
        let new = says(2, "master", "1");
        assert_eq!(port(&[blind.clone(), new.clone()]), Some(2), "it has missed the failover");
        assert_eq!(port(&[late.clone(), new.clone()]), Some(2), "it has not heard of it yet");
        let old = says(1, "s_down,master,disconnected", "7");
        assert_eq!(port(&[old, new]), Some(2), "it watches servers of an earlier time");
        assert_eq!(port(&[blind]), Some(1), "there is no better answer");
        let silent = Known::read(("r".to_owned(), 3), &BTreeMap::new());
        assert_eq!(port(&[silent, late]), Some(3), "the first of equal ones");
        assert_eq!(port(&[]), None);
    }
}
