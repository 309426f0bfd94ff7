//! Reads a snapshot file piece by piece, with blocking I/O.

use std::path::PathBuf;

use xxhash_rust::xxh3::Xxh3Default;

use super::{CHECKSUM, FIXED, FORMAT, Header, MAGIC, PIECE, Snapshot, SnapshotError, io_error};
use crate::raft::state::decode::Source;
use crate::raft::storage::fs::{Fs, FsFile};
use crate::raft::types::SnapshotMeta;

/// An open snapshot file with a verified checksum. It stays readable even after a newer snapshot
/// has replaced it.
pub(crate) struct Stored {
    pub(crate) meta: SnapshotMeta,
    path: PathBuf,
    file: Box<dyn FsFile>,
    /// File offset of the next read. Reading stops at `end`, where the checksum starts.
    at: u64,
    end: u64,
    /// Running hash of all bytes before `at`.
    hash: Box<Xxh3Default>,
    checksum: u64,
}

impl Stored {
    /// Opens a snapshot file, and verifies its checksum before parsing the header.
    pub(super) fn open(fs: &dyn Fs, path: PathBuf, name: &str) -> Result<Self, SnapshotError> {
        let file = fs.open(&path).map_err(io_error("read", &path))?;
        let end = file.size().map_err(io_error("read", &path))?;
        let meta = SnapshotMeta::default();
        let hash = Box::default();
        let mut stored = Self { meta, path, file, at: 0, end, hash, checksum: 0 };
        stored.verify()?;
        let header = stored.read_header()?;
        if header.name() != name {
            return Err(stored.damage_error(format!(
                "its header does not match its file name: the header is for {}",
                header.name()
            )));
        }
        stored.meta = header.meta().map_err(|error| stored.damage_error(error))?;
        Ok(stored)
    }

    fn verify(&mut self) -> Result<(), SnapshotError> {
        if self.read(0, MAGIC.len().min(self.remaining_bytes()))? != MAGIC {
            return Err(self.damage_error("it does not begin like a snapshot"));
        }
        self.end = self.end.saturating_sub(to_u64(CHECKSUM));
        let checksum = self.read(self.end, CHECKSUM)?.try_into();
        self.checksum =
            u64::from_le_bytes(checksum.map_err(|_| self.damage_error("it is too short"))?);
        while self.remaining_bytes() > 0 {
            self.next(PIECE)?;
        }
        (self.at, self.hash) = (0, Box::default());
        Ok(())
    }

    fn read_header(&mut self) -> Result<Header, SnapshotError> {
        let fixed = <[u8; FIXED]>::try_from(self.next(FIXED)?);
        let [.., format, a, b, c, d] = fixed.map_err(|_| self.damage_error("it is too short"))?;
        if format != FORMAT {
            return Err(SnapshotError::Format { path: self.path.clone(), format });
        }
        let size = usize::try_from(u32::from_le_bytes([a, b, c, d])).unwrap_or(usize::MAX);
        if size > self.remaining_bytes() {
            return Err(self.damage_error("its header is cut off"));
        }
        postcard::from_bytes(&self.next(size)?).map_err(|error| self.damage_error(error))
    }

    /// Returns the number of unread bytes, excluding the trailing checksum.
    pub(crate) fn remaining_bytes(&self) -> usize {
        usize::try_from(self.end - self.at).unwrap_or(usize::MAX)
    }

    /// Reads up to `most` bytes. The final read verifies the checksum again, because a faulty disk
    /// may return different data than when the file was opened.
    pub(crate) fn next(&mut self, most: usize) -> Result<Vec<u8>, SnapshotError> {
        let piece = self.read(self.at, most.min(self.remaining_bytes()))?;
        self.hash.update(&piece);
        self.at += to_u64(piece.len());
        if self.remaining_bytes() == 0 && self.hash.digest() != self.checksum {
            return Err(self.damage_error("its checksum does not match"));
        }
        Ok(piece)
    }

    /// Converts the unread data into a source for decoding.
    pub(crate) fn into_source(mut self) -> Source {
        Source::new(move || Ok(self.next(PIECE)?.into()))
    }

    /// Reads all remaining data into memory.
    pub(crate) fn read_into_memory(mut self) -> Result<Snapshot, SnapshotError> {
        let data = self.next(usize::MAX)?;
        Ok(Snapshot { meta: self.meta, data })
    }

    fn read(&self, at: u64, length: usize) -> Result<Vec<u8>, SnapshotError> {
        let mut bytes = vec![0; length];
        let read = self.file.read_at(&mut bytes, at).map_err(io_error("read", &self.path))?;
        if read < length { Err(self.damage_error("it is too short")) } else { Ok(bytes) }
    }

    #[expect(clippy::needless_pass_by_value, reason = "`map_err` gives it so")]
    fn damage_error(&self, why: impl ToString) -> SnapshotError {
        SnapshotError::Damaged { path: self.path.clone(), why: why.to_string() }
    }
}

fn to_u64(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}
