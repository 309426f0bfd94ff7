//! Reading the log at a start, and detecting damage.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use dsync::peer;

use super::end::LogEnd;
use super::error::LogError;
use super::memory::Memory;
use super::record::{self, FORMAT, Kind, ParsedRecord, RecordError, SegmentHeader};
use super::segment::{self, MAGIC, Segment};
use super::spans::Place;
use crate::raft::storage::fs::{Fs, read_all};
use crate::raft::types::{Unusable, entry_from_peer, log_id_from_peer, vote_from_peer};

/// A segment that is no longer written to. It can be removed once its highest index is purged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SealedSegment {
    pub(super) sequence: u64,
    /// The highest index of its entries.
    pub(super) highest: Option<u64>,
}

/// The log as found on disk.
#[derive(Debug)]
pub(super) struct Recovered {
    pub(super) memory: Memory,
    pub(super) complete: VecDeque<SealedSegment>,
    pub(super) active: Segment,
    /// The highest index in the active segment.
    pub(super) highest: Option<u64>,
}

/// Reads all segments of a folder, or creates the first one. The log must reach the `known`
/// position.
pub(super) fn recover(
    fs: &dyn Fs,
    dir: &Path,
    known: Option<LogEnd>,
    tail_bytes: usize,
) -> Result<Recovered, LogError> {
    let found = segment::remove_drafts_and_list_segments(fs, dir)?;
    let Some(Replayed { memory, complete, newest, end, body, highest }) =
        replay(fs, dir, &found, known, tail_bytes)?
    else {
        let active =
            Segment::create(fs, dir, &SegmentHeader { sequence: 1, ..SegmentHeader::default() })?;
        let memory = Memory::default();
        let complete = VecDeque::new();
        return Ok(Recovered { memory, complete, active, highest: None });
    };
    let oldest = complete.front().map_or(newest.sequence, |segment| segment.sequence);
    let intact = newest.bytes.get(..end).unwrap_or_default();
    let active = Segment::create_with(fs, dir, newest.sequence, intact, body)?;
    remove_leftovers(fs, dir, &found, oldest)?;
    Ok(Recovered { memory, complete, active, highest })
}

/// The content of the segments in a folder.
pub(super) struct Replayed {
    pub(super) memory: Memory,
    complete: VecDeque<SealedSegment>,
    newest: SegmentBytes,
    /// Offsets in the newest segment: the end of its records, and the start of those after its
    /// header.
    end: usize,
    body: usize,
    highest: Option<u64>,
}

/// Reads the segments in `found` without changing any file. Returns `None` if there are no
/// segments.
pub(super) fn replay(
    fs: &dyn Fs,
    dir: &Path,
    found: &[u64],
    known: Option<LogEnd>,
    tail_bytes: usize,
) -> Result<Option<Replayed>, LogError> {
    check_newest(dir, found.last().copied(), known)?;
    let Some((&last, older)) = found.split_last() else { return Ok(None) };
    let mut replay = Replay { tail_bytes, ..Replay::default() };
    let mut complete = VecDeque::new();
    for &sequence in consecutive_before(older, last) {
        let file = SegmentBytes::read(fs, dir, sequence)?;
        file.check_length(known)?;
        let highest = replay.replay_segment(&file)?;
        let (end, bad) = replay.stopped;
        if bad.is_some() || file.len_without_trailing_zeros() > end {
            return Err(file.invalid_record_error(end, bad));
        }
        complete.push_back(SealedSegment { sequence, highest });
    }
    let newest = SegmentBytes::read(fs, dir, last)?;
    newest.check_length(known)?;
    let highest = replay.replay_segment(&newest)?;
    let (end, bad) = replay.stopped;
    newest.check_content(known, end, bad)?;
    check_tail(&newest, end, bad)?;
    if let Some((first, last)) = replay.memory.missing_index_range() {
        let oldest = complete.front().map_or(newest.sequence, |segment| segment.sequence);
        return Err(LogError::Missing { path: dir.join(segment::name(oldest)), first, last });
    }
    let Replay { memory, body, .. } = replay;
    Ok(Some(Replayed { memory, complete, newest, end, body, highest }))
}

/// Checks that the newest known segment, or a later one, exists.
fn check_newest(dir: &Path, newest: Option<u64>, known: Option<LogEnd>) -> Result<(), LogError> {
    match known {
        Some(known) if newest < Some(known.sequence) => Err(LogError::Shorter {
            path: dir.join(segment::name(known.sequence)),
            what: "is missing".to_owned(),
            wanted: known.bytes,
        }),
        Some(_) | None => Ok(()),
    }
}

