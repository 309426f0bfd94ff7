//! Prevents a node from losing track of its data when the host name or the working
//! directory changes. The default `NODE_ID` and DATA_DIR depend on them.

use std::fs;
use std::path::{Path, PathBuf};

use dsync_core::config::{Key, NodeConfig, Resolved};
use dsync_core::node::Role;

use super::data_dir;
use crate::raft::storage::fs::RealFs;
use crate::raft::storage::identity::Owner;

/// Returns the owner of each role's data in `dir`.
fn data_owners(dir: &Path) -> impl Iterator<Item = Owner> {
    // A node with one role keeps its data in the directory itself.
    let dirs = Role::ALL.iter().map(|role| dir.join(role.as_str())).chain([dir.to_owned()]);
    dirs.filter_map(|dir| Owner::read_from_dir(&RealFs, &dir).ok())
}

/// Returns the name of the node that owns `dir`, if that node has joined a cluster.
fn stored_member_name(dir: &Path) -> Option<String> {
    data_owners(dir).find(|owner| owner.cluster.is_some()).map(|owner| owner.node)
}

/// Returns the files that record where the default DATA_DIR is: one that is found from every working
/// directory, and one that is found after the host is renamed.
pub(super) fn data_dir_records(resolved: &Resolved) -> Vec<PathBuf> {
    let NodeConfig { data_dir, port, has_all_roles, .. } = &resolved.config;
    if !resolved.is_default(Key::DataDir) {
        return Vec::new();
    }
    let state = super::config::user_state_dir();
    let of_user = state.map(|it| it.join(format!("dsync/{}-{port}", data_dir.replace('/', "-"))));
    let beside = Path::new(data_dir).with_file_name(format!(".default-{port}"));
    let beside = (*has_all_roles && resolved.is_default(Key::NodeId)).then_some(beside);
    beside.into_iter().chain(of_user).collect()
}

fn address_file(config: &NodeConfig) -> PathBuf {
    Path::new(&config.data_dir).join("last-address")
}

/// Records the address of a node that has started. If this fails, `NODE_ID` must be set explicitly
/// after the host is renamed.
pub(super) fn record_address(config: &NodeConfig) {
    if config.has_all_roles && !matches_recorded_address(config) {
        drop(fs::write(address_file(config), &config.advertise));
    }
}

fn matches_recorded_address(config: &NodeConfig) -> bool {
    fs::read_to_string(address_file(config)).is_ok_and(|last| last == config.advertise)
}

/// Replaces the default DATA_DIR and node name with those stored by an existing cluster member. The
/// name is not restored if the address has changed, because the machine may then be a clone, which
/// must not act as the original.
pub(super) fn restore_name_and_data_dir(resolved: &mut Resolved) {
    let has_member = |dir: &String| stored_member_name(Path::new(dir)).is_some();
    if resolved.is_default(Key::DataDir) && !has_member(&resolved.config.data_dir) {
        let recorded = data_dir_records(resolved).into_iter().flat_map(fs::read_to_string);
        let mut known = recorded.chain(data_dir::previous_data_dir(&resolved.config));
        if let Some(dir) = known.find(has_member) {
            resolved.config.data_dir = dir;
        }
    }
    if resolved.config.has_all_roles
        && resolved.is_default(Key::NodeId)
        // A cloned machine inherits an explicit NODE_ADVERTISE, so comparing addresses detects a
        // clone only if that setting has its default.
        && resolved.is_default(Key::NodeAdvertise)
        && matches_recorded_address(&resolved.config)
        && let Some(name) = stored_member_name(Path::new(&resolved.config.data_dir))
    {
        // Ignore errors: a mismatched name is reported when the data directory is opened.
        drop(resolved.set_node_name(&name));
    }
}

/// Writes the [`data_dir_records`]. Errors are ignored, because the node can run without them.
pub(super) fn record_default_data_dir(records: &[PathBuf], dir: &str) {
    for file in records.iter().filter(|file| !fs::read_to_string(file).is_ok_and(|it| it == dir)) {
        drop(file.parent().map(fs::create_dir_all));
        drop(fs::write(file, dir));
    }
}
