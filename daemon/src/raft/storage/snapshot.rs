//! Snapshots on disk: written to a temporary file, synced and renamed; only the latest is kept.
//!
//! A file is `DSYNCSNP | format u8 | header length u32 | header | data | xxh3 u64`, little endian.
//! The header contains [`dsync::peer`] types in postcard format: the last covered entry, and the
//! current membership with its entry. The checksum covers everything before it.
//!
//! # Guarantees
//! 1. Only complete files on disk have a name `snap-….snap`.
//! 2. Older snapshots are removed only after that, and are no longer needed.
//! 3. Only the latest snapshot is used: if it is damaged, no older one can replace it, because the
//!    log may have been purged up to the latest.
//!
//! Everything here blocks.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dsync::peer;
use dsync_core::raft::disk_space::Space;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::fs::Fs;
use crate::raft::state::encode::{Encode, FnWriter};
use crate::raft::types::{
    LogId, SnapshotMeta, StoredMembership, Unusable, log_id_from_peer, log_id_to_peer,
    membership_from_peer, membership_to_peer,
};

mod data;
mod draft;
mod reader;

pub(crate) use self::data::SnapshotData;
pub use self::draft::{Draft, Written};
pub(crate) use self::reader::Stored;

const MAGIC: &[u8; 8] = b"DSYNCSNP";
pub(crate) const FORMAT: u8 = 1;
/// Size of magic, format and header length.
const FIXED: usize = 13;
const CHECKSUM: usize = 8;
/// Size of a single write or read.
const PIECE: usize = 1 << 20;

/// Why a snapshot cannot be read or written.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.explanation())]
pub enum SnapshotError {
    /// A system call failed.
    Io {
        /// The operation that failed.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The system error.
        source: io::Error,
    },
    /// The latest snapshot is damaged.
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with the file.
        why: String,
    },
    /// A later version wrote the file.
    Format {
        /// The file.
        path: PathBuf,
        /// The format found in the file.
        format: u8,
    },
    /// The log starts after the end of the snapshots.
    Missing {
        /// The folder.
        dir: PathBuf,
        /// The last entry that the latest snapshot covers.
        covered: Option<u64>,
        /// The last purged entry of the log.
        purged: u64,
    },
    /// A piece does not follow the previous one.
    OutOfOrder {
        /// The offset of the rejected piece.
        offset: u64,
        /// The offset at which the next piece was expected.
        expected: u64,
    },
}

impl SnapshotError {
    /// Returns the corresponding I/O error kind.
    pub fn kind(&self) -> io::ErrorKind {
        match self {
            Self::Io { source, .. } => source.kind(),
            Self::Damaged { .. } | Self::Missing { .. } => io::ErrorKind::InvalidData,
            Self::Format { .. } => io::ErrorKind::Unsupported,
            Self::OutOfOrder { .. } => io::ErrorKind::InvalidInput,
        }
    }
}

impl From<SnapshotError> for io::Error {
    fn from(error: SnapshotError) -> Self {
        Self::new(error.kind(), error)
    }
}

/// The state of a machine at a position of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The last log entry and the membership that the snapshot covers.
    pub meta: SnapshotMeta,
    /// The state, encoded by the machine.
    pub data: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Header {
    last: Option<peer::LogId>,
    membership_at: Option<peer::LogId>,
    membership: peer::Membership,
}

impl Header {
    fn from_meta(meta: &SnapshotMeta) -> Self {
        let stored = &meta.last_membership;
        Self {
            last: meta.last_log_id.as_ref().map(log_id_to_peer),
            membership_at: stored.log_id().as_ref().map(log_id_to_peer),
            membership: membership_to_peer(stored.membership()),
        }
    }

    fn meta(&self) -> Result<SnapshotMeta, Unusable> {
        let membership = membership_from_peer(&self.membership)?;
        let at = self.membership_at.map(log_id_from_peer);
        Ok(SnapshotMeta {
            last_log_id: self.last.map(log_id_from_peer),
            last_membership: StoredMembership::new(at, membership),
        })
    }

