//! Decides what happens when the queues run out of memory. There are four rules.
//!
//! 1. **A push pays for the job's failure.** A job is charged at least three quarters of its size
//!    after a failure, so a backlog that fails as a whole needs at most a third more than its
//!    charge. The node's reserve covers that, and no delivery is ever held back. Equal errors are
//!    [stored once](super::texts). If distinct ones exceed the share of history, further failures
//!    keep only their class.
//! 2. **A queue may grow while it is smaller than 16 times the free room.** The room is 17/16 of
//!    the limit, so one queue stops at the limit and leaves the rest to the others. What a queue
//!    has beyond the limit is not counted against them. A *follow-up*, which is a push from a
//!    running job, has a further sixteenth, so that outside producers cannot prevent accepted jobs
//!    from finishing.
//! 3. **History yields to new work.** Results and long errors are trimmed from 85 % of the limit,
//!    down to a sixteenth. Dropped jobs, and the dead letters of a queue that allows it, are
//!    deleted once a push has needed their room.
//! 4. **Rate memory has a [share of its own](rate)**, which no backlog can take. A queue that
//!    exhausts it is refused until enough has expired, and leaves a part to the others.
//!
//! A Redis script sees only its own queue and the server's total, so `redis/lua/reserve.lua`
//! approximates the rules for pushes.

mod rate;

pub(super) use self::rate::describe_rate_memory;
use super::memory::Charge;
use super::query::count_as_u64;
use super::{Footprint, QueueMachine, QueueMemory, Trim, find_largest_memory_use};
use crate::limits::memory::{LargestUse, Reclaim, percent_of};
use crate::protocol::name::Name;

/// The memory limit of the queues, in bytes.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct Budget(pub u64);

impl Budget {
    /// Returns whether `used` is above 85 % of the limit, where trimming of job history starts.
    pub fn is_above_trim_threshold(self, used: u64) -> bool {
        used > percent_of(self.0, 85)
    }

    /// Returns whether `used` exceeds the limit by more than a quarter, which means that trimming
    /// has fallen behind.
    pub const fn is_far_over_limit(self, used: u64) -> bool {
        used.saturating_sub(self.0) > self.0 / 4
    }

    /// Returns whether job history (results and error texts) should be trimmed now. A small history
    /// is left alone, so that recent results can be read while a backlog fills the memory.
    pub fn needs_trim(self, used: u64, history: u64) -> bool {
        self.is_above_trim_threshold(used) && history > self.0 / 16
    }

    /// Returns the commands that the leader of a Raft group must send now. Dead letters are deleted
    /// only if a push [has needed their room](Self::needs_deletions).
    pub fn plan(self, machine: &QueueMachine, needs_deletions: bool) -> Vec<(Name, Trim)> {
        let (used, all) = (self.used(machine), machine.total_charge());
        let (history, deletable) = machine.freeable_bytes(all);
        let trims = self.needs_trim(used, history);
        let deletes = needs_deletions && deletable > 0;
        let queues = if trims || deletes { machine.memory_by_queue() } else { Vec::new() };
        let mut plan = if trims { self.plan_trim(used, &queues) } else { Vec::new() };
        if deletes {
            let backlogs = machine.backlog_bytes(all) + deletable;
            plan.extend(self.for_backlogs(machine, false).plan_deletions(backlogs, &queues));
        }
        plan
    }

    /// Returns the commands that make room in a Redis that uses `used` bytes and has refused a push.
    pub fn plan_for_refused_push(
        self,
        used: u64,
        queues: &[(Name, QueueMemory)],
    ) -> Vec<(Name, Trim)> {
        let mut plan = self.plan_trim(used, queues);
        let deletable: u64 = queues.iter().map(|(_, it)| it.deletable_bytes).sum();
        let would_help = deletable > used.saturating_sub(self.0);
        if plan.is_empty() && would_help {
            let mut missing = used.saturating_sub(self.0 - self.0 / 16);
            for (name, memory) in self.deletion_candidates(queues) {
                let bytes = missing.min(memory.deletable_bytes);
                plan.extend(
                    (bytes > 0).then(|| (name.clone(), plan_dead_letter_deletion(bytes, memory))),
                );
                missing -= bytes;
            }
        }
        plan
    }

    /// Returns the commands that free memory before a backup or a restore.
    pub fn plan_reclaim(machine: &QueueMachine, reclaim: Reclaim) -> Vec<(Name, Trim)> {
        match reclaim {
            Reclaim::Overdue { limit } => Self(limit).plan(machine, false),
            Reclaim::Everything => Self(0).plan(machine, true),
        }
    }

