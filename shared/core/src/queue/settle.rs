//! Settles deliveries: acknowledges, fails, releases or extends a lease by its receipt, and handles
//! leases that expire.

use std::sync::Arc;

use super::ends::Exit;
use super::machine::Step;
use super::retries::Failure;
use super::state::{End, Job, JobNo, JobState, Queue, SettleKind};
use super::{ERROR_MAX, ERRORS_KEPT, JobResult, Outcome, Receipt, Settled, backoff_ms};
use crate::migrate::Replay;

/// The cause that is stored with a job that became a dead letter because its TTL expired.
pub(crate) const EXPIRED: &str = "expired: its time to live was over";

/// Where a job goes when it returns from a lease.
#[derive(Debug, Clone, Copy)]
enum Return {
    Head,
    Tail,
    Delayed { pause_ms: u64 },
}

impl Queue {
    pub(super) fn settle(
        &mut self,
        step: &mut Step<'_>,
        receipts: &[Receipt],
        mut one: impl FnMut(&mut Self, &mut Step<'_>, &Receipt) -> Settled,
    ) -> Outcome {
        let settled = receipts.iter().map(|receipt| one(self, step, receipt)).collect();
        self.restore_head_order(step);
        Outcome::Settled(settled)
    }

    /// Returns the job that is currently leased with this receipt.
    fn find_leased_job(&self, receipt: &Receipt) -> Option<JobNo> {
        let no = self.order.find(&receipt.id)?;
        self.jobs.get(no)?.leased_until(receipt.token).map(|_| no)
    }

    /// Returns the job that is leased with this receipt, unless it was cancelled or has reached its
    /// time limit.
    fn find_renewable_job(&self, now: u64, receipt: &Receipt) -> Option<JobNo> {
        let no = self.find_leased_job(receipt)?;
        let job = self.jobs.get(no)?;
        (!job.is_cancelled() && job.exceeded_limit(now).is_none()).then_some(no)
    }

    /// Handles a receipt that has no current lease. A retry of the command that ended the lease
    /// succeeds again, and any other use is stale.
    fn settle_without_lease(
        &mut self,
        step: &mut Step<'_>,
        receipt: &Receipt,
        wanted: SettleKind,
    ) -> Settled {
        self.free_slot_if_job_was_purged(step, receipt);
        match self.job(&receipt.id).filter(|job| job.rare.ended == Some((receipt.token, wanted))) {
            Some(job) if job.is_dead() => Settled::Dead,
            Some(_) => Settled::Done,
            None if self.was_renamed_after(step.now_ms, receipt, wanted) => Settled::Dead,
            None => Settled::Stale,
        }
    }

    /// Completes the job that is leased with this receipt. A repeated ack succeeds again.
    pub(super) fn ack(
        &mut self,
        step: &mut Step<'_>,
        receipt: &Receipt,
        result: Option<&JobResult>,
    ) -> Settled {
        let Some(no) = self.find_leased_job(receipt) else {
            self.free_slot_if_job_was_purged(step, receipt);
            return if self.was_acked(step.now_ms, receipt) {
                Settled::Done
            } else {
                Settled::Stale
            };
        };
        self.remember_receipt(step, receipt);
        self.resume_next_suspect(step, no);
        self.finish(step, no, receipt.token, result);
        // The ack frees capacity under `max_in_flight`, so a waiting pop may get a job.
        step.woken |= self.limits.max_in_flight > 0;
        Settled::Done
    }

    /// Completes a job: removes it and remembers its id.
    pub(super) fn finish(
        &mut self,
        step: &mut Step<'_>,
        no: JobNo,
        token: u64,
        result: Option<&JobResult>,
    ) {
        let Some(job) = self.remove(no) else { return };
        self.totals.acked += 1;
        if self.limits.dedup_ms > 0 {
            let until = step.now_ms.saturating_add(self.limits.dedup_ms);
            self.add_acked_id(step, &job.id, token, until);
        }
        self.handle_job_exit(step, job, Exit::Done(result));
    }

    /// Removes a job whose lease is ending if it was cancelled. Returns whether it was.
    fn discard_if_cancelled(&mut self, step: &mut Step<'_>, no: JobNo) -> bool {
        let is_cancelled = self.jobs.get(no).is_some_and(Job::is_cancelled);
        if is_cancelled {
            step.woken |= self.limits.max_in_flight > 0;
            self.discard(step, no, Exit::Cancelled);
        }
        is_cancelled
    }

    pub(super) fn nack(
        &mut self,
        step: &mut Step<'_>,
        receipt: &Receipt,
        delay_ms: Option<u64>,
        error: &str,
    ) -> Settled {
        let Some(no) = self.find_leased_job(receipt) else {
            return self.settle_without_lease(step, receipt, SettleKind::Nacked);
        };
        self.record_lease_end(no, receipt.token, SettleKind::Nacked);
        let pause = delay_ms.or_else(|| {
            self.jobs.get(no).map(|job| backoff_ms(job.rare.backoff, &job.id, job.rare.attempts))
        });
        self.fail_delivery(step, no, error, Failure::Nacked { pause_ms: pause.unwrap_or(0) })
    }

    pub(super) fn reject(
        &mut self,
        step: &mut Step<'_>,
        receipt: &Receipt,
        error: &str,
    ) -> Settled {
        let Some(no) = self.find_leased_job(receipt) else {
            return self.settle_without_lease(step, receipt, SettleKind::Rejected);
        };
        self.resume_next_suspect(step, no);
        if self.discard_if_cancelled(step, no) {
            return Settled::Done;
        }
        self.record_lease_end(no, receipt.token, SettleKind::Rejected);
        self.totals.failed += 1;
        self.change(no, |job| job.record_error(error));
        self.dead_letter(step, no, "rejected".to_owned());
        step.woken |= self.limits.max_in_flight > 0;
        Settled::Dead
    }

    pub(super) fn release(
        &mut self,
        step: &mut Step<'_>,
        receipt: &Receipt,
        pause: u64,
        note: &str,
    ) -> Settled {
        let Some(no) = self.find_leased_job(receipt) else {
            return self.settle_without_lease(step, receipt, SettleKind::Released);
        };
        self.record_lease_end(no, receipt.token, SettleKind::Released);
        if !note.is_empty() {
            self.change(no, |job| job.record_error(note));
        }
        self.give_up_lease(step, no, pause)
    }

    /// Ends a lease without counting the delivery.
    pub(super) fn give_up_lease(&mut self, step: &mut Step<'_>, no: JobNo, pause: u64) -> Settled {
        self.resume_next_suspect(step, no);
        if self.discard_if_cancelled(step, no) {
            return Settled::Done;
        }
        self.change(no, |job| job.rare.attempts = job.rare.attempts.saturating_sub(1));
        step.woken |= self.limits.max_in_flight > 0;
        if self.jobs.get(no).is_some_and(|job| job.rare.expires_ms <= step.elapsed_ms()) {
            self.dead_letter_expired_job(step, no);
            return Settled::Dead;
        }
        let to = if pause == 0 { Return::Head } else { Return::Delayed { pause_ms: pause } };
        self.requeue(step, no, to);
        Settled::Done
    }

    pub(super) fn extend(
        &mut self,
        step: &mut Step<'_>,
        receipt: &Receipt,
        lease_ms: u64,
    ) -> Settled {
        let Some(no) = self.find_renewable_job(step.now_ms, receipt) else {
            return Settled::Stale;
        };
        let until_ms = step.now_ms.saturating_add(lease_ms);
        let token = receipt.token;
        self.change(no, |job| job.state = JobState::Leased { token, until_ms });
        Settled::Done
    }

    pub(super) fn record_progress(
        &mut self,
        step: &Step<'_>,
        receipt: &Receipt,
        text: &str,
    ) -> Settled {
        let Some(no) = self.find_renewable_job(step.now_ms, receipt) else {
            return Settled::Stale;
        };
        self.change(no, |job| job.extra_mut().progress = Some(text.to_owned()));
        Settled::Done
    }

    fn record_lease_end(&mut self, no: JobNo, token: u64, how: SettleKind) {
        if let Some(job) = self.jobs.get_mut(no) {
            job.rare.ended = Some((token, how));
        }
    }

    /// Handles a failed delivery by scheduling a retry or moving the job to the dead letters.
    fn fail_delivery(
        &mut self,
        step: &mut Step<'_>,
        no: JobNo,
        error: &str,
        failure: Failure,
    ) -> Settled {
        self.resume_next_suspect(step, no);
        if self.discard_if_cancelled(step, no) {
            return Settled::Done;
        }
        self.totals.failed += 1;
        step.woken |= self.limits.max_in_flight > 0;
        self.change(no, |job| {
            job.record_error(error);
            job.count_failure(failure);
        });
        let Some(job) = self.jobs.get(no) else {
            return Settled::Stale;
        };
        if job.rare.expires_ms <= step.elapsed_ms() {
            self.dead_letter_expired_job(step, no);
            return Settled::Dead;
        }
        let pause_ms = if let Failure::Nacked { pause_ms } = failure { pause_ms } else { 0 };
        if let Some(cause) = job.cause_to_give_up(step.elapsed_ms().saturating_add(pause_ms)) {
            self.dead_letter(step, no, cause);
            return Settled::Dead;
        }
        let keeps_place = job.rare.attempts <= 1 || !step.format.has(Replay::FailuresJoinTail);
        let to = match failure {
            _ if pause_ms == 0 && keeps_place => Return::Head,
            Failure::Nacked { pause_ms: 0 } => Return::Tail,
            // A job whose lease has expired has no pause, so the same sweep makes it ready. It
            // still passes through the delayed jobs, which gives it the same position in both
            // stores, although Redis ends the latest leases first.
            Failure::Nacked { .. } | Failure::LeaseExpired => Return::Delayed { pause_ms },
        };
        self.requeue(step, no, to);
        Settled::Done
    }

    /// Requeues a job whose lease has ended. Discards the job instead if a later push has replaced
    /// it.
    fn requeue(&mut self, step: &mut Step<'_>, no: JobNo, to: Return) {
        if self.jobs.get(no).is_some_and(Job::is_superseded) {
            return self.discard(step, no, Exit::Cancelled);
        }
        match to {
            Return::Head => self.requeue_at_head(step, no),
            Return::Tail => self.make_ready(step, no),
            Return::Delayed { pause_ms } => {
                let due_ms = step.elapsed_ms().saturating_add(pause_ms);
                self.change(no, |job| job.state = JobState::Delayed { due_ms, head: true });
            }
        }
        self.admit_after_requeue(step, no);
    }

    pub(super) fn requeue_at_head(&mut self, step: &mut Step<'_>, no: JobNo) {
        let state = self.next_ready_state(End::Head);
        self.change(no, |job| job.state = state);
        step.heads.push(no);
        step.woken = true;
    }

    /// Makes a due job ready at the tail of its priority, unless it must wait for its group.
    pub(super) fn make_ready(&mut self, step: &mut Step<'_>, no: JobNo) {
        step.woken = true;
        if self.join_group(step, no) {
            let state = self.next_ready_state(End::Tail);
            self.change(no, |job| job.state = state);
        }
    }

    /// Restores the original order of the jobs that were requeued at the head together.
    fn restore_head_order(&mut self, step: &mut Step<'_>) {
        let heads = std::mem::take(&mut step.heads);
        // Remove all jobs from the indexes first, because they are about to swap positions.
        let leave = |queue: &mut Self, no: JobNo| {
            let job = queue.jobs.get(no)?;
            queue.order.unindex_job(no, job);
            Some(job.state.clone())
        };
        let places: Vec<Option<JobState>> = heads.iter().rev().map(|no| leave(self, *no)).collect();
        for (no, state) in heads.into_iter().zip(places) {
            if let (Some(job), Some(state)) = (self.jobs.get_mut(no), state) {
                job.state = state;
                self.order.index_job(no, job);
            }
        }
    }

    /// Processes expired leases, due delays and expired lifetimes, at most `most` of them. Returns
    /// their number.
    pub(super) fn sweep(&mut self, step: &mut Step<'_>, most: usize) -> usize {
        let mut count = 0;
        for end in [
            Self::end_lease,
            Self::expire_next_purged_lease,
            Self::expire_job,
            Self::release_next_due_job,
            Self::expire_final_state,
        ] {
            while count < most && end(self, step) {
                count += 1;
            }
            self.restore_head_order(step);
        }
        step.charge(count);
        self.remove_expired_acked_ids(step, most);
        self.remove_expired_pop_replies(step, most);
        count
    }

    fn end_lease(&mut self, step: &mut Step<'_>) -> bool {
        let Some((&(until, token, no), ())) = self.order.leases.first() else {
            return false;
        };
        if until > step.now_ms {
            return false;
        }
        self.totals.expired += 1;
        let Some(job) = self.jobs.get(no) else {
            return false;
        };
        // The error is stored in the state, so all versions must produce the same text.
        let who = job.rare.consumer.as_ref().map_or_else(String::new, |name| format!(" of {name}"));
        let error = match job.exceeded_limit(until) {
            Some(limit) => time_limit_message(limit),
            None => format!("the lease{who} ran out"),
        };
        if job.rare.ended.is_none() && step.format.has(Replay::RememberExpiredLease) {
            self.record_lease_end(no, token, SettleKind::Expired);
        }
        self.fail_delivery(step, no, &error, Failure::LeaseExpired);
        true
    }

    fn expire_job(&mut self, step: &mut Step<'_>) -> bool {
        let Some((until, no)) = self.order.expiries.first().copied() else {
            return false;
        };
        if until > step.elapsed_ms() {
            return false;
        }
        self.dead_letter_expired_job(step, no);
        true
    }

    /// Moves a job to the dead letters because its time to live is over.
    fn dead_letter_expired_job(&mut self, step: &mut Step<'_>, no: JobNo) {
        step.outlived += 1;
        self.dead_letter(step, no, EXPIRED.to_owned());
    }

    fn release_next_due_job(&mut self, step: &mut Step<'_>) -> bool {
        let Some((due, no)) = self.first_delayed(step.clock) else {
            return false;
        };
        if due > step.now_ms {
            return false;
        }
        let head = matches!(
            self.jobs.get(no).map(|job| &job.state),
            Some(JobState::Delayed { head: true, .. })
        );
        if head && !step.format.has(Replay::RetriesJoinTail) {
            self.requeue_at_head(step, no);
        } else {
            self.make_ready(step, no);
        }
        true
    }
}

/// Truncates an error message to the length that is stored.
pub(crate) fn truncate_error(error: &str) -> &str {
    truncate_at_char_boundary(error, ERROR_MAX)
}

/// Returns the longest prefix of `text` that has at most `most` bytes and splits no character.
pub(super) fn truncate_at_char_boundary(text: &str, most: usize) -> &str {
    text.get(..text.floor_char_boundary(most)).unwrap_or_default()
}

impl Job {
    /// Appends an error message to the job's errors, dropping the oldest one if there are too many.
    pub(super) fn record_error(&mut self, error: &str) {
        let dropped = usize::from(self.rare.errors.len() >= ERRORS_KEPT);
        let earlier = self.rare.errors.iter().skip(dropped).cloned();
        self.rare.errors = earlier.chain([Arc::new(truncate_error(error).to_owned())]).collect();
    }
}

/// Returns the error stored with a job that exceeded its time limit. The Django backend recognizes
/// this text.
fn time_limit_message(limit_ms: u64) -> String {
    format!("the time limit of {limit_ms} ms was exceeded")
}
