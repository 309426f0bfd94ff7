//! The stored state of a schedule, and the logic that decides which runs are due.

use std::collections::VecDeque;
use std::iter::successors;

use serde::{Deserialize, Serialize};

use super::{CATCH_UP_MAX, GRACE_MS, Missed, Schedule, ScheduleView};
use crate::migrate::queue::schedule::decode_version1;
use crate::queue::{JobId, JobLookup, LONG_DELAY_MAX_MS, State};

/// Returns a schedule's first run time after the given time, if any. Both are milliseconds since
/// 1970.
pub type Calendar<'a> = &'a dyn Fn(u64) -> Option<u64>;

/// The first byte of a stored record, which says how the rest is encoded.
const VERSION: u8 = 2;

/// Number of upcoming run times that a `ScheduleView` lists.
const UPCOMING_RUNS_SHOWN: usize = 3;

/// A schedule as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The schedule's definition.
    pub schedule: Schedule,
    /// Whether the schedule is paused, and so pushes no jobs.
    pub is_paused: bool,
    /// The first scheduled time that has no job yet, or `None` while the schedule is paused.
    pub next_ms: Option<u64>,
    /// The scheduled time of the last run that pushed a job.
    pub last_ms: Option<u64>,
    /// The reason why the next run could not push its job.
    pub problem: Option<String>,
    /// Hashes of the last requests that changed the schedule, so that a retry has no effect.
    pub requests: Vec<u64>,
}

/// One step in processing a schedule that is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Firing {
    /// The record after this step.
    pub record: Record,
    /// The scheduled time for which to push a job, if any.
    pub time_ms: Option<u64>,
    /// The scheduled time of the run that is skipped because the previous job is unfinished.
    pub skipped_ms: Option<u64>,
    /// The first and last scheduled times that this firing covers.
    span: (u64, u64),
}

impl Firing {
    /// Counts the scheduled times that were missed, up to [`CATCH_UP_MAX`]. Each one costs a call
    /// to `calendar`.
    pub fn count_missed_runs(&self, calendar: Calendar<'_>) -> usize {
        let (first, last) = self.span;
        let passed = successors(Some(first), |time| (*time < last).then(|| calendar(*time))?);
        let handled = self.time_ms.or(self.skipped_ms);
        passed.filter(|one| *one <= last && Some(*one) != handled).take(CATCH_UP_MAX).count()
    }

    /// Returns the value of [`NewJob::retry_for_ms`](crate::queue::NewJob::retry_for_ms) for this
    /// firing's job, if it is pushed at `now_ms`.
    ///
    /// Under [`Missed::All`], a later run does not make up for an earlier one, so each job keeps
    /// all its attempts.
    pub fn retry_for_ms(&self, now_ms: u64) -> u64 {
        let Schedule { missed, job, .. } = &self.record.schedule;
        let next_ms =
            self.record.next_ms.filter(|_| job.default_attempts && *missed != Missed::All);
        next_ms.map_or(0, |next_ms| next_ms.saturating_sub(now_ms).clamp(1, LONG_DELAY_MAX_MS))
    }

    /// Returns the next firing if the schedule is catching up under [`Missed::All`]. This avoids
    /// searching for the missed times again.
    pub fn next(&self, now_ms: u64, calendar: Calendar<'_>) -> Option<Self> {
        let is_all = self.record.schedule.missed == Missed::All;
        let time = self.record.next_ms.filter(|time| is_all && *time <= now_ms)?;
        Some(self.record.build_firing((time, time), Some(time), calendar))
    }
}

impl Record {
    /// Encodes the record as the definition of a [`StoredSchedule`](crate::queue::StoredSchedule).
    ///
    /// # Errors
    /// Fails if postcard cannot encode a field.
    pub fn encode(&self) -> postcard::Result<Vec<u8>> {
        postcard::to_extend(self, vec![VERSION])
    }

