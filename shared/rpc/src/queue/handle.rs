//! Manages a queue: its settings, and individual jobs by their ids.

use std::time::{Duration, SystemTime};

use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Command, JobChange, JobEnd, JobId, JobLookup, JobResult, Outcome, Query, QueryResult, Settings,
    SettingsChange, State, Stats,
};
use dsync_core::time::{ExponentialBackoff, millis};
use tokio::time::Instant;

use super::call::{
    CommandOptions, find, lookup, send_query, send_queue_command, stats, unexpected_reply_error,
};
use super::error::QueueError;
use super::job::system_time_to_unix_ms;
use crate::client::Client;

/// The initial interval between polls of an awaited job. It doubles after each poll.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The maximum interval between polls of an awaited job.
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// A handle for managing a queue: its counts, settings, single jobs and dead letters.
///
/// ```no_run
/// # async fn example(client: dsync::Client) -> Result<(), dsync::queue::QueueError> {
/// let mails = dsync::queue::Queue::new(&client, "mails")?;
/// if mails.stats().await?.is_some_and(|stats| stats.dead > 100) {
///     mails.pause("the mail server rejects our mails").await?;
/// }
/// # Ok(()) }
/// ```
///
/// # Errors
/// Every call can fail with a `Fault`: `InvalidArgument`, `Unavailable`, or `Incompatible` until an
/// upgrade of the cluster is finished. Changing a job fails with `NoSuchJob` if the job is not in
/// the queue, for example because it has finished.
///
/// # Cancel safety
/// If a future is dropped, its change may or may not have been made.
#[derive(Debug, Clone)]
pub struct Queue {
    pub(super) client: Client,
    name: Name,
}

/// How a job has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Finished {
    /// The job was acknowledged. Contains its result, if it has one.
    Done(Option<Vec<u8>>),
    /// The job was cancelled.
    Cancelled,
    /// The job became a dead letter.
    Dead {
        /// The reason why the job became a dead letter.
        cause: String,
        /// The errors of its last deliveries, oldest first.
        errors: Vec<String>,
    },
}

impl Queue {
    /// Creates a handle for the queue `name`, without contacting the cluster.
    ///
    /// # Errors
    /// `InvalidArgument`: the name is not valid.
    pub fn new(client: &Client, name: &str) -> Result<Self, QueueError> {
        Ok(Self { client: client.clone(), name: Name::parse("queue", name)? })
    }

    /// Returns the name of the queue.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// Returns the number of jobs in each state, or `None` if the queue does not exist.
    ///
    /// # Errors
    /// See [`Queue`].
    pub async fn stats(&self) -> Result<Option<Stats>, QueueError> {
        stats(&self.client, &self.name).await
    }

    /// Stops deliveries until [`resume`](Self::resume) is called. Pushes and running jobs continue.
    ///
    /// # Errors
    /// See [`Queue`].
    pub async fn pause(&self, reason: &str) -> Result<(), QueueError> {
        self.send_settings_command(Command::Pause { reason: reason.to_owned() }).await
    }

    /// Resumes deliveries after a [`pause`](Self::pause).
    ///
    /// # Errors
    /// See [`Queue`].
    pub async fn resume(&self) -> Result<(), QueueError> {
        self.send_settings_command(Command::Resume).await
    }

    /// Returns the queue's job defaults, group limit and rate limit. The settings are empty if the
    /// queue does not exist.
    ///
    /// # Errors
    /// See [`Queue`].
    pub async fn settings(&self) -> Result<Settings, QueueError> {
        let seen = send_query(&self.client, Query::Details { queue: self.name.clone() }).await?;
        let QueryResult::Details(details) = seen else { return Err(unexpected_reply_error(&seen)) };
        Ok(details.and_then(|details| details.settings).unwrap_or_default())
    }

