//! The `Producer`, which pushes jobs to a queue.

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    self, Command, DEFAULT_RETENTION_MS, IfExists, JobId, NewJob, Outcome, State,
};
use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::batch::Batcher;
use super::call::{CommandOptions, send_queue_command};
use super::error::{PushAllError, QueueError};
use super::gather::{Answers, Gatherer, ListCall};
use super::handle::{Finished, Queue};
use super::job::Job;
use crate::api::Durability;
use crate::client::Client;

/// Pushes jobs to one queue. Clones share the same producer, which batches concurrent pushes from
/// several tasks into one request.
#[derive(Clone)]
pub struct Producer(Arc<Gatherer<Pushes>>);

impl std::fmt::Debug for Producer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Producer").field(self.0.call()).finish()
    }
}

/// The client, queue and durability with which a producer pushes jobs.
#[derive(Debug, Clone)]
struct Pushes {
    client: Client,
    queue: Name,
    durability: Option<Durability>,
}

/// The result of a push.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pushed {
    /// The job's id.
    pub id: JobId,
    /// Whether the job was added, was a duplicate, or was refused.
    pub status: Status,
    /// The durability that was reached.
    pub durability: Durability,
}

/// The outcome of pushing one job.
///
/// Use it to detect a duplicate push, which is not an error by default:
///
/// ```no_run
/// # async fn example(mails: dsync::queue::Producer) -> Result<(), dsync::queue::QueueError> {
/// use dsync::queue::{Job, Status};
///
/// let pushed = mails.push(Job::new("to: ada").id("welcome-17")?).await?;
/// if let Status::Duplicate(state) = pushed.status {
///     println!("the job was already pushed, and is {state:?}");
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// The job was added to the queue.
    Created,
    /// A job with this id was already pushed, so nothing was added. Contains the state of that job.
    Duplicate(State),
    /// The queue is full, and the text describes the limit. [`Producer::push`] returns an error
    /// instead.
    Refused(String),
    /// The job took the place of one with the same id that will now never run: a ready or delayed
    /// job, or one that was to follow the current job.
    Replaced,
    /// The job will be added when the existing job with the same id has finished.
    Follows,
    /// The job is a duplicate, and was pushed with [`IfExists::Refuse`]. [`Producer::push`] returns
    /// an error instead.
    Exists(State),
    /// The queue has seen this larger fencing token. [`Producer::push`] returns an error instead.
    StaleFence(u64),
}

impl Status {
    /// Returns whether [`Producer::push`] reports this status as an error.
    pub const fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::Exists(_) | Self::StaleFence(_))
    }
}

impl Producer {
    /// Creates a producer for `queue`. A queue is created by its first job.
    ///
    /// # Errors
    /// `InvalidArgument`: the name is not valid.
    pub fn new(client: &Client, queue: &str) -> Result<Self, QueueError> {
        let queue = Name::parse("queue", queue)?;
        Ok(Self(Gatherer::new(Pushes { client: client.clone(), queue, durability: None })))
    }

    /// Sets the durability that a push must reach before it returns. The default depends on the
    /// store.
    #[must_use]
    pub fn durability(self, durability: Durability) -> Self {
        Self(Gatherer::new(Pushes { durability: Some(durability), ..self.0.call().clone() }))
    }

    /// Returns the name of the queue.
    pub fn queue(&self) -> &Name {
        &self.0.call().queue
    }

