//! Caches recent replies, for clients that retry a request because its reply was lost.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::job::headers_memory;
use super::{Command, Delivery, Outcome, Pushed};
use crate::collections::tree::Tree;
use crate::compat::format::Format;
use crate::limits::memory::allocation_size;
use crate::migrate::Replay;
use crate::protocol::expiry::LIFETIME_MS;

/// A reply is cached until the end of the time slice after its own, which is at least this long.
/// By then, clients have stopped retrying. A reply that must also outlive those retries is filed
/// under a later slice: see [`Command::reply_extension_ms`].
pub(super) const SLICE_MS: u64 = 8_192;

/// Returns the first time slice whose replies have not expired at `now`.
pub(super) const fn first_kept_slice(now: u64) -> u64 {
    (now / SLICE_MS).saturating_sub(1)
}

/// Cached replies by time slice and request key, each with the time at which it was produced.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(from = "BTreeMap<u64, Slice>")]
pub(super) struct ReplyCache {
    slices: BTreeMap<u64, Slice>,
    /// Bytes of memory used by each time slice.
    #[serde(skip)]
    memory: BTreeMap<u64, u64>,
}

impl From<BTreeMap<u64, Slice>> for ReplyCache {
    fn from(slices: BTreeMap<u64, Slice>) -> Self {
        let of_slice = |slice: &Slice| slice.values().map(|(_, outcome)| memory(outcome)).sum();
        Self { memory: slices.iter().map(|(at, slice)| (*at, of_slice(slice))).collect(), slices }
    }
}

/// Returns the memory used by a stored reply. A reply to `pop --ack` holds the only copy of its
/// jobs, so their size is included.
fn memory(outcome: &Outcome) -> u64 {
    let of_job = |job: &Delivery| {
        let error = job.last_error.as_ref().map_or(0, String::len);
        256 + allocation_size(job.payload.len())
            + headers_memory(&job.headers)
            + allocation_size(error)
    };
    if let Outcome::Popped(popped) = outcome {
        160 + popped.jobs.iter().map(of_job).sum::<u64>()
    } else if let Outcome::Pushed(jobs) = outcome {
        160 + allocation_size(size_of_val(jobs.as_slice()))
    } else {
        160
    }
}

/// The cached replies of one time slice.
pub(super) type Slice = Tree<u128, (u64, Outcome)>;

impl ReplyCache {
    /// Removes and returns the expired time slices. In a busy cluster, they hold hundreds of
    /// thousands of replies.
    pub(super) fn remove_expired_slices(&mut self, now: u64) -> impl Iterator<Item = Slice> {
        let first = first_kept_slice(now);
        self.memory.retain(|slice, _| *slice >= first);
        let kept = self.slices.split_off(&first);
        std::mem::replace(&mut self.slices, kept).into_values()
    }

    /// Returns the bytes of memory used by all stored replies.
    pub(super) fn memory(&self) -> u64 {
        self.memory.values().sum()
    }

    /// Returns the time slice of the reply.
    fn insert(&mut self, key: u128, at: u64, extension_ms: u64, outcome: Outcome) -> u64 {
        let slice = at.saturating_add(extension_ms) / SLICE_MS;
        let all = self.memory.entry(slice).or_default();
        *all += memory(&outcome);
        let before = self.slices.entry(slice).or_default().insert(key, (at, outcome));
        *all -= before.map_or(0, |(_, outcome)| memory(&outcome));
        slice
    }

    /// Returns the cached reply to a request. The newest reply wins, because a retry may have added
    /// jobs that were refused at first.
    pub(super) fn get(&self, now: u64, key: u128) -> Option<Outcome> {
        let (at, outcome) = self.slices.values().rev().find_map(|slice| slice.get(&key))?;
        let mut outcome = outcome.clone();
        if let Outcome::Popped(popped) = &mut outcome {
            popped.jobs.iter_mut().for_each(|job| job.age_ms += now - at);
        }
        Some(outcome)
    }

    /// Caches a reply if the command had an effect. Otherwise executing it again does no harm.
    /// Returns the time slice and the size of a reply that was cached.
    pub(super) fn insert_if_effective(
        &mut self,
        now: u64,
        key: u128,
        command: &Command,
        outcome: &Outcome,
        format: Format,
    ) -> Option<(u64, u64)> {
        let has_effect = match outcome {
            Outcome::Pushed(jobs) => jobs.iter().any(Pushed::is_accepted),
            Outcome::Awaited { pushed, .. } => pushed.is_accepted(),
            Outcome::Popped(popped) => !popped.jobs.is_empty(),
            Outcome::Moved(count) => *count > 0 || format.has(Replay::RememberEmptyMoves),
            Outcome::Settled(_)
            | Outcome::Set
            | Outcome::JobChanged { .. }
            | Outcome::Swapped(_) => true,
            Outcome::Invalid(_) | Outcome::LimitReached(_) => false,
        };
        has_effect.then(|| {
            let is_extended = format.has(Replay::RepliesOutliveRetries);
            let extension_ms = if is_extended { command.reply_extension_ms() } else { 0 };
            (self.insert(key, now, extension_ms, outcome.clone()), memory(outcome))
        })
    }

    /// Shifts the timestamps of the cached replies, so that each keeps its age when the clock
    /// changes.
    pub(super) fn shift_timestamps(&mut self, moved: impl Fn(u64) -> u64) {
        let all = std::mem::take(self).slices;
        for (slice, replies) in all {
            for (key, (at, outcome)) in replies {
                // The length of an extension is not stored, so assume the longest.
                let extension_ms = if slice > at / SLICE_MS { LIFETIME_MS } else { 0 };
                self.insert(key, moved(at), extension_ms, outcome);
            }
        }
    }
}
