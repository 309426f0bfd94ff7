//! Detects that Redis servers have lost all their data. A server cannot detect this itself, but the
//! nodes can, because a key that they always write is missing.
//!
//! | key | type | content |
//! |---|---|---|
//! | `dsync:store` | string | the id of the store, by which nodes and clients identify it |
//! | `dsync:created` | string | the run id of the server when the store id was generated |
//! | `dsync:lost` | set | the run ids of the servers that were found without their data |
//! | `dsync:{pNNN}:mark` | string | only in a Redis Cluster: exists in each partition of the queues, so that each server with jobs has some |
//! | `dsync:marked:{dsync:store}` | string | all marks were written; it is on the server that has the store id |

use std::collections::BTreeSet;

use dsync_core::queue::PARTITIONS;
use dsync_core::queue::redis::data_loss_marker_key;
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
/// Number of periodic checks needed to read every data-loss marker key once. Each check reads
/// markers from all over the cluster, so that it usually covers every server.
const CHECKS: u16 = 16;

/// Returns the id of the store, if a node has used the store before.
pub(super) async fn read_store_id(to: &mut impl ConnectionLike) -> RedisResult<Option<String>> {
    redis::cmd("GET").arg(STORE).query_async(to).await
}

/// Returns the id of the store. If it is missing, writes the `known` id, so that nodes and clients
/// still recognize the store, or else the `new` id.
pub(super) async fn get_or_create_store_id(
    connection: &mut RedisConnection,
    known: Option<u64>,
    new: u64,
) -> RedisResult<String> {
    // If its memory is full, Redis refuses every SET, even one without effect.
    if let Some(there) = read_store_id(&mut *connection).await? {
        return Ok(there);
    }
    if known.is_some() {
        // Report the loss first, so that any node that sees the id again also sees the loss.
        record_loss(connection, &[STORE.to_owned()]).await?;
        if matches!(connection, RedisConnection::Cluster(_)) {
            renew_marks(connection, true).await?;
        }
    } else {
        let mut set = redis::cmd("SET");
        set.arg(CREATED)
            .arg(store_run_id(connection).await?)
            .query_async::<Value>(&mut *connection)
            .await?;
    }
    let mut set = redis::cmd("SET");
    set.arg(STORE).arg(known.unwrap_or(new)).arg("NX");
    set.query_async::<Value>(&mut *connection).await?;
    // The id was just written. If it is missing again, this call fails and is retried later.
    redis::cmd("GET").arg(STORE).query_async(connection).await
}

/// Handles a changed store id. If the id was generated in the server's current run, the server was
/// found empty, so all nodes are notified. Otherwise the id came with a restored backup.
pub(super) async fn record_loss_if_store_id_is_new(
    connection: &mut RedisConnection,
) -> RedisResult<()> {
    let mut get = redis::cmd("GET");
    let created: Option<String> = get.arg(CREATED).query_async(&mut *connection).await?;
    if created == Some(store_run_id(connection).await?) {
        record_loss(connection, &[STORE.to_owned()]).await?;
    }
    Ok(())
}

/// Checks a subset of the marks in a Redis Cluster. `count` selects the subset.
pub(super) async fn check_marks(connection: &mut RedisConnection, count: u16) -> RedisResult<()> {
    if matches!(connection, RedisConnection::One(_)) {
        return Ok(());
    }
    let mut get = redis::cmd("MGET");
    get.arg(STORE).arg(MARKED);
    let (number, marked): (Option<String>, Option<String>) =
        get.query_async(&mut *connection).await?;
    if number.is_none() {
        // The store was just emptied. The node that rewrites the store id checks all marks.
        return Ok(());
    }
    let marked = marked.is_some();
    let some = (count % CHECKS..PARTITIONS).step_by(CHECKS.into());
    if marked && find_missing_marks(connection, some).await.0.is_empty() {
        return Ok(());
    }
    renew_marks(connection, marked).await
}

/// Writes all missing marks. If `marked` says that all marks existed before, also reports that the
/// servers with missing marks have lost their data.
async fn renew_marks(connection: &mut RedisConnection, marked: bool) -> RedisResult<()> {
    let (missing, all_answered) = find_missing_marks(connection, 0..PARTITIONS).await;
    if !missing.is_empty() {
        if marked {
            record_loss(connection, &missing).await?;
            // These servers have lost their format fences too.
            format::clear_fence_record(connection).await?;
        }
        try_join_all(missing.iter().map(|key| write_mark(connection.clone(), key))).await?;
    }
    all_answered?;
    write_mark(connection.clone(), MARKED).await
}

async fn write_mark(mut connection: RedisConnection, key: &str) -> RedisResult<()> {
    let mut set = redis::cmd("SET");
    set.arg(key).arg(1).exec_async(&mut connection).await
}

/// Returns the missing marks of these partitions, and an error if any server did not answer.
async fn find_missing_marks(
    connection: &RedisConnection,
    partitions: impl Iterator<Item = u16>,
) -> (Vec<String>, RedisResult<()>) {
    let answers = partitions.map(data_loss_marker_key).map(|key| async move {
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

/// Records in Redis, for all nodes to see, that the servers of these keys have lost their data.
async fn record_loss(connection: &mut RedisConnection, keys: &[String]) -> RedisResult<()> {
    let runs = try_join_all(keys.iter().map(|key| run_id_for_key(connection, key))).await?;
    let mut add = redis::cmd("SADD");
    add.arg(LOST).arg(runs).query_async::<Value>(connection).await.map(drop)
}

/// Returns the run id of the server that holds the store id.
pub(super) async fn store_run_id(connection: &RedisConnection) -> RedisResult<String> {
    run_id_for_key(connection, STORE).await
}

async fn run_id_for_key(connection: &RedisConnection, key: &str) -> RedisResult<String> {
    let mut info = redis::cmd("INFO");
    let info: String =
        info.arg("server").query_async(&mut connection.routed_to(key.as_bytes())).await?;
    Ok(Server::parse(&info, &[]).runs.into_keys().next().unwrap_or_default())
}

/// Returns the run ids of all servers that were found without their data, including past runs.
pub(super) async fn lost_run_ids(
    connection: &mut RedisConnection,
) -> RedisResult<BTreeSet<String>> {
    let mut members = redis::cmd("SMEMBERS");
    members.arg(LOST).query_async(connection).await
}

/// Ends the report of the recorded losses.
pub(super) async fn clear_losses(connection: &mut RedisConnection) -> RedisResult<()> {
    redis::cmd("DEL").arg(LOST).exec_async(connection).await
}
