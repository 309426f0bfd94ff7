//! Remembers which subshells have run `lock acquire`. A refused request leaves nothing in the
//! cluster, so a later `lock release` could not tell such a subshell from one that releases its
//! parent's lock on purpose.
//!
//! Each note is an empty file, whose name has the subshell's [key](Process::key).

use std::fs;
use std::path::PathBuf;

use dsync_ops::doctor::notes::{create_notes_directory, private_note_path};

use super::ancestors::Process;

/// The notes of one lock, for the processes of one PID namespace.
#[derive(Debug)]
pub(super) struct AskingSubshells<'a> {
    pub(super) namespace: &'a str,
    pub(super) lock: &'a str,
}

impl AskingSubshells<'_> {
    /// Notes that these subshells ask for the lock, and deletes the notes of those that have exited.
    /// Errors are ignored, because a lock must also work on a read-only file system.
    pub(super) fn record(&self, subshells: &[String]) {
        if subshells.is_empty() {
            return;
        }
        create_notes_directory();
        let Some(folder) = self.folder() else { return };
        drop(fs::create_dir(&folder));
        for note in fs::read_dir(&folder).into_iter().flatten().flatten() {
            let name = note.file_name();
            let key = name.to_str().and_then(|name| Some(name.split_once('-')?.1));
            if !key.is_some_and(Process::is_running) {
                drop(fs::remove_file(note.path()));
            }
        }
        for key in subshells {
            drop(fs::write(folder.join(self.file_name(key)), ""));
        }
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.folder().is_some_and(|folder| folder.join(self.file_name(key)).exists())
    }

    fn folder(&self) -> Option<PathBuf> {
        private_note_path(&format!("subshells-{}", self.namespace))
    }

    fn file_name(&self, key: &str) -> String {
        format!("{}-{key}", self.lock)
    }
}
