//! Logic for exporting a queue while it is in use. This module does no I/O.
//!
//! Jobs move between states and positions, so iterating by state or position could miss some. A
//! [`Census`] therefore lists the jobs by id and determines their order. Each job is then fetched
//! in its current state, and converted to a push that recreates it.
//!
//! A dead letter moves to another id when its id is reused, and may then be missed. So if the queue
//! has changed, a second census lists [the remainder](Census::remainder).

mod order;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{History, JobDetails, LONG_DELAY_MAX_MS, NewJob, Query, Standing, State};
use crate::compat::record::Record;
use crate::protocol::name::Name;

/// Maximum number of keys that one `Fetch` reads.
pub const FETCH_MAX: usize = super::lookup::SCAN_PAGE;

/// A store-specific key that identifies a job.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct JobKey(#[serde(with = "super::bytes")] pub Vec<u8>);

/// The attributes of a job that determine its position in an export.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counted {
    /// The key with which the job can be fetched.
    pub key: JobKey,
    /// The job's sequence number, in push order.
    pub number: u64,
    /// The job's state when it was listed.
    pub state: State,
    /// The job's priority.
    pub priority: u8,
    /// The due time of a delayed job, the time of death of a dead letter, and otherwise 0. A job
    /// that waits for its group sorts after all other delayed jobs.
    pub time_ms: u64,
    /// The group that the job belongs to.
    pub group: Option<Name>,
}

/// One page of a census. It may be empty even if more pages follow.
#[derive(Debug, Clone, PartialEq, Eq, Default, Record)]
#[record(reply)]
pub struct CensusPage {
    /// Jobs in no particular order. A job may be listed more than once.
    pub jobs: Vec<Counted>,
    /// The next entries of the ready lists, each with its priority. If a job has several entries,
    /// the last one wins. Pops between two pages can cause entries to be skipped.
    pub ready: Vec<(u8, JobKey)>,
    /// The cursor of the next page, or `None` on the last page.
    pub next: Option<Vec<u8>>,
}

/// A job fetched for an export, with its full payload.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct Exported {
    /// The same details that a lookup returns.
    pub details: JobDetails,
    /// The job's membership status in its group.
    pub standing: Standing,
    /// Whether the job is leased and must not be requeued, because a later push replaced it or its
    /// successor was cancelled.
    pub is_superseded: bool,
    /// Whether neither the job nor its queue had set a limit of attempts when it was pushed.
    #[record(tag = 1, since = 7)]
    pub has_default_attempts: bool,
    /// The remainder of [`NewJob::retry_for_ms`], at least 1, or 0 if that does not apply.
    #[record(tag = 2, since = 7)]
    pub retry_for_ms: u64,
    /// The job's sequence number, which it keeps even if its id changes.
    #[record(tag = 3, since = 7)]
    pub number: u64,
}

/// The result of a `Fetch`.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct Fetched {
    /// The store's time when the jobs were read.
    pub now_ms: u64,
    /// One entry per key, in order, until the reply was full. An entry is `None` if the job has
    /// left the queue.
    pub jobs: Vec<Option<Exported>>,
}

/// Lists all jobs of a queue. Send each [`query`](Self::query) and pass its result to
/// [`add_page`](Self::add_page), until `query` returns `None`.
#[derive(Debug)]
pub struct Census {
    queue: Name,
    with_dead: bool,
    backup: Option<u64>,
    cursor: Option<Vec<u8>>,
    /// The jobs found so far, each with its position among the ready jobs if known.
    jobs: BTreeMap<JobKey, (Counted, Option<u64>)>,
    positions: u64,
    /// The sorted keys and sequence numbers of the jobs to leave out.
    known: (Vec<JobKey>, Vec<u64>),
}

/// The order in which an import must push the jobs to restore the queue.
#[derive(Debug, Default)]
pub struct Order {
    /// The keys of all jobs.
    pub keys: Vec<JobKey>,
    /// The ready jobs that are pushed early for the sake of their group, in the order of their moves.
    pub moves: Vec<Move>,
}

/// A job that must move behind the other ready jobs during an import.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Move {
    /// The job's index in [`Order::keys`].
    pub job: usize,
    /// The number of keys that precede the move.
    pub after: usize,
}

impl Census {
    /// Creates a census of `queue`, which includes dead letters if `with_dead` is set.
    pub fn new(queue: Name, with_dead: bool) -> Self {
        let cursor = Some(Vec::new());
        let jobs = BTreeMap::new();
        Self {
            queue,
            with_dead,
            backup: None,
            cursor,
            jobs,
            positions: 0,
            known: Default::default(),
        }
    }

    /// Creates a census of the jobs that an export has missed so far. It has asked for `keys`, and
    /// received the jobs with `numbers`.
    pub fn remainder(queue: Name, mut keys: Vec<JobKey>, mut numbers: Vec<u64>) -> Self {
        keys.sort_unstable();
        numbers.sort_unstable();
        Self { known: (keys, numbers), ..Self::new(queue, true) }
    }

