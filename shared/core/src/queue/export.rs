//! An export of a queue that is in use. Pure.
//!
//! Jobs move between states and positions, so no walk along those finds them all. A [`Census`] lists them by their ids
//! and finds their order; then each is fetched as it is by then, and becomes the push that brings it back.

mod order;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    Backoff, History, JobDetails, JobOptions, JobView, LONG_DELAY_MAX_MS, NewJob, PushItem, Query,
    Standing, State, Submission,
};
use crate::fault::{Code, Fault};
use crate::name::Name;
use crate::record::Record;

/// Maximum number of keys that one `Fetch` looks at.
pub const FETCH_MAX: usize = super::lookup::SCAN_PAGE;

/// How often a census begins anew because dead letters were redriven.
const PASSES_MAX: u32 = 5;

/// What a store finds a job by.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct JobKey(#[serde(with = "super::bytes")] pub Vec<u8>);

/// What decides where a job stands in an export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counted {
    /// Its key.
    pub key: JobKey,
    /// Its number, in the order of the pushes.
    pub number: u64,
    /// Its state.
    pub state: State,
    /// Its priority.
    pub priority: u8,
    /// Delayed: when it is due, after all others if it waits for its group. Dead: since when. Else 0.
    pub time_ms: u64,
    /// Its group.
    pub group: Option<Name>,
}

/// One page of a census. It may be empty though more follow.
#[derive(Debug, Clone, PartialEq, Eq, Default, Record)]
#[record(reply)]
pub struct CensusPage {
    /// Some jobs, in any order. One may come again.
    pub jobs: Vec<Counted>,
    /// The next entries of the lists of ready jobs, with their priority. Of a job's entries the last one counts; pops
    /// between two pages hide some.
    pub ready: Vec<(u8, JobKey)>,
    /// If the store lists dead letters apart: its total of redrives, each of which may hide one.
    pub redriven: u64,
    /// The cursor of the next page; `None`: this is the last one.
    pub next: Option<Vec<u8>>,
}

/// A job, whole.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct Exported {
    /// What a lookup shows.
    pub details: JobDetails,
    /// Where it stands in its group.
    pub standing: Standing,
    /// It is leased, and a later push has taken its id.
    pub is_superseded: bool,
}

/// The result of a `Fetch`.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct Fetched {
    /// The time of the store.
    pub now_ms: u64,
    /// One for each of the first keys; `None`: the job has left the queue.
    pub jobs: Vec<Option<Exported>>,
}

/// Finds all jobs of a queue: send [`query`](Self::query) and [`read`](Self::read) its result, as long as there is one.
#[derive(Debug)]
pub struct Census {
    queue: Name,
    with_dead: bool,
    cursor: Option<Vec<u8>>,
    /// Each with its position among the ready ones, if that is known.
    jobs: BTreeMap<JobKey, (Counted, Option<u64>)>,
    positions: u64,
    /// The total of redrives when this pass began.
    redriven: Option<u64>,
    passes: u32,
}

impl Census {
    /// A census that has not begun.
    pub fn new(queue: Name, with_dead: bool) -> Self {
        let (cursor, jobs) = (Some(Vec::new()), BTreeMap::new());
        Self { queue, with_dead, cursor, jobs, positions: 0, redriven: None, passes: 1 }
    }

    /// The query for the next page; `None`: all are read.
    pub fn query(&self) -> Option<Query> {
        let (queue, cursor) = (self.queue.clone(), self.cursor.clone()?);
        Some(Query::Census { queue, cursor, with_dead: self.with_dead })
    }

    /// Takes note of a page.
    ///
    /// # Errors
    /// `Conflict`: dead letters are redriven all the time.
    pub fn read(&mut self, page: CensusPage) -> Result<(), Fault> {
        for mut job in page.jobs {
            self.jobs.insert(JobKey(std::mem::take(&mut job.key.0)), (job, None));
        }
        for (priority, key) in page.ready {
            self.positions += 1;
            if let Some((_, position)) =
                self.jobs.get_mut(&key).filter(|(job, _)| job.priority == priority)
            {
                *position = Some(self.positions);
            }
        }
        let is_whole = *self.redriven.get_or_insert(page.redriven) == page.redriven;
        self.cursor = page.next;
        if self.cursor.is_some() || is_whole || !self.with_dead {
            return Ok(());
        }
        if self.passes == PASSES_MAX {
            let text = "dead letters were redriven all through the export, so it could miss some";
            return Err(Fault::new(Code::Conflict, text).hint("export it after the redrive"));
        }
        (self.cursor, self.redriven, self.passes) = (Some(Vec::new()), None, self.passes + 1);
        Ok(())
    }

