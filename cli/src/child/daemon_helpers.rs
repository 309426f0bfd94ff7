//! Finds the processes that stay in the command's session, but only serve a daemon. An example is
//! the proxy of an ssh connection with `ControlPersist`, which runs for as long as its master does.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::process_tree::{Process, descendants_in};

/// The permission bit `S_IWUSR`.
const OWNER_WRITE: u32 = 0o200;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PipeEnd {
    inode: u64,
    is_write_end: bool,
}

impl PipeEnd {
    /// Reads a link in `/proc/PID/fd`. Returns `None` unless it refers to an anonymous pipe.
    fn read(link: &Path) -> Option<Self> {
        let target = fs::read_link(link).ok()?;
        let inode = target.to_str()?.strip_prefix("pipe:[")?.strip_suffix(']')?.parse().ok()?;
        // The permissions of the link show how the file was opened.
        let mode = fs::symlink_metadata(link).ok()?.mode();
        Some(Self { inode, is_write_end: mode & OWNER_WRITE != 0 })
    }

    fn opposite(self) -> Self {
        Self { is_write_end: !self.is_write_end, ..self }
    }
}

/// Returns the ids of the processes whose stdin and stdout are both pipes to a daemon, and of their
/// descendants. The daemons are those of `all` that are in none of `sessions`.
///
/// Holding the same end of a pipe does not count, because a daemon and a background step may both
/// have inherited it.
pub(super) fn daemon_helpers(all: &[Process], sessions: [i32; 2]) -> BTreeSet<i32> {
    let daemons = all.iter().filter(|one| !sessions.contains(&one.session));
    let links = daemons.filter_map(|one| fs::read_dir(format!("/proc/{}/fd", one.id)).ok());
    let daemon_ends: BTreeSet<_> =
        links.flatten().filter_map(|link| PipeEnd::read(&link.ok()?.path())).collect();
    if daemon_ends.is_empty() {
        return BTreeSet::new();
    }
    let leads_to_daemon = |id: i32, descriptor: i32| {
        PipeEnd::read(Path::new(&format!("/proc/{id}/fd/{descriptor}")))
            .is_some_and(|end| daemon_ends.contains(&end.opposite()))
    };
    let ids = all.iter().map(|one| one.id);
    let mut helpers: BTreeSet<_> =
        ids.filter(|id| leads_to_daemon(*id, 0) && leads_to_daemon(*id, 1)).collect();
    helpers.extend(descendants_in(all, helpers.clone()).iter().map(|one| one.id));
    helpers
}