    /// Pushes a job, which by default has no effect if its id is a duplicate. Retries within the
    /// client's timeout. The returned [`Status`] shows whether the job was a duplicate.
    ///
    /// ```no_run
    /// # async fn example(client: dsync::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use dsync::queue::{Job, Producer};
    ///
    /// let mails = Producer::new(&client, "mails")?;
    /// let pushed = mails.push(Job::new("to: ada").priority(5)).await?;
    /// println!("pushed job {}", pushed.id);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns `Full` if the queue is full, and `Exists` or `StaleFence` if a check that the job
    /// requested fails. A `Fault` can be `InvalidArgument`, `LimitReached` (the job is too large)
    /// or `Unavailable`. After `Effect::Unknown`, the job may be in the queue, and it is safe to
    /// push the same [`Job`] again.
    ///
    /// # Cancel safety
    /// If the future is dropped, the job may or may not be in the queue; it is safe to push it
    /// again.
    pub async fn push(&self, job: impl Borrow<Job>) -> Result<Pushed, QueueError> {
        let job = job.borrow().clone().into_new_job();
        // A push with a non-default `if_exists` may change an existing job or need more access
        // rights, so it is sent alone to succeed or fail independently. So is a push from a running
        // job, which may be accepted when others are refused.
        let pushed = if job.if_exists == IfExists::Keep && !super::follow_up::is_called_from_job() {
            Some(self.0.send_batched(job).await?)
        } else {
            self.0.call().send(vec![job]).await?.pop()
        };
        self.check_accepted(pushed)
    }

    fn check_accepted(&self, pushed: Option<Pushed>) -> Result<Pushed, QueueError> {
        let pushed = pushed.ok_or_else(|| QueueError::of(Outcome::Pushed(Vec::new())))?;
        self.refusal_error(&pushed).map_or(Ok(pushed), Err)
    }

    /// Pushes a job, and [waits](Queue::wait) at most `wait` for it to finish.
    ///
    /// Returns `None` on timeout, and the job stays in the queue. The outcome is kept for an hour,
    /// unless the job or the queue sets a retention. The returned outcome belongs to this job or to
    /// one that replaced it, even if another job has reused the id since.
    ///
    /// ```no_run
    /// # async fn example(client: dsync::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    ///
    /// use dsync::queue::{Finished, Job, Producer};
    ///
    /// let reports = Producer::new(&client, "reports")?;
    /// match reports.push_and_wait(Job::new("sales"), Duration::from_secs(60)).await? {
    ///     // The handler sets the result with `Delivered::set_result`.
    ///     Some(Finished::Done(result)) => println!("result: {result:?}"),
    ///     Some(other) => println!("the job did not succeed: {other:?}"),
    ///     None => println!("the job has not finished yet"),
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the errors of [`Self::push`] and [`Queue::wait`].
    ///
    /// # Cancel safety
    /// See [`Self::push`].
    pub async fn push_and_wait(
        &self,
        job: impl Borrow<Job>,
        wait: Duration,
    ) -> Result<Option<Finished>, QueueError> {
        let queue = Queue::new(&self.0.call().client, self.queue().as_str())?;
        let mut job = job.borrow().clone();
        if !job.has_retention() && queue.settings().await?.retention_ms.is_none() {
            job = job.retention(Duration::from_millis(DEFAULT_RETENTION_MS));
        }
        let awaited = |mut jobs: Vec<NewJob>| {
            jobs.pop().map_or(Command::push(jobs), |job| Command::awaited_push(job, rand::random()))
        };
        let (mut pushed, generation) =
            self.0.call().push(vec![job.into_new_job()], awaited).await?;
        let pushed = self.check_accepted(pushed.pop())?;
        queue.wait_for_generation(pushed.id, generation, wait).await
    }

    fn refusal_error(&self, pushed: &Pushed) -> Option<QueueError> {
        let queue = || self.queue().clone();
        Some(match &pushed.status {
            Status::Refused(limit) => QueueError::Full { queue: queue(), limit: limit.clone() },
            Status::Exists(state) => {
                QueueError::Exists { queue: queue(), id: pushed.id.clone(), state: *state }
            }
            Status::StaleFence(largest) => {
                QueueError::StaleFence { queue: queue(), largest: *largest }
            }
            Status::Created | Status::Duplicate(_) | Status::Replaced | Status::Follows => {
                return None;
            }
        })
    }

