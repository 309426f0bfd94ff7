//! Handles the files that earlier releases left in the `DATA_DIR` of a cache node.

use std::io;
use std::path::{Path, PathBuf};

use dsync_core::compat::format::Format;
use dsync_core::config::NodeConfig;
use dsync_core::node::Role;
use dsync_core::problem::{Explanation, Fix};

use super::CannotStart;
use super::other_store::{has_log, has_used_redis};
use crate::app::exit;
use crate::raft::storage::fs::Fs;
use crate::raft::storage::identity::Owner;
use crate::raft::{explain_file_error, stored_format};
use crate::telemetry::Recent;

/// The first format in which the cache uses Raft whatever the settings select.
const ALWAYS_ON_RAFT: Format = Format(7);
/// The files of a Raft member. `identity` is last, so that the next start finishes an interrupted
/// move.
const RAFT_FILES: [&str; 3] = ["snapshots", "log", "identity"];
/// The file in which write-back listed the keys that it had not stored yet.
const JOURNAL: &str = "cache-dirty.log";

/// Prepares `DATA_DIR` for the cache's Raft group, and logs what the operator must know about it.
pub(super) fn prepare(
    config: &NodeConfig,
    fs: &dyn Fs,
    recent: &Recent,
) -> Result<(), CannotStart> {
    let dir = Path::new(&config.data_dir);
    if config.imports_cache
        && let Some(moved_to) = move_outdated_raft_files(fs, dir)?
    {
        tracing::warn!(
            "DATA_DIR has Raft files from before the cache was switched to Redis: they are moved \
             to {}, and the values are imported from Redis; to use those files instead, put them \
             back on all cache nodes, and set STORE=raft",
            moved_to.display()
        );
    }
    warn_if_init_is_needed(config, fs, dir);
    for why in [explain_missing_import(config, fs), explain_journal(fs, dir)].into_iter().flatten()
    {
        tracing::warn!("{why}");
        recent.add_config_warning(why);
    }
    Ok(())
}

/// Nodes with `JOIN` never found a group by themselves, so their cache waits for the operator.
fn warn_if_init_is_needed(config: &NodeConfig, fs: &dyn Fs, dir: &Path) {
    let is_new = !Owner::read_from_dir(fs, dir).is_ok_and(|owner| owner.cluster.is_some());
    if is_new && config.imports_cache && config.has_join_addresses() && has_used_redis(config, fs) {
        tracing::warn!(
            "the cache is now stored in Raft: when all nodes run this version, run `dsctl cluster \
             init` once; it founds only the missing roles, and the cache then imports its values \
             from Redis"
        );
    }
}

/// Moves Raft files of an earlier release into a new folder, and returns its path. With settings
/// that select Redis, that release did not use them, so their values are outdated.
fn move_outdated_raft_files(fs: &dyn Fs, dir: &Path) -> Result<Option<PathBuf>, CannotStart> {
    // `Identity::open` reports a directory that is in use, damaged, or of another role.
    let Some(owner) = Owner::read_from_dir(fs, dir).ok().filter(|it| it.role == Role::Cache) else {
        return Ok(None);
    };
    let Some(cluster) = owner.cluster.filter(|it| it.format() < ALWAYS_ON_RAFT) else {
        return Ok(None);
    };
    let cannot = |doing, path: &Path, error: io::Error| {
        let exit = exit::for_data_dir_error(error.kind());
        CannotStart::new(exit, explain_file_error(doing, path, &error))
    };
    let _lock = match fs.lock(&dir.join("lock")) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
        lock => lock.map_err(|error| cannot("lock", dir, error))?,
    };
    let format = stored_format(fs, dir, &owner).map_err(CannotStart::from_data_dir_error)?;
    if format >= ALWAYS_ON_RAFT {
        return Ok(None);
    }
    let folder = dir.join(format!("before-redis.{cluster}"));
    move_raft_files(fs, dir, &folder)
        .map_err(|error| cannot("move the old Raft files to", &folder, error))?;
    Ok(Some(folder))
}

fn move_raft_files(fs: &dyn Fs, dir: &Path, folder: &Path) -> io::Result<()> {
    fs.create_dir_all(folder)?;
    for name in RAFT_FILES {
        match fs.rename(&dir.join(name), &folder.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        fs.sync_dir(folder)?;
        fs.sync_dir(dir)?;
    }
    Ok(())
}

/// Returns a warning if the node has used Redis, but lost its Redis settings before the import.
/// This matches only at the first start, because that start creates the log.
fn explain_missing_import(config: &NodeConfig, fs: &dyn Fs) -> Option<Explanation> {
    (!config.imports_cache && !has_log(config, fs) && has_used_redis(config, fs)).then(|| {
        Explanation::new(format!(
            "this node has kept its values in Redis before (DATA_DIR {}), but its settings select \
             no Redis: the values are not imported",
            config.data_dir
        ))
        .with_fix_in_message(Fix::restart(
            "to import them, stop all cache nodes, remove `identity`, `log` and `snapshots` there, \
             and restore their Redis settings",
        ))
    })
}

/// Returns a warning if write-back may have left changes unstored. The journal has keys but no
/// values, so they cannot be recovered.
fn explain_journal(fs: &dyn Fs, dir: &Path) -> Option<Explanation> {
    let path = dir.join(JOURNAL);
    let size = fs.open(&path).and_then(|file| file.size()).ok()?;
    (size > 0).then(|| {
        Explanation::new(format!(
            "{} is not empty: write-back may have lost the last changes of the keys that it lists",
            path.display()
        ))
        .with_fix_in_message(Fix::restart("check those keys, and delete the file"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::dev::lock_node_config;
    use crate::raft::storage::fs::{SimFs, replace_file_atomically};
    use crate::store::redis::LastUsed;

    const DIR: &str = "/data/node-lock-1";

    fn disk_with(name: &str, content: &[u8]) -> SimFs {
        let fs = SimFs::new();
        fs.create_dir_all(Path::new(DIR)).unwrap();
        replace_file_atomically(&fs, Path::new(DIR), name, content).unwrap();
        fs
    }

    #[test]
    fn only_a_journal_with_entries_causes_a_warning() {
        let warns = |name, content: &[u8]| {
            explain_journal(&disk_with(name, content), Path::new(DIR)).is_some()
        };
        assert!(warns(JOURNAL, b"{\"dirty\":[\"k\",1]}\n"));
        assert!(!warns(JOURNAL, b"") && !warns("starts", b"1"));
    }

    #[test]
    fn node_that_used_redis_warns_if_it_cannot_import() {
        let warns = |name, imports_cache| {
            let config = lock_node_config(0, &[1], Path::new("/data"));
            let config = NodeConfig { role: Role::Cache, imports_cache, ..config };
            explain_missing_import(&config, &disk_with(name, b"x")).is_some()
        };
        assert!(warns(LastUsed::FILE, false));
        assert!(!warns(LastUsed::FILE, true) && !warns("starts", false));
    }
}