    /// Makes Redis list the jobs that existed when `backup` began.
    #[must_use]
    pub fn for_backup(self, backup: Option<u64>) -> Self {
        Self { backup, ..self }
    }

    /// Returns the query for the next page, or `None` once all pages have been read.
    pub fn query(&self) -> Option<Query> {
        let queue = self.queue.clone();
        let cursor = self.cursor.clone()?;
        Some(Query::Census { queue, cursor, with_dead: self.with_dead, backup: self.backup })
    }

    /// Adds the jobs of `page` to the census and advances the cursor.
    pub fn add_page(&mut self, page: CensusPage) {
        let (keys, numbers) = &self.known;
        for mut job in page.jobs {
            if keys.binary_search(&job.key).is_err() && numbers.binary_search(&job.number).is_err()
            {
                self.jobs.insert(JobKey(std::mem::take(&mut job.key.0)), (job, None));
            }
        }
        for (priority, key) in page.ready {
            self.positions += 1;
            if let Some((_, position)) =
                self.jobs.get_mut(&key).filter(|(job, _)| job.priority == priority)
            {
                *position = Some(self.positions);
            }
        }
        self.cursor = page.next;
    }

    /// Returns the jobs in the order of an import.
    pub fn into_order(self) -> Order {
        order::sort_for_export(
            self.jobs.into_iter().map(|(key, (job, at))| (Counted { key, ..job }, at)).collect(),
        )
    }
}

/// Builds the job that recreates a job in a queue, as far as a lookup describes it.
pub fn job_from_details(details: JobDetails) -> NewJob {
    let ttl_ms = match details.ttl_left_ms {
        // Keep the full TTL of a dead letter, because a redrive restarts it.
        _ if details.view.state == State::Dead => details.ttl_ms,
        // Use at least 1 ms, because 0 means no TTL.
        Some(left) => left.max(1),
        None => 0,
    };
    let JobDetails { view, backoff, at_ms, group, timeout_ms, retention_ms, .. } = details;
    // Do not count a running delivery as an attempt: it has not failed, and its consumer cannot
    // report to the destination queue.
    let attempts = view.attempts.saturating_sub(u32::from(view.state == State::Leased));
    let history =
        History { consumer: view.consumer, attempts, errors: view.errors, cause: view.cause };
    NewJob {
        id: view.id,
        payload: view.payload,
        priority: view.priority,
        delay_ms: if view.state == State::Delayed { view.time_ms } else { 0 },
        max_attempts: view.max_attempts,
        backoff,
        ttl_ms,
        headers: view.headers,
        at_ms,
        group,
        timeout_ms,
        retention_ms,
        history: (history != History::default()).then(|| Box::new(history)),
        ..NewJob::default()
    }
}

impl Exported {
    /// Returns whether the job will be removed when its lease ends. In that case only its
    /// successor, if any, is exported.
    pub const fn is_leaving(&self) -> bool {
        self.details.is_cancelled || self.is_superseded
    }

    /// Returns whether the job's successor becomes the current job in an import. It has no position
    /// yet, so it comes after all other jobs.
    pub fn yields_to_successor(&self) -> bool {
        self.is_leaving() || self.has_expired()
    }

    /// Returns whether the TTL has expired although the job is not dead yet, as can happen during a
    /// lease. Such a job must not be delivered again after an import.
    fn has_expired(&self) -> bool {
        self.details.ttl_left_ms == Some(0) && self.details.view.state != State::Dead
    }

    /// Converts the job to the new job that recreates it.
    ///
    /// `elapsed_ms` is the time since the first page was fetched. Delays and TTLs are measured from
    /// that moment; otherwise jobs on later pages would have shorter delays and run first.
    /// `is_limited` is whether the queue has a group limit.
    pub fn into_item(mut self, elapsed_ms: u64, is_limited: bool) -> NewJob {
        if self.has_expired() {
            let view = &mut self.details.view;
            view.attempts -= u32::from(view.state == State::Leased && view.attempts > 0);
            (view.state, view.cause) = (State::Dead, Some(super::EXPIRED.to_owned()));
        }
        let whole_ttl_ms = self.details.ttl_ms;
        let is_dead = self.details.view.state == State::Dead;
        let mut job = job_from_details(self.details);
        job.default_attempts = self.has_default_attempts;
        job.retry_for_ms = if is_dead { 0 } else { self.retry_for_ms };
        for time in [&mut job.delay_ms, &mut job.ttl_ms, &mut job.retry_for_ms] {
            if *time > 0 && !is_dead {
                *time = LONG_DELAY_MAX_MS.min(*time + elapsed_ms);
            }
        }
        // Omit these two fields when they are redundant, to keep the lines short.
        job.redrive_ttl_ms = if job.ttl_ms == whole_ttl_ms { 0 } else { whole_ttl_ms };
        let was_delivered = job.history.as_ref().is_some_and(|past| past.consumer.is_some());
        let usual = Standing::infer(job.delay_ms == 0, was_delivered, is_limited);
        job.standing =
            (job.group.is_some() && !is_dead && self.standing != usual).then_some(self.standing);
        job
    }
}