/// Returns the consecutive sequence numbers that directly precede `last`. An interrupted purge
/// leaves a harmless gap; any other gap means that entries are missing, which is detected later.
fn consecutive_before(older: &[u64], last: u64) -> &[u64] {
    let steps = older.iter().rev().zip(1..).take_while(|(seq, back)| **seq + back == last);
    older.get(older.len() - steps.count()..).unwrap_or_default()
}

fn remove_leftovers(fs: &dyn Fs, dir: &Path, found: &[u64], oldest: u64) -> Result<(), LogError> {
    for sequence in found.iter().filter(|sequence| **sequence < oldest) {
        let path = dir.join(segment::name(*sequence));
        tracing::info!(file = %path.display(), "removing what an interrupted purge left behind");
        fs.remove(&path).map_err(|e| LogError::io("remove", &path, e))?;
    }
    Ok(())
}

/// Distinguishes an interrupted write from damage at the end of the last segment.
fn check_tail(file: &SegmentBytes, end: usize, bad: Option<RecordError>) -> Result<(), LogError> {
    let used = file.len_without_trailing_zeros();
    if used <= end {
        return Ok(());
    }
    // A matching checksum means that the record was written like this, so it is not an interrupted
    // write.
    let ours = matches!(bad, Some(RecordError::Kind(_) | RecordError::Format(_)));
    if ours || record::proof_of_damage(&file.bytes, file.sequence, end).is_some() {
        return Err(file.invalid_record_error(end, bad));
    }
    tracing::warn!(
        file = %file.path.display(),
        offset = end,
        bytes = used - end,
        "removed an interrupted write from the end of the log"
    );
    Ok(())
}

pub(super) struct SegmentBytes {
    path: PathBuf,
    sequence: u64,
    bytes: Vec<u8>,
}

impl SegmentBytes {
    pub(super) fn read(fs: &dyn Fs, dir: &Path, sequence: u64) -> Result<Self, LogError> {
        let path = dir.join(segment::name(sequence));
        let bytes = read_all(fs, &path).map_err(|e| LogError::io("read", &path, e))?;
        Ok(Self { path, sequence, bytes })
    }

    /// Returns the offset after the last non-zero byte.
    fn len_without_trailing_zeros(&self) -> usize {
        self.bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
    }

    /// Checks that the file is not shorter than before.
    fn check_length(&self, known: Option<LogEnd>) -> Result<(), LogError> {
        let Some(known) = known.filter(|known| known.sequence == self.sequence) else {
            return Ok(());
        };
        let used = self.len_without_trailing_zeros();
        // The last bytes of a record may be zeros.
        if self.bytes.len() >= known.bytes && (used >= known.bytes || self.matches_checksum(known))
        {
            return Ok(());
        }
        Err(self.truncation_error(format!("ends at byte {used}"), known))
    }

    /// Checks that the data that was on disk can be read; otherwise it is damaged or an older copy.
    fn check_content(
        &self,
        known: Option<LogEnd>,
        end: usize,
        bad: Option<RecordError>,
    ) -> Result<(), LogError> {
        match known.filter(|known| known.sequence == self.sequence) {
            Some(known) if !self.matches_checksum(known) && end < known.bytes => {
                Err(self.invalid_record_error(end, bad))
            }
            Some(known) if !self.matches_checksum(known) => {
                Err(self.truncation_error("is not the file that this node wrote".to_owned(), known))
            }
            Some(_) | None => Ok(()),
        }
    }

    fn matches_checksum(&self, known: LogEnd) -> bool {
        self.bytes.get(..known.bytes).is_some_and(|bytes| crc32c::crc32c(bytes) == known.crc)
    }

    fn truncation_error(&self, what: String, known: LogEnd) -> LogError {
        LogError::Shorter { path: self.path.clone(), what, wanted: known.bytes }
    }

    /// Returns whether no record starts at this offset.
    fn is_end_of_records(&self, offset: usize) -> bool {
        let rest = self.bytes.get(offset..).unwrap_or_default();
        rest.iter().take(record::HEADER).all(|byte| *byte == 0)
    }

    fn invalid_record_error(&self, offset: usize, bad: Option<RecordError>) -> LogError {
        match bad {
            None => self.at(offset, "zeros in place of records"),
            Some(RecordError::Format(format)) => {
                let path = self.path.clone();
                let known = FORMAT;
                let offset = u64::try_from(offset).unwrap_or(u64::MAX);
                LogError::Format { path, offset, format, known }
            }
            Some(bad) => self.at(offset, bad.describe()),
        }
    }

