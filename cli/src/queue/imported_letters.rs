//! Finds the imported dead letters that need a new id, because another job has theirs.
//!
//! A queue reports each of them as a duplicate, and also each dead letter of a repeated import. Only
//! the contents tell the two cases apart.

use std::collections::HashMap;

use dsync_core::protocol::name::Name;
use dsync_core::queue::{IfExists, JobId, JobView, NewJob, PEEK_BYTES, Pushed};
use dsync_ops::queue::dlq::for_each_dead_letter;
use xxhash_rust::xxh3::Xxh3;

use crate::ctx::Ctx;

/// Matches the dead letters of the input with those of the queue.
#[derive(Default)]
pub(super) struct ImportedLetters {
    /// For each fingerprint, the number of dead letters in the queue minus that in the input so far.
    /// Counts are needed because a job may have died several times in the same way.
    unmatched: HashMap<u64, i64>,
    /// Whether `unmatched` includes the queue, which is read only at the first duplicate.
    has_read_queue: bool,
}

impl ImportedLetters {
    /// Copies the dead letters of a batch that may need a new id, each with its position.
    pub(super) fn candidates(jobs: &[NewJob]) -> Vec<(usize, NewJob)> {
        let is_candidate = |job: &NewJob| {
            job.if_exists == IfExists::Keep
                && job.history.as_ref().is_some_and(|past| past.cause.is_some())
        };
        let candidates = jobs.iter().enumerate().filter(|(_, job)| is_candidate(job));
        candidates.map(|(at, job)| (at, job.clone())).collect()
    }

    /// Returns the candidates that the queue lacks after their batch was pushed, with new ids.
    pub(super) async fn rename_missing(
        &mut self,
        ctx: &Ctx,
        queue: &Name,
        candidates: Vec<(usize, NewJob)>,
        states: &[Pushed],
    ) -> dsync_ops::Result<Vec<(usize, NewJob)>> {
        let mut duplicates = Vec::new();
        for (at, job) in candidates {
            match states.get(at) {
                Some(Pushed::Duplicate { .. }) => duplicates.push((at, job)),
                Some(state) if state.is_accepted() && !self.has_read_queue => {
                    *self.unmatched.entry(imported_fingerprint(&job)).or_default() -= 1;
                }
                _ => {}
            }
        }
        if !duplicates.is_empty() && !self.has_read_queue {
            let count = |job: &JobView| {
                *self.unmatched.entry(stored_fingerprint(job)).or_default() += 1;
            };
            for_each_dead_letter(ctx, queue, count).await?;
            self.has_read_queue = true;
        }
        duplicates.retain_mut(|(_, job)| {
            let fingerprint = imported_fingerprint(job);
            if let Some(count) = self.unmatched.get_mut(&fingerprint).filter(|count| **count > 0) {
                *count -= 1;
                return false;
            }
            // The id depends only on the line, so that a repeated import cannot add it twice.
            job.id = job.id.renamed(fingerprint >> 24);
            true
        });
        Ok(duplicates)
    }
}

fn stored_fingerprint(job: &JobView) -> u64 {
    let size = u64::from(job.payload_bytes);
    fingerprint(&job.id, &job.payload, size, job.cause.iter().chain(&job.errors))
}

fn imported_fingerprint(job: &NewJob) -> u64 {
    let past = job.history.as_deref();
    let cause = past.and_then(|past| past.cause.as_ref());
    // A queue stores errors only for a job that has had a consumer.
    let errors = past.filter(|past| past.consumer.is_some()).map(|past| &past.errors);
    let size = u64::try_from(job.payload.len()).unwrap_or(u64::MAX);
    fingerprint(&job.id, &job.payload, size, cause.into_iter().chain(errors.into_iter().flatten()))
}

/// Hashes the parts of a dead letter that a listing shows, and that neither an import nor a rename
/// changes.
fn fingerprint<'a>(
    id: &JobId,
    payload: &[u8],
    size: u64,
    reasons: impl Iterator<Item = &'a String>,
) -> u64 {
    let mut hasher = Xxh3::new();
    let mut add = |part: &[u8]| {
        hasher.update(part);
        hasher.update(&[0xff]);
    };
    add(id.original().as_bytes());
    add(&size.to_be_bytes());
    add(payload.get(..PEEK_BYTES).unwrap_or(payload));
    for reason in reasons {
        add(reason.as_bytes());
    }
    hasher.digest()
}
