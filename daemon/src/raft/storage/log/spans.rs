//! Indexes the disk locations of entries that were evicted from memory, and reads them back.
//!
//! One span covers many small entries, which keeps the index tiny compared with the log.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::Path;

use dsync::peer;

use super::error::LogError;
use super::record::{self, Kind};
use super::segment;
use crate::raft::storage::fs::Fs;
use crate::raft::types::{Entry, entry_from_peer};

/// Records are merged into a span only up to this size in bytes.
const SPAN_BYTES: usize = 16 << 10;

/// A byte range of a segment that holds one or more complete records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) sequence: u64,
    pub(super) start: usize,
    pub(super) end: usize,
}

/// A run of consecutive entries and their location on disk, which may also hold other records.
#[derive(Debug, Clone)]
pub(super) struct Span {
    pub(super) indexes: Range<u64>,
    pub(super) place: Place,
    /// Approximate total size of the entries in bytes.
    weight: usize,
}

impl Span {
    /// Shrinks the span to the indexes in `to`, and returns the size of the removed entries. All
    /// entries are assumed to be the same size.
    fn shrink_to(&mut self, to: Range<u64>) -> usize {
        let count = |of: &Range<u64>| usize::try_from(of.end.saturating_sub(of.start)).unwrap_or(0);
        let kept = self.indexes.start.max(to.start)..self.indexes.end.min(to.end);
        let gone = self.weight - self.weight * count(&kept) / count(&self.indexes).max(1);
        (self.indexes, self.weight) = (kept, self.weight - gone);
        gone
    }

    /// Reads the span's entries from disk and verifies them. Blocks.
    pub(super) fn read(&self, fs: &dyn Fs, dir: &Path) -> Result<Vec<Entry>, LogError> {
        let Place { sequence, start, end } = self.place;
        let path = dir.join(segment::name(sequence));
        let mut bytes = vec![0; end - start];
        let offset = u64::try_from(start).unwrap_or(u64::MAX);
        let read = fs.open(&path).and_then(|file| file.read_at(&mut bytes, offset));
        bytes.truncate(read.map_err(|error| LogError::io("read", &path, error))?);
        let mut found = Vec::<Entry>::new();
        let mut at = start;
        while at < end {
            let damaged = |detail: String| LogError::damaged(&path, at, detail);
            let rest = bytes.get(at - start..).unwrap_or_default();
            let one = record::parse_leading_record(rest, sequence, at)
                .map_err(|bad| damaged(bad.describe()))?;
            if one.kind == Kind::Entries {
                for entry in record::decode::<Vec<peer::Entry>>(one.payload).map_err(damaged)? {
                    // After a truncation an index can appear twice, and the later entry replaces
                    // the earlier.
                    found.truncate(found.partition_point(|it| it.log_id.index() < entry.id.index));
                    found.push(entry_from_peer(entry).map_err(|why| damaged(why.to_string()))?);
                }
            }
            at = one.end;
        }
        found.retain(|entry| self.indexes.contains(&entry.log_id.index()));
        if found.iter().map(|entry| entry.log_id.index()).eq(self.indexes.clone()) {
            return Ok(found);
        }
        Err(LogError::damaged(&path, start, "the entries differ from those that were written"))
    }
}

/// The spans of a log, in order and without a gap.
#[derive(Debug, Default)]
pub(super) struct Spans {
    list: VecDeque<Span>,
    weight: usize,
}

impl Spans {
    /// Adds the next entry.
    pub(super) fn push(&mut self, index: u64, weight: usize, place: Place) {
        self.weight += weight;
        let end = index.saturating_add(1);
        let takes = |last: &&mut Span| {
            let Place { sequence, start, end } = last.place;
            let is_small = place.end.saturating_sub(start) <= SPAN_BYTES;
            sequence == place.sequence && (end == place.end || is_small)
        };
        if let Some(last) = self.list.back_mut().filter(takes) {
            (last.indexes.end, last.place.end) = (end, place.end);
            last.weight += weight;
        } else {
            self.list.push_back(Span { indexes: index..end, place, weight });
        }
    }

    /// Removes all entries whose index is outside `kept`.
    pub(super) fn retain_range(&mut self, kept: &Range<u64>) {
        while let Some(first) = self.list.front_mut().filter(|it| it.indexes.start < kept.start) {
            self.weight -= first.shrink_to(kept.clone());
            if first.indexes.is_empty() {
                self.list.pop_front();
            }
        }
        while let Some(last) = self.list.back_mut().filter(|it| it.indexes.end > kept.end) {
            self.weight -= last.shrink_to(kept.clone());
            if last.indexes.is_empty() {
                self.list.pop_back();
            }
        }
    }

    /// Returns the spans that overlap `range`.
    pub(super) fn overlapping(&self, range: Range<u64>) -> impl Iterator<Item = &Span> {
        let first = self.list.partition_point(|span| span.indexes.end <= range.start);
        self.list.range(first..).take_while(move |span| span.indexes.start < range.end)
    }

    /// Returns the index of the first entry.
    pub(super) fn first(&self) -> Option<u64> {
        self.list.front().map(|span| span.indexes.start)
    }

    /// Returns the approximate total size of all entries in bytes.
    pub(super) const fn weight(&self) -> usize {
        self.weight
    }
}
