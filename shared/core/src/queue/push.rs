//! Push: adds a job, detects duplicates, or refuses it.

use std::sync::Arc;

use super::ends::Exit;
use super::extra::Extra;
use super::machine::Step;
use super::state::{JobNo, JobState, Queue};
use super::{
    DEAD_MAX, DEAD_MS, FENCES_MAX, Fence, History, IfExists, JobOptions, NewJob, Overflow, Pushed,
    State, Submission, WITH_ONCE,
};

impl Queue {
    /// A job that is being cancelled is as good as gone, so it makes no duplicate of the next one.
    /// The client of a basic push cannot be told that its job follows.
    pub(super) fn submit(
        &mut self,
        step: &mut Step<'_>,
        new: &Submission,
        is_basic: bool,
    ) -> Pushed {
        let found = self.order.find(&new.job.id);
        let leased = found.filter(|_| !is_basic && !self.order.leases.is_empty());
        let extra = leased.and_then(|no| self.jobs.get(no)?.extra.as_ref());
        if extra.is_some_and(|extra| extra.is_cancelled && extra.successor.is_none()) {
            let options = JobOptions { if_exists: IfExists::Again, ..new.options.clone() };
            return self.push_beside(step, found, &new.job, &options);
        }
        self.push_beside(step, found, &new.job, &new.options)
    }

    /// Pushes a job; `found` is the one that has its id.
    fn push_beside(
        &mut self,
        step: &mut Step<'_>,
        found: Option<JobNo>,
        job: &NewJob,
        options: &JobOptions,
    ) -> Pushed {
        if let Some(refusal) = options.fence.as_ref().and_then(|fence| self.pass(fence)) {
            self.totals.refused += 1;
            return refusal;
        }
        let state = self.state_of(found, &job.id, step.now_ms);
        let needs_room = match (state, options.if_exists) {
            (Some(state), IfExists::Keep | IfExists::Refuse) => {
                self.totals.duplicates += 1;
                return Pushed::Duplicate { state };
            }
            (Some(State::Leased), _) | (Some(State::Ready | State::Delayed), IfExists::Again) => {
                return self.follow(job, options);
            }
            (Some(State::Ready | State::Delayed), IfExists::Replace) => false,
            (Some(State::Dead | State::Done) | None, _) => {
                options.history.as_ref().is_none_or(|past| past.cause.is_none())
            }
        };
        if needs_room && !self.find_room(step) {
            self.totals.refused += 1;
            return Pushed::Refused(full_text(&self.limits.max_jobs.to_string()));
        }
        let old = state.and_then(|_| self.order.find(&job.id));
        if let Some(no) = old {
            self.discard(step, no, Exit::Replaced);
        } else if state.is_some() {
            self.forget_done(step.now_ms, &job.id);
        }
        self.take_in(step, job, options);
        if old.is_some() { Pushed::Replaced } else { Pushed::Created }
    }

    /// Takes note of a fencing token; or the refusal.
    fn pass(&mut self, fence: &Fence) -> Option<Pushed> {
        let fences = &mut self.extra.fences;
        match fences.get(&fence.name) {
            Some(largest) if *largest > fence.token => Some(Pushed::StaleFence(*largest)),
            None if fences.len() >= FENCES_MAX => Some(Pushed::Refused(fences_text())),
            Some(_) | None => {
                fences.insert(fence.name.clone(), fence.token);
                None
            }
        }
    }

    /// Keeps a job until the one that has its id has ended.
    fn follow(&mut self, job: &NewJob, options: &JobOptions) -> Pushed {
        let job = options.filled(job, None);
        let options = JobOptions {
            if_exists: IfExists::Again,
            fence: None,
            history: None,
            ..options.clone()
        };
        if let Some(no) = self.order.find(&job.id) {
            let next = Arc::new(Submission { job, options });
            self.change(no, |job| job.extra_mut().successor = Some(next));
        }
        Pushed::Follows
    }

    /// Whether the queue can take another job, after it has dropped some if it may.
    fn find_room(&mut self, step: &mut Step<'_>) -> bool {
        let is_full =
            |queue: &Self| queue.limits.max_jobs > 0 && queue.live() >= queue.limits.max_jobs;
        if !is_full(self) {
            return true;
        }
        let has_dropped = self.make_room(step);
        if has_dropped && step.format >= WITH_ONCE && is_full(self) {
            // A limit that was lowered is reached step by step.
            self.make_room(step);
        }
        has_dropped
    }