    /// Decodes what any release has stored. Returns `None` if the bytes are not a known record.
    pub fn decode(definition: &[u8]) -> Option<Self> {
        match definition {
            [1, bytes @ ..] => decode_version1(bytes),
            [VERSION, bytes @ ..] => postcard::from_bytes(bytes).ok(),
            _ => None,
        }
    }

    /// Returns the next firing at `now_ms`, or `None` if no run is due.
    pub fn fire(&self, now_ms: u64, calendar: Calendar<'_>) -> Option<Firing> {
        let pending = self.next_ms.filter(|pending| *pending <= now_ms)?;
        let is_missed = |time: u64| now_ms - time > GRACE_MS;
        let first_of_latest = |count| earliest_of_last_runs(count, pending, now_ms, calendar);
        let time = match self.schedule.missed {
            _ if !is_missed(pending) => pending,
            Missed::RunOnce | Missed::Skip => first_of_latest(1),
            Missed::All => first_of_latest(CATCH_UP_MAX),
        };
        let time_ms = (self.schedule.missed != Missed::Skip || !is_missed(time)).then_some(time);
        Some(self.build_firing((pending, time), time_ms, calendar))
    }

    fn build_firing(
        &self,
        span: (u64, u64),
        time_ms: Option<u64>,
        calendar: Calendar<'_>,
    ) -> Firing {
        let next_ms = calendar(span.1);
        let last_ms = time_ms.or(self.last_ms);
        let record = Self { next_ms, last_ms, problem: None, ..self.clone() };
        Firing { record, time_ms, skipped_ms: None, span }
    }

    /// If the schedule forbids overlap, returns the scheduled time of its last job, which must end
    /// before the next one is pushed.
    pub fn last_run_ms_if_no_overlap(&self) -> Option<u64> {
        self.last_ms.filter(|_| self.schedule.forbids_overlap())
    }

    /// Removes the job from `firing` if `previous`, the job of [`Self::last_run_ms_if_no_overlap`], is still
    /// waiting or running. A dead letter counts as finished, so one failure cannot stop a schedule.
    pub fn skip_if_unfinished(&self, firing: &mut Firing, previous: &JobLookup) {
        if matches!(previous, JobLookup::Present(job) if job.view.state != State::Dead) {
            firing.skipped_ms = firing.time_ms.take();
            firing.record.last_ms = self.last_ms;
        }
    }

    /// Converts the record to the view that clients see.
    pub fn view(self, name: JobId, calendar: Calendar<'_>) -> ScheduleView {
        let Self { schedule, is_paused, next_ms, last_ms, problem, .. } = self;
        let next_ms = run_times(next_ms, calendar).take(UPCOMING_RUNS_SHOWN).collect();
        ScheduleView { name, schedule, is_paused, next_ms, last_ms, problem }
    }
}

/// Returns when to retry a run that could not push its job. The interval grows with the run's
/// lateness.
pub fn retry_ms(pending_ms: u64, now_ms: u64) -> u64 {
    now_ms + (now_ms.saturating_sub(pending_ms) / 4).clamp(1_000, GRACE_MS / 2)
}

fn run_times(first: Option<u64>, calendar: Calendar<'_>) -> impl Iterator<Item = u64> {
    successors(first, move |time| calendar(*time))
}

/// Returns the earliest of the last `count` run times between `pending` and `now_ms`. The search
/// window doubles each round, because iterating from `pending` could take millions of steps.
fn earliest_of_last_runs(count: usize, pending: u64, now_ms: u64, calendar: Calendar<'_>) -> u64 {
    let mut back = GRACE_MS;
    loop {
        let is_all = now_ms - pending <= back;
        let first = if is_all { Some(pending) } else { calendar(now_ms - back) };
        let mut latest = VecDeque::new();
        for time in run_times(first, calendar).take_while(|time| *time <= now_ms) {
            if latest.len() == count {
                latest.pop_front();
            }
            latest.push_back(time);
        }
        if is_all || latest.len() == count {
            return latest.pop_front().unwrap_or(pending);
        }
        back = back.saturating_mul(2);
    }
}
