//! Executes pushes. Each job is added, reported as a duplicate, or refused.

use std::sync::Arc;

use super::ends::Exit;
use super::extra::{Extra, Place};
use super::machine::Step;
use super::state::{Job, JobNo, JobState, Queue};
use super::{
    FENCES_MAX, Fence, History, IfExists, NewJob, Outcome, Overflow, Push, Pushed, Standing, State,
};
use crate::migrate::Replay;
use crate::migrate::queue::{history_limits, successor};

/// The start of the cause that is stored with a job that `DropOldest` has dropped.
pub(super) const DROPPED: &str = "dropped: the queue was full";

impl Queue {
    pub(super) fn push(&mut self, step: &mut Step<'_>, push: &Push) -> Outcome {
        if let (Some(wanted), [job]) = (push.awaited_job_generation(), push.jobs.as_slice()) {
            let pushed = self.submit(step, job, false);
            let is_there = pushed.is_accepted() || matches!(pushed, Pushed::Duplicate { .. });
            let generation = if is_there {
                self.get_or_assign_generation(step.now_ms, &job.id, wanted)
            } else {
                0
            };
            return Outcome::Awaited { pushed, generation };
        }
        Outcome::Pushed(
            push.jobs.iter().map(|one| self.submit(step, one, push.is_format1)).collect(),
        )
    }

    /// Pushes one job. If a leased job with the same id is being cancelled, the new job is not a
    /// duplicate: it becomes the *successor*, which is queued when that job ends. This does not
    /// apply if there is a successor already, or if `is_format1` is set.
    pub(super) fn submit(&mut self, step: &mut Step<'_>, job: &NewJob, is_format1: bool) -> Pushed {
        let found = self.order.find(&job.id);
        let leased = found.filter(|_| !is_format1 && !self.order.leases.is_empty());
        let extra = leased.and_then(|no| self.jobs.get(no)?.extra.as_ref());
        let is_leaving = extra.is_some_and(|extra| extra.is_cancelled && extra.successor.is_none());
        self.push_job(step, found, job, if is_leaving { IfExists::Again } else { job.if_exists })
    }

    /// Pushes one job. `found` is the existing job with the same id, if any.
    fn push_job(
        &mut self,
        step: &mut Step<'_>,
        found: Option<JobNo>,
        job: &NewJob,
        if_exists: IfExists,
    ) -> Pushed {
        if let Some(refusal) =
            job.fence.as_ref().and_then(|fence| self.check_and_record_fence(fence))
        {
            self.totals.refused += 1;
            return refusal;
        }
        let renames = step.format.has(Replay::RenameDeadLetters);
        let is_freed =
            renames && found.is_some_and(|no| self.dead_letter_yields_id(step.now_ms, no, job));
        let state = if is_freed { None } else { self.state_of(found, &job.id, step.now_ms) };
        let needs_room = match (state, if_exists) {
            (Some(state), IfExists::Keep | IfExists::Refuse) => {
                self.totals.duplicates += 1;
                return Pushed::Duplicate { state };
            }
            (Some(State::Leased), _) | (Some(State::Ready | State::Delayed), IfExists::Again) => {
                return self.set_successor(step, job, if_exists);
            }
            (Some(State::Ready | State::Delayed), IfExists::Replace) => false,
            (Some(State::Dead | State::Done) | None, _) => {
                job.history.as_ref().is_none_or(|past| past.cause.is_none())
            }
        };
        if needs_room && !self.ensure_capacity(step) {
            self.totals.refused += 1;
            return Pushed::Refused(queue_full_message(&self.limits.max_jobs.to_string()));
        }
        // Look for a dead letter with this id even if the id was free above. Making room may have
        // dropped a job that has a successor, and renamed its dead letter to this id.
        if renames {
            self.rename_dead_letter(step.now_ms, &job.id);
        }
        let old = state.and_then(|_| self.order.find(&job.id));
        let generation = old.and_then(|no| self.jobs.get(no)).map_or(0, Job::generation);
        if let Some(no) = old {
            self.discard(step, no, Exit::Replaced);
        } else if state.is_some() {
            self.free_acked_id(step.now_ms, &job.id);
        }
        self.insert_job(step, job, generation);
        if old.is_some() { Pushed::Replaced } else { Pushed::Created }
    }