    /// Returns the commands that trim job history (results and errors) to its share of the memory
    /// limit. The largest histories shrink first, so one busy queue does not cost the others their
    /// results.
    pub fn plan_trim(self, used: u64, queues: &[(Name, QueueMemory)]) -> Vec<(Name, Trim)> {
        let sizes = queues.iter().flat_map(|(_, it)| [it.bytes.results, it.bytes.errors]);
        let mut sizes: Vec<u64> = sizes.filter(|size| *size > 0).collect();
        let history: u64 = sizes.iter().sum();
        if !self.needs_trim(used, history) {
            return Vec::new();
        }
        let share = history.saturating_sub(used - percent_of(self.0, 85)).max(self.0 / 16);
        // Trim a little more than necessary, so that the next result does not need another round.
        let cap = largest_cap_within_total(&mut sizes, share - self.0 / 64);
        let kept = |items: u64, bytes: u64| items.saturating_mul(cap) / bytes;
        let mut plan = Vec::new();
        for (name, QueueMemory { bytes, result_count, long_error_count, .. }) in queues {
            if bytes.results > cap {
                let keep = kept(*result_count, bytes.results);
                plan.push((name.clone(), Trim::Results { count: result_count - keep, keep }));
            }
            if bytes.errors > cap {
                let count = long_error_count - kept(*long_error_count, bytes.errors);
                plan.push((name.clone(), Trim::Errors { count }));
            }
        }
        plan
    }

    /// Returns how many bytes one queue may use while the other queues use `others` bytes.
    const fn allowance(self, others: u64) -> u64 {
        self.0.saturating_add(self.0 / 16).saturating_sub(others) / 17 * 16
    }

    /// Returns the commands that bring queues with deletable dead letters within their allowance.
    /// `used` excludes history and rate memory.
    fn plan_deletions(self, mut used: u64, queues: &[(Name, QueueMemory)]) -> Vec<(Name, Trim)> {
        let beyond_limit = |it: &QueueMemory| it.backlog().saturating_sub(self.0);
        used = used.saturating_sub(queues.iter().map(|(_, it)| beyond_limit(it)).sum());
        let mut plan = Vec::new();
        for (name, memory) in self.deletion_candidates(queues) {
            let own = memory.backlog();
            let others = used.saturating_sub(own.min(self.0));
            let excess = own.saturating_sub(self.allowance(others));
            if excess > 0 {
                // Delete a little more than necessary, so that the next push needs no new round.
                let bytes = (excess + own / 64).min(memory.deletable_bytes);
                plan.push((name.clone(), plan_dead_letter_deletion(bytes, memory)));
                used = others + own.saturating_sub(bytes).min(self.0);
            }
        }
        plan
    }

    /// Returns the queues to delete dead letters from. The largest comes first, because the memory
    /// that it frees may be enough. The smallest are omitted while they would free almost nothing.
    fn deletion_candidates(self, queues: &[(Name, QueueMemory)]) -> Vec<&(Name, QueueMemory)> {
        let mut candidates: Vec<_> = queues.iter().collect();
        candidates.sort_by_key(|(_, it)| it.deletable_bytes);
        let mut total = 0;
        candidates.retain(|(_, it)| {
            total += it.deletable_bytes;
            total > self.0 / 64
        });
        candidates.reverse();
        candidates
    }

    /// Returns whether there is enough memory to accept a push. `pending` is the size of the
    /// accepted pushes that are not applied yet.
    pub fn can_accept_push(
        self,
        machine: &QueueMachine,
        queue: &Name,
        is_follow_up: bool,
        pending: u64,
    ) -> bool {
        let work_of = |charge: &Charge| machine.backlog_bytes(*charge);
        let backlogs = self.for_backlogs(machine, is_follow_up);
        backlogs.has_room(machine, queue, is_follow_up, pending, work_of)
            && self.has_rate_room(machine, queue, is_follow_up)
    }

    /// Returns whether a push would be refused if no dead letter could be deleted.
    pub fn needs_deletions(self, machine: &QueueMachine, queue: &Name, is_follow_up: bool) -> bool {
        let work_of =
            |charge: &Charge| machine.backlog_bytes(*charge) + machine.freeable_bytes(*charge).1;
        !self.for_backlogs(machine, is_follow_up).has_room(machine, queue, is_follow_up, 0, work_of)
    }