    /// Adds a job whose id is free.
    pub(super) fn take_in(&mut self, step: &mut Step<'_>, job: &NewJob, options: &JobOptions) {
        self.totals.pushed += 1;
        step.woken = true;
        if !self.extra.ends.is_empty() {
            self.forget_end(job.id.bits());
        }
        let due_ms = self.stored_due(step.time(), job.delay_ms, options.at_ms);
        let new = options.filled(job, self.extra.settings.as_ref());
        let no = self.add((step.now_ms, due_ms), new, Extra::of(options));
        if let Some(history) = &options.history {
            self.restore_history(step, no, history, due_ms.is_none());
        } else if due_ms.is_none() && options.group.is_some() {
            self.join_group(no);
        }
    }

    fn restore_history(&mut self, step: &mut Step<'_>, no: JobNo, past: &History, is_due: bool) {
        if past.consumer.is_some() {
            self.change(no, |job| {
                job.consumer.clone_from(&past.consumer);
                job.errors.clone_from(&past.errors);
                job.attempts = past.attempts;
            });
        }
        if let Some(cause) = &past.cause {
            self.dead_letter(step, no, cause.clone());
        } else if is_due || past.consumer.is_some() {
            // One that waits for a retry holds its group.
            self.join_group(no);
        }
    }

    /// The state of the job with this id; `None`: it does not exist. Ids that are remembered longer
    /// than required are ignored.
    fn state_of(&self, found: Option<JobNo>, id: &super::JobId, now: u64) -> Option<State> {
        match found.and_then(|no| self.jobs.get(no)) {
            Some(job) => Some(job.state.state()),
            None => self.done.get(id).filter(|done| done.until_ms > now).map(|_| State::Done),
        }
    }

    /// Moves the next job of the lowest priority to the dead letters, if the overflow policy says
    /// so.
    fn make_room(&mut self, step: &mut Step<'_>) -> bool {
        if self.limits.overflow == Overflow::Reject {
            return false;
        }
        let ready = &self.order.ready;
        let Some(((lowest, _), _)) = ready.last() else {
            return false;
        };
        let first = ready.ranks_past(|(rank, _)| rank < lowest).next();
        let Some(no) = first.map(|(_, no)| *no) else {
            return false;
        };
        self.dead_letter(
            step,
            no,
            format!("dropped: the queue was full at {} jobs", self.limits.max_jobs),
        );
        true
    }

    /// Moves a job to the dead letters.
    pub(super) fn dead_letter(&mut self, step: &mut Step<'_>, no: JobNo, cause: String) {
        self.totals.died += 1;
        let since_ms = step.now_ms;
        self.change(no, |job| job.state = JobState::Dead { since_ms, cause });
        if step.format >= WITH_ONCE {
            self.forget_letters(since_ms);
        }
        self.after_death(step, no);
    }

    /// Removes the oldest dead letters if there are too many or they are too old: two for each new
    /// one, so that a queue with far too many is reduced gradually.
    fn forget_letters(&mut self, now: u64) {
        for _ in 0..2 {
            let Some((&(since, no), ())) = self.order.dead.first() else {
                return;
            };
            if self.order.dead.len() <= DEAD_MAX && since.saturating_add(DEAD_MS) > now {
                return;
            }
            self.totals.purged += u64::from(self.remove(no).is_some());
        }
    }
}

impl JobState {
    pub(super) fn state(&self) -> State {
        match self {
            Self::Ready { .. } => State::Ready,
            Self::Delayed { .. } => State::Delayed,
            Self::Leased { .. } => State::Leased,
            Self::Dead { .. } => State::Dead,
        }
    }
}

/// The reason for a refused push, in both stores.
pub(super) fn full_text(limit: &str) -> String {
    let jobs = if limit == "1" { "job" } else { "jobs" };
    format!("the queue is full: {limit} {jobs}")
}

/// The same for a fence with one name too many.
pub(super) fn fences_text() -> String {
    format!("the queue has fences of {FENCES_MAX} names already")
}
