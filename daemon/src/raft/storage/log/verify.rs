//! Reads a log's files directly, whether or not a store has the log open.

use std::io;
use std::path::Path;

use super::end::LogEnd;
use super::error::LogError;
use super::recover::{SegmentBytes, check_segment, replay};
use super::segment;
use crate::raft::storage::fs::Fs;
use crate::raft::types::{Entry, LogId};

/// Verifies all complete segments on disk. Their entries were applied, so a damaged segment
/// can be replaced by a snapshot.
///
/// # Errors
/// [`LogError::Damaged`] with the first damaged file; others are system errors.
pub fn verify(fs: &dyn Fs, dir: &Path) -> Result<(), LogError> {
    let found = segment::sequences(fs, dir)?;
    let Some((_, complete)) = found.split_last() else { return Ok(()) };
    for &sequence in complete {
        fs.forget(&dir.join(segment::name(sequence)));
        match SegmentBytes::read(fs, dir, sequence) {
            Ok(file) => check_segment(&file)?,
            // The segment was purged in the meantime.
            Err(LogError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns the purged position and the entries of a log that is not in use, without changing any
/// file.
///
/// # Errors
/// See [`LogStore::open`](super::LogStore::open).
pub fn read_entries_offline(
    fs: &dyn Fs,
    dir: &Path,
    known: Option<LogEnd>,
) -> Result<(Option<LogId>, Vec<Entry>), LogError> {
    let found = segment::sequences(fs, dir)?;
    let Some(replayed) = replay(fs, dir, &found, known, usize::MAX)? else {
        return Ok((None, Vec::new()));
    };
    let memory = replayed.memory;
    Ok((memory.purged, memory.range(&(..)).cloned().collect()))
}
