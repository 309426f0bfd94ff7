//! Detects that a queue node has switched between Raft and Redis, and no longer serves its jobs.

use std::path::Path;

use dsync_core::config::{NodeConfig, Store};
use dsync_core::node::Role;
use dsync_core::problem::{Explanation, Fix};

use super::CannotStart;
use crate::raft::storage::fs::Fs;
use crate::raft::storage::log::holds_log;
use crate::store::redis::LastUsed;
use crate::telemetry::Recent;

/// Stops a queue node that has used the other store, unless `STORE` says which one is meant. A
/// stray or lost `REDIS_HOST` would otherwise hide all jobs of a node that looks healthy.
pub(super) fn refuse_to_hide_jobs(config: &NodeConfig, fs: &dyn Fs) -> Result<(), CannotStart> {
    if config.role != Role::Queue || config.is_store_explicit {
        return Ok(());
    }
    let dir = &config.data_dir;
    let (what, fix) = match config.store {
        Store::Redis if has_log(config, fs) => (
            format!(
                "the settings name a Redis, but DATA_DIR {dir} has the jobs of an earlier run on Raft"
            ),
            "set STORE=raft to serve those jobs, or STORE=redis to leave them behind",
        ),
        Store::Raft if has_used_redis(config, fs) => (
            format!(
                "the settings name no Redis, but this node has kept its jobs in one before (DATA_DIR {dir})"
            ),
            "set REDIS_HOST and STORE=redis to serve those jobs, or STORE=raft to leave them behind",
        ),
        Store::Redis | Store::Raft => return Ok(()),
    };
    Err(CannotStart::config(Explanation::new(what).with_fix_in_message(Fix::start(fix))))
}

/// Warns if the STORE setting was changed or lost. The node is then healthy, but all its jobs
/// seem to be gone.
pub(super) fn warn_if_store_changed(config: &NodeConfig, fs: &dyn Fs, recent: &Recent) {
    if let Some(why) = explain_store_change(config, fs) {
        tracing::warn!("{why}");
        recent.add_config_warning(why);
    }
}

fn explain_store_change(config: &NodeConfig, fs: &dyn Fs) -> Option<Explanation> {
    if config.role != Role::Queue {
        return None;
    }
    let has_log = has_log(config, fs);
    let dir = &config.data_dir;
    match config.store {
        Store::Redis if has_log => Some(Explanation::new(format!(
            "this node keeps its jobs in Redis, but DATA_DIR {dir} still has jobs from an \
             earlier run with STORE=raft")).with_fix_in_message(Fix::restart("set STORE=raft to use them, or remove `identity`, `log` and `snapshots` there"))),
        // This matches only at the first start with Raft, because that start creates the log.
        Store::Raft if !has_log && has_used_redis(config, fs) => Some(Explanation::new(format!(
            "this node keeps its jobs in Raft from now on, but it has used Redis before (DATA_DIR \
             {dir}): the jobs in Redis are not copied")).with_fix_in_message(Fix::restart("set STORE=redis to use them"))),
        Store::Redis | Store::Raft => None,
    }
}

pub(super) fn has_log(config: &NodeConfig, fs: &dyn Fs) -> bool {
    // Read errors are ignored here; the code that needs the file reports them.
    holds_log(fs, &Path::new(&config.data_dir).join("log")).unwrap_or_default()
}

pub(super) fn has_used_redis(config: &NodeConfig, fs: &dyn Fs) -> bool {
    let names = fs.list(Path::new(&config.data_dir));
    names.is_ok_and(|names| names.iter().any(|name| name == LastUsed::FILE))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::dev::lock_node_config;
    use crate::raft::storage::fs::{SimFs, replace_file_atomically};

    #[test]
    fn data_left_in_the_other_store_causes_a_warning() {
        let told = |role, store, files: &[(&str, &str)]| {
            let fs = SimFs::new();
            for (dir, name) in files {
                fs.create_dir_all(Path::new(dir)).unwrap();
                replace_file_atomically(&fs, Path::new(dir), name, b"x").unwrap();
            }
            let config =
                NodeConfig { role, store, ..lock_node_config(0, &[1], Path::new("/data")) };
            explain_store_change(&config, &fs).unwrap_or_default().message
        };
        let node = "/data/node-lock-1";
        let log = ("/data/node-lock-1/log", "log-0000000000000001.seg");
        let redis = (node, LastUsed::FILE);
        let lost = told(Role::Queue, Store::Redis, &[redis, log]);
        assert!(lost.contains("its jobs in Redis") && lost.contains(node), "{lost}");
        assert!(told(Role::Queue, Store::Raft, &[redis]).contains("its jobs in Raft"));
        for (role, store, files) in [
            (Role::Queue, Store::Redis, &[redis][..]),
            (Role::Queue, Store::Redis, &[]),
            (Role::Queue, Store::Raft, &[log, redis]),
            (Role::Queue, Store::Raft, &[]),
            (Role::Lock, Store::Raft, &[log]),
            (Role::Cache, Store::Raft, &[redis]),
        ] {
            assert_eq!(told(role, store, files), "", "{role} {store:?} {files:?}");
        }
    }
}
