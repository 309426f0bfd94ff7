//! Writes with a required durability.

use std::fmt;
use std::time::Duration;

use dsync::api::Durability;
use dsync_core::Code;
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::errors::KnownError;
use dsync_core::redis::{Call, Reply};

use self::confirm::Confirmer;
use super::{RedisLink, Up};
use crate::store::redis::reply::convert_script_reply;
use crate::store::redis::script::Script;
use crate::store::redis::server::Server;

mod confirm;

/// Timeout for the confirmation by a replica or a disk.
pub const CONFIRM: Duration = Duration::from_millis(1_500);

/// One confirmer of each kind serves all queues. They are separate, so that a silent replica does
/// not delay writes that wait for the disk.
#[derive(Default)]
pub(super) struct Durable {
    disk: Option<Confirmer>,
    replica: Option<Confirmer>,
}

impl RedisLink {
    /// Returns the durability that a write reaches without waiting for a confirmation.
    pub fn unconfirmed_durability(&self) -> Durability {
        let always = self.server().as_ref().is_some_and(Server::syncs_every_write);
        if always { Durability::Fsync } else { Durability::Memory }
    }

    /// Checks whether a write can reach this durability, and returns whether it must be confirmed:
    /// see [`run_durably`](Self::run_durably), which may refuse it too.
    ///
    /// # Errors
    /// `InvalidArgument`: not with this store or server; the text has the reason. `Unavailable`:
    /// not now.
    pub fn check_durability(&self, wanted: Durability) -> Result<bool, CausedFault> {
        let server = self.current_connection()?.server.lock().clone();
        let alone = self.shared.redis.cluster.is_empty();
        let why = match wanted {
            Durability::Memory => return Ok(false),
            Durability::Fsync if !alone && server.syncs_every_write() => return Ok(false),
            Durability::Fsync if !alone => {
                "a Redis Cluster cannot confirm that a write is on disk, unless every master has \
                 appendonly yes, appendfsync always and no-appendfsync-on-rewrite no"
                    .to_owned()
            }
            Durability::Replica if !alone => {
                "a Redis Cluster cannot confirm that a write was replicated".to_owned()
            }
            // Confirm even with `appendfsync always`, because the setting may have changed since
            // the last check.
            Durability::Fsync => return Ok(true),
            Durability::Replica if server.replicas > 0 => return Ok(true),
            // After a failover, the replicas soon follow the new master.
            Durability::Replica if !self.shared.redis.sentinels.is_empty() => {
                let fault = CausedFault::unavailable("this Redis has no connected replica now");
                return Err(self.attach_cause(KnownError::TooFewReplicas, fault));
            }
            Durability::Replica => "this Redis has no replica".to_owned(),
            Durability::Quorum => "only STORE=raft has a quorum".to_owned(),
        };
        Err(unsupported_durability_error(wanted, &why))
    }

    /// Calls a script, and returns a handle with which the caller can wait until its writes are
    /// durable.
    ///
    /// # Errors
    /// See [`run`](Self::run). Also returns `InvalidArgument` if the server cannot confirm the
    /// `wanted` durability.
    ///
    /// # Cancel safety
    /// See [`run`](Self::run).
    pub async fn run_durably(
        &self,
        script: &Script,
        call: &Call,
        wanted: Durability,
    ) -> Result<(Reply, Written), CausedFault> {
        let up = self.current_connection()?;
        let confirmer = self.get_or_start_confirmer(&up, wanted).await?;
        if wanted == Durability::Fsync
            && let Some(why) = up.server.lock().fsync_unconfirmable_reason(confirmer.has_waitaof)
        {
            return Err(unsupported_durability_error(wanted, &why));
        }
        let mut wire = up.checked.wire.clone();
        let value = self.route_and_call_script((&up, &up.broken), &mut wire, script, call).await?;
        Ok((convert_script_reply(value), Written { link: self.clone(), confirmer, wanted }))
    }

    async fn get_or_start_confirmer(
        &self,
        up: &Up,
        wanted: Durability,
    ) -> Result<Confirmer, CausedFault> {
        let mut durable = up.durable.lock().await;
        let Durable { disk, replica } = durable.get_or_insert_default();
        let open = if wanted == Durability::Fsync { disk } else { replica };
        if let Some(confirmer) = open.as_ref().filter(|confirmer| confirmer.is_running()) {
            return Ok(confirmer.clone());
        }
        let server = up.server.lock().clone();
        let confirmer = Confirmer::start(self.shared.redis.clone(), server, wanted).await?;
        Ok(open.insert(confirmer).clone())
    }
}

fn unsupported_durability_error(wanted: Durability, why: &str) -> CausedFault {
    CausedFault::new(Code::InvalidArgument, format!("durability {}: {why}", wanted.as_str()))
}

/// The result of a script whose durability is not confirmed yet.
pub struct Written {
    link: RedisLink,
    confirmer: Confirmer,
    wanted: Durability,
}

impl Written {
    /// Waits for the required durability, up to the timeout; returns the one that was reached.
    pub async fn wait_for_durability(self) -> Durability {
        if self.confirmer.confirm().await {
            self.wanted
        } else if self.wanted == Durability::Fsync {
            Durability::Memory
        } else {
            self.link.unconfirmed_durability()
        }
    }
}

impl fmt::Debug for Written {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Written").field("wanted", &self.wanted).finish_non_exhaustive()
    }
}
