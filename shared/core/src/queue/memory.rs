//! Tracks the memory usage of each queue. For Redis, `queue_memory` in `redis/lua/lookup.lua`
//! estimates the same values.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::QueueMachine;
use super::budget::describe_rate_memory;
use super::query::count_as_u64;
use super::reply_ledger::ReplyLedger;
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
    /// The part of `bytes.other` that follows the rate of jobs, and expires by itself.
    #[record(tag = 5, since = 7)]
    pub rate_bytes: u64,
    /// For Redis, the part of `bytes.jobs` that is reserved for failures and not in use yet.
    #[record(tag = 6, since = 7)]
    pub reserved_bytes: u64,
}

impl QueueMemory {
    /// Returns the bytes that are neither trimmed nor expire by themselves.
    pub const fn backlog(&self) -> u64 {
        self.bytes.work().saturating_sub(self.rate_bytes)
    }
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
/// because nodes trim them by themselves. The caller leaves out rate memory, which expires.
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
            "schedules and fences",
            format!(
                "delete the schedules that are not needed, or the whole queue with {}",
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
    /// The part of `bytes.other` that follows the rate of jobs.
    pub(super) rate: u64,
    /// The bytes of job history that hold progress reports from deliveries that have ended.
    progress: u64,
}

impl Charge {
    fn combine(self, with: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            bytes: self.bytes.combine(with.bytes, operation),
            texts: operation(self.texts, with.texts),
            deletable: operation(self.deletable, with.deletable),
            rate: operation(self.rate, with.rate),
            progress: operation(self.progress, with.progress),
        }
    }
}

/// A running total of the memory of all queues, so that every push can be checked against it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    pub(super) queues: BTreeMap<Name, Charge>,
    total: Charge,
    pub(super) replies: ReplyLedger,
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
        let records = 2_048 + records_size(self.extra.fences.len(), 160);
        let rate_bytes = done_memory + self.recent.memory() + records_size(self.pops.len(), 240);
        let (deletable_count, deletable_bytes) = self.deletable_dead_letters();
        QueueMemory {
            bytes: Footprint {
                jobs: live.untrimmable(),
                dead_letters: letters.untrimmable(),
                // The allocator rounds the size of a result up by at most 25%.
                results: records_size(self.extra.ends.len(), 320) + result_bytes + result_bytes / 4,
                errors: live.trimmable() + letters.trimmable(),
                other: rate_bytes + schedule_memory + records,
            },
            result_count: count_as_u64(self.extra.ends.len()),
            long_error_count: count_as_u64(live.trimmable_count() + letters.trimmable_count()),
            discarded: self.discarded,
            deletes_dead_letters: self.deletes_dead_letters,
            deletable_count,
            deletable_bytes,
            deleted_for_memory: self.deleted_for_memory,
            rate_bytes,
            reserved_bytes: 0,
        }
    }

    pub(super) fn charge(&self) -> Charge {
        let QueueMemory { bytes, deletable_bytes, rate_bytes, .. } = self.memory();
        let live = &self.order.live.memory;
        let letters = &self.order.letters.memory;
        Charge {
            bytes,
            texts: live.texts.bytes() + letters.texts.bytes(),
            deletable: deletable_bytes,
            rate: rate_bytes,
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
        let rate = self.ledger.total.rate + self.answers.memory();
        Charge { bytes: self.footprint(), rate, ..self.ledger.total }
    }

    /// Returns the rate memory of a queue, including its cached replies.
    pub(super) fn rate_memory_of(&self, queue: &Name) -> u64 {
        self.ledger.queues.get(queue).map_or(0, |it| it.rate) + self.ledger.replies.bytes_of(queue)
    }

    /// Returns the bytes of `charge` that nodes cannot free and that do not expire.
    pub(super) fn backlog_bytes(&self, charge: Charge) -> u64 {
        let (history, deletable) = self.freeable_bytes(charge);
        charge.bytes.total() - history - deletable - charge.rate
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
            let other = charge.bytes.other - charge.rate;
            (name, Footprint { dead_letters, other, ..charge.bytes })
        });
        let total = self.total_charge();
        let rates = self.ledger.queues.keys().map(|name| (self.rate_memory_of(name), name));
        match rates.max() {
            Some((bytes, name)) if bytes > self.backlog_bytes(total) => {
                Some(describe_rate_memory(name, bytes))
            }
            Some(_) | None => find_largest_memory_use(kept),
        }
    }

    /// Returns the memory usage of each queue, with the item counts needed to plan trimming.
    pub fn memory_by_queue(&self) -> Vec<(Name, QueueMemory)> {
        self.queues.iter().map(|(name, queue)| (name.clone(), queue.memory())).collect()
    }
}
