//! Manages schedules, which push a job at recurring times.

use std::time::Duration;

use dsync_core::protocol::name::Name;
use dsync_core::queue::JobId;
use dsync_core::schedule::{
    Missed, Schedule, ScheduleChange, ScheduleReply, ScheduleRequest, ScheduleStatus, ScheduleView,
    Timing,
};
use dsync_core::time::millis;

use super::call::unexpected_reply_error;
use super::error::QueueError;
use super::job::Job;
use crate::api::{QueueReply, QueueRequest};
use crate::client::{CallOptions, Client};

/// A job and the schedule on which it is pushed. The job's id is ignored, and it cannot have a
/// delay or a fence. Its payload is limited to 64 KiB.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recurring(Schedule);

impl Recurring {
    /// Schedules `job` at the times of a crontab expression such as `0 3 * * 1-5`, in a time zone
    /// such as `Europe/Berlin` or `UTC`.
    pub fn cron(expression: &str, zone: &str, job: Job) -> Self {
        Self::with_timing(
            Timing::Cron { expression: expression.to_owned(), zone: zone.to_owned() },
            job,
        )
    }

    /// Schedules `job` at every multiple of `interval` since 1970. The interval must be whole
    /// seconds, and at most 366 days.
    pub fn every(interval: Duration, job: Job) -> Self {
        Self::with_timing(Timing::Every { interval_ms: millis(interval) }, job)
    }

    fn with_timing(timing: Timing, job: Job) -> Self {
        Self(Schedule { timing, missed: Missed::default(), job: job.into_new_job() })
    }

    /// Sets which missed runs are pushed after an outage. By default, only the latest one is.
    #[must_use]
    pub fn missed(mut self, missed: Missed) -> Self {
        self.0.missed = missed;
        self
    }

    /// Skips a run while the job of the previous run is still waiting or running. This cannot be
    /// combined with [`Missed::All`].
    #[must_use]
    pub fn no_overlap(mut self) -> Self {
        self.0.forbid_overlap();
        self
    }
}

/// A handle for the schedules of a queue.
///
/// ```no_run
/// # async fn example(client: dsync::Client) -> Result<(), dsync::queue::QueueError> {
/// use dsync::queue::{Job, Recurring, Schedules};
///
/// let nightly = Recurring::cron("0 3 * * 1-5", "Europe/Berlin", Job::new("sales"));
/// Schedules::new(&client, "reports")?.add("nightly", nightly).await?;
/// # Ok(()) }
/// ```
///
/// # Errors
/// Every call can fail with a `Fault`: `InvalidArgument` or `Unavailable`.
///
/// # Cancel safety
/// If a future is dropped, its change may or may not have been made.
#[derive(Debug, Clone)]
pub struct Schedules {
    client: Client,
    queue: Name,
}

impl Schedules {
    /// Creates a handle for the schedules of `queue`.
    ///
    /// # Errors
    /// `InvalidArgument`: the name is not valid.
    pub fn new(client: &Client, queue: &str) -> Result<Self, QueueError> {
        Ok(Self { client: client.clone(), queue: Name::parse("queue", queue)? })
    }

    /// Adds a schedule, or replaces the one with this name. Adding an identical schedule changes
    /// nothing.
    ///
    /// # Errors
    /// `LimitReached`: the job is too large, or the queue has 1 000 schedules.
    pub async fn add(
        &self,
        name: &str,
        recurring: Recurring,
    ) -> Result<ScheduleStatus, QueueError> {
        self.change_schedule(name, ScheduleChange::Put(Box::new(recurring.0.into()))).await
    }

    /// Stops a schedule until it is resumed.
    ///
    /// # Errors
    /// `NotFound`: there is no such schedule.
    pub async fn pause(&self, name: &str) -> Result<(), QueueError> {
        self.change_schedule(name, ScheduleChange::Pause).await.map(drop)
    }

    /// Resumes a paused schedule, starting with its next future run.
    ///
    /// # Errors
    /// `NotFound`: there is no such schedule.
    pub async fn resume(&self, name: &str) -> Result<(), QueueError> {
        self.change_schedule(name, ScheduleChange::Resume).await.map(drop)
    }

    /// Pushes one more job of a schedule now, and returns its id.
    ///
    /// # Errors
    /// `NotFound`: there is no such schedule. `LimitReached`: the queue is full.
    pub async fn run(&self, name: &str) -> Result<JobId, QueueError> {
        let status = self.change_schedule(name, ScheduleChange::Run).await?;
        if let ScheduleStatus::Pushed(id) = status {
            Ok(id)
        } else {
            Err(unexpected_reply_error(&status))
        }
    }

    /// Removes a schedule; its jobs stay. Returns false if there was none.
    ///
    /// # Errors
    /// See [`Schedules`].
    pub async fn delete(&self, name: &str) -> Result<bool, QueueError> {
        Ok(self.change_schedule(name, ScheduleChange::Delete).await? == ScheduleStatus::Deleted)
    }

    /// Returns all schedules, sorted by name.
    ///
    /// # Errors
    /// See [`Schedules`].
    pub async fn list(&self) -> Result<Vec<ScheduleView>, QueueError> {
        let mut all: Vec<ScheduleView> = Vec::new();
        loop {
            let after = all.last().map(|one| one.name.clone());
            let reply = self.send_request(ScheduleRequest::List { after }).await?;
            let ScheduleReply::Page { items, more } = reply else {
                return Err(unexpected_reply_error(&reply));
            };
            all.extend(items);
            if !more {
                return Ok(all);
            }
        }
    }

    async fn change_schedule(
        &self,
        name: &str,
        change: ScheduleChange,
    ) -> Result<ScheduleStatus, QueueError> {
        let reply = self
            .send_request(ScheduleRequest::Change { name: JobId::parse(name)?, change })
            .await?;
        let ScheduleReply::Changed { status, .. } = reply else {
            return Err(unexpected_reply_error(&reply));
        };
        Ok(status)
    }

    async fn send_request(&self, request: ScheduleRequest) -> Result<ScheduleReply, QueueError> {
        request.check()?;
        let request = QueueRequest::Schedule { queue: self.queue.clone(), request };
        let options = CallOptions { timeout: self.client.call_timeout(), ..CallOptions::default() };
        let reply = self.client.queue(request, options).await?.result?;
        if let QueueReply::Schedule(reply) = reply {
            Ok(reply)
        } else {
            Err(unexpected_reply_error(&reply))
        }
    }
}
