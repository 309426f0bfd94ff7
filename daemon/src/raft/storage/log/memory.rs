//! The in-memory part of the log: the latest entries, the disk locations of older ones, and the
//! rules for changing them.

use std::collections::VecDeque;
use std::ops::{Bound, Range, RangeBounds};

use super::error::LogError;
use super::record::SegmentHeader;
use super::spans::{Place, Spans};
use crate::raft::types::{
    Entry, EntryPayload, LogId, Unusable, Vote, log_id_from_peer, log_id_to_peer, vote_from_peer,
    vote_to_peer,
};

/// Vote, positions and entries, as openraft types.
#[derive(Debug, Default)]
pub(super) struct Memory {
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    /// The last entry, or the last purged one.
    pub(super) last: Option<LogId>,
    /// Disk locations of the older entries that were evicted from memory.
    pub(super) spans: Spans,
    entries: VecDeque<Entry>,
    /// Disk locations of the leading `entries` that have already been written.
    places: VecDeque<Place>,
    bytes: usize,
    /// Whether the header of the oldest segment shows that there were earlier entries.
    begun_late: bool,
}

/// Returns the approximate memory size of an entry.
pub(super) fn weight(entry: &Entry) -> usize {
    let data = match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.data.len(),
        EntryPayload::Blank => 0,
        EntryPayload::Membership(membership) => 128 * membership.nodes().count(),
    };
    data + size_of::<Entry>()
}

impl Memory {
    /// Appends an entry. If the log is empty and was never purged, it can start at any index.
    pub(super) fn append(&mut self, entry: Entry) -> Result<(), LogError> {
        self.check_next(entry.log_id.index())?;
        self.last = Some(entry.log_id);
        self.bytes += weight(&entry);
        self.entries.push_back(entry);
        Ok(())
    }

