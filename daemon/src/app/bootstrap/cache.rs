//! Builds and starts the cache role.

use std::path::Path;
use std::sync::Arc;

use dsync_core::config::NodeConfig;
use dsync_core::limits::memory::{CacheLimits, Usage, state_limit};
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

/// Returns the limit of all keys at this node, and logs the settings that may surprise.
fn key_limit(config: &NodeConfig) -> u64 {
    let own = Usage::new(0, state_limit(config).unwrap_or(u64::MAX), std::iter::empty());
    let bytes = own.cache_key_limit(CacheLimits::of(config).all);
    if config.cache.memory_bytes.is_some_and(|configured| configured != bytes) {
        tracing::info!("reduced CACHE_MEMORY_BYTES to {bytes} to fit into MAX_MEMORY_BYTES");
    }
    if !config.cache.evict.is_empty() {
        let places = &config.cache.evict;
        tracing::info!(
            "CACHE_EVICT lets every key be evicted in the databases and prefixes {places}"
        );
    }
    bytes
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
    let (limits, lease_ms) = (CacheLimits::of(&config), config.cache.lease_ms);
    let noop = noop(key_limit(&config));
    let machine = BackingState::with_places(config.cache.evict.clone());
    let ground = RaftBase::open(config, telemetry, host)?;
    let incarnation = ground.identity.lock().incarnation();
    let replicated = Replicated { machine, command_max: COMMAND_MAX, noop };
    let role = |to_leader, _: &NodeConfig| {
        let parts = Parts {
            node,
            incarnation,
            to_leader,
            net: Arc::clone(&host.net),
            limits,
            lease_ms,
            metrics: Arc::clone(&telemetry.metrics),
            seed: host.seed,
            stop: stop.child_token(),
            source,
        };
        RunningRole::Cache(CacheRole::start(parts))
    };
    ground.start(replicated, host, stop, role).await
}
