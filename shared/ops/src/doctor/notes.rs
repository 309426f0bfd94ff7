//! Files that nodes and `dsctl` leave on their machine, such as exit reports, in a folder that only
//! their user can read.

use std::fs;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::PathBuf;
use std::time::Duration;

use dsync_core::node::Role;
use dsync_core::problem::{ExitReport, Explanation};
use dsync_doctor::parse_exit_reason;
use serde::{Deserialize, Serialize};

/// The contents of the file that a node writes when it exits.
#[derive(Serialize, Deserialize)]
struct ExitNote {
    node: String,
    role: Role,
    address: String,
    /// The exit message.
    why: String,
    /// Why the node exited, as an encoded [`Explanation`]. Files of formats 1 to 3 lack it.
    #[serde(default)]
    reason: Vec<u8>,
}

/// Maximum age of an exit report. Older reports are probably from another cluster.
const EXIT_REPORT_MAX_AGE: Duration = Duration::from_secs(3_600);

fn current_uid() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// Returns the path of this user's folder for notes, which may not exist yet.
pub fn notes_directory() -> PathBuf {
    std::env::temp_dir().join(format!("dsync-{}", current_uid()))
}

/// Creates the folder for notes if it does not exist.
pub fn create_notes_directory() {
    drop(fs::DirBuilder::new().mode(0o700).create(notes_directory()));
}

/// Returns the path of the exit report of the node that used `port`.
pub fn exit_report_path(port: u16) -> Option<PathBuf> {
    private_note_path(&format!("ended-{port}.json"))
}

/// Returns the path of a note. Returns `None` unless the folder is private to this user, because
/// any user could have created a folder with that name.
pub fn private_note_path(name: &str) -> Option<PathBuf> {
    let folder = notes_directory();
    let found = fs::symlink_metadata(&folder).ok()?;
    let is_own = found.is_dir() && found.uid() == current_uid() && found.mode() & 0o777 == 0o700;
    is_own.then(|| folder.join(name))
}

/// Serializes an exit report for storing in the file at `exit_report_path`.
pub fn encode(exit: ExitReport) -> Option<Vec<u8>> {
    let ExitReport { node, role, address, reason, .. } = exit;
    let note = ExitNote { node, role, address, reason: reason.encode(), why: reason.message };
    serde_json::to_vec(&note).ok()
}

fn decode(bytes: &[u8]) -> Option<ExitReport> {
    let ExitNote { node, role, address, why, reason } = serde_json::from_slice(bytes).ok()?;
    let reason = Explanation::decode(&reason).unwrap_or_else(|| parse_exit_reason(&why));
    Some(ExitReport { node, role, address, ms_ago: 0, reason })
}

/// Returns the exit report of the node that used `port`, if the node exited within the last hour.
pub fn read_exit_report(port: u16) -> Option<ExitReport> {
    let file = exit_report_path(port)?;
    let age = fs::metadata(&file).ok()?.modified().ok()?.elapsed().unwrap_or_default();
    let exit = decode(&fs::read(file).ok()?)?;
    (age < EXIT_REPORT_MAX_AGE).then(|| ExitReport { ms_ago: crate::human::millis(age), ..exit })
}

#[cfg(test)]
mod tests {
    use dsync_core::problem::{Condition, Fix};

    use super::*;

    #[test]
    fn exit_notes_are_read_across_versions() {
        let reason = Explanation::new("taken")
            .with_condition(Condition::DataDirInUse)
            .with_fix_in_message(Fix::start("wait"));
        let node = "a".to_owned();
        let address = "h:1".to_owned();
        let exit = ExitReport { node, role: Role::Lock, address, ms_ago: 0, reason };
        let note = encode(exit.clone()).unwrap();
        assert_eq!(decode(&note), Some(exit));
        let note = br#"{"node": "a", "role": "Lock", "address": "h:1", "ms_ago": 0,
            "why": "DATA_DIR d is in use by another process"}"#;
        assert_eq!(decode(note).unwrap().reason.condition, Condition::DataDirInUse);
    }
}