    /// Changes some settings, and creates the queue if necessary.
    ///
    /// Only the settings that `edit` changes are sent, so concurrent changes to other settings are
    /// preserved.
    ///
    /// ```no_run
    /// # async fn example(mails: dsync::queue::Queue) -> Result<(), dsync::queue::QueueError> {
    /// mails.update(|settings| settings.max_attempts = Some(10)).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// See [`Queue`].
    pub async fn update(&self, edit: impl FnOnce(&mut Settings)) -> Result<(), QueueError> {
        let old = self.settings().await?;
        let mut new = old;
        edit(&mut new);
        let change = SettingsChange::between(&old, &new);
        self.send_settings_command(Command::Adjust(Box::new(change))).await
    }

    /// Prefer [`update`](Self::update); this method replaces **all** settings.
    ///
    /// Creates the queue if necessary.
    ///
    /// # Errors
    /// See [`Queue`].
    pub async fn configure(&self, settings: Settings) -> Result<(), QueueError> {
        self.send_settings_command(Command::Configure { settings }).await
    }

    async fn send_settings_command(&self, command: Command) -> Result<(), QueueError> {
        let outcome = self.send_command(command).await?;
        if outcome == Outcome::Set { Ok(()) } else { Err(QueueError::of(outcome)) }
    }

    /// Creates the queue, so that it exists even while empty. An existing queue keeps its settings.
    ///
    /// # Errors
    /// See [`Queue`].
    pub async fn create(&self) -> Result<(), QueueError> {
        self.update(|_| ()).await
    }

    /// Clears the largest fencing token recorded for the fence `name`, or for the unnamed fence if
    /// `name` is `None`. Returns whether a token was recorded.
    ///
    /// # Errors
    /// See [`Queue`].
    pub async fn clear_fence(&self, name: Option<&str>) -> Result<bool, QueueError> {
        let name = name.map(|name| Name::parse("fence", name)).transpose()?;
        let outcome = self.send_command(Command::ClearFence { name }).await?;
        let Outcome::Moved(count) = outcome else { return Err(QueueError::of(outcome)) };
        Ok(count > 0)
    }

    /// Returns everything that the queue stores about a job, including its full payload.
    ///
    /// # Errors
    /// See [`Queue`].
    pub async fn lookup(&self, id: &str) -> Result<JobLookup, QueueError> {
        lookup(&self.client, &self.name, &JobId::parse(id)?, true).await
    }

    /// Waits at most `wait` until a job is done, cancelled or dead. Returns `None` on timeout.
    ///
    /// If a second job with the same id is queued to run after the first, this waits for the second
    /// job. An outage does not end the wait. To wait for a job that you push yourself, use
    /// [`Producer::push_and_wait`](super::Producer::push_and_wait).
    ///
    /// # Errors
    /// Returns `NoSuchJob` if the job is unknown, or if its outcome or result is no longer retained
    /// (see [`Job::retention`](super::Job::retention)), and `ResultNotKept` if its result could not
    /// be stored. For other errors, see [`Queue`].
    pub async fn wait(&self, id: &str, wait: Duration) -> Result<Option<Finished>, QueueError> {
        self.wait_for_generation(JobId::parse(id)?, 0, wait).await
    }

    /// Like [`Self::wait`], but waits for the job with this `generation`, a number that
    /// distinguishes jobs that reuse an id. Generation 0 matches whichever job has the id.
    pub(super) async fn wait_for_generation(
        &self,
        id: JobId,
        generation: u64,
        wait: Duration,
    ) -> Result<Option<Finished>, QueueError> {
        let begun = Instant::now();
        let mut backoff = ExponentialBackoff::new(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX);
        loop {
            let query = Query::lookup_awaited_job(self.name.clone(), id.clone(), generation);
            let found = find(&self.client, query).await;
            let left = wait.saturating_sub(begun.elapsed());
            match found {
                Ok(JobLookup::Unknown) => {
                    return Err(QueueError::NoSuchJob { queue: self.name.clone(), id });
                }
                Ok(JobLookup::Ended(end)) => return self.convert_job_end(id, end).map(Some),
                Ok(JobLookup::Present(job)) if job.view.state == State::Dead => {
                    let cause = job.view.cause.unwrap_or_default();
                    let errors = job.view.errors;
                    return Ok(Some(Finished::Dead { cause, errors }));
                }
                Ok(JobLookup::Present(_)) if left.is_zero() => return Ok(None),
                Err(error) if left.is_zero() || !error.is_retryable() => return Err(error),
                Ok(JobLookup::Present(_)) | Err(_) => {}
            }
            tokio::time::sleep(backoff.advance().min(left)).await;
        }
    }

