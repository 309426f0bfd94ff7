//! Removes results, error messages and dead letters to free memory.
//! `redis/lua/memory.lua` does the same.

use serde::{Deserialize, Serialize};

use super::extra::Extra;
use super::machine::Step;
use super::query::count_as_u64;
use super::state::{Indexes, Job, JobNo, Queue};
use super::texts::text_memory;
use super::{BATCH_MAX, Overflow};
use crate::limits::memory::allocation_size;
use crate::migrate::Replay;
use crate::text::{abridged, abridged_keeping_prefix};

/// The length to which the last error of a job is shortened.
pub(super) const SHORT_ERROR_BYTES: usize = 256;
/// The longest summary line that shortening keeps, with the blank line after it.
pub(super) const SUMMARY_BYTES: usize = 242;
/// How long the producer of an awaited job is assumed to still wait for its result.
pub(super) const AWAITED_MS: u64 = 600_000;
/// How long a result counts as recent. Its producer may be polling for it.
pub(super) const RECENT_MS: u64 = 10_000;

/// What to remove from a queue. Amounts are item counts rather than bytes, because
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
    /// Deletes up to `count` dead letters that the queue allows to be deleted: expired jobs first,
    /// then dropped ones, then the oldest.
    DeadLetters { count: u64 },
}

impl Trim {
    /// Returns the remaining work after a command has trimmed `done` items, or `None` if trimming
    /// is complete or made no progress.
    pub fn remainder(mut self, done: u64) -> Option<Self> {
        let (Self::Results { count, .. } | Self::Errors { count } | Self::DeadLetters { count }) =
            &mut self;
        *count = count.saturating_sub(done);
        (done > 0 && *count > 0).then_some(self)
    }

    /// Returns the maximum number of items that one command trims.
    pub(super) fn batch_size(self) -> usize {
        let (Self::Results { count, .. } | Self::Errors { count } | Self::DeadLetters { count }) =
            self;
        usize::try_from(count).map_or(BATCH_MAX, |count| count.min(BATCH_MAX))
    }
}

impl Job {
    /// Returns the memory that shortening the job's errors would free. This is 0 if and only if
    /// shortening would not change them.
    pub(super) fn trimmable_error_bytes(&self) -> u64 {
        let Some((last, earlier)) = self.rare.errors.split_last() else { return 0 };
        let of_earlier: u64 = earlier.iter().map(|error| text_memory(error)).sum();
        of_earlier + if last.len() > SHORT_ERROR_BYTES { text_memory(last) } else { 0 }
    }

    /// Returns the memory that removing the progress of an ended delivery would free.
    pub(super) fn trimmable_progress_bytes(&self) -> u64 {
        match self.extra.as_deref().filter(|_| !self.is_leased()) {
            Some(extra) if extra.has_only_progress() => extra.memory(),
            Some(Extra { progress: Some(text), .. }) => allocation_size(text.len()),
            Some(_) | None => 0,
        }
    }

    fn take_progress(&mut self) -> Option<String> {
        let progress = self.extra.as_mut()?.progress.take();
        self.extra.take_if(|extra| extra.has_only_progress());
        progress
    }
}

impl Extra {
    fn has_only_progress(&self) -> bool {
        self.group.is_none() && Self { progress: None, ..self.clone() } == Self::default()
    }
}

/// Shortens an error, but keeps its summary line, by which dead letters are selected.
fn shorten_error(error: &str) -> String {
    let first_line = error.find('\n').filter(|end| error.as_bytes().get(end + 1) == Some(&b'\n'));
    let summary = first_line.map(|end| end + 2).filter(|bytes| *bytes <= SUMMARY_BYTES);
    abridged_keeping_prefix(error, summary.unwrap_or(0), SHORT_ERROR_BYTES)
}

impl Queue {
    /// Trims one batch, and returns the number of trimmed items.
    pub(super) fn trim(&mut self, step: &Step<'_>, trim: Trim) -> u64 {
        match trim {
            Trim::Results { keep, .. } => {
                let keep = usize::try_from(keep).unwrap_or(usize::MAX);
                self.trim_results(
                    step.now_ms,
                    trim.batch_size().min(self.extra.ends.len().saturating_sub(keep)),
                )
            }
            Trim::Errors { .. } if step.format.has(Replay::TrimKeepsSummary) => {
                let most = trim.batch_size();
                let of_progress = self.trim_progress(trim.batch_size());
                count_as_u64(of_progress) + self.trim_errors(most - of_progress, shorten_error)
            }
            Trim::Errors { .. } => {
                self.trim_errors(trim.batch_size(), |error| abridged(error, SHORT_ERROR_BYTES))
            }
            Trim::DeadLetters { .. } => self.delete_dead_letters(trim.batch_size()),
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
            self.remove_final_state(*key);
        }
        self.discarded.results += count_as_u64(keys.len());
        count_as_u64(keys.len())
    }

    fn trim_errors(&mut self, most: usize, shorten: fn(&str) -> String) -> u64 {
        // Trim dead letters last, because users are most likely to read their errors.
        let sets = [&self.order.live, &self.order.letters].map(|set| &set.memory.long_errors.jobs);
        let jobs: Vec<JobNo> = sets.into_iter().flatten().take(most).copied().collect();
        for no in &jobs {
            self.change(*no, |job| job.set_errors(job.rare.errors.last().map(|it| shorten(it))));
        }
        self.discarded.errors += count_as_u64(jobs.len());
        count_as_u64(jobs.len())
    }

    /// Returns the number of removed reports. A job whose [`Extra`] has become empty loses it too,
    /// but does not count, because Redis stores nothing for it.
    fn trim_progress(&mut self, most: usize) -> usize {
        let sets = [&self.order.live, &self.order.letters].map(|set| &set.memory.old_progress.jobs);
        let jobs: Vec<JobNo> = sets.into_iter().flatten().take(most).copied().collect();
        let mut reports = 0;
        for no in jobs {
            self.change(no, |job| reports += usize::from(job.take_progress().is_some()));
        }
        reports
    }

    /// Returns the number and the memory of the dead letters that may be deleted to free memory.
    pub(super) fn deletable_dead_letters(&self) -> (u64, u64) {
        let Indexes { dead, letters, .. } = &self.order;
        if self.deletes_dead_letters {
            (count_as_u64(dead.len()), letters.memory.untrimmable())
        } else if self.limits.overflow == Overflow::DropOldest {
            (count_as_u64(letters.memory.dropped.jobs.len()), letters.memory.dropped.bytes)
        } else {
            (0, 0)
        }
    }

    fn delete_dead_letters(&mut self, most: usize) -> u64 {
        let deleted = count_as_u64(most).min(self.deletable_dead_letters().0);
        for _ in 0..deleted {
            let Indexes { dead, letters, .. } = &self.order;
            let expired = letters.memory.expired.jobs.first().filter(|_| self.deletes_dead_letters);
            let next = expired.or_else(|| letters.memory.dropped.jobs.first());
            if let Some((_, no)) = next.or_else(|| Some(dead.first()?.0)).copied() {
                self.remove(no);
            }
        }
        self.totals.purged += deleted;
        self.deleted_for_memory += deleted;
        deleted
    }
}
