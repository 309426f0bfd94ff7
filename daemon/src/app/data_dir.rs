//! Detects mistakes with DATA_DIR that are visible only on the node's own machine.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use dsync_core::config::{NodeConfig, Store};
use dsync_core::node::{ALL_ROLES, Role};
use dsync_core::problem::{Condition, Explanation, Fix};
use dsync_core::text::shell_word;
use dsync_ops::doctor::notes;

use crate::raft::storage::fs::RealFs;
use crate::raft::storage::identity::Owner;

/// Returns the path of the file that records the node's DATA_DIR at its last start.
fn data_dir_record_file(config: &NodeConfig) -> Option<PathBuf> {
    let NodeConfig { node_id, port, store, .. } = config;
    notes::private_note_path(&format!("data-{node_id}-{port}"))
        .filter(|_| *store == Store::Raft || config.has_all_roles)
}

/// Records the DATA_DIR of a node that has started.
pub(super) fn record_data_dir(config: &NodeConfig) {
    notes::create_notes_directory();
    if let Some(note) = data_dir_record_file(config) {
        drop(fs::write(note, &config.data_dir));
    }
}

/// Returns the DATA_DIR that this node had at its last start.
pub(super) fn previous_data_dir(config: &NodeConfig) -> Option<String> {
    fs::read_to_string(data_dir_record_file(config)?).ok()
}

/// Returns a warning if the node starts empty although the data of its last start still exists.
///
/// Otherwise a whole cluster that is started in another working directory would look healthy, but
/// be empty.
pub(super) fn left_behind(config: &NodeConfig) -> Option<Explanation> {
    let before = previous_data_dir(config)?;
    let now = &config.data_dir;
    let first = |dir: &str| {
        let roles = NodeConfig { data_dir: dir.to_owned(), ..config.clone() }.roles();
        roles.into_iter().next().map(|role| PathBuf::from(role.data_dir))
    };
    let cluster = Owner::read_from_dir(&RealFs, &first(&before)?).ok()?.cluster?;
    (!first(now)?.join("identity").exists()).then(|| {
        Explanation::new(format!(
            "this node started with an empty DATA_DIR {now}, but its data of cluster {cluster} is in {before}"
        ))
        .with_condition(Condition::DataLeftBehind { cluster })
        .with_fix_in_message(format!(
            "stop all nodes with this warning, then start this one with DATA_DIR={before} (otherwise, \
             the next start continues without that data)"
        ))
    })
}

/// Returns an error if DATA_DIR was written by a node with one role and this node has all roles, or
/// vice versa. The layouts differ, so this node would not find the data.
pub(super) fn explain_node_type_mismatch(config: &NodeConfig) -> Option<Explanation> {
    let dir = Path::new(&config.data_dir);
    let fs = &RealFs;
    let found = if config.has_all_roles {
        Owner::read_from_dir(fs, dir).map(|owner| owner.role.as_str())
    } else {
        Owner::read_from_dir(fs, &dir.join(Role::Lock.as_str())).map(|_| ALL_ROLES)
    };
    let found = found.ok()?;
    let dir = dir.display();
    let wanted = config.node_type();
    let what =
        format!("DATA_DIR {dir} has the data of NODE_TYPE={found}, not of NODE_TYPE={wanted}");
    Some(Explanation::new(what).with_fix_in_message(Fix::start(format!(
        "set NODE_TYPE={found}, or use another DATA_DIR; to migrate the data, use `dsctl backup` and `dsctl restore`"
    ))))
}

/// Adds advice to a file system error, which names neither the DATA_DIR setting nor the owner of
/// the directory.
pub(super) fn with_advice(config: &NodeConfig, why: Explanation) -> Explanation {
    let Condition::FileError { is_denied } = why.condition else { return why };
    let dir = Path::new(&config.data_dir);
    let me = rustix::process::geteuid().as_raw();
    let there = dir.ancestors().find_map(|path| Some((path, fs::metadata(path).ok()?.uid())));
    match there.filter(|(_, owner)| *owner != me && is_denied) {
        Some((path, owner)) => {
            let above = shell_word(&path.to_string_lossy());
            let dir_name = shell_word(&config.data_dir);
            let how = match dir.try_exists() {
                Ok(true) => format!("chown -R {me} {dir_name}"),
                Ok(false) => format!("mkdir -p {dir_name} && chown -R {me} {dir_name}"),
                // A parent directory is inaccessible, for example after another user ran dsd.
                Err(_) => format!("chown -R {me} {above}, if only dsync uses that folder"),
            };
            Explanation::new(format!("{}: {} belongs to user {owner}", why.summary, path.display()))
                .with_condition(why.condition)
                .with_fix_in_message(Fix::start(format!(
                    "give user {me}, which runs dsd, write access ({how}), or set another DATA_DIR"
                )))
        }
        None if why.fix.is_some() => why,
        None => why.with_fix_in_message(Fix::start(
            "check that path and its disk, or set another DATA_DIR",
        )),
    }
}