    /// Pushes several jobs in order, with as few requests as possible. If the queue refuses one,
    /// the others are still pushed.
    ///
    /// ```no_run
    /// # async fn example(client: dsync::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use dsync::queue::{Job, Producer};
    ///
    /// let mails = Producer::new(&client, "mails")?;
    /// mails.push_many(&[Job::new("to: ada"), Job::new("to: bob")]).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// If any job is refused, returns the first refusal and the result of every job. Other errors
    /// are those of [`Self::push`], and include the results so far.
    ///
    /// # Cancel safety
    /// See [`Self::push`].
    pub async fn push_many(&self, jobs: &[Job]) -> Result<Vec<Pushed>, PushAllError> {
        let pushed = self.push_all(jobs).await?;
        match pushed.iter().find_map(|one| self.refusal_error(one)) {
            Some(error) => Err(PushAllError { pushed, error }),
            None => Ok(pushed),
        }
    }

    /// Use [`Self::push_many`] instead, which returns an error if any job is refused.
    ///
    /// This method returns `Ok` even if the queue accepted only some of the jobs, so the caller
    /// must check each status.
    ///
    /// # Errors
    /// If all jobs are refused, returns the last refusal. Other errors are those of [`Self::push`],
    /// and include the results so far.
    ///
    /// # Cancel safety
    /// See [`Self::push`].
    pub async fn push_all(&self, jobs: &[Job]) -> Result<Vec<Pushed>, PushAllError> {
        let mut pushed = Vec::with_capacity(jobs.len());
        let mut batcher = Batcher::default();
        let mut rest = jobs.iter();
        loop {
            let (batch, last) = match rest.next() {
                Some(job) => match batcher.add(job.clone().into_new_job()) {
                    Some(full) => (full, false),
                    None => continue,
                },
                None => (batcher.take(), true),
            };
            if !batch.is_empty() {
                match self.0.call().send(batch).await {
                    Ok(some) => pushed.extend(some),
                    Err(error) => return Err(PushAllError { pushed, error }),
                }
            }
            if last {
                break;
            }
        }
        let refusals: Option<Vec<_>> = pushed.iter().map(|one| self.refusal_error(one)).collect();
        match refusals.and_then(|mut all| all.pop()) {
            Some(error) => Err(PushAllError { pushed, error }),
            None => Ok(pushed),
        }
    }
}

impl ListCall for Pushes {
    type Item = NewJob;
    type Answer = Pushed;

    fn size(job: &NewJob) -> usize {
        job.size()
    }

    fn send(&self, jobs: Vec<NewJob>) -> BoxFuture<'_, Answers<Pushed>> {
        async { Ok(self.push(jobs, Command::push).await?.0) }.boxed()
    }
}

impl Pushes {
    /// Pushes `jobs` with the command that `command` builds. Returns the result of each job, and
    /// the generation that identifies an awaited job, or 0 if the queue reported none.
    async fn push(
        &self,
        jobs: Vec<NewJob>,
        command: impl FnOnce(Vec<NewJob>) -> Command,
    ) -> Result<(Vec<Pushed>, u64), QueueError> {
        let ids: Vec<_> = jobs.iter().map(|one| (one.id.clone(), one.if_exists)).collect();
        let options = CommandOptions { durability: self.durability, ..CommandOptions::default() };
        let (outcome, durability) =
            send_queue_command(&self.client, &self.queue, command(jobs), options).await?;
        let (outcome, generation) = outcome.with_generation();
        let Outcome::Pushed(states) = outcome else { return Err(QueueError::of(outcome)) };
        if states.len() != ids.len() {
            return Err(QueueError::of(Outcome::Pushed(states)));
        }
        let of = |((id, if_exists), pushed): (_, queue::Pushed)| {
            let status = match (pushed.into(), if_exists) {
                (Status::Duplicate(state), IfExists::Refuse) => Status::Exists(state),
                (status, _) => status,
            };
            Pushed { id, status, durability }
        };
        Ok((ids.into_iter().zip(states).map(of).collect(), generation))
    }
}

impl From<queue::Pushed> for Status {
    fn from(pushed: queue::Pushed) -> Self {
        match pushed {
            queue::Pushed::Created => Self::Created,
            queue::Pushed::Duplicate { state } => Self::Duplicate(state),
            queue::Pushed::Refused(limit) => Self::Refused(limit),
            queue::Pushed::Replaced => Self::Replaced,
            queue::Pushed::Follows => Self::Follows,
            queue::Pushed::StaleFence(largest) => Self::StaleFence(largest),
        }
    }
}
