//! Keeps a node with all roles on its data when its defaults change: the host name, or the working directory.

use std::fs;
use std::path::{Path, PathBuf};

use dsync_core::config::{Key, NodeConfig, Problem, Refused, Resolved};
use dsync_core::node::Role;

use super::data_dir;
use crate::raft::fs::RealFs;
use crate::raft::identity::Owner;

/// Returns the name under which the node of this folder has joined a cluster.
fn member_in(dir: &Path) -> Option<String> {
    let owners =
        Role::ALL.iter().filter_map(|role| Owner::of(&RealFs, &dir.join(role.as_str())).ok());
    owners.filter(|owner| owner.cluster.is_some()).map(|owner| owner.node).next()
}

/// The default DATA_DIR contains the host name. This file beside it records which folder that was.
fn pointer_file(resolved: &Resolved) -> Option<PathBuf> {
    let config = &resolved.config;
    (config.has_all_roles && resolved.is_default(Key::NodeId) && resolved.is_default(Key::DataDir))
        .then(|| Path::new(&config.data_dir).with_file_name(format!(".default-{}", config.port)))
}

fn address_file(config: &NodeConfig) -> PathBuf {
    Path::new(&config.data_dir).join("last-address")
}

/// Records the address of a node that has started. Without the file, a renamed host needs `NODE_ID`.
pub(super) fn record_address(config: &NodeConfig) {
    if config.has_all_roles && !has_same_address(config) {
        drop(fs::write(address_file(config), &config.advertise));
    }
}

fn has_same_address(config: &NodeConfig) -> bool {
    fs::read_to_string(address_file(config)).is_ok_and(|last| last == config.advertise)
}

/// Replaces a default name by the one in the data of a member, unless the address has changed too. Then the
/// machine may be a clone, which must not act as the original.
pub(super) fn apply(resolved: &mut Resolved) {
    let recorded = pointer_file(resolved).and_then(|file| fs::read_to_string(file).ok());
    let has_member = |dir: &String| member_in(Path::new(dir)).is_some();
    if let Some(dir) =
        recorded.filter(|dir| has_member(dir) && !has_member(&resolved.config.data_dir))
    {
        resolved.config.data_dir = dir;
    }
    if resolved.config.has_all_roles
        && resolved.is_default(Key::NodeId)
        // A clone has a copy of an explicit address.
        && resolved.is_default(Key::NodeAdvertise)
        && has_same_address(&resolved.config)
        && let Some(name) = member_in(Path::new(&resolved.config.data_dir))
    {
        // Opening the folder reports a name that does not match.
        drop(resolved.name_node(&name));
    }
}

/// Records the default DATA_DIR for [`apply`]. Opening the folder reports it if it cannot be written.
pub(super) fn record(resolved: &Resolved) {
    let dir = &resolved.config.data_dir;
    if let Some(file) = pointer_file(resolved)
        && fs::read_to_string(&file).ok().as_ref() != Some(dir)
    {
        drop(file.parent().map(fs::create_dir_all));
        drop(fs::write(file, dir));
    }
}

/// Refuses to create a default DATA_DIR while the data of the node's last start exists elsewhere.
pub(super) fn refuse_empty_start(resolved: &Resolved) -> Result<(), Refused> {
    let (config, now) = (&resolved.config, &resolved.config.data_dir);
    if !config.has_all_roles || !resolved.is_default(Key::DataDir) || Path::new(now).exists() {
        return Ok(());
    }
    let Some(before) = data_dir::previous(config).filter(|dir| member_in(Path::new(dir)).is_some())
    else {
        return Ok(());
    };
    let message = format!("the default {now} does not exist, but this node has data in {before}");
    let fix = format!("DATA_DIR={before} to use that data, or DATA_DIR={now} to start without it");
    Err(Refused {
        problems: vec![Problem::new(Key::DataDir.name(), message, fix)],
        warnings: Vec::new(),
    })
}