    fn has_room(
        self,
        machine: &QueueMachine,
        queue: &Name,
        is_follow_up: bool,
        pending: u64,
        work_of: impl Fn(&Charge) -> u64 + Copy,
    ) -> bool {
        let all = machine.total_charge();
        let work = work_of(&all) + pending;
        if work < self.0 {
            return true;
        }
        if is_follow_up {
            // The texts of failures do not count, because a refused push can fail the job that sent
            // it, which would cause more refusals.
            let excess = work.saturating_sub(all.texts).saturating_sub(self.0);
            if excess < self.0 / 8 {
                return true;
            }
        }
        let queues = &machine.ledger.queues;
        let own = queues.get(queue).map_or(0, work_of);
        let largest = queues.values().map(work_of).max().unwrap_or(0);
        let beyond_limit = largest.saturating_sub(self.0);
        // Each further full queue leaves a seventeenth of the room, which its last push may overrun.
        // So nearly empty queues also get half of the room of follow-ups.
        own < self.allowance((work - own).saturating_sub(beyond_limit))
            || own < self.0 / 256
                && work.saturating_sub(beyond_limit.max(all.texts)) < self.0 + self.0 / 32 * 3
    }

    /// Returns whether a failure in this queue may store its error, and not only its class.
    pub fn can_store_full_errors(self, machine: &QueueMachine, queue: &Name) -> bool {
        let all = machine.total_charge();
        // A queue with few errors keeps storing them, even if another queue has used up the share.
        self.used(machine) <= self.0
            || all.texts <= self.0 / 16
            || machine.ledger.queues.get(queue).is_none_or(|own| own.texts < self.0 / 1_024)
    }

    /// Like [`Self::can_store_full_errors`], for a Redis that uses `used` bytes.
    pub const fn can_store_full_errors_in_redis(self, used: u64) -> bool {
        used.saturating_sub(self.0) < self.0 / 8
    }

    /// Returns whether a queue that Redis has refused may push as if its pushes were follow-ups,
    /// however much a full queue has grown.
    ///
    /// It may if another queue uses over half of the limit, the remaining backlogs together use less
    /// than a sixteenth, and its own rate memory is moderate.
    pub fn is_beside_only_full_queue(self, queue: &Name, queues: &[(Name, QueueMemory)]) -> bool {
        let all: u64 = queues.iter().map(|(_, it)| it.backlog()).sum();
        let others = queues.iter().filter(|(name, _)| name != queue);
        let largest = others.map(|(_, it)| it.backlog()).max().unwrap_or(0);
        let is_busy = queues.iter().any(|(name, it)| name == queue && it.rate_bytes > self.0 / 8);
        largest > self.0 / 2 && all - largest < self.0 / 16 && !is_busy
    }

    /// Describes why a Redis that uses `used` bytes has refused a push to `queue`. Returns `None` if
    /// the queues use only a small part of that memory.
    pub fn redis_refusal(
        self,
        used: u64,
        queue: &Name,
        queues: &[(Name, QueueMemory)],
    ) -> Option<LargestUse> {
        let is_busy = |it: &QueueMemory| it.rate_bytes > it.backlog().max(self.0 / 16);
        if let Some((_, own)) = queues.iter().find(|(name, it)| name == queue && is_busy(it)) {
            return Some(describe_rate_memory(queue, own.rate_bytes));
        }
        let backlogs: u64 = queues.iter().map(|(_, it)| it.backlog()).sum();
        let kept = queues.iter().map(|(name, it)| {
            let dead_letters = if it.deletes_dead_letters { 0 } else { it.bytes.dead_letters };
            let other = it.bytes.other.saturating_sub(it.rate_bytes);
            (name, Footprint { dead_letters, other, ..it.bytes })
        });
        let mut largest = find_largest_memory_use(kept).filter(|_| backlogs > used / 8)?;
        if queues.iter().map(|(_, it)| it.reserved_bytes).sum::<u64>() > self.0 / 16 {
            largest.what.push_str(", including the room that is reserved for failures");
        }
        Some(largest)
    }
}

/// Returns the command that deletes about `bytes` of a queue's dead letters.
fn plan_dead_letter_deletion(bytes: u64, memory: &QueueMemory) -> Trim {
    let count = memory.deletable_count.saturating_mul(bytes).div_ceil(memory.deletable_bytes);
    Trim::DeadLetters { count }
}

/// Returns the largest cap under which the sizes add up to at most `total`.
fn largest_cap_within_total(sizes: &mut [u64], mut total: u64) -> u64 {
    sizes.sort_unstable();
    for (smaller, size) in sizes.iter().enumerate() {
        let cap = total / count_as_u64(sizes.len() - smaller);
        if *size > cap {
            return cap;
        }
        total -= size;
    }
    u64::MAX
}

#[cfg(test)]
mod rate_tests;
#[cfg(test)]
mod tests;
