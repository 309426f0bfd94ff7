//! Prevents a node from losing track of its data when the host name or the working
//! directory changes. The default `NODE_ID` and DATA_DIR depend on them.

use std::fs;
use std::path::{Path, PathBuf};

use dsync_core::config::{Key, NodeConfig, Problem, Refused, Resolved};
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

/// Returns the path of the file that records the default DATA_DIR, so that the directory is found
/// after the host is renamed. Returns `None` unless the node has all roles and uses the default
/// name and directory.
fn data_dir_record_path(resolved: &Resolved) -> Option<PathBuf> {
    let config = &resolved.config;
    (config.has_all_roles && resolved.is_default(Key::NodeId) && resolved.is_default(Key::DataDir))
        .then(|| Path::new(&config.data_dir).with_file_name(format!(".default-{}", config.port)))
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
    let recorded = data_dir_record_path(resolved).and_then(|file| fs::read_to_string(file).ok());
    let has_member = |dir: &String| stored_member_name(Path::new(dir)).is_some();
    if let Some(dir) =
        recorded.filter(|dir| has_member(dir) && !has_member(&resolved.config.data_dir))
    {
        resolved.config.data_dir = dir;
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

/// Records the default DATA_DIR for [`restore_name_and_data_dir`]. Errors are ignored, because an
/// unwritable directory is reported when it is opened.
pub(super) fn record_default_data_dir(resolved: &Resolved) {
    let dir = &resolved.config.data_dir;
    if let Some(file) = data_dir_record_path(resolved)
        && fs::read_to_string(&file).ok().as_ref() != Some(dir)
    {
        drop(file.parent().map(fs::create_dir_all));
        drop(fs::write(file, dir));
    }
}

/// Refuses to create a default DATA_DIR while the data of the node's last start exists elsewhere.
///
/// A node without a secret is exempt if it has one role or no other members, because test scripts
/// start such nodes in a new directory each time. It logs the warning of [`data_dir::left_behind`].
pub(super) fn check_no_data_in_previous_dir(resolved: &Resolved) -> Result<(), Refused> {
    let config = &resolved.config;
    let now = &resolved.config.data_dir;
    if !resolved.is_default(Key::DataDir) || Path::new(now).exists() {
        return Ok(());
    }
    let Some(before) = data_dir::previous_data_dir(config)
        .filter(|dir| stored_member_name(Path::new(dir)).is_some())
    else {
        return Ok(());
    };
    // A node that was grown into a cluster may still have no `JOIN`, and would found a second one.
    let names_members = !config.join.is_empty() || !config.peers.is_empty();
    let has_grown = data_owners(Path::new(&before)).any(|owner| owner.has_other_members);
    let may_be_scratch = !config.has_all_roles || (!names_members && !has_grown);
    if may_be_scratch && config.security.secret.is_none() {
        return Ok(());
    }
    let message = format!("the default {now} does not exist, but this node has data in {before}");
    let join = if has_grown && !names_members { " and JOIN with the other members" } else { "" };
    let fix =
        format!("DATA_DIR={before} to use that data, or DATA_DIR={now}{join} to start without it");
    Err(Refused {
        problems: vec![Problem::new(Key::DataDir.name(), message, fix)],
        warnings: Vec::new(),
    })
}
