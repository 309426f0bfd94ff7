//! Dead letters, and commands that remove jobs by id.

use std::collections::BTreeSet;

use super::JobId;
use super::machine::Step;
use super::state::{End, JobNo, Queue};
use crate::migrate::Replay;

impl Queue {
    /// Removes all ready, delayed and leased jobs, and returns their number.
    pub(super) fn purge(&mut self, step: &mut Step<'_>) -> u64 {
        if step.format.has(Replay::PurgeKeepsPlaces) && self.group_limit().is_some() {
            self.reserve_leased_slots_before_purge();
        }
        let jobs = self.jobs.take_live();
        let mut order = std::mem::take(&mut self.order);
        self.order.dead = std::mem::take(&mut order.dead);
        self.order.letters = std::mem::take(&mut order.letters);
        self.order.done = std::mem::take(&mut order.done);
        self.order.done_memory = order.done_memory;
        self.order.pops = std::mem::take(&mut order.pops);
        self.order.ends = std::mem::take(&mut order.ends);
        self.order.result_bytes = order.result_bytes;
        self.order.alarms = std::mem::take(&mut order.alarms);
        self.order.schedule_memory = order.schedule_memory;
        self.purged_leases
            .iter()
            .for_each(|(token, lease)| self.order.groups.add_purged_lease(*token, lease));
        let count = u64::try_from(jobs.len()).unwrap_or(u64::MAX);
        self.totals.purged += count;
        step.dropped.push(Self { jobs, order, ..Self::default() });
        count
    }

    /// Returns up to `max` dead letters: those in `ids`, or the oldest if `ids` is empty.
    fn select_dead_letters(&self, ids: &[JobId], max: u32) -> Vec<JobNo> {
        let most = usize::try_from(max).unwrap_or(usize::MAX);
        if ids.is_empty() {
            return self.order.dead.iter().take(most).map(|((_, no), ())| *no).collect();
        }
        ids.iter().filter_map(|id| self.order.letters.ids.get(id)).take(most).copied().collect()
    }

    pub(super) fn redrive(&mut self, step: &mut Step<'_>, ids: &[JobId], max: u32) -> u64 {
        // Ignore duplicate ids.
        let mut chosen = self.select_dead_letters(ids, max);
        let mut seen = BTreeSet::new();
        chosen.retain(|no| seen.insert(*no));
        for no in &chosen {
            let state = self.next_ready_state(End::Tail);
            let now = step.now_ms;
            self.change(*no, |job| {
                job.reset_attempts();
                job.set_errors([]);
                job.rare.ended = None;
                if job.rare.ttl_ms > 0 {
                    job.rare.expires_ms = now.saturating_add(job.rare.ttl_ms);
                }
                job.state = state;
            });
            self.join_group(step, *no);
        }
        step.woken |= !chosen.is_empty();
        let count = u64::try_from(chosen.len()).unwrap_or(u64::MAX);
        self.totals.redriven += count;
        count
    }

    pub(super) fn purge_dead(&mut self, ids: &[JobId], max: u32) -> u64 {
        // Ignore duplicate ids: count the jobs that existed.
        let mut count = 0;
        for no in self.select_dead_letters(ids, max) {
            count += u64::from(self.remove(no).is_some());
        }
        self.totals.purged += count;
        count
    }
}

#[cfg(test)]
mod tests {
    use crate::protocol::name::Name;
    use crate::queue::{Batch, Command, NewJob, Outcome, QueueMachine, Receipt, Request};
    use crate::raft::LogPosition;

    /// A command blocks all other requests, so a purge must not do work for each dead letter.
    #[test]
    fn purge_does_not_copy_or_modify_dead_letters() {
        let queue = Name::parse("queue", "q").unwrap();
        let mut machine = QueueMachine::new();
        let mut index = 0;
        let mut run = |machine: &mut QueueMachine, command| {
            index += 1;
            let requests = vec![Request { queue: queue.clone(), command }];
            machine.apply(LogPosition { index, term: 1, t_ms: 0 }, &Batch { requests })
        };
        run(&mut machine, Command::push((0..500).map(NewJob::numbered).collect()));
        let consumer = Name::parse("consumer", "w").unwrap();
        let pop = Command::Pop { request: 1, max: 300, lease_ms: 1_000, ack: false, consumer };
        let mut outcomes = run(&mut machine, pop).outcomes;
        let Some(Outcome::Popped(popped)) = outcomes.pop() else { panic!("{outcomes:?}") };
        let receipts: Vec<Receipt> = popped.jobs.into_iter().map(|job| job.receipt).collect();
        run(&mut machine, Command::Reject { receipts, error: String::new() });
        let before = machine.frozen();
        let purged = run(&mut machine, Command::Purge);
        assert_eq!(purged.outcomes, [Outcome::Moved(200)]);
        let dropped: Vec<usize> =
            purged.dropped.iter().map(crate::queue::machine::Dropped::records).collect();
        assert_eq!(dropped, [200], "freed elsewhere");
        let letters = machine.frozen();
        assert_eq!(letters.shares_jobs_with(&before, &queue), (true, false));
        // The indexes must contain exactly the jobs that survived the purge.
        let mut rebuilt = QueueMachine::restore(letters).unwrap();
        rebuilt.set_format(machine.format());
        assert_eq!(rebuilt, machine);
    }

    #[test]
    fn expired_replies_are_returned_for_the_caller_to_free() {
        let queue = Name::parse("queue", "q").unwrap();
        let mut machine = QueueMachine::new();
        let push = |n| {
            let command = Command::push(vec![NewJob::numbered(n)]);
            Request { queue: queue.clone(), command: command.once(&queue, n.into()) }
        };
        let requests = (0..100).map(push).collect();
        machine.apply(LogPosition { index: 1, term: 1, t_ms: 0 }, &Batch { requests });
        let later =
            machine.apply(LogPosition { index: 2, term: 1, t_ms: 20_000 }, &Batch::default());
        let dropped: Vec<usize> =
            later.dropped.iter().map(crate::queue::machine::Dropped::records).collect();
        assert_eq!(dropped, [100]);
    }
}
