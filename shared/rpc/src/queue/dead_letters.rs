//! Lists, redrives and deletes the dead letters of a queue.

use dsync_core::queue::{BATCH_MAX, Command, JobId, JobView, Outcome, Query, QueryResult, State};

use super::call::{send_query, unexpected_reply_error};
use super::error::QueueError;
use super::handle::Queue;

/// The maximum number of dead letters that one request reads.
const PAGE: u32 = 100;

impl Queue {
    /// Returns up to `max` dead letters, oldest first, each with the first 4 KiB of its payload.
    ///
    /// ```no_run
    /// # async fn example(mails: dsync::queue::Queue) -> Result<(), dsync::queue::QueueError> {
    /// let mut letters = mails.dead_letters(1_000).await?;
    /// letters.retain(|job| job.errors.last().is_some_and(|error| error.contains("timed out")));
    /// mails.redrive(letters.iter().map(|job| job.id.as_str())).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`Queue`].
    pub async fn dead_letters(&self, max: u32) -> Result<Vec<JobView>, QueueError> {
        let mut letters = Vec::new();
        let mut skip = 0;
        while skip < max {
            let limit = PAGE.min(max - skip);
            let query = Query::Peek { queue: self.name().clone(), state: State::Dead, skip, limit };
            let page = send_query(&self.client, query).await?;
            let QueryResult::Jobs { items, more } = page else {
                return Err(unexpected_reply_error(&page));
            };
            let is_last = !more || items.is_empty();
            letters.extend(items);
            if is_last {
                break;
            }
            skip = u32::try_from(letters.len()).unwrap_or(u32::MAX);
        }
        Ok(letters)
    }

    /// Puts these dead letters back into the queue with their attempts reset, and returns how many
    /// were moved. Ids that are not dead letters are ignored.
    ///
    /// # Errors
    /// See [`Queue`]. Ids are sent in batches of 1 000, and earlier batches stay redriven.
    pub fn redrive(
        &self,
        ids: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> impl Future<Output = Result<u64, QueueError>> + Send {
        self.apply_to_dead_letters(parse_ids(ids), |ids, max| Command::Redrive { ids, max })
    }

    /// Deletes these dead letters permanently, and returns how many were deleted. Ids that are not
    /// dead letters are ignored.
    ///
    /// # Errors
    /// See [`Queue`]. Ids are sent in batches of 1 000, and earlier batches stay deleted.
    pub fn purge_dead_letters(
        &self,
        ids: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> impl Future<Output = Result<u64, QueueError>> + Send {
        self.apply_to_dead_letters(parse_ids(ids), |ids, max| Command::PurgeDead { ids, max })
    }

    async fn apply_to_dead_letters(
        &self,
        ids: Result<Vec<JobId>, QueueError>,
        command: fn(Vec<JobId>, u32) -> Command,
    ) -> Result<u64, QueueError> {
        let mut moved = 0;
        // No batch is empty, which matters because a command without ids applies to the oldest dead
        // letters.
        for batch in ids?.chunks(BATCH_MAX) {
            let max = u32::try_from(batch.len()).unwrap_or(u32::MAX);
            let outcome = self.send_command(command(batch.to_vec(), max)).await?;
            let Outcome::Moved(count) = outcome else { return Err(QueueError::of(outcome)) };
            moved += count;
        }
        Ok(moved)
    }
}

/// Parses the ids before the future is created, so that the caller's iterator need not be `Send`.
fn parse_ids(ids: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Vec<JobId>, QueueError> {
    ids.into_iter().map(|id| Ok(JobId::parse(id.as_ref())?)).collect()
}
