//! What follows when a job ends: its group has room, its successor is added, or its end is kept.

use std::sync::Arc;

use super::extra::{Extra, Place, StoredEnd};
use super::machine::Step;
use super::state::{Job, JobNo, Queue};
use super::{DEFAULT_RETENTION_MS, ENDS_MAX, JobId, JobResult, Receipt, WITH_OPTIONS};

/// How long the receipt of an acknowledged job is known at least, whatever the dedup window is: as
/// long as a client may repeat the ack.
pub(super) const RECEIPT_MS: u64 = 16_000;

/// How a job has left the queue.
#[derive(Debug, Clone, Copy)]
pub(super) enum Exit<'a> {
    Done(Option<&'a JobResult>),
    Cancelled,
    Replaced,
}

/// The id under which a receipt is remembered among the ids of acknowledged jobs.
fn receipt_key(id: &JobId, token: u64) -> JobId {
    JobId::random(!id.bits() ^ u128::from(token))
}

impl Queue {
    /// Removes a job that was not acknowledged.
    pub(super) fn discard(&mut self, step: &mut Step<'_>, no: JobNo, exit: Exit<'_>) {
        let Some(job) = self.remove(no) else { return };
        self.totals.purged += 1;
        self.after_exit(step, job, exit);
    }

    pub(super) fn after_exit(&mut self, step: &mut Step<'_>, job: Job, exit: Exit<'_>) {
        let Extra { group, place, retention_ms, successor, .. } =
            job.extra.map(|extra| *extra).unwrap_or_default();
        if let Some(group) = group.filter(|_| place == Place::Admitted) {
            self.admit(step, &group);
        }
        let (is_cancelled, result) = match (exit, successor) {
            (Exit::Replaced, _) => return,
            (Exit::Done(_) | Exit::Cancelled, Some(next)) => {
                self.forget_done(step.now_ms, &job.id);
                return self.take_in(step, &next.job, &next.options);
            }
            (Exit::Done(result), None) => (false, result),
            (Exit::Cancelled, None) => (true, None),
        };
        let unasked = if is_cancelled || result.is_some() { DEFAULT_RETENTION_MS } else { 0 };
        let of_queue = self.extra.settings.and_then(|settings| settings.retention_ms);
        let kept_ms = retention_ms.or(of_queue).unwrap_or(unasked);
        if kept_ms > 0 {
            let (at_ms, result) = (step.now_ms, result.cloned().map(Arc::new));
            let until_ms = at_ms.saturating_add(kept_ms);
            self.keep_end(job.id.bits(), StoredEnd { is_cancelled, result, at_ms, until_ms });
        }
    }

    /// A job has become a dead letter. Two jobs cannot have one id, so a successor takes its place.
    pub(super) fn after_death(&mut self, step: &mut Step<'_>, no: JobNo) {
        if self.jobs.get(no).is_none_or(|job| job.extra.is_none()) {
            return;
        }
        let (mut freed, mut successor) = (None, None);
        self.change(no, |job| {
            let extra = job.extra_mut();
            if std::mem::take(&mut extra.place) == Place::Admitted {
                freed.clone_from(&extra.group);
            }
            successor = extra.successor.take();
        });
        if let Some(group) = freed {
            self.admit(step, &group);
        }
        if let Some(next) = successor {
            self.discard(step, no, Exit::Replaced);
            self.take_in(step, &next.job, &next.options);
        }
    }

    fn keep_end(&mut self, bits: u128, end: StoredEnd) {
        self.forget_end(bits);
        self.order.ends.insert((end.until_ms, bits));
        self.order.result_bytes += end.bytes();
        self.extra.ends.insert(bits, end);
        if let Some((_, first)) =
            self.order.ends.first().filter(|_| self.order.ends.len() > ENDS_MAX)
        {
            self.forget_end(*first);
        }
    }

    pub(super) fn forget_end(&mut self, bits: u128) {
        if let Some(end) = self.extra.ends.remove(&bits) {
            self.order.ends.remove(&(end.until_ms, bits));
            self.order.result_bytes -= end.bytes();
        }
    }

    /// Forgets the end that expires first, if it has.
    pub(super) fn end_retention(&mut self, step: &mut Step<'_>) -> bool {
        let first = self.order.ends.first().filter(|(until, _)| *until <= step.now_ms).copied();
        first.map(|(_, bits)| self.forget_end(bits)).is_some()
    }

    /// Remembers the receipt of an ack, if the id of its job is not remembered for long enough.
    pub(super) fn remember_receipt(&mut self, step: &Step<'_>, receipt: &Receipt) {
        if self.limits.dedup_ms < RECEIPT_MS && step.format >= WITH_OPTIONS {
            self.keep_receipt(step.now_ms, &receipt.id, receipt.token);
        }
    }

    fn keep_receipt(&mut self, now: u64, id: &JobId, token: u64) {
        self.remember_done(receipt_key(id, token), token, now.saturating_add(RECEIPT_MS));
    }

    /// Frees the id of an acknowledged job for a new one. The ack may still be repeated.
    pub(super) fn forget_done(&mut self, now: u64, id: &JobId) {
        let Some(done) = self.done.remove(id) else {
            return;
        };
        self.order.done.remove(&(done.until_ms, id.clone()));
        if done.until_ms > now {
            self.keep_receipt(now, id, done.token);
        }
    }

    /// Whether a job was acknowledged with this receipt lately.
    pub(super) fn was_acked(&self, Receipt { id, token }: &Receipt) -> bool {
        let has = |key: &JobId| self.done.get(key).is_some_and(|done| done.token == *token);
        has(id) || has(&receipt_key(id, *token))
    }
}

impl StoredEnd {
    pub(super) fn bytes(&self) -> u64 {
        self.result.as_ref().map_or(0, |result| u64::try_from(result.0.len()).unwrap_or(0))
    }
}
