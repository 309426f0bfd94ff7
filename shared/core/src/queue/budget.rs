//! Decides which history is trimmed and which pushes are accepted when memory is low.
//!
//! History is stored results and long error texts, and work is all other data. A follow-up is a
//! push sent by a running job.
//!
//! | memory, as a share of the limit | what happens |
//! |---|---|
//! | work and history pass 85 % | history is trimmed, unless it is below a sixteenth of the limit |
//! | work reaches 100 % | pushes are refused, except those below |
//! | work reaches 106 % | pushes to small queues are refused |
//! | jobs reach 112 % | follow-ups of running jobs are refused |
//!
//! Follow-ups have their own reserve, so that outside producers cannot prevent accepted jobs from
//! finishing. `redis/lua/memory.lua` defines the reserves for Redis, which reports only its total
//! usage.

use super::query::count;
use super::state::Queue;
use super::{BATCH_MAX, Footprint, QueueMachine, QueueMemory, Trim};
use crate::format::Rule;
use crate::memory::{RESERVE, percent};
use crate::name::Name;

/// The memory limit of the queues, in bytes.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct Budget(pub u64);

impl Budget {
    /// Returns whether `used` is above 85 % of the limit, where trimming of job history starts.
    pub fn is_short(self, used: u64) -> bool {
        used > percent(self.0, 85)
    }

    /// Returns whether `used` exceeds the limit by more than a quarter.
    pub const fn is_far_over_limit(self, used: u64) -> bool {
        used.saturating_sub(self.0) > self.0 / 4
    }

    /// Returns whether job history (results and error texts) should be trimmed now. A small history
    /// is left alone, so that recent results can be read while a backlog fills the memory.
    pub fn needs_trim(self, used: u64, history: u64) -> bool {
        self.is_short(used) && history > self.0 / 16
    }

    /// Returns the commands that bring the history within its share. The largest histories shrink
    /// first, so one busy queue does not cost the others their results.
    pub fn plan_trim(self, used: u64, queues: &[(Name, QueueMemory)]) -> Vec<(Name, Trim)> {
        let sizes = queues.iter().flat_map(|(_, it)| [it.bytes.results, it.bytes.errors]);
        let mut sizes: Vec<u64> = sizes.filter(|size| *size > 0).collect();
        let history: u64 = sizes.iter().sum();
        if !self.needs_trim(used, history) {
            return Vec::new();
        }
        let share = history.saturating_sub(used - percent(self.0, 85)).max(self.0 / 16);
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

    /// Returns whether there is enough memory to accept a push. `pending` is the size of the
    /// accepted pushes that are not applied yet.
    pub fn admits(
        self,
        machine: &QueueMachine,
        queue: &Name,
        is_follow_up: bool,
        pending: u64,
    ) -> bool {
        let all = machine.footprint();
        let work = all.total() - machine.trimmable_memory() + pending;
        let Some(excess) = work.checked_sub(self.0) else { return true };
        let of_jobs = |bytes: Footprint| bytes.jobs + bytes.dead_letters;
        if is_follow_up {
            // Exclude the memory added by failed deliveries, because a refused push can fail the
            // job that sent it, which would cause more refusals. `pop_limit` bounds that memory
            // instead.
            let failures = machine.queues.values().map(Queue::delivery_overhead_bytes).sum();
            let jobs_excess =
                (of_jobs(all) + pending).saturating_sub(self.0).saturating_sub(failures);
            // Allow extra for the ids of finished jobs, which are kept for the dedup window. Their
            // size depends on the job rate, not on the memory limit.
            return jobs_excess < self.0 / 8
                && excess.saturating_sub(failures) < self.0 / 8 + RESERVE / 4;
        }
        let own = machine.footprints().get(queue).copied().unwrap_or_default();
        excess < self.0 / 16 && of_jobs(own) < self.0 / 64 && own.work() < self.0 / 4
    }

    /// Returns whether a queue must suspend first deliveries, because the node would otherwise run
    /// out of memory.
    ///
    /// A failed job needs a few hundred bytes that cannot be trimmed, which can double the size of
    /// a backlog of tiny jobs. Retries and [trials](super::DeliveryTrials) are still delivered, so
    /// the queue recovers once its workers succeed.
    pub fn suspends_first_deliveries(self, machine: &QueueMachine, queue: &Name) -> bool {
        self.pop_limit(machine, queue) == Some(0)
    }

    /// Limits pops while memory is too low to deliver new jobs. Returns the number of retries at
    /// the head of the queue, or `None` if no limit applies.
    pub fn pop_limit(self, machine: &QueueMachine, queue: &Name) -> Option<u32> {
        let own = machine.queue(queue).filter(|_| self.is_far_over_limit(machine.memory()))?;
        let can_trim = machine.format().has(Rule::TrimHistory);
        let growth = |queue: &Queue| {
            queue.delivery_overhead_bytes()
                + if can_trim { 0 } else { queue.memory().bytes.history() }
        };
        if own.order.ready.is_empty()
            || growth(own) <= self.0 / 8 / count(machine.queues.len())
            || machine.queues.values().map(growth).sum::<u64>() <= self.0 / 8
        {
            return None;
        }
        let next = own.order.ready.iter().take(BATCH_MAX).filter_map(|(_, no)| own.jobs.get(*no));
        u32::try_from(next.take_while(|job| job.rare.consumer.is_some()).count()).ok()
    }
}

impl Queue {
    /// Returns the memory that deliveries have added to the queue's jobs, excluding the part that
    /// can be trimmed.
    fn delivery_overhead_bytes(&self) -> u64 {
        self.order.live.memory_added_by_deliveries()
            + self.order.letters.memory_added_by_deliveries()
            - self.memory().bytes.errors
    }
}

impl QueueMachine {
    /// Returns the memory that trimming could free in the active format.
    pub fn trimmable_memory(&self) -> u64 {
        if self.format.has(Rule::TrimHistory) { self.footprint().history() } else { 0 }
    }
}

/// Returns the largest cap under which the sizes add up to at most `total`.
fn largest_cap_within_total(sizes: &mut [u64], mut total: u64) -> u64 {
    sizes.sort_unstable();
    for (smaller, size) in sizes.iter().enumerate() {
        let cap = total / count(sizes.len() - smaller);
        if *size > cap {
            return cap;
        }
        total -= size;
    }
    u64::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_history_is_trimmed_and_only_when_memory_is_short() {
        let queue = |name, results: u64| {
            let bytes = Footprint { results, ..Footprint::default() };
            let memory =
                QueueMemory { bytes, result_count: results / 10, ..QueueMemory::default() };
            (Name::parse("queue", name).unwrap(), memory)
        };
        let queues = [queue("busy", 5_000), queue("quiet", 100)];
        let plan = |used| Budget(6_400).plan_trim(used, &queues);
        let trim_busy = |keep| [(queues[0].0.clone(), Trim::Results { count: 500 - keep, keep })];
        assert_eq!(plan(5_440), []);
        assert_eq!(plan(5_540), trim_busy(480));
        assert_eq!(plan(20_000), trim_busy(20), "recent results stay beside a full backlog");
    }
}
