//! The share of *rate memory*: the ids of finished jobs, and the replies that are kept for retries.
//!
//! Its size is the rate of jobs times the time for which they are remembered, however short the
//! backlog is. It cannot be trimmed, but it expires.

use super::Budget;
use crate::limits::memory::{LargestUse, RESERVE, bytes_to_mib};
use crate::protocol::name::Name;
use crate::queue::QueueMachine;
use crate::text::dsctl_command;

/// The rate memory that fits into the node's reserve.
const RESERVED: u64 = RESERVE / 8 * 3;

impl Budget {
    /// Returns the rate memory that the queues may use in addition to the limit.
    fn rate_share(self, is_follow_up: bool) -> u64 {
        let share = (self.0 / 2).min(RESERVED).max(self.0 / 16);
        if is_follow_up { (share + share / 4).max(RESERVE / 4) } else { share }
    }

    /// Returns the memory that counts against the limit.
    pub fn used(self, machine: &QueueMachine) -> u64 {
        machine.memory() - machine.total_charge().rate.min(self.rate_share(false))
    }

    /// Returns whether queues should drop their expired rate memory without waiting for a command.
    pub fn needs_sweep(self, machine: &QueueMachine) -> bool {
        self.is_above_trim_threshold(self.used(machine))
            || machine.total_charge().rate >= self.rate_share(false)
    }

    /// Returns the limit for backlogs, which is lower while rate memory exceeds its share.
    pub(super) fn for_backlogs(self, machine: &QueueMachine, is_follow_up: bool) -> Self {
        let borrowed = machine.total_charge().rate.saturating_sub(self.rate_share(is_follow_up));
        Self(self.0.saturating_sub(borrowed).max(self.0 / 8))
    }

    /// Returns whether a queue may add to its rate memory. The queues divide the share, and half of
    /// the room that backlogs leave, by the same rule as the room for backlogs.
    pub(super) fn has_rate_room(
        self,
        machine: &QueueMachine,
        queue: &Name,
        is_follow_up: bool,
    ) -> bool {
        let all = machine.total_charge();
        let unused = self.0.saturating_sub(machine.backlog_bytes(all));
        let room = Self(self.rate_share(is_follow_up) + unused / 2);
        if all.rate < room.0 {
            return true;
        }
        let own = machine.rate_memory_of(queue);
        let sizes = machine.ledger.queues.keys().map(|name| machine.rate_memory_of(name));
        let (attributed, largest) = sizes.fold((0, 0), |(sum, max), it| (sum + it, it.max(max)));
        let largest = largest.max(all.rate.saturating_sub(attributed));
        let others = all.rate.saturating_sub(own).saturating_sub(largest.saturating_sub(room.0));
        // The room shrinks as backlogs grow, so several busy queues can be beyond it at once.
        own < room.allowance(others) || own < room.0 / 256 && all.rate < room.0 + self.0 / 2
    }

    /// Describes the cause of a refusal, if it is the rate memory of the queue itself.
    pub fn rate_refusal(
        self,
        machine: &QueueMachine,
        queue: &Name,
        is_follow_up: bool,
    ) -> Option<LargestUse> {
        (!self.has_rate_room(machine, queue, is_follow_up))
            .then(|| describe_rate_memory(queue, machine.rate_memory_of(queue)))
    }
}

impl QueueMachine {
    /// Returns the memory usage without the rate memory that the node's reserve covers.
    pub fn memory_outside_reserve(&self) -> u64 {
        self.memory() - self.total_charge().rate.min(RESERVED)
    }
}

pub(in crate::queue) fn describe_rate_memory(queue: &Name, bytes: u64) -> LargestUse {
    LargestUse {
        what: format!(
            "the ids of finished jobs and the recent replies of queue {queue} take {} MiB",
            bytes_to_mib(bytes)
        ),
        fix: format!(
            "they expire by themselves, so push again later; for a higher rate, shorten the dedup \
             window with {}",
            dsctl_command("queue limit", &[queue.as_str()], "--dedup 30s")
        ),
    }
}
