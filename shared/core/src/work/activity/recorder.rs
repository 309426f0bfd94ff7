//! Updates the activity of a queue after each command.

use std::collections::BTreeMap;

use super::{
    InFlightDelivery, QueueState, RUNNING_MAX, Tally, Timing, Timings, delivery_key, queue_key,
};
use crate::protocol::name::Name;
use crate::queue::{Command, Delivery, NewJob, Pushed, Receipt, Settled};
use crate::work::usage::Amount;
use crate::work::{WARN_AFTER_MS, failure};

/// Records the effects of one command in the activity of its queue.
pub(super) struct CommandRecorder<'a> {
    pub(super) now: u64,
    pub(super) queue: &'a Name,
    pub(super) known: &'a mut QueueState,
    pub(super) running: &'a mut BTreeMap<u64, InFlightDelivery>,
    pub(super) timed: &'a mut dyn FnMut(Timing),
}

impl CommandRecorder<'_> {
    pub(super) fn record_push(
        &mut self,
        NewJob { id, delay_ms, priority, .. }: &NewJob,
        how: &Pushed,
    ) {
        let tally = &mut self.known.tally;
        tally.longest_delay_ms = tally.longest_delay_ms.max(*delay_ms);
        tally.priorities |= 1_u16.checked_shl((*priority).into()).unwrap_or(0);
        let earlier = self.known.dead_duplicates.take_if(|(_, dead)| dead == id.as_str());
        if matches!(how, Pushed::Duplicate { state: crate::queue::State::Dead }) {
            self.known.dead_duplicates = Some((earlier.map_or(0, |it| it.0) + 1, id.to_string()));
        }
        let Tally { current, duplicates, least_delay_ms, .. } = &mut self.known.tally;
        *least_delay_ms = Some(least_delay_ms.unwrap_or(u64::MAX).min(*delay_ms));
        match how {
            Pushed::Created => (current.pushed, duplicates.0) = (current.pushed + 1, 0),
            Pushed::Duplicate { .. } => *duplicates = (duplicates.0 + 1, id.to_string()),
            Pushed::Refused(_) => current.refused += 1,
            Pushed::Replaced | Pushed::Follows | Pushed::StaleFence(_) => {}
        }
    }

    pub(super) fn record_delivery(&mut self, consumer: &Name, job: &Delivery, is_done: bool) {
        self.known.tally.current.delivered += 1;
        self.known.delivered_ms = Some(self.now);
        self.known.tally.last_lease_ms = job.lease_ms;
        if job.age_ms >= self.known.tally.recent_wait_ms / 2
            || self.now >= self.known.recent_wait_at_ms + WARN_AFTER_MS
        {
            self.known.tally.recent_wait_ms = job.age_ms;
            self.known.recent_wait_at_ms = self.now;
        }
        if job.attempt == 1 {
            self.record_timing(Timing::Waited(job.age_ms));
        }
        if is_done {
            return self.record_success(Some(consumer), 0);
        }
        // Bound the map. Otherwise jobs that were purged or died unreported would stay forever.
        if self.running.len() >= RUNNING_MAX {
            self.running.pop_first();
        }
        let Delivery { attempt, lease_ms, .. } = *job;
        let run = InFlightDelivery {
            queue: queue_key(self.queue),
            consumer: consumer.clone(),
            since_ms: self.now,
            until_ms: self.now.saturating_add(lease_ms),
            attempt,
            lease_ms,
        };
        let key = delivery_key(self.queue, &job.receipt.id);
        let before = self.running.insert(key, run);
        if before.as_ref().is_some_and(|run| run.lease_ms < lease_ms) {
            // The longer lease may be the cure.
            self.known.returns.forget(&job.receipt.id);
        } else if job.follows_expired_lease() {
            // With Redis, another node may have made the previous delivery.
            self.known.returns.record_expiry(&job.receipt.id, attempt);
        }
        let has_expired =
            |run: &InFlightDelivery| run.attempt < attempt && job.last_error.is_some();
        if let Some(run) = before.filter(has_expired).filter(|run| {
            // A quicker redelivery means that another node received the result. Allow some margin,
            // because a pop is answered slightly after its lease begins.
            self.now.saturating_sub(run.since_ms) >= run.lease_ms / 2
        }) {
            let tally = &mut self.known.tally;
            tally.current.expired += 1;
            (tally.done_since_expiry, tally.expired_lease_ms) = (0, run.lease_ms);
            self.known.unfinished_in_a_row += 1;
            if let Some(state) = self.known.consumers.get_mut(&run.consumer) {
                state.results.record_failure(key, "the lease expired");
            }
        }
    }

    fn record_timing(&mut self, timing: Timing) {
        let one = |total| Amount { count: 1, total };
        let timings = match timing {
            Timing::Waited(ms) => Timings { waited: one(ms), ..Timings::default() },
            Timing::Ran(ms) => Timings { ran: one(ms), ..Timings::default() },
        };
        let known = &mut *self.known;
        known.timings = known.timings.plus(timings);
        known.tally.current.timings = known.tally.current.timings.plus(timings);
        (self.timed)(timing);
    }

    fn record_success(&mut self, consumer: Option<&Name>, ran_ms: u64) {
        let tally = &mut self.known.tally;
        tally.current.done += 1;
        tally.done_since_expiry += 1;
        tally.failures.0 = 0;
        tally.longest_run_ms = tally.longest_run_ms.max(ran_ms);
        self.known.done_ms = self.now;
        self.known.unfinished_in_a_row = 0;
        self.known.run_time_record_ms = self.known.run_time_record_ms.max(ran_ms);
        if let Some(state) = consumer.and_then(|name| self.known.consumers.get_mut(name)) {
            self.known.timed_runs += 1;
            state.results.record_success();
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "no other command shows consumer activity")]
    pub(super) fn record_settlement(&mut self, command: &Command, all: &[Settled]) {
        let is_valid = |(_, how): &(&Receipt, &Settled)| **how != Settled::Stale;
        match command {
            Command::Ack(ack) if !ack.is_late => {
                for one in ack.receipts.iter().zip(all) {
                    if is_valid(&one) {
                        self.known.returns.forget(&one.0.id);
                        let run = self.finish_delivery(one.0);
                        let ran_ms = run.as_ref().map_or(0, |(_, ran_ms)| *ran_ms);
                        self.record_success(run.as_ref().map(|(consumer, _)| consumer), ran_ms);
                    } else {
                        self.known.tally.current.late += 1;
                    }
                }
            }
            Command::Nack { receipts, error, .. } | Command::Reject { receipts, error } => {
                // A nack with an explicit, nonzero delay is a planned retry, so it is not counted
                // as a failure.
                let is_failure = !matches!(command, Command::Nack { delay_ms: Some(1..), .. });
                let error = failure::masked_summary(error);
                for (receipt, how) in receipts.iter().zip(all).filter(is_valid) {
                    if *how == Settled::Dead {
                        self.known.returns.forget(&receipt.id);
                    } else if is_failure {
                        self.known.returns.record(&receipt.id);
                    }
                    let run = self.finish_delivery(receipt).filter(|_| is_failure);
                    if let Some(state) =
                        run.and_then(|(name, _)| self.known.consumers.get_mut(&name))
                    {
                        state.results.record_failure(delivery_key(self.queue, &receipt.id), &error);
                    }
                    self.known.tally.failures.0 += u64::from(is_failure);
                    self.known.unfinished_in_a_row += 1;
                }
                self.known.tally.failures.1 = error;
            }
            Command::Postpone(postpone) => {
                for (receipt, _) in postpone.receipts.iter().zip(all).filter(is_valid) {
                    self.finish_delivery(receipt);
                    self.known.unfinished_in_a_row += 1;
                }
            }
            Command::Release { receipts } => {
                for (receipt, _) in receipts.iter().zip(all).filter(is_valid) {
                    self.running.remove(&delivery_key(self.queue, &receipt.id));
                    self.known.returns.record(&receipt.id);
                }
            }
            Command::Extend { receipts, lease_ms } => {
                for (receipt, _) in receipts.iter().zip(all).filter(is_valid) {
                    self.mark_consumer_seen(receipt);
                    if let Some(run) = self.running.get_mut(&delivery_key(self.queue, &receipt.id))
                    {
                        run.until_ms = self.now.saturating_add(*lease_ms);
                    }
                }
            }
            Command::Progress { receipt, .. } => self.mark_consumer_seen(receipt),
            _ => {}
        }
    }

    fn mark_consumer_seen(&mut self, receipt: &Receipt) {
        let run = self.running.get(&delivery_key(self.queue, &receipt.id));
        if let Some(seen) = run.and_then(|run| self.known.consumers.get_mut(&run.consumer)) {
            seen.at_ms = self.now;
        } else {
            self.known.unnamed_ms = self.now;
        }
    }

    /// Records the end of a delivery. Returns its consumer and run time, or `None` if the delivery
    /// is not tracked, as when another node delivered the job.
    fn finish_delivery(&mut self, receipt: &Receipt) -> Option<(Name, u64)> {
        self.mark_consumer_seen(receipt);
        let run = self.running.remove(&delivery_key(self.queue, &receipt.id))?;
        let ran_ms = self.now.saturating_sub(run.since_ms);
        self.record_timing(Timing::Ran(ran_ms));
        Some((run.consumer, ran_ms))
    }
}
