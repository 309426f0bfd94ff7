//! Pushing jobs.

use std::borrow::Borrow;

use dsync_core::name::Name;
use dsync_core::queue::{self, Command, JobId, NewJob, Outcome, State};

use super::batch::Batcher;
use super::call::{CommandOptions, ask};
use super::error::{PushAllError, QueueError};
use super::job::Job;
use crate::api::Durability;
use crate::client::Client;

/// Pushes jobs to one queue; clones share the connections of the client.
#[derive(Debug, Clone)]
pub struct Producer {
    client: Client,
    queue: Name,
    durability: Option<Durability>,
}

/// The result of a push.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pushed {
    /// Its id.
    pub id: JobId,
    /// The result.
    pub status: Status,
    /// The durability that was reached.
    pub durability: Durability,
}

/// What happened to a pushed job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Status {
    /// It was added to the queue.
    Created,
    /// A job with this id was pushed before; with the state of that job.
    Duplicate(State),
    /// The queue is full; the text has the limit. Not from [`Producer::push`].
    Refused(String),
}

impl Producer {
    /// Creates a producer for that queue. A queue is created by its first job.
    ///
    /// # Errors
    /// `InvalidArgument`: the name is not valid.
    pub fn new(client: &Client, queue: &str) -> Result<Self, QueueError> {
        let queue = Name::parse("queue", queue)?;
        Ok(Self { client: client.clone(), queue, durability: None })
    }

    /// Pushes wait until they have reached this durability. The default is that of the store.
    #[must_use]
    pub fn durability(mut self, durability: Durability) -> Self {
        self.durability = Some(durability);
        self
    }

    /// The queue.
    pub fn queue(&self) -> &Name {
        &self.queue
    }

    /// Pushes a job, unless it was pushed before. Retries within the client's timeout.
    ///
    /// # Errors
    /// `Full`: the queue is full. `Fault`: `InvalidArgument`, `LimitReached` (too large),
    /// `Unavailable`; with `Effect::Unknown` the job may be in the queue: push the same [`Job`]
    /// again.
    ///
    /// # Cancel safety
    /// If the future is dropped, the job may or may not be in the queue; it is safe to push it
    /// again.
    pub async fn push(&self, job: impl Borrow<Job>) -> Result<Pushed, QueueError> {
        let pushed = self.push_batch(vec![job.borrow().as_new_job().clone()]).await?;
        match pushed.into_iter().next() {
            Some(pushed) => self.refusal(&pushed).map_or(Ok(pushed), Err),
            None => Err(QueueError::of(Outcome::Pushed(Vec::new()))),
        }
    }

    fn refusal(&self, pushed: &Pushed) -> Option<QueueError> {
        let Status::Refused(limit) = &pushed.status else { return None };
        Some(QueueError::Full { queue: self.queue.clone(), limit: limit.clone() })
    }

    /// Pushes several jobs in order, with as few requests as possible. If a full queue refuses one,
    /// the others are still pushed.
    ///
    /// # Errors
    /// `Full`, with the result of every job, if any was refused. Else see [`Self::push`], with the
    /// results so far.
    ///
    /// # Cancel safety
    /// See [`Self::push`].
    pub async fn push_many(&self, jobs: &[Job]) -> Result<Vec<Pushed>, PushAllError> {
        let pushed = self.push_all(jobs).await?;
        match pushed.iter().find_map(|one| self.refusal(one)) {
            Some(error) => Err(PushAllError { pushed, error }),
            None => Ok(pushed),
        }
    }

    /// Like [`Self::push_many`], for a caller that reads the result of each job: it is `Ok` even if
    /// the queue took only some of them.
    ///
    /// # Errors
    /// `Full` if all were refused. Else see [`Self::push`], with the results so far.
    ///
    /// # Cancel safety
    /// See [`Self::push`].
    pub async fn push_all(&self, jobs: &[Job]) -> Result<Vec<Pushed>, PushAllError> {
        let mut pushed = Vec::with_capacity(jobs.len());
        let mut batcher = Batcher::new();
        let mut rest = jobs.iter();
        loop {
            let (batch, last) = match rest.next() {
                Some(job) => match batcher.add(job.as_new_job().clone()) {
                    Some(full) => (full, false),
                    None => continue,
                },
                None => (batcher.take(), true),
            };
            if !batch.is_empty() {
                match self.push_batch(batch).await {
                    Ok(some) => pushed.extend(some),
                    Err(error) => return Err(PushAllError { pushed, error }),
                }
            }
            if last {
                break;
            }
        }
        let refusals: Option<Vec<_>> = pushed.iter().map(|one| self.refusal(one)).collect();
        match refusals.and_then(|mut all| all.pop()) {
            Some(error) => Err(PushAllError { pushed, error }),
            None => Ok(pushed),
        }
    }

    /// Pushes the jobs from a [`Batcher`].
    ///
    /// # Errors
    /// See [`Self::push`]; it is then unknown whether any of these jobs are in the queue.
    ///
    /// # Cancel safety
    /// See [`Self::push`].
    pub async fn push_batch(&self, jobs: Vec<NewJob>) -> Result<Vec<Pushed>, QueueError> {
        let ids: Vec<_> = jobs.iter().map(|job| job.id.clone()).collect();
        let options = CommandOptions { durability: self.durability, ..CommandOptions::default() };
        let asked = ask(&self.client, &self.queue, Command::Push { jobs }, options).await?;
        let (outcome, durability) = asked;
        let Outcome::Pushed(states) = outcome else { return Err(QueueError::of(outcome)) };
        if states.len() != ids.len() {
            return Err(QueueError::of(Outcome::Pushed(states)));
        }
        let of =
            |(id, state): (JobId, queue::Pushed)| Pushed { id, status: state.into(), durability };
        Ok(ids.into_iter().zip(states).map(of).collect())
    }
}

impl From<queue::Pushed> for Status {
    fn from(pushed: queue::Pushed) -> Self {
        match pushed {
            queue::Pushed::Created => Self::Created,
            queue::Pushed::Duplicate { state } => Self::Duplicate(state),
            queue::Pushed::Refused(limit) => Self::Refused(limit),
        }
    }
}
