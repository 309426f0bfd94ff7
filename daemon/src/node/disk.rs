//! What a node reports about the disk of its DATA_DIR. A disk that hangs delays a report only
//! briefly, and nothing else.

use std::path::Path;
use std::sync::Arc;

use dsync_core::raft::disk_space::Space;

use super::RoleService;
use crate::raft::storage::fs::{Fs as _, RealFs, inode_shortage_hint};
use crate::raft::storage::log::holds_log;
use crate::task::disk_probe::DiskProbe;

/// The state of the disk and of the files in DATA_DIR.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct DiskFacts {
    pub(super) space: Option<Space>,
    /// Whether the files of the Raft log are missing.
    pub(super) lacks_log: bool,
    /// The fix to suggest if the disk is running out of inodes.
    pub(super) inode_hint: Option<&'static str>,
}

impl RoleService {
    pub(super) async fn disk_facts(&self) -> DiskFacts {
        static FACTS: DiskProbe<DiskFacts> = DiskProbe::new();
        let parts = self.parts();
        let dir = Path::new(&parts.me.config.data_dir);
        let fs = Arc::clone(&parts.fs);
        let look = move |dir: &Path| {
            Some(DiskFacts {
                space: RealFs.space(dir),
                lacks_log: !holds_log(&*fs, &dir.join("log")).unwrap_or(false),
                inode_hint: inode_shortage_hint(dir),
            })
        };
        let facts = if parts.fs.is_simulated() {
            look(dir)
        } else {
            FACTS.fresh_or_last_result(dir, look).await
        };
        facts.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_space_is_reported_for_a_directory_that_does_not_exist_yet() {
        let folder = tempfile::TempDir::new().unwrap();
        let disk = RealFs.space(&folder.path().join("not/yet/there")).unwrap();
        assert!(disk.free > 0 && disk.total >= disk.free);
        assert!(RealFs.space(Path::new("nowhere")).is_some());
    }
}
