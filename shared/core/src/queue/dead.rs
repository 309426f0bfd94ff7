//! Dead letters, and commands that remove jobs by id.

use std::collections::BTreeSet;

use super::ends::RECEIPT_MS;
use super::id::awaited_number;
use super::machine::Step;
use super::state::{End, JobNo, JobState, Queue, SettleKind};
use super::{IfExists, JobId, NewJob, Receipt};
use crate::migrate::Replay;

/// Returns the key under which the receipt that ended a renamed dead letter's last lease is stored
/// among the ids of acknowledged jobs, or `None` if `how` is no command that can make a job dead.
fn last_receipt_key(id: &JobId, token: u64, how: SettleKind) -> Option<JobId> {
    let tag: u128 = match how {
        SettleKind::Nacked => 1,
        SettleKind::Rejected => 2,
        SettleKind::Released => 3,
        SettleKind::Acked | SettleKind::Expired => return None,
    };
    Some(JobId::random(!id.bits() ^ u128::from(token) ^ (tag << 120)))
}

impl Queue {
    /// Returns whether job `no` is a dead letter that gives up its id to `new`.
    pub(super) fn dead_letter_yields_id(&self, now: u64, no: JobNo, new: &NewJob) -> bool {
        let Some(JobState::Dead { since_ms, .. }) = self.jobs.get(no).map(|job| &job.state) else {
            return false;
        };
        match new.if_exists {
            IfExists::Replace | IfExists::Again => true,
            // Otherwise each repetition of an import would add another copy of its dead letters.
            _ if new.history.as_ref().is_some_and(|past| past.cause.is_some()) => false,
            IfExists::Keep | IfExists::Refuse => {
                since_ms.saturating_add(self.limits.dedup_ms) <= now
            }
        }
    }

    /// Frees `id` for a new job by renaming the dead letter that has it, if there is one.
    pub(super) fn rename_dead_letter(&mut self, now: u64, id: &JobId) {
        let Some(&no) = self.order.letters.ids.get(id) else { return };
        let Some(job) = self.jobs.get(no) else { return };
        let mut number = if job.generation() > 0 { awaited_number(job.generation()) } else { no };
        // Imported dead letters have the numbers of another queue. Growing steps pass many of them
        // quickly.
        let mut stride = 0;
        while self.order.find(&id.renamed(number)).is_some() {
            stride += 1;
            number += stride;
        }
        let is_recent = matches!(
            job.state,
            JobState::Dead { since_ms, .. } if since_ms.saturating_add(RECEIPT_MS) > now
        );
        // The consumer may still retry the command that made the job dead, with the old id.
        if let Some((token, how)) = job.rare.ended.filter(|_| is_recent)
            && let Some(key) = last_receipt_key(id, token, how)
        {
            self.remember_acked_id(&key, token, now.saturating_add(RECEIPT_MS));
        }
        let renamed = id.renamed(number);
        self.order.letters.ids.remove(id);
        self.order.letters.ids.insert(renamed.clone(), no);
        self.change(no, |job| job.id = renamed);
    }

    /// Returns whether this receipt ended the last lease of a dead letter that was recently renamed.
    pub(super) fn was_renamed_after(&self, now: u64, receipt: &Receipt, how: SettleKind) -> bool {
        last_receipt_key(&receipt.id, receipt.token, how)
            .and_then(|key| self.done.get(&(&key).into()))
            .is_some_and(|done| done.token == receipt.token && done.until_ms > now)
    }

    /// Removes all ready, delayed and leased jobs, and returns their number.
    pub(super) fn purge(&mut self, step: &mut Step<'_>) -> u64 {
        if step.format.has(Replay::PurgeKeepsPlaces) && self.group_limit(step.format).is_some() {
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
    /// `skips_renamed` applies only to the oldest.
    fn select_dead_letters(&self, ids: &[JobId], max: u32, skips_renamed: bool) -> Vec<JobNo> {
        let most = usize::try_from(max).unwrap_or(usize::MAX);
        if ids.is_empty() {
            let is_skipped =
                |no| skips_renamed && self.jobs.get(no).is_some_and(|job| job.id.is_renamed());
            let oldest = self.order.dead.iter().map(|((_, no), ())| *no);
            return oldest.filter(|no| !is_skipped(*no)).take(most).collect();
        }
        ids.iter().filter_map(|id| self.order.letters.ids.get(id)).take(most).copied().collect()
    }

    pub(super) fn redrive(&mut self, step: &mut Step<'_>, ids: &[JobId], max: u32) -> u64 {
        // A renamed dead letter could run beside the newer job with its id, or undo that job's work.
        let skips_renamed = step.format.has(Replay::RenameDeadLetters);
        let mut chosen = self.select_dead_letters(ids, max, skips_renamed);
        // Ignore duplicate ids.
        let mut seen = BTreeSet::new();
        chosen.retain(|no| seen.insert(*no));
        for no in &chosen {
            let state = self.next_ready_state(End::Tail);
            let now = step.elapsed_ms();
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
        for no in self.select_dead_letters(ids, max, false) {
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
