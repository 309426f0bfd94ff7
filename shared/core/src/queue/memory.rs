//! Tracks the memory usage of each queue. For Redis, `queue_memory` in `redis/lua/lookup.lua`
//! estimates the same values.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::QueueMachine;
use super::query::count_as_u64;
use super::state::{Indexes, Queue};
use crate::compat::record::Record;
use crate::limits::memory::{LargestUse, bytes_to_mib, records_size};
use crate::migrate::Replay;
use crate::protocol::name::Name;
use crate::text::{dsctl_command, shell_word};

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
    /// Dead letters that a format before 7 removed for exceeding its count or age limit.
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
    /// Whether any dead letter may be deleted to free memory, and not only dropped jobs.
    #[record(tag = 1, since = 6)]
    pub deletes_dead_letters: bool,
    /// Number of dead letters that may be deleted to free memory. For Redis, an upper bound.
    #[record(tag = 2, since = 6)]
    pub deletable_count: u64,
    /// The bytes used by the dead letters that may be deleted to free memory.
    #[record(tag = 3, since = 6)]
    pub deletable_bytes: u64,
    /// Number of dead letters that were deleted to free memory.
    #[record(tag = 4, since = 6)]
    pub deleted_for_memory: u64,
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

/// Finds the queue and category that use the most memory. Results and errors do not count,
/// because nodes trim them by themselves.
#[doc(hidden)]
pub fn find_largest_memory_use<'a>(
    queues: impl IntoIterator<Item = (&'a Name, Footprint)>,
) -> Option<LargestUse> {
    let largest_part = |bytes: &Footprint| bytes.jobs.max(bytes.dead_letters).max(bytes.other);
    let (queue, bytes) = queues.into_iter().max_by_key(|(_, bytes)| largest_part(bytes))?;
    let size = largest_part(&bytes);
    let word = shell_word(queue.as_str());
    let command =
        |verb: &str, flags: &str| dsctl_command(&format!("queue {verb}"), &[queue.as_str()], flags);
    // A value that begins with a dash would be taken for a flag.
    let confirm =
        format!("--confirm{}{word}", if queue.as_str().starts_with('-') { '=' } else { ' ' });
    let (part, fix) = if size == bytes.jobs {
        (
            "jobs",
            format!(
                "let workers finish those jobs, or delete them with {}",
                command("purge", &confirm)
            ),
        )
    } else if size == bytes.dead_letters {
        (
            "dead letters",
            format!(
                "retry them with {}, delete them with {}, or let the queue delete the oldest with {}",
                command("dlq redrive", "--all"),
                command("dlq purge", "--all"),
                command("limit", "--dead-letters delete-oldest")
            ),
        )
    } else {
        (
            "ids of finished jobs and the schedules",
            format!(
                "ids expire after the dedup window, which {} shortens for later jobs; {} frees them \
                 now, but deletes the whole queue",
                command("limit", "--dedup 10s"),
                command("delete", &confirm)
            ),
        )
    };
    Some(LargestUse {
        what: format!("the {part} of queue {queue} take {} MiB", bytes_to_mib(size)),
        fix,
    })
}

/// The memory of one queue or of all, as [`Budget`](super::Budget) needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Charge {
    pub(super) bytes: Footprint,
    /// The part of the jobs and dead letters that is [shared texts](super::texts).
    pub(super) texts: u64,
    /// The bytes used by dead letters that may be deleted to free memory.
    pub(super) deletable: u64,
    /// The bytes of job history that hold progress reports from deliveries that have ended.
    progress: u64,
}

impl Charge {
    fn combine(self, with: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            bytes: self.bytes.combine(with.bytes, operation),
            texts: operation(self.texts, with.texts),
            deletable: operation(self.deletable, with.deletable),
            progress: operation(self.progress, with.progress),
        }
    }
}

/// A running total of the memory of all queues, so that every push can be checked against it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    pub(super) queues: BTreeMap<Name, Charge>,
    total: Charge,
}

