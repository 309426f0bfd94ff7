//! Builds and starts the cache role.

use std::path::Path;
use std::sync::Arc;

use dsync_core::config::{CacheConfig, NodeConfig};
use dsync_core::limits::memory::Share;
use dsync_core::problem::{Explanation, Fix};
use dsync_core::protocol::name::Name;
use tokio_util::sync::CancellationToken;

use super::other_store::has_used_redis;
use super::{CannotStart, Common, Host, RaftBase, Replicated, Started};
use crate::node::RunningRole;
use crate::raft::storage::log::holds_log;
use crate::roles::cache::{BackingState, CacheRole, Parts, Source, noop};
use crate::roles::proposer::COMMAND_MAX;
use crate::telemetry::Telemetry;

/// Returns the cache settings, reduced if necessary to fit into the memory budget of the process.
fn cache_config_within_budget(config: &NodeConfig) -> CacheConfig {
    let cache = Share::for_role(config).cache;
    if cache.memory_bytes != config.cache.memory_bytes {
        let bytes = cache.memory_bytes;
        tracing::info!("reduced CACHE_MEMORY_BYTES to {bytes} to fit into MAX_MEMORY_BYTES");
    }
    cache
}

/// Stops a new node that had found its peers through Redis. This happens before the node founds a
/// group of its own, so that adding the peers to its settings is all that the operator has to do.
async fn refuse_to_split_cache(
    source: &Source,
    config: &NodeConfig,
    host: &Host,
) -> Result<(), CannotStart> {
    // A read error is reported when the log is opened.
    if holds_log(&*host.fs, &Path::new(&config.data_dir).join("log")).unwrap_or_default() {
        return Ok(());
    }
    source.check_may_found_group().await.map_err(|obstacle| {
        let what = Explanation::new(obstacle.reason);
        CannotStart::config(what.with_fix_in_message(Fix::start(obstacle.fix)))
    })
}

/// Starts the cache role.
pub(super) async fn start(
    config: NodeConfig,
    telemetry: &Telemetry,
    host: &Host,
    stop: &CancellationToken,
) -> Result<(Common, Started), CannotStart> {
    let node = Name::parse("NODE_ID", &config.node_id).map_err(CannotStart::invalid_config)?;
    let source = Source::from_config(&config, has_used_redis(&config, &*host.fs));
    if let Some(source) = &source {
        Box::pin(refuse_to_split_cache(source, &config, host)).await?;
    }
    let cache = cache_config_within_budget(&config);
    let budget = config.cache.memory_bytes;
    let ground = RaftBase::open(config, telemetry, host)?;
    let incarnation = ground.identity.lock().incarnation();
    let noop = noop(cache.memory_bytes);
    let replicated = Replicated { machine: BackingState::new(), command_max: COMMAND_MAX, noop };
    let role = |to_leader, _: &NodeConfig| {
        let parts = Parts {
            node,
            incarnation,
            to_leader,
            net: Arc::clone(&host.net),
            budget,
            metrics: Arc::clone(&telemetry.metrics),
            seed: host.seed,
            stop: stop.child_token(),
            source,
        };
        RunningRole::Cache(CacheRole::start(parts, cache))
    };
    ground.start(replicated, host, stop, role).await
}