    /// Records a fencing token. Returns a refusal instead if the token is stale, or if the queue
    /// has too many fences.
    fn check_and_record_fence(&mut self, fence: &Fence) -> Option<Pushed> {
        let fences = &mut self.extra.fences;
        match fences.get(&fence.name) {
            Some(largest) if *largest > fence.token => Some(Pushed::StaleFence(*largest)),
            None if fences.len() >= FENCES_MAX => Some(Pushed::Refused(too_many_fences_message())),
            Some(_) | None => {
                fences.insert(fence.name.clone(), fence.token);
                None
            }
        }
    }

    /// Stores a job as the successor of the existing job with the same id.
    fn set_successor(&mut self, step: &Step<'_>, job: &NewJob, if_exists: IfExists) -> Pushed {
        let replaces = if_exists == IfExists::Replace && step.format.has(Replay::SupersededJobs);
        // Clear the options that do not apply to a successor. Its fence has been checked, and it
        // inherits its generation. `history` and `standing` describe a job that has already waited
        // or run.
        let mut job = NewJob {
            if_exists: IfExists::Again,
            fence: None,
            generation: 0,
            history: None,
            standing: None,
            ..job.resolved(None)
        };
        if !step.format.has(successor::OptionalFields) {
            job = successor::without_optional_fields(job);
        }
        let mut displaces = false;
        if let Some(no) = self.order.find(&job.id) {
            let extra = self.jobs.get(no).and_then(|job| job.extra.as_ref());
            if extra.is_some_and(|extra| extra.is_cancelled && extra.successor.is_none()) {
                self.record_awaited_job_as_cancelled(step, no);
            }
            let next = Arc::new(job);
            self.change(no, |job| {
                let extra = job.extra_mut();
                displaces = extra.successor.replace(next).is_some();
                extra.is_superseded |= replaces;
            });
        }
        if displaces && step.format.has(Replay::ReportReplacedSuccessor) {
            Pushed::Replaced
        } else {
            Pushed::Follows
        }
    }

    /// Returns whether the queue can accept another job, dropping old jobs first if its overflow
    /// policy allows it.
    fn ensure_capacity(&mut self, step: &mut Step<'_>) -> bool {
        let is_full = |queue: &Self| {
            queue.limits.max_jobs > 0 && queue.live_job_count() >= queue.limits.max_jobs
        };
        if !is_full(self) {
            return true;
        }
        let has_dropped = self.drop_oldest_job(step);
        if has_dropped && step.format.has(Replay::ShrinkToLimit) && is_full(self) {
            // If the limit was lowered, drop one extra job per push to approach it gradually.
            self.drop_oldest_job(step);
        }
        has_dropped
    }

    /// Adds a job whose id is free. `generation` tells apart the jobs that reuse an id, and is
    /// inherited from the job that this one replaces or follows.
    pub(super) fn insert_job(&mut self, step: &mut Step<'_>, job: &NewJob, generation: u64) {
        self.totals.pushed += 1;
        step.woken = true;
        if !self.extra.ends.is_empty() {
            self.detach_final_state_from_id(job.id.bits());
        }
        let due_ms = self.stored_due(step.time(), job.delay_ms, job.at_ms);
        let mut new = job.resolved(self.extra.settings.as_ref());
        new.default_attempts &= step.format.has(Replay::DefaultAttempts);
        let no = self.add(step.time(), due_ms, new, Extra::from_options(job));
        if generation > 0 {
            self.change(no, |job| job.extra_mut().generation = generation);
        }
        if job.redrive_ttl_ms > 0 && job.ttl_ms > 0 {
            self.change(no, |stored| stored.rare.ttl_ms = job.redrive_ttl_ms);
        }
        if job.retry_for_ms > 0 {
            let until_ms = step.elapsed_ms().saturating_add(job.retry_for_ms);
            self.change(no, |stored| stored.extra_mut().retry_until_ms = Some(until_ms));
        }
        let past = job.history.as_deref();
        if let Some(History { consumer: Some(consumer), errors, attempts, .. }) = past {
            self.change(no, |job| {
                (job.rare.consumer, job.rare.attempts) = (Some(consumer.clone()), *attempts);
                job.set_errors(errors.iter().cloned());
            });
        }
        if let Some(cause) = past.and_then(|past| past.cause.clone()) {
            self.dead_letter(step, no, cause);
        } else if job.group.is_some() {
            let was_delivered = past.is_some_and(|past| past.consumer.is_some());
            let usual = Standing::infer(
                due_ms.is_none(),
                was_delivered,
                self.group_limit(step.format).is_some(),
            );
            self.place_in_group(step, no, job.standing.unwrap_or(usual));
        }
    }

