//! Reads and writes the format of a Redis store, as described in [`dsync_core::redis::formats`].

use dsync_core::compat::format::Format;
use dsync_core::redis::Reply;
use dsync_core::redis::fence::FENCED;
use dsync_core::redis::formats::{self, Announcement, FORMATS, Heartbeat, HeartbeatKeys, LAYOUT};
use redis::{RedisResult, Value};

use super::connect::RedisConnection;
use super::reply::convert_script_reply;

/// Maximum number of announcements: nodes with `NODE_ID=auto` use a new name each time. Above that,
/// all are deleted; live nodes announce themselves again within seconds.
const ANNOUNCED_MAX: usize = 1_024;

async fn get(connection: &mut RedisConnection, key: &str) -> RedisResult<Option<String>> {
    let mut get = redis::cmd("GET");
    get.arg(key);
    get.query_async(connection).await
}

/// Executes a small write even if Redis has reached `maxmemory`, because finishing an upgrade may
/// be the step that frees memory.
async fn write_even_if_full(
    connection: &mut RedisConnection,
    command: &str,
    key: &str,
    arguments: &[&str],
) -> RedisResult<()> {
    // At `maxmemory`, Redis checks only the first write of a script, and rejects it only if that
    // command may use more memory. So the script starts with `PERSIST`, which never does.
    const SCRIPT: &str =
        "redis.call('PERSIST', KEYS[1]) redis.call(ARGV[1], KEYS[1], unpack(ARGV, 2))";
    match redis::cmd(command).arg(key).arg(arguments).exec_async(&mut *connection).await {
        Err(error) if error.code() == Some("OOM") => {
            redis::cmd("EVAL")
                .arg(SCRIPT)
                .arg(1)
                .arg(key)
                .arg(command)
                .arg(arguments)
                .exec_async(connection)
                .await
        }
        result => result,
    }
}

/// Reads the layout string, which is missing in an empty store.
pub(super) async fn read_layout(connection: &mut RedisConnection) -> RedisResult<Option<String>> {
    get(connection, LAYOUT).await
}

/// Writes the layout of an empty store, unless another node has done so first.
pub(super) async fn create_layout(
    connection: &mut RedisConnection,
    format: Format,
) -> RedisResult<()> {
    write_even_if_full(connection, "SET", LAYOUT, &[&formats::layout(format), "NX"]).await
}

/// Writes the announcement of a node, unless it is already there.
pub(super) async fn write_announcement(
    connection: &mut RedisConnection,
    me: &Announcement,
) -> RedisResult<()> {
    let field = me.field();
    let value = me.value();
    let mut known = redis::cmd("HGET");
    known.arg(FORMATS).arg(&field);
    if known.query_async::<Option<String>>(&mut *connection).await?.as_ref() == Some(&value) {
        return Ok(());
    }
    write_even_if_full(connection, "HSET", FORMATS, &[&field, &value]).await?;
    let mut count = redis::cmd("HLEN");
    count.arg(FORMATS);
    if count.query_async::<usize>(&mut *connection).await? > ANNOUNCED_MAX {
        let mut del = redis::cmd("DEL");
        del.arg(FORMATS);
        del.query_async::<Value>(&mut *connection).await?;
        write_even_if_full(connection, "HSET", FORMATS, &[&field, &value]).await?;
    }
    Ok(())
}

/// Deletes the announcements with these fields.
pub(super) async fn delete_announcements(
    connection: &mut RedisConnection,
    fields: &[String],
) -> RedisResult<()> {
    let mut del = redis::cmd("HDEL");
    del.arg(FORMATS).arg(fields);
    del.query_async::<Value>(connection).await.map(drop)
}

/// Activates a format.
pub(super) async fn activate_format(
    connection: &mut RedisConnection,
    format: Format,
) -> RedisResult<()> {
    write_even_if_full(connection, "SET", LAYOUT, &[&formats::layout(format)]).await
}

/// Returns whether all keys are fenced against nodes with a format before `format`.
pub(super) async fn is_fenced(
    connection: &mut RedisConnection,
    format: Format,
) -> RedisResult<bool> {
    Ok(get(connection, FENCED).await? == Some(format.to_string()))
}

/// Clears the record of the completed fence, so that the keys are fenced again. This is needed when
/// a server's data may have been replaced.
pub(super) async fn clear_fence_record(connection: &mut RedisConnection) -> RedisResult<()> {
    let mut del = redis::cmd("DEL");
    del.arg(FENCED).exec_async(connection).await
}

/// Records that all keys are fenced for `format`.
pub(super) async fn record_fenced(
    connection: &mut RedisConnection,
    format: Format,
) -> RedisResult<()> {
    write_even_if_full(connection, "SET", FENCED, &[&format.to_string()]).await
}

/// Reads the format for which the heartbeats of a role are fenced, if any.
pub(super) async fn read_fenced_format(
    connection: &mut RedisConnection,
    keys: &HeartbeatKeys,
) -> RedisResult<Option<Format>> {
    Ok(get(connection, keys.format).await?.and_then(|text| text.parse().ok()).map(Format))
}

/// Reads the heartbeats of a role, before or after they were fenced.
pub(super) async fn read_heartbeats(
    connection: &mut RedisConnection,
    keys: &HeartbeatKeys,
) -> RedisResult<Vec<Heartbeat>> {
    let mut kind = redis::cmd("TYPE");
    kind.arg(keys.unfenced);
    let is_fenced = kind.query_async::<String>(&mut *connection).await? == "string";
    let hash = read_hash(connection, if is_fenced { keys.fenced } else { keys.unfenced }).await?;
    Ok(Heartbeat::read_all(keys.role, hash))
}

/// Reads a whole hash.
pub(super) async fn read_hash(connection: &mut RedisConnection, key: &str) -> RedisResult<Reply> {
    let mut all = redis::cmd("HGETALL");
    all.arg(key);
    all.query_async(connection).await.map(convert_script_reply)
}
