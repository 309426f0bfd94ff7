//! Finds out why Redis is slow to answer the periodic check.

use std::pin::pin;
use std::time::Duration;

use dsync_core::config::Redis;
use dsync_core::problem::Problem;
use dsync_core::problem::slow_redis::{SLOW_CHECK_MS, SlowCommand, SlowRedis};
use dsync_ops::human::millis;
use parking_lot::Mutex;
use redis::Value;
use tokio::time::{Instant, timeout};

use super::RedisLink;
use crate::store::redis::connect::{client_for_master, connection_options, find_master};
use crate::store::redis::inspect;
use crate::task::spawn;

/// Timeout for asking Redis about its slow commands. It is long, because they delay the answer too.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of entries that are read from the slow log.
const ENTRIES: usize = 32;
/// Older entries of the slow log do not explain the current delay.
const ENTRY_AGE_MAX_S: u64 = 60;

/// The id, the time in seconds, the duration in microseconds, the command, and the client's address
/// and name.
type SlowLogEntry = (u64, u64, u64, Vec<Vec<u8>>, String, String);

/// What is known about the speed of Redis.
#[derive(Debug)]
pub(super) struct Slowness {
    log: Mutex<SlowRedis>,
    /// Held during an inquiry, so that only one runs at a time.
    inquiring: tokio::sync::Mutex<()>,
    started: Instant,
}

impl Default for Slowness {
    fn default() -> Self {
        Self {
            log: Mutex::default(),
            inquiring: tokio::sync::Mutex::new(()),
            started: Instant::now(),
        }
    }
}

impl RedisLink {
    /// Awaits a check of Redis. If it is slow, asks Redis for the cause in the background.
    pub(super) async fn time_check<T>(&self, check: impl Future<Output = T>) -> T {
        let mut check = pin!(check);
        if let Ok(result) = timeout(Duration::from_millis(SLOW_CHECK_MS), &mut check).await {
            return result;
        }
        let link = self.clone();
        spawn(self.shared.stop.clone().run_until_cancelled_owned(async move {
            let Slowness { log, inquiring, started } = &link.shared.slowness;
            let Ok(_turn) = inquiring.try_lock() else { return };
            let inquiry = Box::pin(find_slowest_command(&link.shared.redis));
            // A server that does not answer at all is down, which is reported elsewhere.
            if let Ok(Some(Inquiry { slowest })) = timeout(INQUIRY_TIMEOUT, inquiry).await {
                log.lock().record(millis(started.elapsed()), slowest);
            }
        }));
        check.await
    }

    /// Returns a warning if Redis has repeatedly been slow.
    pub fn slowness_problem(&self) -> Option<Problem> {
        let Slowness { log, started, .. } = &self.shared.slowness;
        log.lock().problem(millis(started.elapsed()), &inspect::name(&self.shared.redis))
    }
}

/// The answer of a Redis that is running.
struct Inquiry {
    slowest: Option<SlowCommand>,
}

/// Asks on a new connection, because the node's own may have been closed for its delay.
async fn find_slowest_command(redis: &Redis) -> Option<Inquiry> {
    if !redis.cluster.is_empty() {
        return Some(Inquiry { slowest: None });
    }
    let (host, port) = find_master(redis).await.ok()?;
    let master = Redis { host, port, sentinels: Vec::new(), ..redis.clone() };
    let (client, _) = client_for_master(&master).await.ok()?;
    let config = connection_options(redis, INQUIRY_TIMEOUT, INQUIRY_TIMEOUT);
    let mut to = client.get_multiplexed_async_connection_with_config(&config).await.ok()?;
    let mut questions = redis::pipe();
    questions.ignore_errors().cmd("TIME").cmd("INFO").arg("commandstats");
    questions.cmd("SLOWLOG").arg("GET").arg(ENTRIES);
    let ((now, _), statistics, entries): ((u64, u64), String, Value) =
        questions.query_async(&mut to).await.ok()?;
    // `SLOWLOG` needs an admin's rights, which the node's user does not have by default.
    let Ok(entries) = redis::from_redis_value::<Vec<Value>>(entries) else {
        return Some(Inquiry { slowest: SlowCommand::from_statistics(&statistics) });
    };
    let entries = entries.into_iter().filter_map(|it| redis::from_redis_value(it).ok());
    let commands = entries.filter_map(|(_, at, micros, words, address, name): SlowLogEntry| {
        (at + ENTRY_AGE_MAX_S >= now).then_some(SlowCommand {
            name: String::from_utf8_lossy(words.first()?).into_owned(),
            took_ms: micros / 1_000,
            client: Some(if name.is_empty() { address } else { format!("{name} at {address}") }),
        })
    });
    Some(Inquiry { slowest: commands.max_by_key(|command| command.took_ms) })
}