    /// Adds a new job to its group, unless it is delayed and `standing` says that it has not joined
    /// the group yet.
    fn place_in_group(&mut self, step: &Step<'_>, no: JobNo, standing: Standing) {
        let is_due =
            self.jobs.get(no).is_some_and(|job| matches!(job.state, JobState::Ready { .. }));
        let has_one_order = step.format.has(Replay::OneOrderPerGroup);
        if has_one_order && standing == Standing::Begun {
            self.change(no, |job| job.extra_mut().has_begun = true);
        }
        if standing == Standing::Outside && !is_due {
            return;
        }
        if is_due || !has_one_order {
            self.join_group(step, no);
        } else {
            // The job is waiting for a retry, so keep its due time, whether or not its group has a
            // free slot.
            self.change(no, |job| job.extra_mut().place = Place::Admitted);
        }
    }

    /// Returns the state of the job with this id, or `None` if it does not exist. An acknowledged
    /// job counts as done until its dedup window has ended.
    fn state_of(&self, found: Option<JobNo>, id: &super::JobId, now: u64) -> Option<State> {
        match found.and_then(|no| self.jobs.get(no)) {
            Some(job) => Some(job.state.state()),
            None => self.acked_id(now, id).filter(|done| done.until_ms > now).map(|_| State::Done),
        }
    }

    /// Frees capacity by moving one job to the dead letters, if the overflow policy allows it.
    /// Picks the next job of the lowest priority, or an older one that waits for its group.
    fn drop_oldest_job(&mut self, step: &mut Step<'_>) -> bool {
        if self.limits.overflow == Overflow::Reject {
            return false;
        }
        let ready = &self.order.ready;
        let first = ready.last().and_then(|((lowest, _), _)| {
            let (_, no) = ready.iter_skip_while(|(rank, _)| rank < lowest).next()?;
            Some((self.jobs.get(*no)?.priority, *no))
        });
        let waiting = self
            .order
            .groups
            .next_waiting_job_to_drop()
            .filter(|_| step.format.has(Replay::DropWaitingJobs));
        let Some((_, no)) = first.into_iter().chain(waiting).min() else {
            return false;
        };
        self.dead_letter(step, no, format!("{DROPPED} at {} jobs", self.limits.max_jobs));
        true
    }

    /// Moves a job to the dead letters.
    pub(super) fn dead_letter(&mut self, step: &mut Step<'_>, no: JobNo, cause: String) {
        self.totals.died += 1;
        let since_ms = step.now_ms;
        self.change(no, |job| job.state = JobState::Dead { since_ms, cause: cause.into() });
        if !step.format.has(Replay::UnlimitedHistory) {
            history_limits::evict_old_dead_letters(self, step.format, step.now_ms);
        }
        self.after_dead_lettering(step, no);
    }
}

/// Returns the message with which both stores refuse a push to a full queue.
pub(super) fn queue_full_message(limit: &str) -> String {
    let jobs = if limit == "1" { "job" } else { "jobs" };
    format!("the queue is full: {limit} {jobs}")
}

/// Returns the message with which both stores refuse a push that would exceed `FENCES_MAX`.
pub(super) fn too_many_fences_message() -> String {
    format!("the queue has fences of {FENCES_MAX} names already")
}