    /// Cancels a job, and returns its previous state.
    ///
    /// A ready or delayed job is removed. The consumer of a leased job is notified at its next
    /// renewal. If the consumer finishes before then, the job counts as done.
    ///
    /// # Errors
    /// Returns `WrongState` if the job is dead. For other errors, see [`Queue`].
    pub async fn cancel(&self, id: &str) -> Result<State, QueueError> {
        self.change_job(id, JobChange::Cancel).await
    }

    /// Ends a job's delay. The job becomes ready, or waits for a slot if its group is full.
    ///
    /// # Errors
    /// Returns `WrongState` if the job is leased, dead, or waiting for its group. For other errors,
    /// see [`Queue`].
    pub async fn run_now(&self, id: &str) -> Result<(), QueueError> {
        self.reschedule(id, Duration::ZERO).await
    }

    /// Sets a new delay for a ready or delayed job, counted from now.
    ///
    /// # Errors
    /// Returns `WrongState` if the job is leased or dead, or if `delay` is zero and the job is
    /// waiting for its group. For other errors, see [`Queue`].
    pub async fn reschedule(&self, id: &str, delay: Duration) -> Result<(), QueueError> {
        let change = JobChange::Reschedule { delay_ms: millis(delay), at_ms: None };
        self.change_job(id, change).await.map(drop)
    }

    /// Sets the time at which a ready or delayed job is due.
    ///
    /// # Errors
    /// See [`Self::reschedule`].
    pub async fn reschedule_at(&self, id: &str, time: SystemTime) -> Result<(), QueueError> {
        let change =
            JobChange::Reschedule { delay_ms: 0, at_ms: Some(system_time_to_unix_ms(time)) };
        self.change_job(id, change).await.map(drop)
    }

    /// Takes a leased job from its consumer, which may still be processing it. The delivery does
    /// not count as an attempt, and the reason is kept with the errors of the job.
    ///
    /// # Errors
    /// Returns `WrongState` if the job is not leased. For other errors, see [`Queue`].
    pub async fn force_release(&self, id: &str, reason: &str) -> Result<(), QueueError> {
        let change = JobChange::ForceRelease { reason: reason.to_owned(), token: None };
        self.change_job(id, change).await.map(drop)
    }

    async fn change_job(&self, id: &str, change: JobChange) -> Result<State, QueueError> {
        let queue = self.name.clone();
        let id = JobId::parse(id)?;
        let outcome = self.send_command(Command::ChangeJob { id: id.clone(), change }).await?;
        let Outcome::JobChanged { before, is_changed } = outcome else {
            return Err(QueueError::of(outcome));
        };
        match before {
            None => Err(QueueError::NoSuchJob { queue, id }),
            Some(state) if is_changed => Ok(state),
            Some(state) => Err(QueueError::WrongState { queue, id, state }),
        }
    }

    pub(super) async fn send_command(&self, command: Command) -> Result<Outcome, QueueError> {
        Ok(send_queue_command(&self.client, &self.name, command, CommandOptions::default())
            .await?
            .0)
    }

    fn convert_job_end(&self, id: JobId, end: JobEnd) -> Result<Finished, QueueError> {
        if let Some(reason) = end.result.as_ref().and_then(JobResult::error) {
            let (queue, reason) = (self.name.clone(), reason.to_owned());
            return Err(QueueError::ResultNotKept { queue, id, reason });
        }
        let result = end.result.map(|result| result.0);
        Ok(if end.is_cancelled { Finished::Cancelled } else { Finished::Done(result) })
    }
}
