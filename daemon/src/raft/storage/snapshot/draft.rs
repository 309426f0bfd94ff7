//! The temporary file of a snapshot or a backup, written with blocking I/O.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use xxhash_rust::xxh3::Xxh3Default;

use super::{CHECKSUM, FORMAT, Header, MAGIC, SnapshotError, Stored, io_error, other_io_error};
use crate::raft::storage::fs::{Fs, FsFile};

/// Number of bytes written between syncs. Syncing often keeps a large backlog of unsynced data from
/// delaying the syncs of the Raft log on the same disk.
const SYNC_EVERY: u64 = 4 << 20;

/// A complete snapshot on disk that is not published yet; if it is dropped, the file is removed.
#[derive(Debug)]
pub struct Written {
    fs: Arc<dyn Fs>,
    pub(super) path: PathBuf,
    pub(super) name: String,
    /// File offset of the data, after the header.
    data_at: u64,
    bytes: u64,
}

impl Written {
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Opens the file and verifies its checksum.
    pub(crate) fn open(&self) -> Result<Stored, SnapshotError> {
        Stored::open(self.fs.as_ref(), self.path.clone(), &self.name)
    }

    /// Returns the size of the data, excluding the header and the checksum.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.bytes - self.data_at - u64::try_from(CHECKSUM).unwrap_or_default()
    }

    /// Reads up to `length` bytes of data at `offset`, without verifying the checksum.
    pub(crate) fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>, SnapshotError> {
        let mut bytes = vec![0; length];
        let read = self
            .fs
            .open(&self.path)
            .and_then(|file| file.read_at(&mut bytes, self.data_at + offset));
        bytes.truncate(read.map_err(io_error("read", &self.path))?);
        Ok(bytes)
    }
}

impl Drop for Written {
    fn drop(&mut self) {
        // A published file no longer has this name. If the removal fails, the next startup removes
        // the file.
        self.fs.discard(&self.path);
    }
}

/// A snapshot that is being written; if it is dropped, the file is removed.
pub struct Draft {
    file: Box<dyn FsFile>,
    /// Removes the file on drop, unless it has been published.
    written: Written,
    length: u64,
    /// Number of bytes that have been synced to disk.
    synced: u64,
    hash: Xxh3Default,
}

impl fmt::Debug for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Draft")
            .field("of", &self.written)
            .field("length", &self.length)
            .finish_non_exhaustive()
    }
}

impl Draft {
    pub(super) fn create(
        fs: &Arc<dyn Fs>,
        path: PathBuf,
        header: &Header,
    ) -> Result<Self, SnapshotError> {
        let file = fs.create(&path).map_err(io_error("create", &path))?;
        let written =
            Written { fs: Arc::clone(fs), path, name: header.name(), data_at: 0, bytes: 0 };
        let mut draft = Self { file, written, length: 0, synced: 0, hash: Xxh3Default::new() };
        let encoded = postcard::to_stdvec(header).map_err(|error| {
            io_error("encode the header of", &draft.written.path)(other_io_error(error))
        })?;
        let size = u32::try_from(encoded.len()).map_err(|error| {
            io_error("encode the header of", &draft.written.path)(other_io_error(error))
        })?;
        draft.append_bytes(&[MAGIC, &[FORMAT][..], &size.to_le_bytes(), &encoded].concat())?;
        draft.written.data_at = draft.length;
        Ok(draft)
    }

    /// Returns the number of data bytes written so far, which is the offset of the next piece.
    pub const fn data_bytes_written(&self) -> u64 {
        self.length - self.written.data_at
    }

    /// Appends a piece of the snapshot's data.
    ///
    /// # Errors
    /// [`SnapshotError::OutOfOrder`] if `offset` is not the end of the data. Nothing is written
    /// then.
    pub fn write(&mut self, offset: u64, piece: &[u8]) -> Result<(), SnapshotError> {
        let expected = self.data_bytes_written();
        if offset != expected {
            return Err(SnapshotError::OutOfOrder { offset, expected });
        }
        self.append_bytes(piece)
    }

    pub(super) fn append_bytes(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let write = io_error("write", &self.written.path);
        self.file.write_at(bytes, self.length).map_err(write)?;
        self.hash.update(bytes);
        self.length += u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        if self.length >= self.synced + SYNC_EVERY {
            self.file.sync_data().map_err(io_error("sync", &self.written.path))?;
            self.synced = self.length;
        }
        Ok(())
    }

    /// Appends the checksum and syncs the file.
    ///
    /// # Errors
    /// [`SnapshotError::Io`]: the file is removed.
    pub fn close(mut self) -> Result<Written, SnapshotError> {
        let checksum = self.hash.digest().to_le_bytes();
        self.append_bytes(&checksum)?;
        self.file.sync_data().map_err(io_error("sync", &self.written.path))?;
        self.written.bytes = self.length;
        Ok(self.written)
    }
}
