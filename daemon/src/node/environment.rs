//! The environment of a node, for the doctor.

use std::path::Path;
use std::time::Duration;

use dsync::api::NodeEnvironment;
use dsync_core::config::{Redis, Store};
use dsync_core::problem::{RedisObservation, Supervisor};
use dsync_core::raft::disk_space::Space;
use rustix::process::{Resource, getrlimit};
use tokio::time::Instant;

use super::LocalNode;
use crate::store::redis::inspect;
use crate::telemetry::wall_ms;

/// Timeout for examining Redis, because the caller waits for about a second.
const REDIS_TIMEOUT: Duration = Duration::from_millis(800);

/// How long the last result for Redis is reused, because each examination opens new connections.
const REDIS_RESULT_TTL: Duration = Duration::from_millis(300);

/// The last Redis observation, with its time and whether a write was tested.
#[derive(Debug, Default)]
pub struct RedisProbeCache(tokio::sync::Mutex<Option<(Instant, bool, RedisObservation)>>);

impl RedisProbeCache {
    /// Examines Redis, or reuses a recent result. Only one examination runs at a time.
    async fn redis(&self, redis: &Redis, servers: &[String], writes: bool) -> RedisObservation {
        let mut last = self.0.lock().await;
        if let Some((at, wrote, observed)) = &*last
            && at.elapsed() < REDIS_RESULT_TTL
            && (*wrote || !writes)
        {
            return observed.clone();
        }
        let observed = inspect(redis, servers, writes, REDIS_TIMEOUT).await;
        *last = Some((Instant::now(), writes, observed.clone()));
        observed
    }
}

/// Examines the node's environment. `writes` says whether a write to Redis may be tested. `servers`
/// lists the known servers of a Redis Cluster.
///
/// # Cancel safety
/// Cancel safe: the test key expires by itself.
pub async fn inspect_node_environment(
    LocalNode { config, is_container, .. }: &LocalNode,
    servers: &[String],
    writes: bool,
    redis_probes: &RedisProbeCache,
    disk: Option<Space>,
) -> NodeEnvironment {
    let redis = match (&config.redis, config.store) {
        (Some(redis), Store::Redis) => Some(redis_probes.redis(redis, servers, writes).await),
        _ => None,
    };
    NodeEnvironment {
        container: *is_container,
        host_name: rustix::system::uname().nodename().to_string_lossy().into_owned(),
        disk: disk.map(|disk| (disk.free, disk.total)),
        open_files: getrlimit(Resource::Nofile).current,
        wall_ms: wall_ms(),
        redis,
    }
}

/// Returns the resident memory of this process, in bytes.
pub(super) fn resident_memory() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let kib = status.lines().find_map(|line| {
        line.strip_prefix("VmRSS:")?.split_whitespace().next()?.parse::<u64>().ok()
    });
    kib.map(|kib| kib * 1_024)
}

/// Detects whether systemd or Kubernetes started this process directly. A supervisor that only
/// started a parent shell does not count.
pub(super) fn supervisor() -> Option<Supervisor> {
    if std::env::var("SYSTEMD_EXEC_PID").is_ok_and(|pid| pid == std::process::id().to_string()) {
        let groups = std::fs::read_to_string("/proc/self/cgroup").ok()?;
        let unit = groups.rsplit(['/', '\n']).find_map(|part| part.strip_suffix(".service"))?;
        return Some(Supervisor::Systemd { unit: unit.to_owned() });
    }
    let is_main = std::os::unix::process::parent_id() <= 1;
    let pod = rustix::system::uname().nodename().to_string_lossy().into_owned();
    (is_main && std::env::var("KUBERNETES_SERVICE_HOST").is_ok())
        .then_some(Supervisor::Kubernetes { pod })
}

/// Returns whether this process runs in a container, judging by the marker files of Docker and
/// Podman.
pub(crate) fn is_container() -> bool {
    let marked = |path: &str| Path::new(path).exists();
    marked("/.dockerenv") || marked("/run/.containerenv")
}
