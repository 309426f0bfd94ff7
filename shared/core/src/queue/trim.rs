//! Removes results and error messages to free memory. `redis/lua/memory.lua` does the same.

use serde::{Deserialize, Serialize};

use super::BATCH_MAX;
use super::query::count;
use super::state::{Job, Queue};
use crate::memory::allocated;
use crate::text::abridged;

/// The length to which the last error of a job is shortened.
pub(super) const SHORT_ERROR_BYTES: usize = 256;
/// How long the producer of an awaited job is assumed to still wait for its result.
pub(super) const AWAITED_MS: u64 = 600_000;
/// How long a result counts as recent. Its producer may be polling for it.
pub(super) const RECENT_MS: u64 = 10_000;

/// The results or errors to remove from a queue. Amounts are item counts rather than bytes, because
/// different versions may measure memory differently.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trim {
    /// Removes results in expiry order, but recent ones later and awaited ones last. At least
    /// `keep` results remain, so that nodes trimming the same Redis concurrently do not remove too
    /// many.
    Results { count: u64, keep: u64 },
    /// Shortens the errors of up to `count` jobs, keeping only the start and end of each job's last
    /// error.
    Errors { count: u64 },
}

impl Trim {
    /// Returns the remaining work after a command has trimmed `done` items, or `None` if trimming
    /// is complete or made no progress.
    pub fn remainder(mut self, done: u64) -> Option<Self> {
        let (Self::Results { count, .. } | Self::Errors { count }) = &mut self;
        *count = count.saturating_sub(done);
        (done > 0 && *count > 0).then_some(self)
    }

    /// Returns the maximum number of items that one command trims.
    pub(super) fn batch(self) -> usize {
        let (Self::Results { count, .. } | Self::Errors { count }) = self;
        usize::try_from(count).map_or(BATCH_MAX, |count| count.min(BATCH_MAX))
    }
}

impl Job {
    /// Returns the memory that shortening the job's errors would free. This is 0 if and only if
    /// shortening would not change them.
    pub(super) fn trimmable_error_bytes(&self) -> u64 {
        let Some((last, earlier)) = self.rare.errors.split_last() else { return 0 };
        let of_earlier: u64 = earlier.iter().map(|error| 48 + allocated(error.len())).sum();
        of_earlier + count(last.len().saturating_sub(SHORT_ERROR_BYTES))
    }

    fn shorten_errors(&mut self) {
        let last = self.rare.errors.last().map(|error| abridged(error, SHORT_ERROR_BYTES));
        self.rare.errors = last.map_or_else(Vec::new, |it| vec![it]);
    }
}

impl Queue {
    /// Trims one batch of results or errors, and returns the number of trimmed items.
    pub(super) fn trim(&mut self, now_ms: u64, trim: Trim) -> u64 {
        match trim {
            Trim::Results { keep, .. } => {
                let keep = usize::try_from(keep).unwrap_or(usize::MAX);
                self.trim_results(
                    now_ms,
                    trim.batch().min(self.extra.ends.len().saturating_sub(keep)),
                )
            }
            Trim::Errors { .. } => self.trim_errors(trim.batch()),
        }
    }

    fn trim_results(&mut self, now_ms: u64, most: usize) -> u64 {
        let worth = |key: &u128| {
            let end = self.extra.ends.get(key)?;
            let age_ms = now_ms.saturating_sub(end.at_ms);
            Some(if end.generation > 0 && age_ms < AWAITED_MS {
                2
            } else {
                u8::from(age_ms < RECENT_MS)
            })
        };
        let candidates = self.order.ends.iter().map(|(_, key)| *key).take(most + BATCH_MAX);
        let least = candidates.clone().filter_map(|key| worth(&key)).min();
        let keys: Vec<u128> = candidates.filter(|key| worth(key) == least).take(most).collect();
        for key in &keys {
            self.forget_end(*key);
        }
        self.discarded.results += count(keys.len());
        count(keys.len())
    }

    fn trim_errors(&mut self, most: usize) -> u64 {
        // Trim dead letters last, because users are most likely to read their errors.
        let jobs = self.order.live.long_errors.iter().chain(&self.order.letters.long_errors);
        let jobs: Vec<_> = jobs.take(most).copied().collect();
        for no in &jobs {
            self.change(*no, Job::shorten_errors);
        }
        self.discarded.errors += count(jobs.len());
        count(jobs.len())
    }
}
