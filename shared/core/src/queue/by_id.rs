//! Cancels, reschedules or force-releases a single job, identified by its id.

use super::ends::Exit;
use super::machine::Step;
use super::state::{JobNo, JobState, Queue};
use super::{JobChange, JobId, Outcome, Receipt, Settled, State};
use crate::migrate::Replay;

impl Queue {
    pub(super) fn change_job(
        &mut self,
        step: &mut Step<'_>,
        id: &JobId,
        change: &JobChange,
    ) -> Outcome {
        let found = self.order.find(id).and_then(|no| Some((no, self.jobs.get(no)?)));
        let Some((no, job)) = found else {
            return Outcome::JobChanged { before: None, is_changed: false };
        };
        let before = job.state.state();
        let is_changed = match (change, before) {
            (JobChange::Cancel, State::Ready | State::Delayed | State::Leased) => {
                self.cancel(step, no, before);
                true
            }
            (JobChange::Reschedule { delay_ms, at_ms }, State::Ready | State::Delayed) => {
                self.reschedule(step, no, *delay_ms, *at_ms)
            }
            (JobChange::ForceRelease { reason, token }, State::Leased)
                if token.is_none_or(|token| job.leased_until(token).is_some()) =>
            {
                self.force_release(step, no, reason);
                true
            }
            _ => false,
        };
        Outcome::JobChanged { before: Some(before), is_changed }
    }

    /// Handles a late ack by cancelling the job that the stale `receipt` was issued for.
    ///
    /// Tokens only increase, so if this job had a lease with the same or a smaller token, the
    /// receipt cannot belong to an earlier job with the same id. A job with a successor is left
    /// alone, because cancelling would also remove the undelivered successor.
    pub(super) fn cancel_delivered(&mut self, step: &mut Step<'_>, receipt: &Receipt) -> Settled {
        let found = self.order.find(&receipt.id).and_then(|no| Some((no, self.jobs.get(no)?)));
        let Some((no, job)) = found else { return Settled::Stale };
        let is_same = job.rare.ended.is_some_and(|(token, _)| token <= receipt.token);
        let has_successor = job.extra.as_ref().is_some_and(|extra| extra.successor.is_some());
        if !is_same || has_successor || job.is_dead() {
            return Settled::Stale;
        }
        self.cancel(step, no, job.state.state());
        Settled::Done
    }

    /// Cancels a job. A leased job keeps its lease and its group slot, because its consumer may
    /// still be running it.
    fn cancel(&mut self, step: &mut Step<'_>, no: JobNo, state: State) {
        let supersedes = step.format.has(Replay::SupersededJobs);
        self.change(no, |job| {
            let extra = job.extra_mut();
            // If a successor is cancelled too, the id's final state must be "cancelled", even if
            // the current job is later acknowledged.
            extra.is_superseded |= supersedes && extra.successor.is_some();
            (extra.is_cancelled, extra.successor) = (true, None);
        });
        if state != State::Leased {
            self.discard(step, no, Exit::Cancelled);
        }
    }

    /// Changes a job's due time. Returns false if the job should run now but is waiting for a slot
    /// in its group.
    fn reschedule(&mut self, step: &mut Step<'_>, no: JobNo, delay: u64, at: Option<u64>) -> bool {
        let is_waiting = self.order.waiting.contains_key(&no);
        match self.stored_due(step.time(), delay, at) {
            None if is_waiting => return false,
            None => self.make_ready(step, no),
            Some(due_ms) => {
                // Without `head`, a suspect would count as held, and be resumed too early.
                self.change(no, |job| {
                    job.state = JobState::Delayed { due_ms, head: job.is_suspect() };
                });
                if is_waiting || step.format.has(Replay::RescheduleLeavesGroup) {
                    self.leave_group(step, no);
                }
            }
        }
        true
    }

    fn force_release(&mut self, step: &mut Step<'_>, no: JobNo, reason: &str) {
        self.change(no, |job| job.record_error(&force_release_message(reason)));
        self.give_up_lease(step, no, 0);
        // The job stays ahead of a suspect that it has resumed, so there is no order to restore.
        step.heads.clear();
    }
}

/// Returns the error message that both stores record for a force-released job.
pub(super) fn force_release_message(reason: &str) -> String {
    format!("released by force: {reason}")
}