    fn check_next(&self, index: u64) -> Result<(), LogError> {
        match self.last {
            Some(last) if last.index().checked_add(1) != Some(index) => {
                Err(LogError::Hole { index, last: last.index() })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Appends entries: all of them, or none if there would be a gap.
    pub(super) fn append_all(&mut self, entries: Vec<Entry>) -> Result<(), LogError> {
        self.check_consecutive(&entries)?;
        entries.into_iter().try_for_each(|entry| self.append(entry))
    }

    fn check_consecutive(&self, entries: &[Entry]) -> Result<(), LogError> {
        let Some(first) = entries.first() else { return Ok(()) };
        self.check_next(first.log_id.index())?;
        for (before, after) in entries.iter().zip(entries.iter().skip(1)) {
            let last = before.log_id.index();
            let index = after.log_id.index();
            if last.checked_add(1) != Some(index) {
                return Err(LogError::Hole { index, last });
            }
        }
        Ok(())
    }

    /// Removes all entries after a position.
    pub(super) fn truncate_after(&mut self, place: Option<LogId>) {
        let keep = |entry: &Entry| place.is_some_and(|p| entry.log_id.index() <= p.index());
        while self.entries.back().is_some_and(|entry| !keep(entry)) {
            self.bytes -= self.entries.pop_back().as_ref().map_or(0, weight);
        }
        self.places.truncate(self.entries.len());
        self.spans.retain_range(&(0..place.map_or(0, |p| p.index().saturating_add(1))));
        let place = max_by_index(place, self.purged);
        if self.last.map(|last| last.index()) > place.map(|p| p.index()) {
            self.last = place;
        }
    }

    /// Removes all entries up to a position, which may be after the end of the log.
    pub(super) fn purge(&mut self, place: LogId) {
        if self.purged.is_some_and(|purged| purged.index() >= place.index()) {
            return;
        }
        let gone = |entry: &Entry| entry.log_id.index() <= place.index();
        while self.entries.front().is_some_and(gone) {
            self.bytes -= self.entries.pop_front().as_ref().map_or(0, weight);
            self.places.pop_front();
        }
        self.spans.retain_range(&(place.index().saturating_add(1)..u64::MAX));
        self.purged = Some(place);
        if self.last.is_none_or(|last| last.index() < place.index()) {
            self.last = Some(place);
        }
    }

    /// Records `place` as the disk location of the entries up to index `last` that have none yet.
    ///
    /// A truncation returns only after the writer has performed it, so an index always refers to
    /// the same entry here as in the writer.
    pub(super) fn record_location(&mut self, last: u64, place: Place) {
        while self.entries.get(self.places.len()).is_some_and(|it| it.log_id.index() <= last) {
            self.places.push_back(place);
        }
    }

    /// Evicts the oldest entries until at most `most` bytes remain, keeping only their disk
    /// locations. Never evicts entries from index `needed` onward, or entries that are not on disk
    /// yet.
    pub(super) fn evict_oldest(&mut self, most: usize, needed: u64) {
        while self.bytes > most
            && let Some(place) = self.places.front().copied()
            && let Some(entry) = self.entries.front().filter(|it| it.log_id.index() < needed)
        {
            self.bytes -= weight(entry);
            self.spans.push(entry.log_id.index(), weight(entry), place);
            self.entries.pop_front();
            self.places.pop_front();
        }
    }

    /// Returns the index of the first entry in memory.
    fn first(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.log_id.index())
    }

    /// Returns the number of entries in memory and their approximate size in bytes.
    pub(super) fn size(&self) -> (usize, usize) {
        (self.entries.len(), self.bytes)
    }

    /// Iterates over the entries in `range` that are in memory.
    pub(super) fn range(&self, range: &impl RangeBounds<u64>) -> impl Iterator<Item = &Entry> {
        let first = self.first().unwrap_or(0);
        let Range { start, end } = to_index_range(range);
        let position = |index: u64| {
            let offset = usize::try_from(index.saturating_sub(first)).unwrap_or(usize::MAX);
            offset.min(self.entries.len())
        };
        let start = position(start);
        let end = position(end);
        self.entries.range(start..end.max(start))
    }

    /// Returns the first and last index of entries that are missing although they were never
    /// purged.
    pub(super) fn missing_index_range(&self) -> Option<(u64, u64)> {
        let last = self.last?.index();
        let start = match self.purged {
            Some(purged) => purged.index().saturating_add(1),
            None if self.begun_late => 0,
            None => return None,
        };
        let first = self.spans.first().or(self.first()).unwrap_or(last.saturating_add(1));
        (first > start).then(|| (start, first - 1))
    }

    /// Initialises the state from the header of the oldest segment.
    pub(super) fn init_from_segment_header(
        &mut self,
        head: &SegmentHeader,
    ) -> Result<(), Unusable> {
        self.vote = head.vote.as_ref().map(vote_from_peer).transpose()?;
        self.committed = head.committed.map(log_id_from_peer);
        self.purged = head.purged.map(log_id_from_peer);
        self.last = head.last.map(log_id_from_peer);
        self.begun_late = self.last.is_some();
        Ok(())
    }

    /// Creates the header of a segment from the current state.
    pub(super) fn build_segment_header(&self, sequence: u64) -> SegmentHeader {
        SegmentHeader {
            sequence,
            vote: self.vote.as_ref().map(vote_to_peer),
            committed: self.committed.as_ref().map(log_id_to_peer),
            purged: self.purged.as_ref().map(log_id_to_peer),
            last: self.last.as_ref().map(log_id_to_peer),
        }
    }
}

/// Converts any range bounds to a half-open range.
pub(super) fn to_index_range(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(index) => index.saturating_add(1),
        Bound::Excluded(index) => *index,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

fn max_by_index(a: Option<LogId>, b: Option<LogId>) -> Option<LogId> {
    if a.map(|id| id.index()) < b.map(|id| id.index()) { b } else { a }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blank(index: u64) -> Entry {
        Entry { log_id: LogId::new_term_index(1, index), payload: EntryPayload::Blank }
    }

    fn log_of_ten_entries() -> Memory {
        let mut memory = Memory::default();
        (0..10).for_each(|index| memory.append(blank(index)).unwrap());
        memory
    }

    fn indices(memory: &Memory, range: impl RangeBounds<u64>) -> Vec<u64> {
        memory.range(&range).map(|entry| entry.log_id.index()).collect()
    }

    #[test]
    fn ranges_are_clamped_to_the_entries_in_memory() {
        let mut memory = log_of_ten_entries();
        memory.purge(LogId::new_term_index(1, 3));
        assert_eq!(indices(&memory, ..), (4..10).collect::<Vec<_>>());
        assert_eq!(indices(&memory, 0..6), [4, 5]);
        assert_eq!(indices(&memory, 5..=6), [5, 6]);
        assert_eq!(indices(&memory, 0..2), [0_u64; 0]);
        assert_eq!(indices(&memory, 20..30), [0_u64; 0]);
        assert_eq!(indices(&memory, Range { start: 8, end: 5 }), [0_u64; 0]);
    }

    #[test]
    fn non_consecutive_entries_are_refused() {
        let mut memory = log_of_ten_entries();
        assert!(matches!(memory.append(blank(11)), Err(LogError::Hole { index: 11, last: 9 })));
        assert!(matches!(memory.append(blank(9)), Err(LogError::Hole { index: 9, last: 9 })));
        assert!(memory.check_consecutive(&[blank(10), blank(12)]).is_err());
        assert!(memory.check_consecutive(&[blank(10), blank(11)]).is_ok());
    }

    #[test]
    fn log_index_does_not_wrap_after_u64_max() {
        let mut memory = Memory::default();
        memory.append(blank(u64::MAX)).unwrap();
        assert!(matches!(memory.append(blank(0)), Err(LogError::Hole { index: 0, .. })));
        memory.purge(LogId::new_term_index(1, u64::MAX));
        assert!(memory.check_consecutive(&[blank(u64::MAX), blank(0)]).is_err());
        assert_eq!(memory.missing_index_range(), None);
    }

    #[test]
    fn truncation_and_purge_move_the_end() {
        let mut memory = log_of_ten_entries();
        memory.truncate_after(Some(LogId::new_term_index(1, 6)));
        assert_eq!(memory.last, Some(LogId::new_term_index(1, 6)));
        memory.purge(LogId::new_term_index(2, 20));
        assert_eq!(memory.last, Some(LogId::new_term_index(2, 20)));
        assert_eq!(memory.size(), (0, 0));
        memory.append(blank(21)).unwrap();
        memory.truncate_after(None);
        assert_eq!(memory.last, Some(LogId::new_term_index(2, 20)));
    }
}