    /// Returns the file name, which sorts by the covered position.
    fn name(&self) -> String {
        let (next, term) =
            self.last.map_or((0, 0), |last| (last.index.saturating_add(1), last.term));
        format!("snap-{next:016x}-{term:016x}.snap")
    }
}

/// The snapshots of one node.
#[derive(Debug)]
pub struct SnapshotStore {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    drafts: AtomicU64,
    /// Locked while a snapshot is published or opened.
    publishing: Mutex<()>,
    /// Size of the latest snapshot, available without locking.
    size: AtomicU64,
}

impl SnapshotStore {
    /// Opens or creates a folder, and removes unfinished files.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn open(fs: Arc<dyn Fs>, dir: &Path) -> Result<Self, SnapshotError> {
        fs.create_dir_all(dir).map_err(io_error("create", dir))?;
        if let Some(parent) = dir.parent() {
            fs.sync_dir(parent).map_err(io_error("sync", parent))?;
        }
        remove_drafts(fs.as_ref(), dir).map_err(io_error("clear", dir))?;
        let drafts = AtomicU64::new(first_draft_number());
        let publishing = Mutex::new(());
        let newest = names(fs.as_ref(), dir)?.pop().map(|name| dir.join(name));
        let size = newest.and_then(|path| fs.open(&path).and_then(|file| file.size()).ok());
        let size = AtomicU64::new(size.unwrap_or(0));
        Ok(Self { fs, dir: dir.to_path_buf(), drafts, publishing, size })
    }

    /// Returns the free and total space of the snapshot directory's disk, if known.
    pub fn space(&self) -> Option<Space> {
        self.fs.space(&self.dir)
    }

    /// Like [`space`](Self::space), but never blocks. The result may have been measured during the
    /// previous call.
    pub fn recent_space(&self) -> Option<Space> {
        self.fs.recent_space(&self.dir)
    }

    /// Makes the next read of the latest snapshot come from the disk.
    pub fn drop_latest_from_page_cache(&self) {
        if let Some(newest) = self.names().ok().and_then(|mut names| names.pop()) {
            self.fs.forget(&self.dir.join(newest));
        }
    }

    /// Returns the file names of the snapshots, the latest last.
    fn names(&self) -> Result<Vec<String>, SnapshotError> {
        names(self.fs.as_ref(), &self.dir)
    }

    /// Reads and verifies the latest snapshot.
    ///
    /// # Errors
    /// [`SnapshotError::Damaged`] or [`SnapshotError::Format`] with the file; no older snapshot is
    /// used instead.
    pub fn current(&self) -> Result<Option<Snapshot>, SnapshotError> {
        self.open_current()?.map(Stored::read_into_memory).transpose()
    }

    /// Like [`current`](Self::current), but returns the open file instead of loading the state into
    /// memory.
    pub(crate) fn open_current(&self) -> Result<Option<Stored>, SnapshotError> {
        let _publishing = self.publishing.lock();
        open_newest(self.fs.as_ref(), &self.dir)
    }

    /// Returns the size of the latest snapshot in bytes, or 0 if there is none.
    pub fn size(&self) -> u64 {
        self.size.load(Ordering::Relaxed)
    }

    /// Checks that a log purged up to `purged` continues where the latest snapshot ends.
    ///
    /// # Errors
    /// [`SnapshotError::Missing`].
    pub fn check_covers(
        &self,
        covered: Option<LogId>,
        purged: Option<LogId>,
    ) -> Result<(), SnapshotError> {
        let covered = covered.map(|id| id.index());
        match purged.map(|id| id.index()) {
            Some(purged) if covered < Some(purged) => {
                Err(SnapshotError::Missing { dir: self.dir.clone(), covered, purged })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Stores a snapshot durably and removes older ones; ignores one that covers less than the
    /// latest.
    ///
    /// # Errors
    /// [`SnapshotError::Io`]: the latest snapshot is unchanged.
    pub fn save(&self, snapshot: &Snapshot) -> Result<(), SnapshotError> {
        self.publish(self.write(snapshot)?)
    }

    /// Writes a snapshot to a temporary file.
    ///
    /// # Errors
    /// [`SnapshotError::Io`]: the file is removed.
    pub fn write(&self, snapshot: &Snapshot) -> Result<Written, SnapshotError> {
        let mut draft = self.create_draft(&snapshot.meta)?;
        for piece in snapshot.data.chunks(PIECE) {
            draft.write(draft.data_bytes_written(), piece)?;
        }
        draft.close()
    }

    /// Writes a state to a temporary file while it is encoded.
    pub(crate) fn write_state(&self, meta: &SnapshotMeta, state: &Encode) -> io::Result<Written> {
        let mut draft = self.create_draft(meta)?;
        state(&mut FnWriter(|piece: &[u8]| -> io::Result<()> {
            // Recheck the free space for each piece, because backups and other roles may be using
            // it too. If the log runs out of space, the node stops.
            let bytes = u64::try_from(piece.len()).unwrap_or(u64::MAX);
            if self.space().is_some_and(|space| !space.has_room_for_snapshot(bytes)) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            Ok(draft.append_bytes(piece)?)
        }))?;
        Ok(draft.close()?)
    }

    /// Starts to receive a snapshot in pieces.
    ///
    /// # Errors
    /// [`SnapshotError::Io`].
    pub fn create_draft(&self, meta: &SnapshotMeta) -> Result<Draft, SnapshotError> {
        let number = self.drafts.fetch_add(1, Ordering::Relaxed);
        Draft::create(
            &self.fs,
            self.dir.join(format!("draft-{number}.tmp")),
            &Header::from_meta(meta),
        )
    }

    /// Makes a snapshot the latest and removes older ones, unless there is a newer one.
    ///
    /// # Errors
    /// [`SnapshotError::Io`]: the latest snapshot is unchanged.
    pub fn publish(&self, written: Written) -> Result<(), SnapshotError> {
        let _publishing = self.publishing.lock();
        let name = written.name.as_str();
        let newest = self.names()?.pop();
        if newest.is_some_and(|newest| newest.as_str() > name) {
            return Ok(());
        }
        let path = self.dir.join(name);
        self.fs.rename(&written.path, &path).map_err(io_error("rename to", &path))?;
        self.fs.sync_dir(&self.dir).map_err(io_error("sync", &self.dir))?;
        self.size.store(written.bytes(), Ordering::Relaxed);
        for older in self.names()?.iter().filter(|older| older.as_str() < name) {
            let path = self.dir.join(older);
            self.fs.remove(&path).map_err(io_error("remove", &path))?;
        }
        // The temporary file was renamed, so dropping this removes nothing.
        drop(written);
        Ok(())
    }
}

/// Returns the number of a new store's first temporary file. A node that was stopped in this process
/// may still be writing or removing its own, so no two stores use the same names.
fn first_draft_number() -> u64 {
    static STORES: AtomicU64 = AtomicU64::new(0);
    STORES.fetch_add(1, Ordering::Relaxed) << 32
}

/// Opens and verifies the latest snapshot in a folder.
pub(crate) fn open_newest(fs: &dyn Fs, dir: &Path) -> Result<Option<Stored>, SnapshotError> {
    names(fs, dir)?.pop().map(|name| Stored::open(fs, dir.join(&name), &name)).transpose()
}

/// Returns the file names of the snapshots in a folder, the latest last.
fn names(fs: &dyn Fs, dir: &Path) -> Result<Vec<String>, SnapshotError> {
    let mut names = fs.list(dir).map_err(io_error("list", dir))?;
    names.retain(|name| name.starts_with("snap-"));
    Ok(names)
}

/// Removes unfinished files.
///
/// # Errors
/// Any I/O error, except that a missing folder is treated as empty.
pub fn remove_drafts(fs: &dyn Fs, dir: &Path) -> io::Result<()> {
    let names = match fs.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        names => names?,
    };
    let drafts = names.iter().filter(|name| name.starts_with("draft-"));
    drafts.map(|name| dir.join(name)).try_for_each(|path| fs.remove(&path))
}

fn other_io_error(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::other(error)
}

fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SnapshotError {
    let path = path.to_path_buf();
    move |source| SnapshotError::Io { doing, path, source }
}

#[cfg(test)]
mod tests;
