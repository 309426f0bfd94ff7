//! The file operations needed by the log, the snapshots and the identity.
//!
//! They are in a trait so that a simulation can run the production code on `SimFs` (feature
//! `testing`), which loses unsynced data, tears writes, runs out of space, and fails an fsync on demand.
//!
//! Callers rely on these rules:
//! 1. Written bytes are on disk only after `sync_data` of their file has returned.
//! 2. A created, renamed or removed name is on disk only after `sync_dir` of its folder has
//!    returned.
//! 3. A rename is atomic: after a crash, the name refers to the old file or to the new one.
//! 4. After a failed sync, the state of all earlier writes is unknown; the sync is never repeated.

use std::fmt;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use dsync_core::raft::disk_space::Space;

use crate::task::disk_probe::DiskProbe;

#[cfg(any(test, feature = "testing"))]
mod sim;

#[cfg(any(test, feature = "testing"))]
pub use sim::{Crash, Image, SimFs};

/// File operations. All of them block, unless they say otherwise.
pub trait Fs: fmt::Debug + Send + Sync + 'static {
    /// Creates a folder and its parents.
    ///
    /// # Errors
    /// Any I/O error.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;
    /// Creates an empty file for reading and writing.
    ///
    /// # Errors
    /// `AlreadyExists`, or any other I/O error.
    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>>;
    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// `NotFound`, or any other I/O error.
    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>>;
    /// Renames a file, and replaces an existing one.
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    ///
    /// # Errors
    /// `NotFound`, or any other I/O error.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Returns the names of the files in a folder, sorted.
    ///
    /// # Errors
    /// Any I/O error.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Makes the names in a folder durable.
    ///
    /// # Errors
    /// Any I/O error; see rule 4.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
    /// Locks a lock file until the guard is dropped or the process ends.
    ///
    /// # Errors
    /// `WouldBlock` if another process or guard has locked it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsLock>>;
    /// Returns the disk space of a folder, if it is known.
    fn space(&self, _dir: &Path) -> Option<Space> {
        None
    }
    /// Like [`space`](Self::space), but never blocks, so it may be called on a runtime thread. The
    /// result may have been measured during the previous call.
    fn recent_space(&self, dir: &Path) -> Option<Space> {
        self.space(dir)
    }
    /// Removes a file, ignoring errors. Does not wait if the disk is slow, so it may be called on a
    /// runtime's thread.
    fn discard(&self, path: &Path) {
        drop(self.remove(path));
    }
    /// Makes the next read of a file come from the disk instead of the cache, if the system
    /// supports this.
    fn forget(&self, _path: &Path) {}
    /// Returns whether this is part of a simulation, which must not wait for other threads.
    fn is_simulated(&self) -> bool {
        false
    }
    /// Returns the extra time that a sync takes on a simulated disk.
    fn hangs(&self) -> Duration {
        Duration::ZERO
    }
}

/// An open file.
pub trait FsFile: fmt::Debug + Send + Sync {
    /// Returns the length of the file in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn size(&self) -> io::Result<u64>;
    /// Reads up to `buf.len()` bytes; fewer only at the end of the file.
    ///
    /// # Errors
    /// Any I/O error.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all bytes.
    ///
    /// # Errors
    /// Any I/O error; some of the bytes may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    /// Any I/O error.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Makes all written data durable, including the length.
    ///
    /// # Errors
    /// Any I/O error; see rule 4.
    fn sync_data(&self) -> io::Result<()>;
}

/// Holds a lock until dropped.
pub trait FsLock: fmt::Debug + Send + Sync {}

/// Reads a whole file.
///
/// # Errors
/// Any I/O error.
pub fn read_all(fs: &dyn Fs, path: &Path) -> io::Result<Vec<u8>> {
    let file = fs.open(path)?;
    let len = usize::try_from(file.size()?).map_err(io::Error::other)?;
    let mut bytes = vec![0; len];
    let read = file.read_at(&mut bytes, 0)?;
    bytes.truncate(read);
    Ok(bytes)
}

