//! Writes with a required durability.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dsync::api::Durability;
use dsync_core::redis::{Call, Reply};
use dsync_core::{Code, Fault};
use redis::Value;
use redis::aio::MultiplexedConnection;
use tokio_util::sync::CancellationToken;

use super::{RedisLink, Up};
use crate::store::redis::connect::{self, ANSWER, CannotConnect, Wire};
use crate::store::redis::reply::reply;
use crate::store::redis::script::Script;
use crate::store::redis::server::Flush;

/// Timeout for the confirmation by a replica or a disk.
pub const CONFIRM: Duration = Duration::from_millis(1_500);

/// Written before a confirmation is asked for.
const MARK: &str = "dsync:wait";

#[derive(Clone)]
pub(super) struct Durable {
    connection: MultiplexedConnection,
    broken: CancellationToken,
}

impl RedisLink {
    /// True if written data survives a restart, except perhaps the last second.
    pub fn remembers(&self) -> bool {
        self.server().is_some_and(|server| server.aof)
    }

    /// The durability of a write without further requirements.
    pub fn plain(&self) -> Durability {
        let always = self.server().is_some_and(|server| server.flush == Flush::Always);
        if always { Durability::Fsync } else { Durability::Memory }
    }

    /// Checks whether a write can reach this durability, and returns whether it needs a separate
    /// connection.
    ///
    /// # Errors
    /// `InvalidArgument`: not with this store or server; the text has the reason. `Unavailable`:
    /// not now.
    pub fn can(&self, wanted: Durability) -> Result<bool, Fault> {
        let server = self.up()?.server.lock().clone();
        let alone = self.shared.redis.cluster.is_empty();
        let why = match wanted {
            Durability::Memory => return Ok(false),
            Durability::Fsync if server.flush == Flush::Always => return Ok(false),
            Durability::Fsync | Durability::Replica if !alone => {
                "a Redis Cluster cannot confirm it".to_owned()
            }
            Durability::Fsync => match server.waits_for_disk() {
                Ok(waits) => return Ok(waits),
                Err(why) => why,
            },
            Durability::Replica if server.replicas > 0 => return Ok(true),
            // After a failover, the replicas soon follow the new master.
            Durability::Replica if !self.shared.redis.sentinels.is_empty() => {
                return Err(Fault::unavailable("this Redis has no connected replica now"));
            }
            Durability::Replica => "this Redis has no replica".to_owned(),
            Durability::Quorum => "only STORE=raft has a quorum".to_owned(),
        };
        Err(Fault::new(Code::InvalidArgument, format!("durability {}: {why}", wanted.as_str())))
    }

    /// Calls a script whose writes can then be waited for.
    ///
    /// # Errors
    /// See [`run`](Self::run).
    ///
    /// # Cancel safety
    /// See [`run`](Self::run).
    pub async fn run_safely(
        &self,
        script: &Script,
        call: &Call,
        wanted: Durability,
    ) -> Result<(Reply, Written), Fault> {
        let up = self.up()?;
        let durable = self.durable(&up).await?;
        let mut wire = Wire::One(durable.connection.clone());
        let value = self.call((&up, &durable.broken), &mut wire, script, call).await?;
        Ok((reply(value), Written { link: self.clone(), up, durable, wanted }))
    }

    async fn durable(&self, up: &Up) -> Result<Durable, Fault> {
        let mut open = up.durable.lock().await;
        if let Some(durable) = open.as_ref().filter(|durable| !durable.broken.is_cancelled()) {
            return Ok(durable.clone());
        }
        let not_now = |why| match why {
            CannotConnect::NotNow(fault) => fault,
            CannotConnect::Refused(why) => Fault::unavailable(why),
        };
        let (connection, _) =
            connect::one(&self.shared.redis, ANSWER + CONFIRM).await.map_err(not_now)?;
        let durable = Durable { connection, broken: CancellationToken::new() };
        *open = Some(durable.clone());
        Ok(durable)
    }
}

/// The result of a script whose durability is not confirmed yet.
pub struct Written {
    link: RedisLink,
    up: Arc<Up>,
    durable: Durable,
    wanted: Durability,
}

impl Written {
    /// Waits for the required durability, up to the timeout; returns the one that was reached.
    pub async fn reached(self) -> Durability {
        let Self { link, up, durable, wanted } = self;
        let mut wait = redis::cmd(if wanted == Durability::Fsync { "WAITAOF" } else { "WAIT" });
        wait.arg(1);
        if wanted == Durability::Fsync {
            wait.arg(0);
        }
        wait.arg(u64::try_from(CONFIRM.as_millis()).unwrap_or(1_000));
        let mut wire = Wire::One(durable.connection);
        // Since version 7.2, Redis waits for what this connection has written. A repeated push has written nothing.
        let mut mark = redis::cmd("SET");
        mark.arg(MARK).arg(1).arg("PX").arg(1_000);
        if link.send((&up, &durable.broken), &mut wire, &mark).await.is_err() {
            return link.plain();
        }
        let confirmed = match link.send((&up, &durable.broken), &mut wire, &wait).await {
            Ok(Value::Int(count)) => count > 0,
            Ok(Value::Array(counts)) => matches!(counts.first(), Some(Value::Int(1..))),
            // It was written, but its durability is unknown.
            Ok(_) | Err(_) => false,
        };
        if confirmed { wanted } else { link.plain() }
    }
}

impl fmt::Debug for Written {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Written").field("wanted", &self.wanted).finish_non_exhaustive()
    }
}