    fn at(&self, offset: usize, detail: impl Into<String>) -> LogError {
        LogError::damaged(&self.path, offset, detail)
    }
}

/// Checks a complete segment by its checksums.
pub(super) fn check_segment(file: &SegmentBytes) -> Result<(), LogError> {
    let mut replay = Replay::default();
    replay.replay_segment(file)?;
    let (end, bad) = replay.stopped;
    if bad.is_some() || file.len_without_trailing_zeros() > end {
        Err(file.invalid_record_error(end, bad))
    } else {
        Ok(())
    }
}

/// Applies segments in order.
#[derive(Debug, Default)]
struct Replay {
    memory: Memory,
    /// How many bytes of the latest entries to keep in memory.
    tail_bytes: usize,
    begun: bool,
    /// The offset at which replay of the last segment stopped, and the error if an invalid record
    /// stopped it.
    stopped: (usize, Option<RecordError>),
    /// Start of the records after the header of the last segment.
    body: usize,
}

impl Replay {
    /// Applies a segment up to its end or its first invalid record; returns the highest index.
    fn replay_segment(&mut self, file: &SegmentBytes) -> Result<Option<u64>, LogError> {
        if !file.bytes.starts_with(MAGIC) {
            return Err(file.at(0, "it does not begin like a log segment"));
        }
        let mut offset = self.replay_segment_header(file)?;
        self.body = offset;
        let mut highest = None;
        loop {
            if file.is_end_of_records(offset) {
                self.stopped = (offset, None);
                return Ok(highest);
            }
            match record::read(&file.bytes, file.sequence, offset) {
                Ok(found) => {
                    let index = self.apply(&found).map_err(|detail| file.at(offset, detail))?;
                    if let Some(index) = index {
                        let place =
                            Place { sequence: file.sequence, start: offset, end: found.end };
                        self.memory.record_location(index, place);
                        self.memory.evict_oldest(self.tail_bytes, u64::MAX);
                    }
                    highest = highest.max(index);
                    offset = found.end;
                }
                Err(bad) => {
                    self.stopped = (offset, Some(bad));
                    return Ok(highest);
                }
            }
        }
    }

    fn replay_segment_header(&mut self, file: &SegmentBytes) -> Result<usize, LogError> {
        let at = MAGIC.len();
        let found = record::read(&file.bytes, file.sequence, at)
            .map_err(|bad| file.invalid_record_error(at, Some(bad)))?;
        if found.kind != Kind::Head {
            return Err(file.at(at, "its first record is not a segment header"));
        }
        let head: SegmentHeader =
            record::decode(found.payload).map_err(|detail| file.at(at, detail))?;
        if !self.begun {
            self.begun = true;
            self.memory
                .init_from_segment_header(&head)
                .map_err(|error| file.at(at, error.to_string()))?;
        } else if head != self.memory.build_segment_header(file.sequence) {
            return Err(file.at(at, "its header does not match the previous segments"));
        }
        Ok(found.end)
    }

    fn apply(&mut self, found: &ParsedRecord<'_>) -> Result<Option<u64>, String> {
        let unusable = |error: Unusable| error.to_string();
        match found.kind {
            Kind::Head => return Err("unexpected segment header after the first record".to_owned()),
            Kind::Entries => {
                let entries: Vec<peer::Entry> = record::decode(found.payload)?;
                let highest = entries.iter().map(|entry| entry.id.index).max();
                for entry in entries {
                    let entry = entry_from_peer(entry).map_err(unusable)?;
                    self.memory.append(entry).map_err(|error| error.to_string())?;
                }
                return Ok(highest);
            }
            Kind::Vote => {
                let vote: peer::Vote = record::decode(found.payload)?;
                self.memory.vote = Some(vote_from_peer(&vote).map_err(unusable)?);
            }
            Kind::Truncate => {
                let place: Option<peer::LogId> = record::decode(found.payload)?;
                self.memory.truncate_after(place.map(log_id_from_peer));
            }
            Kind::Purge => {
                let place: peer::LogId = record::decode(found.payload)?;
                self.memory.purge(log_id_from_peer(place));
            }
            Kind::Committed => {
                let place: Option<peer::LogId> = record::decode(found.payload)?;
                self.memory.committed = place.map(log_id_from_peer);
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_before_a_gap_are_ignored() {
        assert_eq!(consecutive_before(&[], 4), &[0_u64; 0]);
        assert_eq!(consecutive_before(&[1, 2, 3], 4), &[1, 2, 3]);
        assert_eq!(consecutive_before(&[1, 3], 4), &[3]);
        assert_eq!(consecutive_before(&[1, 2], 4), &[0_u64; 0]);
    }
}