/// Replaces a file atomically: after a crash, it has either the old or the new content.
///
/// # Errors
/// Any I/O error. The old file remains unless the rename was done.
pub fn replace_file_atomically(
    fs: &dyn Fs,
    dir: &Path,
    name: &str,
    bytes: &[u8],
) -> io::Result<()> {
    let temporary = dir.join(format!("{name}.tmp"));
    match fs.remove(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let file = fs.create(&temporary)?;
    let written = file.write_at(bytes, 0).and_then(|()| file.sync_data());
    if let Err(error) = written.and_then(|()| fs.rename(&temporary, &dir.join(name))) {
        // Remove the temporary file, in case the disk is full. If this fails, the next call removes
        // it.
        drop(fs.remove(&temporary));
        return Err(error);
    }
    fs.sync_dir(dir)
}

/// Syncs the parent directories of `dir`, because any of them may be new. Ignores errors for
/// distant ancestors and for directories that this user cannot open.
///
/// # Errors
/// Any I/O error for the direct parent.
pub fn sync_parent_directories(fs: &dyn Fs, dir: &Path) -> io::Result<()> {
    for (far, above) in dir.ancestors().skip(1).enumerate() {
        let above = if above.as_os_str().is_empty() { Path::new(".") } else { above };
        match fs.sync_dir(above) {
            Err(error) if far == 0 && error.kind() != io::ErrorKind::PermissionDenied => {
                return Err(error);
            }
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// Creates a file that only its owner can read, because it contains names, values and payloads.
///
/// # Errors
/// Any I/O error; with `AlreadyExists`, the existing file is unchanged.
pub fn create_private_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all_at(bytes, 0)?;
    file.sync_all()
}

/// Restricts an existing folder to its owner, because it contains payloads and values. It may have
/// been created by hand or by an earlier version. Folders of other users are unchanged.
fn restrict_to_owner(dir: &Path) {
    let mode = std::fs::metadata(dir).map_or(0, |data| data.permissions().mode() & 0o7777);
    let narrow = mode & 0o7700;
    if mode == narrow {
        return;
    }
    let narrow = std::fs::Permissions::from_mode(narrow);
    if let Err(error) = std::fs::set_permissions(dir, narrow) {
        tracing::warn!("other users may be able to read {}: {error}", dir.display());
    }
}

/// Advice for a node whose data is damaged. It is safe to follow even if two nodes report damage at
/// the same time.
pub(crate) const REJOIN: &str = "If the other nodes have a leader (`dsctl raft leader`), move \
     this node's data directory away and start the node again: it rejoins with a new raft id and \
     copies their data. If they have no leader, leave the directory in place: docs/operate/recovery.md, \
     \"Damaged disks\"";

/// The operating system's files.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealFs;

impl Fs for RealFs {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        restrict_to_owner(dir);
        Ok(())
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        let file =
            OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)?;
        Ok(Box::new(RealFile(file)))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        Ok(Box::new(RealFile(OpenOptions::new().read(true).write(true).open(path)?)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        std::fs::remove_file(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(dir)? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsLock>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = options.open(path)?;
        rustix::fs::flock(&file, rustix::fs::FlockOperation::NonBlockingLockExclusive)?;
        Ok(Box::new(RealLock(file)))
    }

    fn space(&self, dir: &Path) -> Option<Space> {
        space(dir)
    }

    fn recent_space(&self, dir: &Path) -> Option<Space> {
        static SPACE: DiskProbe<Space> = DiskProbe::new();
        SPACE.last_result_and_refresh(dir, space)
    }

    fn discard(&self, path: &Path) {
        let path = path.to_owned();
        let (removed, done) = std::sync::mpsc::sync_channel(1);
        drop(std::thread::Builder::new().spawn(move || removed.send(std::fs::remove_file(path))));
        // On a healthy disk, the space is free again before the caller continues.
        drop(done.recv_timeout(Duration::from_millis(30)));
    }

    fn forget(&self, path: &Path) {
        if let Ok(file) = File::open(path) {
            crate::platform::drop_from_page_cache(&file);
        }
    }
}

/// Returns statistics for the file system of `folder`, or of its nearest existing ancestor.
fn file_system_stats(folder: &Path) -> Option<rustix::fs::StatVfs> {
    let there = folder.ancestors().find(|one| one.exists()).unwrap_or(Path::new("."));
    let there = if there.as_os_str().is_empty() { Path::new(".") } else { there };
    rustix::fs::statvfs(there).ok()
}

/// Returns a suggested fix if the file system of `folder` has almost no free inodes.
pub(crate) fn inode_shortage_hint(folder: &Path) -> Option<&'static str> {
    const INODES_MIN: u64 = 32;
    // File systems without a fixed inode count report a total of zero.
    file_system_stats(folder).filter(|stat| stat.f_files > 0 && stat.f_favail < INODES_MIN)?;
    Some("free inodes on that disk (df -i): delete files there, but none in DATA_DIR")
}

/// Returns the free and total space of the disk that holds `folder`.
fn space(folder: &Path) -> Option<Space> {
    let stat = file_system_stats(folder)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    let space = Space { free: bytes(stat.f_bavail), total: bytes(stat.f_blocks) };
    // Some file systems do not report their size.
    (space.total > 0).then_some(space)
}

#[derive(Debug)]
struct RealFile(File);

impl FsFile for RealFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut done = 0;
        while let Some(rest) = buf.get_mut(done..).filter(|rest| !rest.is_empty()) {
            let at = offset + u64::try_from(done).map_err(io::Error::other)?;
            match self.0.read_at(rest, at) {
                Ok(0) => break,
                Ok(n) => done += n,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

/// The lock is held while the file is open.
#[derive(Debug)]
struct RealLock(#[expect(dead_code, reason = "held for its lock")] File);

impl FsLock for RealLock {}
