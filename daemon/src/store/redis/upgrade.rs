//! Brings a store to a format that this program serves.
//!
//! A store of formats 1 to 6, or an empty one, is raised in three steps:
//! 1. Wait until no [old node](OldNodes) is live. Until then, nothing is written.
//! 2. Write the layout. From then on, old nodes refuse to connect.
//! 3. [Fence](dsync_core::redis::fence) each hash tag, and record that. Our scripts refuse a hash
//!    tag before this step, and those of old nodes after it.
//!
//! Every node runs these steps when it connects and in its periodic check, and each step can be
//! repeated. So any node completes what another has begun, and a store that was emptied or restored
//! from an old backup is raised again.

use std::sync::LazyLock;

use dsync_core::compat::format::Format;
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::Call;
use dsync_core::redis::fence::{self, FENCE};
use dsync_core::redis::formats::{self, HEARTBEAT_KEYS, Heartbeat};
use dsync_core::redis::old_nodes::OldNodes;
use dsync_ops::human::millis;
use futures::future::join_all;
use redis::{RedisError, RedisResult};
use tokio::time::Instant;

use super::connect::RedisConnection;
use super::format;
use super::link::with_absent_key;
use super::script::Script;

/// Maximum number of concurrent fence calls, which is low so that other requests are not delayed.
const FENCE_CONCURRENCY: usize = 8;

static FENCE_SCRIPT: LazyLock<Script> = LazyLock::new(|| Script::new(FENCE));

/// The reason why a store cannot be served.
#[derive(Debug)]
pub(super) enum NotServed {
    /// Old nodes may still use the store. The next attempt continues this wait.
    Waiting(CausedFault, Box<Wait>),
    /// The store has this layout string, which this program does not support.
    Layout(String),
    /// A command failed.
    Redis(RedisError),
}

impl From<RedisError> for NotServed {
    fn from(error: RedisError) -> Self {
        Self::Redis(error)
    }
}

/// A wait for old nodes to stop.
#[derive(Debug)]
pub(super) struct Wait {
    begun: Instant,
    nodes: OldNodes,
}

impl Default for Wait {
    fn default() -> Self {
        Self { begun: Instant::now(), nodes: OldNodes::default() }
    }
}

impl Wait {
    /// Reads the heartbeats once more, and returns this wait in the error if it must continue.
    async fn check_old_nodes_stopped(
        mut self,
        connection: &mut RedisConnection,
        (address, run): (&str, &str),
    ) -> Result<(), NotServed> {
        let heartbeats = read_old_heartbeats(connection).await?;
        let now_ms = millis(self.begun.elapsed());
        self.nodes.observe(run, now_ms, heartbeats);
        self.nodes.check_stopped(address).map_err(|fault| NotServed::Waiting(fault, Box::new(self)))
    }
}

/// Returns the active format of the store, after raising it if that is needed.
///
/// `address` and `run` identify the server. `before` is the format that this node last saw in the
/// same store. A store that lost its data continues at that format, so that no node is refused that
/// was accepted before. A new store starts at the latest format.
pub(super) async fn ensure_served_format(
    connection: &mut RedisConnection,
    (address, run): (&str, &str),
    before: Option<Format>,
    wait: Wait,
) -> Result<Format, NotServed> {
    let mut found = read_format(connection).await?;
    if found < Some(Format::OLDEST_SERVED) {
        wait.check_old_nodes_stopped(connection, (address, run)).await?;
    }
    if found.is_none() {
        format::create_layout(connection, before.unwrap_or(Format::LATEST)).await?;
        found = read_format(connection).await?;
    }
    // The format must never decrease. The lower one may have been written by a node that did not
    // know of the higher one yet.
    let active = found.max(before).unwrap_or(Format::LATEST).max(Format::OLDEST_SERVED);
    if found != Some(active) {
        raise_layout(connection, active).await?;
    }
    // The hash tags that are fenced can be served while a master of a Redis Cluster is down.
    if let Err(error) = fence_earlier_formats(connection, active).await {
        tracing::debug!(%error, "cannot yet block nodes that use earlier formats");
    }
    Ok(active)
}

async fn raise_layout(connection: &mut RedisConnection, active: Format) -> RedisResult<()> {
    format::activate_format(connection, active).await?;
    tracing::info!(format = %active, "raised the format of the data in Redis");
    Ok(())
}

/// Returns the format that the layout names, or `None` if there is no layout.
async fn read_format(connection: &mut RedisConnection) -> Result<Option<Format>, NotServed> {
    let Some(layout) = format::read_layout(connection).await? else { return Ok(None) };
    let supported = formats::parse_layout_format(&layout).filter(|it| *it <= Format::LATEST);
    supported.map(Some).ok_or(NotServed::Layout(layout))
}

/// Reads the heartbeats in the hash tags that are not fenced yet, where only old nodes can write.
async fn read_old_heartbeats(connection: &mut RedisConnection) -> RedisResult<Vec<Heartbeat>> {
    let mut all = Vec::new();
    for keys in &HEARTBEAT_KEYS {
        if format::read_fenced_format(connection, keys).await? < Some(Format::OLDEST_SERVED) {
            all.extend(format::read_heartbeats(connection, keys).await?);
        }
    }
    Ok(all)
}

/// Makes the scripts of formats before `active` fail, unless the keys are already fenced.
pub(super) async fn fence_earlier_formats(
    connection: &mut RedisConnection,
    active: Format,
) -> RedisResult<()> {
    if format::is_fenced(connection, active).await? {
        return Ok(());
    }
    let mut result = Ok(());
    for some in fence::calls(active).chunks(FENCE_CONCURRENCY) {
        let done = join_all(some.iter().map(|call| fence_hash_tag(connection, call))).await;
        result = done.into_iter().fold(result, Result::and);
        // In a Redis Cluster, the other masters may still answer.
        if result.is_err() && matches!(connection, RedisConnection::One(_)) {
            break;
        }
    }
    result?;
    format::record_fenced(connection, active).await
}

async fn fence_hash_tag(connection: &RedisConnection, call: &Call) -> RedisResult<()> {
    let keys = match connection {
        RedisConnection::One(_) => call.keys.clone(),
        RedisConnection::Cluster(_) => with_absent_key(&call.keys),
    };
    let mut connection = connection.routed_to(keys.first().map_or(&[], Vec::as_slice));
    let command = FENCE_SCRIPT.evalsha_command(&keys, &call.args);
    match command.exec_async(&mut connection).await {
        Err(error) if error.code() == Some("NOSCRIPT") => {
            FENCE_SCRIPT.load_command().exec_async(&mut connection).await?;
            command.exec_async(&mut connection).await
        }
        result => result,
    }
}
