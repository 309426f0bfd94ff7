//! A single connection that calls one script.

use std::time::Duration;

use dsync_core::config::Redis;
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::errors::KnownError;
use dsync_core::redis::{Call, Reply};
use redis::{Cmd, Value};

use super::connect::{self, CannotConnect, RedisConnection};
use super::fault::classify;
use super::reply::convert_script_reply;
use super::script::Script;

/// Timeout for a reply. It is long, because no client waits for it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the replicas have to confirm a write.
const REPLICATION_TIMEOUT_MS: u64 = 2_000;

/// A connection to the current master. Unlike a [`RedisLink`](super::RedisLink), it writes nothing by
/// itself, and never reconnects, so all its calls reach the same server process.
pub struct ScriptConnection {
    wire: RedisConnection,
    address: String,
    replicas: u64,
    script: Script,
}

impl ScriptConnection {
    /// Connects to the master, and loads `script`. Redis Cluster is not supported.
    ///
    /// # Errors
    /// `Unavailable`: the server does not answer, or is not a master.
    pub async fn open(redis: &Redis, script: Script) -> Result<Self, CausedFault> {
        let (connection, address) = connect::connect_to_master(redis, RESPONSE_TIMEOUT)
            .await
            .map_err(|(CannotConnect::NotNow(fault) | CannotConnect::Refused(fault))| fault)?;
        let mut wire = RedisConnection::One(connection);
        let server = connect::query_server(&mut wire).await;
        let server = server.map_err(|error| classify(&address, &error).fault)?;
        if let Some(said) = server.describe_if_sentinel() {
            return Err(CausedFault::outage(KnownError::Sentinel.at(address)).detail(said));
        }
        if !server.master {
            return Err(CausedFault::outage(KnownError::Replica.at(address)));
        }
        let load = script.load_command();
        let mut opened = Self { wire, address, replicas: server.replicas.into(), script };
        opened.send(&load).await?;
        Ok(opened)
    }

    /// Calls the script.
    ///
    /// # Errors
    /// The script failed, or its reply is missing. The connection should then be dropped.
    pub async fn call(&mut self, call: &Call) -> Result<Reply, CausedFault> {
        let command = self.script.evalsha_command(&call.keys, &call.args);
        self.send(&command).await.map(convert_script_reply)
    }

    /// Gives the replicas time to receive the writes of this connection, so that a failover is
    /// unlikely to lose them. A replica that is too slow does not cause an error.
    ///
    /// # Errors
    /// The server does not answer.
    pub async fn wait_for_replicas(&mut self) -> Result<(), CausedFault> {
        if self.replicas > 0 {
            let mut wait = redis::cmd("WAIT");
            wait.arg(self.replicas).arg(REPLICATION_TIMEOUT_MS);
            self.send(&wait).await?;
        }
        Ok(())
    }

    async fn send(&mut self, command: &Cmd) -> Result<Value, CausedFault> {
        let reply = command.query_async(&mut self.wire).await;
        reply.map_err(|error| classify(&self.address, &error).fault)
    }
}

impl std::fmt::Debug for ScriptConnection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ScriptConnection").field("address", &self.address).finish_non_exhaustive()
    }
}
