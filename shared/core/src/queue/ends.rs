//! Handles the end of a job: frees its group slot, and adds its successor or stores its final
//! state.

use std::sync::Arc;

use super::extra::{Extra, Place, StoredEnd};
use super::machine::Step;
use super::state::{AckedId, Job, JobNo, Queue};
use super::{DEFAULT_RETENTION_MS, JobId, JobResult, Receipt};
use crate::migrate::Replay;
use crate::migrate::queue::history_limits;

/// Minimum time that the receipt of an acknowledged job is remembered, regardless of the dedup
/// window. This covers the period in which a client may retry the ack.
pub(super) const RECEIPT_MS: u64 = 16_000;

/// Flag in the token of a remembered id, set if the job had a result or was cancelled. Real tokens
/// never reach this bit.
const HAD_END: u64 = 1 << 63;

impl AckedId {
    const fn token(self) -> u64 {
        self.token & !HAD_END
    }

    /// Returns whether the job finished without a result and was not cancelled, so that the
    /// remembered id fully describes its outcome.
    pub(super) const fn is_acked_without_result(self) -> bool {
        self.token & HAD_END == 0
    }
}

/// Returns the key that stores an awaited job's final state after a new job has reused its id.
pub(super) fn generation_key(bits: u128, generation: u64) -> u128 {
    xxhash_rust::xxh3::xxh3_128_with_seed(&bits.to_be_bytes(), generation)
}

/// The reason why a job has left the queue.
#[derive(Debug, Clone, Copy)]
pub(super) enum Exit<'a> {
    Done(Option<&'a JobResult>),
    Cancelled,
    Replaced,
}

/// Returns the key under which a receipt is stored among the ids of acknowledged jobs.
fn receipt_key(id: &JobId, token: u64) -> JobId {
    JobId::random(!id.bits() ^ u128::from(token))
}

impl Queue {
    /// Removes a job that was not acknowledged.
    pub(super) fn discard(&mut self, step: &mut Step<'_>, no: JobNo, exit: Exit<'_>) {
        let Some(job) = self.remove(no) else { return };
        self.totals.purged += 1;
        self.handle_job_exit(step, job, exit);
    }

    pub(super) fn handle_job_exit(&mut self, step: &mut Step<'_>, job: Job, exit: Exit<'_>) {
        let Extra { group, place, retention_ms, successor, generation, is_superseded, .. } =
            job.extra.map_or_default(|extra| *extra);
        if let Some(group) = group.filter(|_| place == Place::Admitted) {
            self.admit(step, &group);
        }
        let (is_cancelled, result) = match (exit, successor) {
            (Exit::Replaced, _) => return,
            (Exit::Done(_) | Exit::Cancelled, Some(next)) => {
                self.free_acked_id(step.now_ms, &job.id);
                return self.insert_job(step, &next, generation);
            }
            (Exit::Done(result), None) if !is_superseded => (false, result),
            (Exit::Done(_) | Exit::Cancelled, None) => (true, None),
        };
        let has_end = is_cancelled || result.is_some();
        if has_end && step.format.has(Replay::MarkStoredEnds) {
            self.flag_acked_id(step.now_ms, &job.id, HAD_END);
        }
        self.store_final_state(step, job.id.bits(), retention_ms, is_cancelled, result, generation);
    }

    /// Stores a job's final state and result for its retention period.
    fn store_final_state(
        &mut self,
        step: &Step<'_>,
        key: u128,
        retention_ms: Option<u64>,
        is_cancelled: bool,
        result: Option<&JobResult>,
        generation: u64,
    ) {
        let is_of_interest = is_cancelled || result.is_some() || generation > 0;
        let unasked = if is_of_interest { DEFAULT_RETENTION_MS } else { 0 };
        let of_queue = self.extra.settings.and_then(|settings| settings.retention_ms);
        let kept_ms = retention_ms.or(of_queue).unwrap_or(unasked);
        if kept_ms > 0 {
            let at_ms = step.now_ms;
            let result = result.cloned().map(Arc::new);
            let until_ms = at_ms.saturating_add(kept_ms);
            self.remove_final_state(key);
            self.insert_final_state(
                key,
                StoredEnd { is_cancelled, result, at_ms, until_ms, generation },
            );
            if !step.format.has(Replay::UnlimitedHistory) {
                history_limits::evict_final_states(self, step.format, key);
            }
        }
    }

    /// Stores "cancelled" as the final state of an awaited job, so that the callers waiting for it
    /// do not go on to wait for the next job with the same id.
    pub(super) fn record_awaited_job_as_cancelled(&mut self, step: &Step<'_>, no: JobNo) {
        let Some(job) = self.jobs.get(no).filter(|job| job.generation() > 0) else { return };
        let generation = job.generation();
        let mut retention_ms = None;
        let key = generation_key(job.id.bits(), generation);
        self.change(no, |job| {
            let extra = job.extra_mut();
            (retention_ms, extra.generation) = (extra.retention_ms, 0);
        });
        self.store_final_state(step, key, retention_ms, true, None, generation);
    }