impl Ledger {
    /// Records the memory usage of a queue. `None` means that the queue was deleted.
    pub(super) fn update(&mut self, name: &Name, charge: Option<Charge>) {
        let before = match (self.queues.get_mut(name), charge) {
            (Some(known), Some(charge)) => Some(std::mem::replace(known, charge)),
            (None, Some(charge)) => self.queues.insert(name.clone(), charge),
            (_, None) => self.queues.remove(name),
        };
        let others = self.total.combine(before.unwrap_or_default(), u64::saturating_sub);
        self.total = others.combine(charge.unwrap_or_default(), u64::saturating_add);
    }
}

impl Queue {
    pub(super) fn memory(&self) -> QueueMemory {
        let Indexes { live, letters, done_memory, result_bytes, schedule_memory, .. } = &self.order;
        let live = &live.memory;
        let letters = &letters.memory;
        let records =
            2_048 + records_size(self.pops.len(), 240) + records_size(self.extra.fences.len(), 160);
        let (deletable_count, deletable_bytes) = self.deletable_dead_letters();
        QueueMemory {
            bytes: Footprint {
                jobs: live.untrimmable(),
                dead_letters: letters.untrimmable(),
                // The allocator rounds the size of a result up by at most 25%.
                results: records_size(self.extra.ends.len(), 320) + result_bytes + result_bytes / 4,
                errors: live.trimmable() + letters.trimmable(),
                other: done_memory + schedule_memory + records,
            },
            result_count: count_as_u64(self.extra.ends.len()),
            long_error_count: count_as_u64(live.trimmable_count() + letters.trimmable_count()),
            discarded: self.discarded,
            deletes_dead_letters: self.deletes_dead_letters,
            deletable_count,
            deletable_bytes,
            deleted_for_memory: self.deleted_for_memory,
        }
    }

    pub(super) fn charge(&self) -> Charge {
        let QueueMemory { bytes, deletable_bytes, .. } = self.memory();
        let live = &self.order.live.memory;
        let letters = &self.order.letters.memory;
        Charge {
            bytes,
            texts: live.texts.bytes() + letters.texts.bytes(),
            deletable: deletable_bytes,
            progress: live.old_progress.bytes + letters.old_progress.bytes,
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
        let total = self.ledger.total.bytes;
        Footprint { other: total.other + self.answers.memory(), ..total }
    }

    pub(super) fn total_charge(&self) -> Charge {
        Charge { bytes: self.footprint(), ..self.ledger.total }
    }

    /// Returns how many bytes of `charge` nodes can free in the active format, as a pair of job
    /// history bytes and dead letter bytes.
    pub(super) fn freeable_bytes(&self, charge: Charge) -> (u64, u64) {
        let since = |rule, bytes| if self.format.has(rule) { bytes } else { 0 };
        (
            since(Replay::TrimHistory, charge.bytes.history() - charge.progress)
                + since(Replay::TrimKeepsSummary, charge.progress),
            since(Replay::DeleteDeadLetters, charge.deletable),
        )
    }

    /// Returns the memory that nodes free by themselves before they refuse a push.
    pub fn trimmable_memory(&self) -> u64 {
        let (history, dead_letters) = self.freeable_bytes(self.total_charge());
        history + dead_letters
    }

    /// Describes the largest consumer of the memory that nodes cannot free by themselves.
    #[doc(hidden)]
    pub fn largest_memory_use(&self) -> Option<LargestUse> {
        let kept = self.ledger.queues.iter().map(|(name, charge)| {
            let dead_letters = charge.bytes.dead_letters - self.freeable_bytes(*charge).1;
            (name, Footprint { dead_letters, ..charge.bytes })
        });
        find_largest_memory_use(kept)
    }

    /// Returns the memory usage of each queue, with the item counts needed to plan trimming.
    pub fn memory_by_queue(&self) -> Vec<(Name, QueueMemory)> {
        self.queues.iter().map(|(name, queue)| (name.clone(), queue.memory())).collect()
    }
}
