//! Notes that nodes leave on their machine, such as their last words, in a folder that only their user can read.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use dsync_core::doctor::Departure;

/// Older words are probably about another cluster.
const KEPT: Duration = Duration::from_secs(3_600);

fn user() -> Option<u32> {
    Some(fs::metadata("/proc/self").ok()?.uid())
}

/// The folder, which may not exist yet.
pub fn folder() -> Option<PathBuf> {
    Some(std::env::temp_dir().join(format!("dsync-{}", user()?)))
}

/// The file with the last words of the node that had this port.
pub fn file(port: u16) -> Option<PathBuf> {
    path(&format!("ended-{port}.json"))
}

/// The path of a note. `None` unless the folder is this user's alone: anybody can make one with its name.
pub fn path(name: &str) -> Option<PathBuf> {
    let folder = folder()?;
    let found = fs::symlink_metadata(&folder).ok()?;
    let is_own = found.is_dir() && Some(found.uid()) == user() && found.mode() & 0o777 == 0o700;
    is_own.then(|| folder.join(name))
}

/// The last words of the node that had this port, if they are recent.
pub fn read(port: u16) -> Option<Departure> {
    let file = file(port)?;
    let age = fs::metadata(&file).ok()?.modified().ok()?.elapsed().unwrap_or_default();
    let words: Departure = serde_json::from_slice(&fs::read(file).ok()?).ok()?;
    (age < KEPT).then(|| Departure { ms_ago: crate::human::millis(age), ..words })
}
