//! The jobs of a worker between their pop and their start.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::queue::{BATCH_MAX, Command, Outcome, Settled};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::call::{CommandOptions, ask};
use super::error::QueueError;
use super::guard::JobGuard;
use super::places::Places;

/// A job that has not started after this time goes back to its queue.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The time limit of a job runs while it waits, so it waits only this part of the limit.
const LIMIT_PART: u32 = 50;

#[derive(Debug)]
struct Shared {
    places: Mutex<Places>,
    changed: Notify,
}

/// Holds the jobs of a worker until they may start, and says how many to ask for.
#[derive(Debug)]
pub struct Intake {
    shared: Arc<Shared>,
    waiting: VecDeque<JobGuard>,
    /// When each of them is overdue, or a later one is.
    overdue: VecDeque<Instant>,
    /// Each gives the number of jobs that have arrived.
    returning: JoinSet<usize>,
    not_returned: usize,
}

/// The place of one job in a worker; it is free again when this is dropped.
#[derive(Debug)]
pub struct Place {
    shared: Arc<Shared>,
    /// `None`: the job has a time limit, and its kind is not fetched ahead.
    begun: Option<Instant>,
    is_done: bool,
}

impl Intake {
    /// For a worker that runs so many jobs at once, and holds up to `prefetch` more.
    pub fn new(concurrency: u32, prefetch: u32) -> Self {
        let places = Mutex::new(Places::new(concurrency, prefetch));
        Self {
            shared: Arc::new(Shared { places, changed: Notify::new() }),
            waiting: VecDeque::new(),
            overdue: VecDeque::new(),
            returning: JoinSet::new(),
            not_returned: 0,
        }
    }

    /// How many jobs the next pop may take.
    pub fn room(&self) -> u32 {
        // They would come back behind later jobs.
        if !self.returning.is_empty() {
            return 0;
        }
        let most = u32::try_from(BATCH_MAX).unwrap_or(u32::MAX);
        self.shared.places.lock().room(self.waiting()).min(most)
    }

    /// How many jobs wait for a place.
    pub fn waiting(&self) -> u32 {
        u32::try_from(self.waiting.len()).unwrap_or(u32::MAX)
    }

    /// Whether no job waits, and none is on its way back.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.returning.is_empty()
    }

    /// Adds the jobs of a pop.
    pub fn add(&mut self, jobs: Vec<JobGuard>) {
        let now = Instant::now();
        for job in jobs {
            let wait = job.time_limit().map_or(WAIT_MAX, |limit| WAIT_MAX.min(limit / LIMIT_PART));
            let overdue = now + wait;
            for earlier in self.overdue.iter_mut().rev().take_while(|at| **at > overdue) {
                *earlier = overdue;
            }
            self.overdue.push_back(overdue);
            self.waiting.push_back(job);
        }
    }

    /// The next job, if it may start now.
    pub fn start(&mut self) -> Option<(JobGuard, Place)> {
        // This program was paused, or the job was cancelled while it waited.
        if self.waiting.front()?.0.stop_reason().is_some() {
            self.give_back();
            return None;
        }
        if !self.shared.places.lock().start() {
            return None;
        }
        self.overdue.pop_front();
        let job = self.waiting.pop_front()?;
        let begun = job.time_limit().is_none().then(Instant::now);
        Some((job, Place { shared: Arc::clone(&self.shared), begun, is_done: false }))
    }

    /// Waits until there may be room or a free place; true if jobs have gone back to their queue.
    /// Returns the jobs that have waited too long meanwhile.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn changed(&mut self) -> bool {
        loop {
            let overdue = self.overdue.front().copied();
            let overdue = async move {
                tokio::time::sleep_until(overdue?).await;
                Some(())
            };
            tokio::select! {
                biased;
                Some(returned) = self.returning.join_next() => {
                    self.not_returned -= returned.unwrap_or(0);
                    return true;
                }
                Some(()) = overdue => {}
                () = self.shared.changed.notified() => return false,
            }
            self.shared.places.lock().stuck();
            self.give_back();
        }
    }

    /// Returns the waiting jobs to their queues, in the background. That is not an attempt.
    pub fn give_back(&mut self) {
        self.overdue.clear();
        if !self.waiting.is_empty() {
            self.not_returned += self.waiting.len();
            self.returning.spawn(release(std::mem::take(&mut self.waiting).into()));
        }
    }

    /// Waits until the jobs that were given back have arrived.
    ///
    /// # Cancel safety
    /// Cancel safe. Jobs that have not arrived when the intake is dropped come back when their
    /// leases end.
    pub async fn given_back(&mut self) {
        while let Some(returned) = self.returning.join_next().await {
            self.not_returned -= returned.unwrap_or(0);
        }
    }

    /// How many jobs were given back without a confirmation so far.
    pub const fn not_returned(&self) -> usize {
        self.not_returned
    }
}

impl Place {
    /// The job has succeeded, and is about to be acknowledged.
    pub fn done(&mut self) {
        if !std::mem::replace(&mut self.is_done, true) {
            let took = self.begun.map_or(Duration::MAX, |begun| begun.elapsed());
            self.shared.places.lock().done(took);
            self.shared.changed.notify_one();
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.shared.places.lock().free(self.is_done);
        self.shared.changed.notify_one();
    }
}

/// With one command for many jobs of a queue, which keeps their order. Gives the number that arrived.
async fn release(mut jobs: Vec<JobGuard>) -> usize {
    jobs.sort_by(|one, other| one.queue().cmp(other.queue()));
    let parts = jobs.chunk_by(|one, other| one.queue() == other.queue());
    // Jobs that return go to the head of the queue, so the last ones go first.
    let parts: Vec<_> = parts.flat_map(|part| part.rchunks(BATCH_MAX)).collect();
    let mut returned = 0;
    for part in parts {
        match release_part(part).await {
            Ok(count) => returned += count,
            Err(error) => {
                tracing::warn!(%error, "cannot requeue unstarted jobs; their leases will expire");
            }
        }
    }
    returned
}

/// Tries for as long as a lease lasts: an outage must not cost these jobs an attempt.
async fn release_part(jobs: &[JobGuard]) -> Result<usize, QueueError> {
    let Some(first) = jobs.first() else { return Ok(0) };
    let held = &first.0;
    let receipts = jobs.iter().map(|job| job.receipt().clone()).collect();
    let command = Command::Release { receipts };
    loop {
        match ask(&held.client, &held.queue, command.clone(), CommandOptions::default()).await {
            Ok((Outcome::Settled(all), _)) => {
                return Ok(all.iter().filter(|one| **one != Settled::Stale).count());
            }
            Ok((other, _)) => return Err(QueueError::of(other)),
            Err(error)
                if error.is_retryable() && jobs.iter().any(|job| held.now() < job.deadline()) =>
            {
                tokio::time::sleep(held.lease().retry_after()).await;
            }
            Err(error) => return Err(error),
        }
    }
}
