//! Files of the log: names, creation and writing.

use std::io;
use std::path::{Path, PathBuf};

use super::end::LogEnd;
use super::error::LogError;
use super::record::{self, Kind, SMALL, SegmentHeader};
use crate::raft::storage::fs::{Fs, FsFile};

/// The first bytes of every segment.
pub(super) const MAGIC: &[u8; 8] = b"DSYNCLOG";

/// Returns the file name of a segment.
pub(super) fn name(sequence: u64) -> String {
    format!("log-{sequence:016x}.seg")
}

fn sequence_of(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("log-")?.strip_suffix(".seg")?;
    (digits.len() == 16).then(|| u64::from_str_radix(digits, 16).ok())?
}

/// Returns whether a folder contains a log.
///
/// # Errors
/// Any I/O error, except that a missing folder yields `false`.
pub fn holds_log(fs: &dyn Fs, dir: &Path) -> io::Result<bool> {
    match fs.list(dir) {
        Ok(names) => Ok(names.iter().any(|name| sequence_of(name).is_some())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns the sequence numbers of the segments in a folder, ascending.
pub(super) fn sequences(fs: &dyn Fs, dir: &Path) -> Result<Vec<u64>, LogError> {
    let names = fs.list(dir).map_err(|e| LogError::io("list", dir, e))?;
    let mut found: Vec<u64> = names.iter().filter_map(|name| sequence_of(name)).collect();
    found.sort_unstable();
    Ok(found)
}

/// Removes unfinished files, then returns the sequence numbers of the segments in ascending order.
pub(super) fn remove_drafts_and_list_segments(
    fs: &dyn Fs,
    dir: &Path,
) -> Result<Vec<u64>, LogError> {
    remove_drafts(fs, dir).map_err(|e| LogError::io("clear", dir, e))?;
    sequences(fs, dir)
}

/// Removes unfinished files after a crash.
///
/// # Errors
/// Any I/O error, except that a missing folder is treated as empty.
pub fn remove_drafts(fs: &dyn Fs, dir: &Path) -> io::Result<()> {
    let names = match fs.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        names => names?,
    };
    let is_draft = |name: &&String| name.strip_suffix(".tmp").and_then(sequence_of).is_some();
    names.iter().filter(is_draft).try_for_each(|name| fs.remove(&dir.join(name)))
}

/// Writes a temporary file and renames it.
fn write_sync_and_rename(
    fs: &dyn Fs,
    file: &dyn FsFile,
    bytes: &[u8],
    temporary: &Path,
    path: &Path,
) -> Result<(), LogError> {
    file.write_at(bytes, 0).map_err(|e| LogError::io("write", temporary, e))?;
    file.sync_data().map_err(|e| LogError::io("sync", temporary, e))?;
    fs.rename(temporary, path).map_err(|e| LogError::io("rename to", path, e))
}

/// Maximum number of zero bytes per write when preallocating. Linux caches a large write in equally
/// large pages, and then walks all blocks of such a page for each small write and sync.
const ZEROS: usize = 32 * 1024;

/// The active segment.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) sequence: u64,
    pub(super) path: PathBuf,
    file: Box<dyn FsFile>,
    /// Position of the next record.
    pub(super) end: usize,
    /// Number of bytes that have been synced.
    pub(super) synced: usize,
    /// Start of the records after the header.
    pub(super) body: usize,
    /// Length of the file.
    allocated: usize,
    /// The crc32c of the written data, and of the data on disk.
    crc: (u32, u32),
}

impl Segment {
    /// Creates a segment with this header. The file gets its final name only after it is synced.
    pub(super) fn create(fs: &dyn Fs, dir: &Path, head: &SegmentHeader) -> Result<Self, LogError> {
        let mut bytes = MAGIC.to_vec();
        let place = (head.sequence, bytes.len());
        record::append_record(&mut bytes, place, 0, Kind::Head, &record::encode(head, SMALL)?)?;
        let body = bytes.len();
        Self::create_with(fs, dir, head.sequence, &bytes, body)
    }

    /// Creates a segment with this content, replacing one with the same sequence number.
    pub(super) fn create_with(
        fs: &dyn Fs,
        dir: &Path,
        sequence: u64,
        bytes: &[u8],
        body: usize,
    ) -> Result<Self, LogError> {
        let path = dir.join(name(sequence));
        let temporary = dir.join(format!("{}.tmp", name(sequence)));
        let file = fs.create(&temporary).map_err(|e| LogError::io("create", &temporary, e))?;
        let filled = write_sync_and_rename(fs, file.as_ref(), bytes, &temporary, &path);
        if filled.is_err() {
            // Remove the temporary file, in case the disk is full. If this fails, the next startup
            // removes it.
            drop(fs.remove(&temporary));
        }
        filled?;
        fs.sync_dir(dir).map_err(|e| LogError::io("sync", dir, e))?;
        let end = bytes.len();
        let crc = crc32c::crc32c(bytes);
        let synced = end;
        let allocated = end;
        let crc = (crc, crc);
        Ok(Self { sequence, path, file, end, synced, body, allocated, crc })
    }

    /// Appends records, and allocates more space if necessary.
    pub(super) fn write(&mut self, bytes: &[u8], step: usize) -> Result<(), LogError> {
        let end = self.end + bytes.len();
        if end > self.allocated {
            let allocated = end.next_multiple_of(step.max(1));
            let zeros = vec![0; ZEROS.min(allocated - self.allocated)];
            for at in (self.allocated..allocated).step_by(ZEROS) {
                self.write_at(zeros.get(..allocated - at).unwrap_or(&zeros), at)?;
            }
            self.allocated = allocated;
        }
        self.write_at(bytes, self.end)?;
        self.end = end;
        self.crc.0 = crc32c::crc32c_append(self.crc.0, bytes);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: usize) -> Result<(), LogError> {
        let offset = u64::try_from(offset).unwrap_or(u64::MAX);
        self.file.write_at(bytes, offset).map_err(|e| LogError::io("write", &self.path, e))
    }

    /// Syncs the written data.
    pub(super) fn sync(&mut self) -> Result<(), LogError> {
        self.file.sync_data().map_err(|e| LogError::io("sync", &self.path, e))?;
        self.synced = self.end;
        self.crc.1 = self.crc.0;
        Ok(())
    }

    /// Returns the end of the log on disk.
    pub(super) const fn synced_log_end(&self) -> LogEnd {
        LogEnd { sequence: self.sequence, bytes: self.synced, crc: self.crc.1 }
    }

    /// Returns whether some written data is not on disk yet.
    pub(super) const fn has_unsynced_data(&self) -> bool {
        self.synced < self.end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_names_round_trip_and_other_names_are_rejected() {
        assert_eq!(name(26), "log-000000000000001a.seg");
        assert_eq!(sequence_of(&name(u64::MAX)), Some(u64::MAX));
        for other in ["log-1a.seg", "log-000000000000001a.tmp", "snap", "log-00000000000000zz.seg"]
        {
            assert_eq!(sequence_of(other), None);
        }
    }
}
