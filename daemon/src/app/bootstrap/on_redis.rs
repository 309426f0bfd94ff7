//! Builds and starts a queue role that stores its jobs in Redis.

use std::path::Path;
use std::sync::Arc;

use dsync_core::compat::format::Format;
use dsync_core::config::NodeConfig;
use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_core::redis::agreement::Agreement;
use dsync_core::redis::formats::Announcement;
use tokio_util::sync::CancellationToken;

use super::{CannotStart, Common, Host, Started};
use crate::cluster::directory::{Nodes, OwnHello};
use crate::cluster::forward::Forwarder;
use crate::node::RunningRole;
use crate::raft::storage::fs::RealFs;
use crate::raft::storage::identity::Owner;
use crate::roles::queue::{self, QueueRole, RedisQueues};
use crate::store::redis::{LastUsed, Problems, RedisLink, RedisStore};
use crate::telemetry::Telemetry;

/// Announces the node's supported format in Redis. Call this before the node's first heartbeat.
async fn announce_format(link: &RedisLink, config: &NodeConfig, incarnation: u64) {
    let me = Announcement {
        role: config.role,
        node: config.node_id.clone(),
        format: Format::LATEST,
        incarnation,
        version: crate::version::get().to_owned(),
        address: config.advertise.clone(),
        // No peer has answered a hello yet, so wait for all of them.
        waits_for: config.peers.clone(),
    };
    link.announce(me).await;
}

/// Starts a queue role that stores its jobs in Redis.
pub(super) async fn start_queue_role(
    config: NodeConfig,
    telemetry: &Telemetry,
    host: &Host,
    stop: &CancellationToken,
) -> Result<(Common, Started), CannotStart> {
    let Some(redis) = config.redis.clone() else {
        return Err(CannotStart::config("STORE=redis, but REDIS_HOST is not set"));
    };
    let store = redis.describe_location();
    let nodes = Nodes::new();
    let own_hello = OwnHello::new(&config.node_id);
    let net = Arc::clone(&host.net);
    let known = Arc::clone(&nodes);
    let forwarder = Arc::new(Forwarder::new(net, own_hello.clone(), &config, known));
    let last_used = LastUsed::new(Arc::clone(&host.fs), &config.data_dir);
    let link = RedisLink::open(redis, host.seed, Some(last_used), stop.child_token()).await;
    let link = link.map_err(|error| CannotStart::config(error.explanation()))?;
    let incarnation = host.started_ms;
    let common = Common { config, nodes, own_hello, forwarder, incarnation, raft_id: 0 };
    let config = &common.config;
    let me = queue::NodeIdentity {
        node: Name::parse("NODE_ID", &config.node_id).map_err(CannotStart::invalid_config)?,
        incarnation,
        address: config.advertise.clone(),
    };
    announce_format(&link, config, me.incarnation).await;
    let queues = RedisQueues::start(
        link.clone(),
        me,
        Arc::clone(&common.forwarder),
        stop.clone(),
        Arc::clone(&telemetry.metrics),
    )
    .await
    .map_err(CannotStart::config)?;
    let watched = queues.clone();
    let problems: Problems = Box::new(move || watched.problems());
    // An operator can switch a single node with all roles and `JOIN` to Redis while its peers still
    // use Raft. Assume such a mismatch until the first discovery round.
    queues.store_mismatch.store(
        config.has_all_roles && config.has_join_addresses(),
        std::sync::atomic::Ordering::Relaxed,
    );
    let store = RedisStore::new(queues.cluster(), problems, link, store, Role::Queue)
        .with_mismatch_flag(
            Arc::clone(&queues.store_mismatch),
            initial_peer_store_agreement(config),
        );
    let role = RunningRole::Queue(QueueRole::Redis(queues));
    Ok((common, Started::on_redis(role, store)))
}

/// Returns what the node assumes about its peers' store at startup. A node with all roles that was
/// a Raft member and restarts on Redis waits for a peer that has also switched to Redis.
fn initial_peer_store_agreement(config: &NodeConfig) -> Agreement {
    let has_raft_data = || {
        Owner::read_from_dir(&RealFs, Path::new(&config.data_dir))
            .is_ok_and(|owner| owner.cluster.is_some())
    };
    if config.has_all_roles && config.seed_addresses().next().is_some() && has_raft_data() {
        Agreement::Doubted
    } else {
        Agreement::Unknown
    }
}
