//! Builds and starts the cache role, on Raft or on Redis.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use dsync_core::cache::line_events::WritePolicy;
use dsync_core::cache::view::Member;
use dsync_core::config::{CacheConfig, NodeConfig, Store};
use dsync_core::limits::memory::Share;
use dsync_core::node::Role;
use dsync_core::problem::phrases::IN_USE;
use dsync_core::problem::{Condition, Explanation, Fix};
use dsync_core::protocol::name::Name;
use tokio_util::sync::CancellationToken;

use super::{CannotStart, Common, Host, RaftBase, Replicated, Started, on_redis};
use crate::app::exit;
use crate::cluster::directory::OwnHello;
use crate::node::RunningRole;
use crate::raft::explain_file_error;
use crate::raft::storage::fs::FsLock;
use crate::roles::cache::{
    BackingState, BackingStore, CacheRole, Parts, Peers, RaftBacking, RedisBacking, noop,
};
use crate::roles::leader::LeaderClient;
use crate::roles::proposer::COMMAND_MAX;
use crate::store::redis::{Problems, RedisStore};
use crate::telemetry::Telemetry;

/// Returns the cache membership record for this incarnation of the node.
fn own_member(config: &NodeConfig, incarnation: u64) -> Result<Member, CannotStart> {
    Ok(Member {
        node: Name::parse("NODE_ID", &config.node_id).map_err(CannotStart::invalid_config)?,
        incarnation,
        address: config.advertise.clone(),
        lease_ms: config.cache.lease_ms,
        writes_back: config.cache.write == WritePolicy::Back,
    })
}

/// Returns the path of the journal of dirty keys.
fn journal_path(config: &NodeConfig) -> PathBuf {
    Path::new(&config.data_dir).join("cache-dirty.log")
}

/// Locks the data directory of a write-back node, so that a second process cannot overwrite the
/// journal. Returns `None` with write-through, which has no journal.
fn lock_journal_dir(
    config: &NodeConfig,
    host: &Host,
) -> Result<Option<Box<dyn FsLock>>, CannotStart> {
    if config.cache.write == WritePolicy::Through {
        return Ok(None);
    }
    let dir = Path::new(&config.data_dir);
    let lock = host.fs.create_dir_all(dir).and_then(|()| host.fs.lock(&dir.join("lock")));
    lock.map(Some).map_err(|error| {
        let what = if error.kind() == io::ErrorKind::WouldBlock {
            Explanation::new(format!("{} {IN_USE}", dir.display()))
                .with_condition(Condition::DataDirInUse)
                .with_fix_in_message(Fix::start("give each node its own DATA_DIR"))
        } else {
            explain_file_error("use", dir, &error)
        };
        CannotStart::new(exit::for_data_dir_error(error.kind()), what)
    })
}

/// Returns the cache settings, reduced if necessary to fit into the memory budget of the process.
fn cache_config_within_budget(config: &NodeConfig) -> CacheConfig {
    let cache = Share::for_role(config).cache;
    if config.store == Store::Raft && cache.write == WritePolicy::Through {
        if cache.memory_bytes != config.cache.memory_bytes {
            let bytes = cache.memory_bytes;
            tracing::info!("reduced CACHE_MEMORY_BYTES to {bytes} to fit into MAX_MEMORY_BYTES");
        }
    } else if cache != config.cache {
        tracing::info!(
            "reduced the cache limits to CACHE_BYTES={} and CACHE_MEMORY_BYTES={} to fit into MAX_MEMORY_BYTES",
            cache.bytes,
            cache.memory_bytes
        );
    }
    cache
}

/// Starts a cache role that stores its values in Raft.
pub(super) async fn start_on_raft(
    config: NodeConfig,
    telemetry: &Telemetry,
    host: &Host,
    stop: &CancellationToken,
) -> Result<(Common, Started), CannotStart> {
    let ground = RaftBase::open(config, telemetry, host)?;
    let config = &ground.config;
    let cache = cache_config_within_budget(config);
    let me = own_member(config, ground.identity.lock().incarnation())?;
    let replicated = Replicated {
        machine: BackingState::new(),
        command_max: COMMAND_MAX,
        noop: noop(config.cache.memory_bytes),
    };
    let net = Arc::clone(&host.net);
    let metrics = Arc::clone(&telemetry.metrics);
    let seed = host.seed;
    let stop_role = stop.child_token();
    let role = move |to_leader: LeaderClient<BackingState>, config: &NodeConfig| {
        let cluster = to_leader.engine().transport().watch_cluster();
        let node_name = me.node.clone();
        let incarnation = me.incarnation;
        let peers =
            Peers::new(net, OwnHello::new(&config.node_id), node_name, incarnation, cluster);
        let forwarder = Arc::clone(to_leader.forwarder());
        let budget = config.cache.memory_bytes;
        let backing = RaftBacking::start(to_leader, peers.clone(), budget, metrics);
        let backing = BackingStore::Raft(backing.with_keeps_directory(cache.keeps_directory));
        let stop = stop_role;
        let notes = journal_path(config);
        let store_mismatch = Arc::default();
        let parts = Parts { me, backing, peers, forwarder, seed, stop, notes, store_mismatch };
        RunningRole::Cache(CacheRole::start(parts, cache))
    };
    ground.start(replicated, host, stop, role).await
}

/// Starts a cache role that stores its values in Redis.
pub(super) async fn start_on_redis(
    config: NodeConfig,
    host: &Host,
    stop: &CancellationToken,
) -> Result<(Common, Started), CannotStart> {
    let lock = lock_journal_dir(&config, host)?;
    let on_redis::Opened { common, link, store } = on_redis::open(config, host, stop).await?;
    let config = &common.config;
    // The incarnation must be unique for each start, but need not increase.
    let me = own_member(config, host.seed | 1)?;
    let cluster = link.cluster();
    on_redis::announce_format(&link, config, me.incarnation).await;
    let backing = RedisBacking::new(link.clone()).map_err(CannotStart::invalid_config)?;
    let backing = backing.counting_from(config.count_from).limited_to(config.cache.memory_bytes);
    let backing = BackingStore::Redis(backing);
    let node_name = me.node.clone();
    let incarnation = me.incarnation;
    let own_hello = OwnHello::new(&config.node_id);
    let peers =
        Peers::new(Arc::clone(&host.net), own_hello, node_name, incarnation, cluster.clone());
    let forwarder = Arc::clone(&common.forwarder);
    let stop = stop.child_token();
    let store_mismatch = Arc::<AtomicBool>::default();
    let mismatch = Arc::clone(&store_mismatch);
    let seed = host.seed;
    let notes = journal_path(config);
    let parts = Parts { me, backing, peers, forwarder, seed, stop, notes, store_mismatch };
    let role = CacheRole::start(parts, cache_config_within_budget(config));
    let watched = role.clone();
    let problems: Problems = Box::new(move || {
        // Capture the directory lock, so that it is held for as long as the node runs.
        let _held = &lock;
        watched.problems()
    });
    let store = RedisStore::new(cluster, problems, link, store, Role::Cache)
        .with_mismatch_flag(mismatch, on_redis::initial_peer_store_agreement(config));
    Ok((common, Started::on_redis(RunningRole::Cache(role), store)))
}
