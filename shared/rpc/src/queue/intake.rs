//! Buffers a worker's jobs between their pop and their start.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::queue::{BATCH_MAX, Command, Outcome, Settled};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::call::{CommandOptions, send_queue_command};
use super::error::QueueError;
use super::guard::JobGuard;
use super::places::Places;

/// How long a prefetched job may wait to start before it is returned to its queue.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// A job's time limit runs while it waits to start, so it waits at most the limit divided by this
/// number.
const TIME_LIMIT_DIVISOR: u32 = 50;

#[derive(Debug)]
struct Shared {
    places: Mutex<Places>,
    changed: Notify,
}

/// Holds the jobs of a worker until they may start, and decides how many more to pop.
#[derive(Debug)]
pub struct Intake {
    shared: Arc<Shared>,
    waiting: VecDeque<JobGuard>,
    /// For each waiting job, the earliest time at which it or any later job has waited too long.
    overdue: VecDeque<Instant>,
    /// The tasks that requeue jobs. Each returns the number of jobs that it requeued.
    returning: JoinSet<usize>,
    not_returned: usize,
}

/// A job's concurrency slot in a worker, which is freed when this is dropped.
#[derive(Debug)]
pub struct Place {
    shared: Arc<Shared>,
    /// When the job started. `None` for a job with a time limit, because such jobs turn prefetching
    /// off.
    begun: Option<Instant>,
    is_done: bool,
}

impl Intake {
    /// Creates the intake of a worker that runs `concurrency` jobs at once, and buffers up to
    /// `prefetch` more.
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

    /// Returns how many jobs the next pop may take.
    pub fn room(&self) -> u32 {
        // Do not pop while jobs are being requeued, or later jobs would overtake them.
        if !self.returning.is_empty() {
            return 0;
        }
        let most = u32::try_from(BATCH_MAX).unwrap_or(u32::MAX);
        self.shared.places.lock().pop_capacity(self.waiting()).min(most)
    }

    /// Returns how many jobs are waiting for a slot.
    pub fn waiting(&self) -> u32 {
        u32::try_from(self.waiting.len()).unwrap_or(u32::MAX)
    }

    /// Returns whether no job is waiting or being requeued.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.returning.is_empty()
    }

    /// Adds the jobs of a pop.
    pub fn add(&mut self, jobs: Vec<JobGuard>) {
        let now = Instant::now();
        for job in jobs {
            let wait =
                job.time_limit().map_or(WAIT_MAX, |limit| WAIT_MAX.min(limit / TIME_LIMIT_DIVISOR));
            let overdue = now + wait;
            for earlier in self.overdue.iter_mut().rev().take_while(|at| **at > overdue) {
                *earlier = overdue;
            }
            self.overdue.push_back(overdue);
            self.waiting.push_back(job);
        }
    }

    /// Returns the next job and its slot, if the job may start now.
    pub fn start(&mut self) -> Option<(JobGuard, Place)> {
        // The job must not start if this program was paused past its lease, or if the job was
        // cancelled while it waited.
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

    /// Waits until there may be capacity for a pop or a free slot, and meanwhile requeues jobs that
    /// have waited too long. Returns true if a requeue has finished.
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
            self.shared.places.lock().mark_stuck();
            self.give_back();
        }
    }

    /// Requeues the waiting jobs in the background, without using up an attempt.
    pub fn give_back(&mut self) {
        self.overdue.clear();
        if !self.waiting.is_empty() {
            self.not_returned += self.waiting.len();
            self.returning.spawn(requeue_jobs(std::mem::take(&mut self.waiting).into()));
        }
    }

    /// Waits until all requeues in progress have finished.
    ///
    /// # Cancel safety
    /// Cancel safe. Jobs that are not yet requeued when the intake is dropped are delivered again
    /// when their leases end.
    pub async fn given_back(&mut self) {
        while let Some(returned) = self.returning.join_next().await {
            self.not_returned -= returned.unwrap_or(0);
        }
    }

    /// Returns the number of jobs whose requeue has not been confirmed so far.
    pub const fn not_returned(&self) -> usize {
        self.not_returned
    }
}

impl Place {
    /// Records that the job has succeeded, and is about to be acknowledged.
    pub fn done(&mut self) {
        if !std::mem::replace(&mut self.is_done, true) {
            let took = self.begun.map_or(Duration::MAX, |begun| begun.elapsed());
            self.shared.places.lock().record_success(took);
            self.shared.changed.notify_one();
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.shared.places.lock().free_slot(self.is_done);
        self.shared.changed.notify_one();
    }
}

/// Requeues jobs in batches per queue, which preserves their order. Returns the number of jobs that
/// were requeued.
async fn requeue_jobs(mut jobs: Vec<JobGuard>) -> usize {
    jobs.sort_by(|one, other| one.queue().cmp(other.queue()));
    let parts = jobs.chunk_by(|one, other| one.queue() == other.queue());
    // Requeued jobs go to the head of the queue, so send the last batch first.
    let parts: Vec<_> = parts.flat_map(|part| part.rchunks(BATCH_MAX)).collect();
    let mut returned = 0;
    for part in parts {
        match release_batch(part).await {
            Ok(count) => returned += count,
            Err(error) => {
                tracing::warn!(%error, "cannot requeue unstarted jobs; their leases will expire");
            }
        }
    }
    returned
}

/// Requeues one batch, and retries while any of its leases is valid, so that an outage does not
/// cost these jobs an attempt.
async fn release_batch(jobs: &[JobGuard]) -> Result<usize, QueueError> {
    let Some(first) = jobs.first() else { return Ok(0) };
    let held = &first.0;
    let receipts = jobs.iter().map(|job| job.receipt().clone()).collect();
    let command = Command::Release { receipts };
    loop {
        match send_queue_command(
            &held.client,
            &held.queue,
            command.clone(),
            CommandOptions::default(),
        )
        .await
        {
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
