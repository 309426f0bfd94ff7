//! Detects that servers have lost all their data. A server cannot tell, but its nodes can: a key that
//! they always write is missing.
//!
//! | key | type | content |
//! |---|---|---|
//! | `dsync:store` | string | the number of the store, by which nodes and clients identify it |
//! | `dsync:created` | string | the run of the server in which that number was drawn |
//! | `dsync:lost` | set | the runs in which servers were found without their data |
//! | `dsync:{pNNN}:mark` | string | only in a Redis Cluster: exists in each partition of the queues, so that each server with jobs has some |
//! | `dsync:marked:{dsync:store}` | string | all marks were written; it is on the server that has the number |

use std::collections::BTreeSet;

use dsync_core::queue::PARTITIONS;
use dsync_core::queue::redis::mark_key;
use futures::future::{join_all, try_join_all};
use redis::aio::ConnectionLike;
use redis::{RedisResult, Value};

use super::connect::RedisConnection;
use super::format;
use super::server::Server;

const STORE: &str = "dsync:store";
const CREATED: &str = "dsync:created";
const LOST: &str = "dsync:lost";
const MARKED: &str = "dsync:marked:{dsync:store}";
/// Number of checks in which every mark is read once. One check reads marks in all parts of the
/// cluster, so that it usually covers each server.
const CHECKS: u16 = 16;

/// The number of the store, if a node has used it before.
pub(super) async fn store(to: &mut impl ConnectionLike) -> RedisResult<Option<String>> {
    redis::cmd("GET").arg(STORE).query_async(to).await
}

/// The number of the store. If it is missing, writes the `known` one, so that nodes and clients
/// continue to identify the store by it, or the `new` one.
pub(super) async fn number(
    connection: &mut RedisConnection,
    known: Option<u64>,
    new: u64,
) -> RedisResult<String> {
    // If its memory is full, Redis refuses every SET, even one without effect.
    if let Some(there) = store(&mut *connection).await? {
        return Ok(there);
    }
    if known.is_some() {
        // Report first: any node that sees the number again must also see the loss.
        report(connection, &[STORE.to_owned()]).await?;
        if matches!(connection, RedisConnection::Cluster(_)) {
            renew_marks(connection, true).await?;
        }
    } else {
        let mut set = redis::cmd("SET");
        set.arg(CREATED)
            .arg(home(connection).await?)
            .query_async::<Value>(&mut *connection)
            .await?;
    }
    let mut set = redis::cmd("SET");
    set.arg(STORE).arg(known.unwrap_or(new)).arg("NX");
    set.query_async::<Value>(&mut *connection).await?;
    // It was written just now: if it is missing again, this fails, and is repeated.
    redis::cmd("GET").arg(STORE).query_async(connection).await
}

/// Called if the store's number has changed. If the new one was generated in this run of the
/// server, the server was found empty, and all nodes are notified. Otherwise it came with data: a
/// backup was restored.
pub(super) async fn report_if_new(connection: &mut RedisConnection) -> RedisResult<()> {
    let mut get = redis::cmd("GET");
    let created: Option<String> = get.arg(CREATED).query_async(&mut *connection).await?;
    if created == Some(home(connection).await?) {
        report(connection, &[STORE.to_owned()]).await?;
    }
    Ok(())
}

/// Checks some of the marks in a Redis Cluster: other ones with each `count`.
pub(super) async fn check_marks(connection: &mut RedisConnection, count: u16) -> RedisResult<()> {
    if matches!(connection, RedisConnection::One(_)) {
        return Ok(());
    }
    let mut get = redis::cmd("MGET");
    get.arg(STORE).arg(MARKED);
    let (number, marked): (Option<String>, Option<String>) =
        get.query_async(&mut *connection).await?;
    if number.is_none() {
        // It was just emptied: the node that writes the number again checks all marks.
        return Ok(());
    }
    let marked = marked.is_some();
    let some = (count % CHECKS..PARTITIONS).step_by(CHECKS.into());
    if marked && missing(connection, some).await.0.is_empty() {
        return Ok(());
    }
    renew_marks(connection, marked).await
}

/// Writes all marks that are missing. If they were `marked`, their servers have lost their data.
async fn renew_marks(connection: &mut RedisConnection, marked: bool) -> RedisResult<()> {
    let (missing, all_answered) = missing(connection, 0..PARTITIONS).await;
    if !missing.is_empty() {
        if marked {
            report(connection, &missing).await?;
            // They have lost their fences too.
            format::forget_fenced(connection).await?;
        }
        try_join_all(missing.iter().map(|key| mark(connection.clone(), key))).await?;
    }
    all_answered?;
    mark(connection.clone(), MARKED).await
}

async fn mark(mut connection: RedisConnection, key: &str) -> RedisResult<()> {
    let mut set = redis::cmd("SET");
    set.arg(key).arg(1).exec_async(&mut connection).await
}

/// The missing marks of these partitions, and the error of a server that did not answer.
async fn missing(
    connection: &RedisConnection,
    partitions: impl Iterator<Item = u16>,
) -> (Vec<String>, RedisResult<()>) {
    let answers = partitions.map(mark_key).map(|key| async move {
        let mut exists = redis::cmd("EXISTS");
        (exists.arg(&key).query_async::<bool>(&mut connection.clone()).await, key)
    });
    let mut missing = Vec::new();
    let mut all_answered = Ok(());
    for (answer, key) in join_all(answers).await {
        match answer {
            Ok(true) => {}
            Ok(false) => missing.push(key),
            Err(error) => all_answered = Err(error),
        }
    }
    (missing, all_answered)
}

/// Tells all nodes that the servers of these keys have lost their data.
async fn report(connection: &mut RedisConnection, keys: &[String]) -> RedisResult<()> {
    let runs = try_join_all(keys.iter().map(|key| run_of(connection, key))).await?;
    let mut add = redis::cmd("SADD");
    add.arg(LOST).arg(runs).query_async::<Value>(connection).await.map(drop)
}

/// The run of the server that has the number of the store.
pub(super) async fn home(connection: &RedisConnection) -> RedisResult<String> {
    run_of(connection, STORE).await
}

async fn run_of(connection: &RedisConnection, key: &str) -> RedisResult<String> {
    let mut info = redis::cmd("INFO");
    let info: String =
        info.arg("server").query_async(&mut connection.toward(key.as_bytes())).await?;
    Ok(Server::read(&info, &[]).runs.into_keys().next().unwrap_or_default())
}

/// The runs in which servers were found without their data, also those that have ended.
pub(super) async fn lost(connection: &mut RedisConnection) -> RedisResult<BTreeSet<String>> {
    let mut members = redis::cmd("SMEMBERS");
    members.arg(LOST).query_async(connection).await
}
