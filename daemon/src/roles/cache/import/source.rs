//! The Redis from which the cache is imported.

use std::time::Duration;

use dsync_core::cache::import::Obstacle;
use dsync_core::cache::import::layout::{Head, Heir, Request, SCRIPT};
use dsync_core::config::{NodeConfig, Redis};
use dsync_core::node::ClusterId;
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::Reply;

use crate::store::redis::{Script, ScriptConnection};

/// How long a starting node waits for Redis.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// The Redis that may hold the cache of an earlier version.
#[derive(Debug)]
pub struct Source {
    redis: Redis,
    /// The name and address of this node, if its settings name no peers.
    lone_node: Option<(String, String)>,
    /// Whether `DATA_DIR` shows that an earlier version used Redis.
    has_used_redis: bool,
}

impl Source {
    /// Returns the source that the settings name, without connecting to it. A Redis Cluster is no
    /// source, because the cache has never run on one.
    pub fn from_config(config: &NodeConfig, has_used_redis: bool) -> Option<Self> {
        let redis =
            config.redis.clone().filter(|it| config.imports_cache && it.cluster.is_empty())?;
        let has_peers = !config.peers.is_empty() || config.has_join_addresses();
        let lone_node = (!has_peers).then(|| (config.node_id.clone(), config.advertise.clone()));
        Some(Self { redis, lone_node, has_used_redis })
    }

    /// Checks that this node may found a group by itself. If Redis does not answer, the import
    /// repeats the check later.
    ///
    /// # Errors
    /// The node has no peers, but Redis lists other cache nodes.
    pub async fn check_may_found_group(&self) -> Result<(), Obstacle> {
        let Some((name, address)) = &self.lone_node else { return Ok(()) };
        let read = async { self.connect().await?.head().await };
        match tokio::time::timeout(START_TIMEOUT, read).await {
            Ok(Ok(head)) => head.check_only_node(name, address),
            Ok(Err(_)) | Err(_) => Ok(()),
        }
    }

    pub(super) fn heir(&self, cluster: ClusterId) -> Heir {
        Heir { cluster, lone_node: self.lone_node.clone(), has_used_redis: self.has_used_redis }
    }

    pub(super) async fn connect(&self) -> Result<Connection, Obstacle> {
        let opened = ScriptConnection::open(&self.redis, Script::new(SCRIPT)).await;
        opened.map(Connection).map_err(redis_obstacle)
    }
}

/// A connection to the source.
#[derive(Debug)]
pub(super) struct Connection(ScriptConnection);

impl Connection {
    /// Sends a request, and decodes its reply.
    pub(super) async fn ask<T>(
        &mut self,
        request: Request<'_>,
        decode: fn(Reply) -> Result<T, String>,
    ) -> Result<T, Obstacle> {
        let reply = self.0.call(&request.call()).await.map_err(redis_obstacle)?;
        if reply == Reply::Nil {
            return Err(Obstacle::new(
                "Redis does not have this cluster's claim to the data",
                "wait for the next attempt",
            ));
        }
        decode(reply).map_err(|why| {
            Obstacle::new(
                format!("the cache in Redis is damaged: {why}"),
                "restore Redis from a backup",
            )
        })
    }

    pub(super) async fn head(&mut self) -> Result<Head, Obstacle> {
        self.ask(Request::Head, Head::decode).await
    }

    /// Stores `claim` unless another one takes precedence, and returns the state after that.
    pub(super) async fn claim(&mut self, claim: &str) -> Result<Head, Obstacle> {
        self.0.call(&Request::Claim(claim).call()).await.map_err(redis_obstacle)?;
        self.0.wait_for_replicas().await.map_err(redis_obstacle)?;
        self.head().await
    }
}

fn redis_obstacle(fault: CausedFault) -> Obstacle {
    let usual_fix = fault.redis().map(|failure| failure.kind.fix(&failure.server));
    let fix = usual_fix.or_else(|| fault.hint.clone());
    Obstacle::new(fault.message, fix.unwrap_or_else(|| "check Redis".to_owned()))
}
