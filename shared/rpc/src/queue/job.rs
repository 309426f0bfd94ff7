//! The `Job` builder, which describes a job to push.

use std::time::{Duration, SystemTime};

use dsync_core::Fault;
use dsync_core::lock::Token;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Backoff, Fence, IfExists, JobId, LONG_DELAY_MAX_MS, NewJob};
use dsync_core::time::millis;

/// Converts a time to milliseconds since 1970, or to 0 if it is earlier.
pub(super) fn system_time_to_unix_ms(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, millis)
}

/// A job to push. It has an id from the start, so pushing the same value again does not add a
/// second job.
///
/// # Limits
/// 512 KiB of payload, 8 KiB of headers. They are checked when the job is pushed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Job(NewJob);

impl Job {
    /// Creates a job with a random id, priority 0, and no delay. Its attempts and its backoff are
    /// the defaults of the queue, or else 20 and 1 s.
    pub fn new(payload: impl Into<Vec<u8>>) -> Self {
        Self(NewJob {
            id: JobId::random(rand::random()),
            payload: payload.into(),
            default_attempts: true,
            default_backoff: true,
            ..NewJob::default()
        })
    }

    /// Sets the id, such as that of an order: 1 to 128 bytes without spaces.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if the id is not valid.
    pub fn id(mut self, id: &str) -> Result<Self, Fault> {
        self.0.id = JobId::parse(id)?;
        Ok(self)
    }

    /// Sets the priority, 0 to 9; 9 is delivered first.
    #[must_use]
    pub fn priority(mut self, priority: u8) -> Self {
        self.0.priority = priority;
        self
    }

    /// Sets the delay before the first delivery, at most ten years.
    #[must_use]
    pub fn delay(mut self, delay: Duration) -> Self {
        self.0.delay_ms = millis(delay);
        self.0.at_ms = None;
        self
    }

    /// Sets the earliest time of the first delivery, instead of a delay. The time is compared with
    /// the cluster's clock.
    #[must_use]
    pub fn at(mut self, time: SystemTime) -> Self {
        self.0.at_ms = Some(system_time_to_unix_ms(time));
        let left = time.duration_since(SystemTime::now()).map_or(0, millis);
        self.0.delay_ms = left.min(LONG_DELAY_MAX_MS);
        self
    }

    /// Sets the maximum number of deliveries, after which the job moves to the dead letters. Zero
    /// means no limit.
    #[must_use]
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.0.max_attempts = attempts;
        self.0.default_attempts = false;
        self
    }

    /// Sets the retry delay, which starts at `base` and doubles after each failed delivery, up to
    /// `max`. A jitter of up to 25 % is applied in either direction.
    #[must_use]
    pub fn backoff(mut self, base: Duration, max: Duration) -> Self {
        self.0.backoff = Backoff { base_ms: millis(base), max_ms: millis(max) };
        self.0.default_backoff = false;
        self
    }

    /// Sets the time to live, at most ten years: a job that is not done by then moves to the dead
    /// letters.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.0.ttl_ms = millis(ttl);
        self
    }

    /// Adds a header for the consumer; each name can be used once.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.0.headers.push((name.into(), value.into()));
        self
    }

    /// Sets what happens if a job with the same id exists. The default is [`IfExists::Keep`].
    #[must_use]
    pub fn if_exists(mut self, mode: IfExists) -> Self {
        self.0.if_exists = mode;
        self
    }

    /// Assigns the job to a group, such as one per customer. The queue can limit how many jobs of a
    /// group run at the same time.
    ///
    /// # Errors
    /// `InvalidArgument`: the name is not valid.
    pub fn group(mut self, group: &str) -> Result<Self, Fault> {
        self.0.group = Some(Name::parse("group", group)?);
        Ok(self)
    }

    /// Sets the time limit of each delivery, at most 30 days. Zero means no limit. A handler that
    /// exceeds the limit is stopped, and the delivery counts as failed.
    #[must_use]
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.0.timeout_ms = millis(limit).max(u64::from(!limit.is_zero()));
        self
    }

    /// Sets how long the queue keeps the outcome and the result of the job, at most 30 days.
    #[must_use]
    pub fn retention(mut self, time: Duration) -> Self {
        self.0.retention_ms = Some(millis(time));
        self
    }

    /// Attaches a lock's fencing token. The push is refused if the queue has seen a larger token.
    #[must_use]
    pub fn fence(mut self, token: Token) -> Self {
        self.0.fence = Some(Fence { name: None, token: token.0 });
        self
    }

    /// Like [`Self::fence`], but compares only tokens that have the same `name`. Use this if
    /// producers hold different locks.
    ///
    /// # Errors
    /// `InvalidArgument`: the name is not valid.
    pub fn named_fence(mut self, name: &str, token: Token) -> Result<Self, Fault> {
        let name = Some(Name::parse("fence", name)?);
        self.0.fence = Some(Fence { name, token: token.0 });
        Ok(self)
    }

    pub(super) const fn has_retention(&self) -> bool {
        self.0.retention_ms.is_some()
    }

    /// Returns the job's id.
    pub fn job_id(&self) -> &JobId {
        &self.0.id
    }

    /// Converts the job to the record that nodes receive.
    #[doc(hidden)]
    pub fn into_new_job(self) -> NewJob {
        self.0
    }
}
