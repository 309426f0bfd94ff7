//! Reads the file of a snapshot piece by piece. Everything here blocks.

use std::path::PathBuf;

use xxhash_rust::xxh3::Xxh3Default;

use super::{CHECKSUM, FIXED, FORMAT, Header, MAGIC, PIECE, Snapshot, SnapshotError, io_error};
use crate::raft::decode::Source;
use crate::raft::fs::{Fs, FsFile};
use crate::raft::types::SnapshotMeta;

/// An open snapshot that was found whole. It can be read even after a later one has replaced it.
pub(in crate::raft) struct Stored {
    pub(in crate::raft) meta: SnapshotMeta,
    path: PathBuf,
    file: Box<dyn FsFile>,
    /// Where the next piece begins, and the checksum.
    at: u64,
    end: u64,
    /// Of all before `at`.
    hash: Box<Xxh3Default>,
    checksum: u64,
}

impl Stored {
    /// Verifies the whole file before its header is believed.
    pub(super) fn open(fs: &dyn Fs, path: PathBuf, name: &str) -> Result<Self, SnapshotError> {
        let file = fs.open(&path).map_err(io_error("read", &path))?;
        let end = file.size().map_err(io_error("read", &path))?;
        let (meta, hash) = (SnapshotMeta::default(), Box::default());
        let mut stored = Self { meta, path, file, at: 0, end, hash, checksum: 0 };
        stored.verify()?;
        let header = stored.header()?;
        if header.name() != name {
            return Err(stored.damaged(format!("it holds {}", header.name())));
        }
        stored.meta = header.meta().map_err(|error| stored.damaged(error))?;
        Ok(stored)
    }

    fn verify(&mut self) -> Result<(), SnapshotError> {
        if self.read(0, MAGIC.len().min(self.left()))? != MAGIC {
            return Err(self.damaged("it does not begin like a snapshot"));
        }
        self.end = self.end.saturating_sub(wide(CHECKSUM));
        let checksum = self.read(self.end, CHECKSUM)?.try_into();
        self.checksum = u64::from_le_bytes(checksum.map_err(|_| self.damaged("it is too short"))?);
        while self.left() > 0 {
            self.next(PIECE)?;
        }
        (self.at, self.hash) = (0, Box::default());
        Ok(())
    }

    fn header(&mut self) -> Result<Header, SnapshotError> {
        let fixed = <[u8; FIXED]>::try_from(self.next(FIXED)?);
        let [.., format, a, b, c, d] = fixed.map_err(|_| self.damaged("it is too short"))?;
        if format != FORMAT {
            return Err(SnapshotError::Format { path: self.path.clone(), format });
        }
        let size = usize::try_from(u32::from_le_bytes([a, b, c, d])).unwrap_or(usize::MAX);
        if size > self.left() {
            return Err(self.damaged("its header is cut off"));
        }
        postcard::from_bytes(&self.next(size)?).map_err(|error| self.damaged(error))
    }

    /// Bytes of the state that are not read yet.
    pub(in crate::raft) fn left(&self) -> usize {
        usize::try_from(self.end - self.at).unwrap_or(usize::MAX)
    }

    /// The next bytes, at most `most`. The last are given only if all match the checksum, because
    /// a disk may answer differently than before.
    pub(in crate::raft) fn next(&mut self, most: usize) -> Result<Vec<u8>, SnapshotError> {
        let piece = self.read(self.at, most.min(self.left()))?;
        self.hash.update(&piece);
        self.at += wide(piece.len());
        if self.left() == 0 && self.hash.digest() != self.checksum {
            return Err(self.damaged("its checksum does not match"));
        }
        Ok(piece)
    }

    /// All that is left, to be decoded.
    pub(in crate::raft) fn into_source(mut self) -> Source {
        Source::new(move || Ok(self.next(PIECE)?.into()))
    }

    /// All that is left, in memory.
    pub(in crate::raft) fn whole(mut self) -> Result<Snapshot, SnapshotError> {
        let data = self.next(usize::MAX)?;
        Ok(Snapshot { meta: self.meta, data })
    }

    fn read(&self, at: u64, length: usize) -> Result<Vec<u8>, SnapshotError> {
        let mut bytes = vec![0; length];
        let read = self.file.read_at(&mut bytes, at).map_err(io_error("read", &self.path))?;
        if read < length { Err(self.damaged("it is too short")) } else { Ok(bytes) }
    }

    #[expect(clippy::needless_pass_by_value, reason = "`map_err` gives it so")]
    fn damaged(&self, why: impl ToString) -> SnapshotError {
        SnapshotError::Damaged { path: self.path.clone(), why: why.to_string() }
    }
}

fn wide(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}
