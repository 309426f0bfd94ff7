//! Reads entries: the last ones from memory, older ones from their segments.

use std::fmt::Debug;
use std::io;
use std::ops::{Range, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::{Stream, stream};
use openraft::OptionalSend;
use openraft::storage::RaftLogReader;

use super::error::LogError;
use super::memory::{to_index_range, weight};
use super::spans::Span;
use super::store::Shared;
use crate::raft::types::{Entry, TypeConfig, Vote};

/// Maximum size of a limited read, unless a single entry is larger.
const READ_MAX: usize = 1 << 20;

/// A failure to read the entries that a follower needs.
#[derive(Debug, Clone)]
pub struct Unreadable {
    /// Index of the last entry that could not be read.
    pub index: u64,
    pub(super) sequence: u64,
    /// The error that the read returned.
    pub error: Arc<LogError>,
}

/// Reads entries and the vote.
#[derive(Debug, Clone)]
pub struct LogReader(pub(super) Arc<Shared>);

impl LogReader {
    /// Reads the entries in `range`, stopping after about `most` bytes.
    async fn read(
        &self,
        range: Range<u64>,
        most: usize,
    ) -> io::Result<Result<Vec<Entry>, Unreadable>> {
        self.0.check_not_failed()?;
        let mut size = 0;
        let mut fits = |bytes: usize| {
            let is_first = size == 0;
            size += bytes;
            is_first || size <= most
        };
        let (spans, tail): (Vec<Span>, Vec<Entry>) = {
            let memory = self.0.memory.read();
            let spans = memory.spans.overlapping(range.clone());
            let spans =
                spans.take_while(|it| fits(it.place.end - it.place.start)).cloned().collect();
            (spans, memory.range(&range).take_while(|it| fits(weight(it))).cloned().collect())
        };
        if spans.is_empty() {
            return Ok(Ok(tail));
        }
        let shared = Arc::clone(&self.0);
        let read = move || {
            let mut entries = Vec::new();
            for span in spans {
                let index = span.indexes.end - 1;
                let sequence = span.place.sequence;
                let unreadable = |error| Unreadable { index, sequence, error: Arc::new(error) };
                let found = span.read(shared.fs.as_ref(), &shared.dir).map_err(unreadable)?;
                entries.extend(found.into_iter().filter(|it| range.contains(&it.log_id.index())));
            }
            entries.extend(tail);
            Ok(entries)
        };
        if self.0.is_simulated {
            return Ok(read());
        }
        tokio::task::spawn_blocking(read).await.map_err(io::Error::other)
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let read = self.read(to_index_range(&range), usize::MAX).await?;
        read.map_err(|Unreadable { error, .. }| io::Error::new(error.kind(), error))
    }

    /// Streams the entries to apply, and allows their eviction. Newly appended entries stay in
    /// memory until this call, because the node could not continue if reading them from disk
    /// failed.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (entries, error) = match self.try_get_log_entries(range).await {
            Ok(entries) => (entries, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        if let Some(last) = entries.last() {
            self.0.needed.fetch_max(last.log_id.index().saturating_add(1), Ordering::Relaxed);
        }
        stream::iter(entries.into_iter().map(Ok).chain(error.map(Err)))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.0.check_not_failed()?;
        Ok(self.0.memory.read().vote)
    }

    /// Reads entries for a follower. Returning a read error would stop the leader, so unreadable
    /// entries yield an empty result, and the follower is soon sent a snapshot instead.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        Ok(self.read(start..end, READ_MAX).await?.unwrap_or_else(|unreadable| {
            self.0.unreadable.send_if_modified(|known| {
                let is_news = known.as_ref().is_none_or(|known| known.index < unreadable.index);
                if is_news {
                    *known = Some(unreadable);
                }
                is_news
            });
            Vec::new()
        }))
    }
}
