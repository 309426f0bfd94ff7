//! Push: adds a job, detects duplicates, or refuses it.

use super::machine::Step;
use super::state::{JobNo, JobState, Queue};
use super::{DEAD_MAX, DEAD_MS, NewJob, Overflow, Pushed, State, WITH_ONCE};

impl Queue {
    pub(super) fn push(&mut self, step: &mut Step<'_>, jobs: &[NewJob]) -> Vec<Pushed> {
        jobs.iter().map(|job| self.push_one(step, job)).collect()
    }

    fn push_one(&mut self, step: &mut Step<'_>, job: &NewJob) -> Pushed {
        if let Some(state) = self.state_of(&job.id, step.now_ms) {
            self.totals.duplicates += 1;
            return Pushed::Duplicate { state };
        }
        let full = self.limits.max_jobs > 0 && self.live() >= self.limits.max_jobs;
        if full && !self.make_room(step) {
            self.totals.refused += 1;
            return Pushed::Refused(full_text(&self.limits.max_jobs.to_string()));
        }
        if full && step.format >= WITH_ONCE && self.live() >= self.limits.max_jobs {
            // A limit that was lowered is reached step by step.
            self.make_room(step);
        }
        self.totals.pushed += 1;
        self.add(step.now_ms, job.clone());
        step.woken = true;
        Pushed::Created
    }

    /// The state of the job with this id; `None`: it does not exist. Ids that are remembered longer
    /// than required are ignored.
    fn state_of(&self, id: &super::JobId, now: u64) -> Option<State> {
        match self.order.find(id).and_then(|no| self.jobs.get(no)) {
            Some(job) => Some(job.state.state()),
            None => self.done.get(id).filter(|done| done.until_ms > now).map(|_| State::Done),
        }
    }

    /// Moves the next job of the lowest priority to the dead letters, if the overflow policy says
    /// so.
    fn make_room(&mut self, step: &Step<'_>) -> bool {
        if self.limits.overflow == Overflow::Reject {
            return false;
        }
        let ready = &self.order.ready;
        let Some(((lowest, _), _)) = ready.last() else { return false };
        let first = ready.ranks_past(|(rank, _)| rank < lowest).next();
        let Some(no) = first.map(|(_, no)| *no) else { return false };
        self.dead_letter(
            step,
            no,
            format!("dropped: the queue was full at {} jobs", self.limits.max_jobs),
        );
        true
    }

    /// Moves a job to the dead letters.
    pub(super) fn dead_letter(&mut self, step: &Step<'_>, no: JobNo, cause: String) {
        self.totals.died += 1;
        let since_ms = step.now_ms;
        self.change(no, |job| job.state = JobState::Dead { since_ms, cause });
        if step.format >= WITH_ONCE {
            self.forget_letters(since_ms);
        }
    }

    /// Removes the oldest dead letters if there are too many or they are too old: two for each new
    /// one, so that a queue with far too many is reduced gradually.
    fn forget_letters(&mut self, now: u64) {
        for _ in 0..2 {
            let Some((&(since, no), ())) = self.order.dead.first() else { return };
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
