//! Reads and writes the format of a Redis store, as described in [`dsync_core::redis::formats`].

use dsync_core::compat::format::Format;
use dsync_core::redis::fence::FENCED;
use dsync_core::redis::formats::{self, Announcement, FORMATS, LAYOUT, YOUNG};
use redis::{RedisResult, Value};

use super::connect::RedisConnection;

/// Maximum number of announcements: nodes with `NODE_ID=auto` use a new name each time. Above that,
/// all are deleted; live nodes announce themselves again within seconds.
const ANNOUNCED_MAX: usize = 1_024;

/// The format state of a Redis store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StoreState {
    /// The active format.
    pub(super) format: Format,
    /// True if the format is raised automatically.
    pub(super) young: bool,
}

async fn get(connection: &mut RedisConnection, key: &str) -> RedisResult<Option<String>> {
    let mut get = redis::cmd("GET");
    get.arg(key);
    get.query_async(connection).await
}

async fn set(
    connection: &mut RedisConnection,
    key: &str,
    value: &str,
    only_new: bool,
) -> RedisResult<()> {
    let mut set = redis::cmd("SET");
    set.arg(key).arg(value);
    if only_new {
        set.arg("NX");
    }
    set.query_async::<Value>(connection).await.map(drop)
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

/// Reads the format state of a store. Returns its layout string as the inner error if this program
/// does not support that layout.
///
/// An empty store starts at the first format. If a store lost its data while nodes used it, it
/// continues at the format in `before`, so that no node is rejected that was accepted before.
pub(super) async fn read_store_state(
    connection: &mut RedisConnection,
    before: Option<StoreState>,
) -> RedisResult<Result<StoreState, String>> {
    let mut layout = get(connection, LAYOUT).await?;
    if layout.is_none() {
        let start = before.unwrap_or(StoreState { format: Format::FIRST, young: true });
        // Set this key before the layout, because a node of the first format may write the layout
        // in between. That node is then detected, and the format is no longer raised automatically.
        if start.young {
            set(connection, YOUNG, "1", false).await?;
        }
        set(connection, LAYOUT, &formats::layout(start.format), true).await?;
        layout = get(connection, LAYOUT).await?;
    }
    let layout = layout.unwrap_or_default();
    let Some(format) =
        formats::parse_layout_format(&layout).filter(|format| *format <= Format::LATEST)
    else {
        return Ok(Err(layout));
    };
    // The format must never decrease. The lower one may have been written by a node that did not
    // know of the higher one yet.
    if let Some(before) = before.filter(|before| before.format > format) {
        return match set(connection, LAYOUT, &formats::layout(before.format), false).await {
            // A full Redis must stay usable, or no job could be removed from it. The next check
            // retries the write.
            Err(error) if error.code() != Some("OOM") => Err(error),
            Ok(()) | Err(_) => Ok(Ok(before)),
        };
    }
    // Ignore a key that an interrupted raise has left behind, so that it cannot finish a later
    // upgrade automatically.
    let young = format == Format::FIRST && get(connection, YOUNG).await?.is_some();
    Ok(Ok(StoreState { format, young }))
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
    write_even_if_full(connection, "SET", LAYOUT, &[&formats::layout(format)]).await?;
    stop_auto_upgrade(connection).await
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
    set(connection, FENCED, &format.to_string(), false).await
}

/// Reads the heartbeats of a role, before or after they were fenced.
pub(super) async fn read_heartbeats(
    connection: &mut RedisConnection,
    [before, after]: [&str; 2],
) -> RedisResult<Value> {
    let mut kind = redis::cmd("TYPE");
    kind.arg(before);
    let is_fenced = kind.query_async::<String>(&mut *connection).await? == "string";
    read_hash(connection, if is_fenced { after } else { before }).await
}

/// Disables the automatic upgrade, so that the format is raised only on request.
pub(super) async fn stop_auto_upgrade(connection: &mut RedisConnection) -> RedisResult<()> {
    let mut del = redis::cmd("DEL");
    del.arg(YOUNG);
    del.query_async::<Value>(connection).await.map(drop)
}

/// Reads a whole hash.
pub(super) async fn read_hash(connection: &mut RedisConnection, key: &str) -> RedisResult<Value> {
    let mut all = redis::cmd("HGETALL");
    all.arg(key);
    all.query_async(connection).await
}
