//! Tracks the memory usage of each queue. For Redis, `queue_memory` in `redis/lua/lookup.lua`
//! estimates the same values.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::QueueMachine;
use super::query::count;
use super::state::{Indexes, Queue};
use crate::memory::{LargestUse, mib, records_size};
use crate::name::Name;
use crate::record::Record;
use crate::text::shell_word;

/// Memory usage in bytes, by category.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Footprint {
    /// Ready, delayed and leased jobs.
    pub jobs: u64,
    pub dead_letters: u64,
    /// The results and final states of finished jobs.
    pub results: u64,
    /// The part of the error messages that trimming would remove.
    pub errors: u64,
    /// Ids within the dedup window, schedules, fences and stored replies.
    pub other: u64,
}

/// Counts the data that a queue has discarded automatically.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Discarded {
    /// Results that were trimmed for lack of memory.
    pub results: u64,
    /// How often the errors of a job were shortened for lack of memory.
    pub errors: u64,
    /// Dead letters that were removed because they exceeded the count or age limit.
    pub dead_letters: u64,
}

/// The memory usage of one queue.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct QueueMemory {
    pub bytes: Footprint,
    pub result_count: u64,
    /// Number of jobs and dead letters whose errors can be shortened.
    pub long_error_count: u64,
    pub discarded: Discarded,
}

impl Footprint {
    /// Returns the bytes used by results and errors, which may be trimmed.
    pub const fn history(self) -> u64 {
        self.results + self.errors
    }

    /// Returns the bytes that cannot be trimmed, because the queue's guarantees depend on them.
    pub const fn work(self) -> u64 {
        self.jobs + self.dead_letters + self.other
    }

    pub const fn total(self) -> u64 {
        self.work() + self.history()
    }

    fn combine(self, with: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            jobs: operation(self.jobs, with.jobs),
            dead_letters: operation(self.dead_letters, with.dead_letters),
            results: operation(self.results, with.results),
            errors: operation(self.errors, with.errors),
            other: operation(self.other, with.other),
        }
    }
}

/// Finds the queue and category that use the most memory. Results and errors are considered only if
/// `can_trim` is false.
#[doc(hidden)]
pub fn find_largest_memory_use<'a>(
    queues: impl IntoIterator<Item = (&'a Name, &'a Footprint)>,
    can_trim: bool,
) -> Option<LargestUse> {
    let largest_part = |bytes: &Footprint| {
        let history = if can_trim { 0 } else { bytes.history() };
        bytes.jobs.max(bytes.dead_letters).max(bytes.other).max(history)
    };
    let (queue, bytes) = queues.into_iter().max_by_key(|(_, bytes)| largest_part(bytes))?;
    let (size, word) = (largest_part(bytes), shell_word(queue.as_str()));
    let (part, fix) = if size == bytes.jobs {
        (
            "jobs",
            format!(
                "let workers finish those jobs, or delete them with `dsctl queue purge {word} --confirm {word}`"
            ),
        )
    } else if size == bytes.dead_letters {
        (
            "dead letters",
            format!(
                "retry them with `dsctl queue dlq redrive {word} --all`, or delete them with `dsctl queue dlq purge {word} --all`"
            ),
        )
    } else if size == bytes.other {
        (
            "ids of finished jobs and the schedules",
            format!(
                "ids expire after the dedup window, which `dsctl queue limit {word} --dedup 10s` shortens for later jobs; \
             `dsctl queue delete {word} --confirm {word}` frees them now, but deletes the whole queue"
            ),
        )
    } else {
        (
            "results and errors",
            "run `dsctl cluster upgrade --finish`, after which they are trimmed automatically"
                .to_owned(),
        )
    };
    Some(LargestUse { what: format!("the {part} of queue {queue} take {} MiB", mib(size)), fix })
}

/// A running total of the memory of all queues, so that every push can be checked against it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    queues: BTreeMap<Name, Footprint>,
    total: Footprint,
}

impl Ledger {
    /// Records the footprint of a queue, or its deletion.
    pub(super) fn update(&mut self, name: &Name, bytes: Option<Footprint>) {
        let before = match (self.queues.get_mut(name), bytes) {
            (Some(known), Some(bytes)) => Some(std::mem::replace(known, bytes)),
            (None, Some(bytes)) => self.queues.insert(name.clone(), bytes),
            (_, None) => self.queues.remove(name),
        };
        let others = self.total.combine(before.unwrap_or_default(), u64::saturating_sub);
        self.total = others.combine(bytes.unwrap_or_default(), u64::saturating_add);
    }
}

impl Queue {
    pub(super) fn memory(&self) -> QueueMemory {
        let Indexes { live, letters, done_memory, result_bytes, schedule_memory, .. } = &self.order;
        let records =
            2_048 + records_size(self.pops.len(), 240) + records_size(self.extra.fences.len(), 160);
        QueueMemory {
            bytes: Footprint {
                jobs: live.untrimmable_memory(),
                dead_letters: letters.untrimmable_memory(),
                // The allocator rounds the size of a result up by at most 25%.
                results: records_size(self.extra.ends.len(), 320) + result_bytes + result_bytes / 4,
                errors: live.long_error_bytes + letters.long_error_bytes,
                other: done_memory + schedule_memory + records,
            },
            result_count: count(self.extra.ends.len()),
            long_error_count: count(live.long_errors.len() + letters.long_errors.len()),
            discarded: self.discarded,
        }
    }
}

impl QueueMachine {
    /// Returns the total memory usage in bytes.
    pub fn memory(&self) -> u64 {
        self.footprint().total()
    }

    /// Returns the memory usage of all queues combined, by category.
    pub fn footprint(&self) -> Footprint {
        Footprint { other: self.ledger.total.other + self.answers.memory(), ..self.ledger.total }
    }

    /// Returns the memory usage of each queue, by category.
    pub const fn footprints(&self) -> &BTreeMap<Name, Footprint> {
        &self.ledger.queues
    }

    /// Returns the memory usage of each queue, with the item counts needed to plan trimming.
    pub fn memory_by_queue(&self) -> Vec<(Name, QueueMemory)> {
        self.queues.iter().map(|(name, queue)| (name.clone(), queue.memory())).collect()
    }
}