    /// The jobs, in the order in which pushes bring them back to their places.
    pub fn keys(self) -> Vec<JobKey> {
        order::of(
            self.jobs.into_iter().map(|(key, (job, at))| (Counted { key, ..job }, at)).collect(),
        )
    }
}

/// The push that brings a job back, as far as a peek shows it.
pub fn of_view(view: JobView) -> Submission {
    let JobView { id, payload, priority, max_attempts, headers, state, .. } = view;
    // A running delivery has not failed, and its consumer cannot report to another queue.
    let attempts = view.attempts.saturating_sub(u32::from(state == State::Leased));
    let history =
        History { consumer: view.consumer, attempts, errors: view.errors, cause: view.cause };
    let history = (history != History::default()).then(|| Box::new(history));
    let delay_ms = if state == State::Delayed { view.time_ms } else { 0 };
    let backoff = Backoff::default();
    Submission {
        job: NewJob { id, payload, priority, delay_ms, max_attempts, backoff, ttl_ms: 0, headers },
        options: JobOptions { default_backoff: true, history, ..JobOptions::default() },
    }
}

/// The push that brings a job back, as far as format 3 can.
pub fn of_details(details: JobDetails) -> Submission {
    let ttl_ms = match details.ttl_left_ms {
        // A redrive begins it anew.
        _ if details.view.state == State::Dead => details.ttl_ms,
        // 0 would mean that it has none.
        Some(left) => left.max(1),
        None => 0,
    };
    let JobDetails { view, backoff, at_ms, group, timeout_ms, retention_ms, .. } = details;
    let Submission { job, options } = of_view(view);
    Submission {
        job: NewJob { backoff, ttl_ms, ..job },
        options: JobOptions {
            default_backoff: false,
            at_ms,
            group,
            timeout_ms,
            retention_ms,
            ..options
        },
    }
}

impl Exported {
    /// Whether it ends with its lease and leaves nothing. Then only the job that follows it is exported, and after all
    /// others, for that has no place yet.
    pub fn is_leaving(&self) -> bool {
        let JobDetails { is_cancelled, has_successor, .. } = self.details;
        is_cancelled || self.is_superseded || has_successor && self.is_outlived()
    }

    /// A lease may outlast the time to live. The job would die with it, and must not get another.
    fn is_outlived(&self) -> bool {
        self.details.ttl_left_ms == Some(0) && self.details.view.state != State::Dead
    }

    /// The push that brings it back. `elapsed_ms`: since the first jobs were fetched. All times count from then, or the
    /// shorter delays of later pages would put their jobs first. `is_limited`: the queue has a limit for groups.
    pub fn into_item(mut self, elapsed_ms: u64, is_limited: bool) -> PushItem {
        if self.is_outlived() {
            let view = &mut self.details.view;
            view.attempts -= u32::from(view.state == State::Leased && view.attempts > 0);
            (view.state, view.cause) = (State::Dead, Some(super::EXPIRED.to_owned()));
        }
        let (whole_ttl_ms, is_dead) = (self.details.ttl_ms, self.details.view.state == State::Dead);
        let mut item = PushItem::from(of_details(self.details));
        let Submission { job, options } = &mut item.submission;
        for time in [&mut job.delay_ms, &mut job.ttl_ms] {
            if *time > 0 && !is_dead {
                *time = LONG_DELAY_MAX_MS.min(*time + elapsed_ms);
            }
        }
        // Each is left out where it would say nothing new: an earlier dsctl refuses a line that has it.
        item.redrive_ttl_ms = if job.ttl_ms == whole_ttl_ms { 0 } else { whole_ttl_ms };
        let was_delivered = options.history.as_ref().is_some_and(|past| past.consumer.is_some());
        let usual = Standing::usual(job.delay_ms == 0, was_delivered, is_limited);
        item.standing = (options.group.is_some() && !is_dead && self.standing != usual)
            .then_some(self.standing);
        item
    }
}