    /// Frees the group slot of a job that has become a dead letter. If the job has a successor, the
    /// successor takes the id and the waiters, and the dead letter is renamed.
    pub(super) fn after_dead_lettering(&mut self, step: &mut Step<'_>, no: JobNo) {
        if self.jobs.get(no).is_none_or(|job| job.extra.is_none()) {
            return;
        }
        self.leave_group(step, no);
        let mut successor = None;
        let mut generation = 0;
        self.change(no, |job| {
            (successor, generation) = (job.extra_mut().successor.take(), job.generation());
        });
        if let Some(next) = successor {
            if step.format.has(Replay::RenameDeadLetters) {
                self.change(no, |job| {
                    let extra = job.extra_mut();
                    (extra.generation, extra.is_superseded) = (0, false);
                    job.extra.take_if(|extra| **extra == Extra::default());
                });
                self.rename_dead_letter(step.now_ms, &next.id);
            } else {
                self.discard(step, no, Exit::Replaced);
            }
            self.insert_job(step, &next, generation);
        }
    }

    /// Returns the generation of the job or stored final state with this id, or 0 if there is none.
    /// A job that has no generation yet is assigned `wanted`.
    pub(super) fn get_or_assign_generation(&mut self, now: u64, id: &JobId, wanted: u64) -> u64 {
        let Some(no) = self.order.find(id) else {
            let end = self.extra.ends.get(&id.bits()).filter(|end| end.until_ms > now);
            return end.map_or(0, |end| end.generation);
        };
        let generation = self.jobs.get(no).map(Job::generation).filter(|own| *own > 0);
        generation.unwrap_or_else(|| {
            // The generation is derived from the request id, which may have been used before, so
            // remove any old result that is stored under it.
            self.remove_final_state(generation_key(id.bits(), wanted));
            self.change(no, |job| job.extra_mut().generation = wanted);
            wanted
        })
    }

    /// Removes the final state stored under an id that a new job reuses. If the old job was
    /// awaited, its final state moves to a key where the waiters can still find it.
    pub(super) fn detach_final_state_from_id(&mut self, bits: u128) {
        if let Some(end) = self.remove_final_state(bits).filter(|end| end.generation > 0) {
            let key = generation_key(bits, end.generation);
            self.remove_final_state(key);
            self.insert_final_state(key, end);
        }
    }

    fn insert_final_state(&mut self, bits: u128, end: StoredEnd) {
        self.order.ends.insert((end.until_ms, bits));
        self.order.result_bytes += end.bytes();
        self.extra.ends.insert(bits, end);
    }

    pub(crate) fn remove_final_state(&mut self, bits: u128) -> Option<StoredEnd> {
        let end = self.extra.ends.remove(&bits)?;
        self.order.ends.remove(&(end.until_ms, bits));
        self.order.result_bytes -= end.bytes();
        Some(end)
    }

    /// Removes the earliest final state if its retention has ended. Returns whether one was
    /// removed.
    pub(super) fn expire_final_state(&mut self, step: &mut Step<'_>) -> bool {
        let first = self.order.ends.first().filter(|(until, _)| *until <= step.now_ms).copied();
        first.map(|(_, bits)| self.remove_final_state(bits)).is_some()
    }

    /// Remembers the receipt of an ack, if the dedup window is too short to cover retries of the
    /// ack.
    pub(super) fn remember_receipt(&mut self, step: &Step<'_>, receipt: &Receipt) {
        if self.limits.dedup_ms < RECEIPT_MS && step.format.has(Replay::RememberReceipts) {
            self.keep_receipt(step.now_ms, &receipt.id, receipt.token);
        }
    }

    fn keep_receipt(&mut self, now: u64, id: &JobId, token: u64) {
        self.remember_acked_id(&receipt_key(id, token), token, now.saturating_add(RECEIPT_MS));
    }

    /// Frees the id of an acknowledged job for reuse. Its receipt is kept, because the ack may
    /// still be retried.
    pub(super) fn free_acked_id(&mut self, now: u64, id: &JobId) {
        let Some(done) = self.take_acked_id(now, id) else {
            return;
        };
        if done.until_ms > now {
            self.keep_receipt(now, id, done.token());
        }
    }

    /// Returns whether a job was recently acknowledged with this receipt.
    pub(super) fn was_acked(&self, now: u64, Receipt { id, token }: &Receipt) -> bool {
        let has = |key: &JobId| self.acked_id(now, key).is_some_and(|done| done.token() == *token);
        has(id) || has(&receipt_key(id, *token))
    }
}

impl StoredEnd {
    pub(super) fn bytes(&self) -> u64 {
        self.result.as_ref().map_or(0, |result| u64::try_from(result.0.len()).unwrap_or(0))
    }
}
