//! The parameters of a new job, and the JSON representation of a job's payload and headers.

use std::time::Duration;

use clap::{Args, ValueEnum};
use dsync::api::Durability;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Backoff, Command, IfExists, LONG_DELAY_MAX_MS, NewJob, check};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use super::fence::FenceFlags;
use crate::documents::text_or_base64;
use crate::parameters::word_parameters;
use crate::parse::{Priority, Time};
use crate::view::Cell;
use crate::{Backend, Error, Parameters, Result, human, parse};

/// Returns a job with a placeholder id and no payload, which uses the queue's defaults wherever
/// possible.
pub fn blank_job() -> NewJob {
    NewJob { default_attempts: true, default_backoff: true, ..NewJob::default() }
}

/// Validates the job against all rules that do not depend on a queue, and returns it.
pub(super) fn validate_job(job: NewJob) -> Result<NewJob> {
    check(&Command::push(vec![job.clone()])).map_err(Error::from_validation_fault)?;
    Ok(job)
}

/// Returns a backoff whose first delay is `first`.
pub(super) fn backoff_from(first: Duration) -> Backoff {
    let base_ms = human::millis(first);
    Backoff { base_ms, max_ms: Backoff::default().max_ms.max(base_ms) }
}

/// Returns the delay from now until `at_ms`, according to this machine's clock. The queue goes by
/// the absolute time, so this is only an estimate.
pub fn delay_until(at_ms: u64) -> u64 {
    at_ms.saturating_sub(human::millis(human::since_1970()))
}

/// When a job is due.
#[derive(Debug, Clone, Args, Parameters)]
pub(super) struct Due {
    /// Delay before it is delivered, at most ten years
    #[arg(long, value_name = "DURATION", value_parser = parse::long_delay, conflicts_with = "at", allow_hyphen_values = true)]
    delay: Option<Duration>,
    /// Time before which it is not delivered: 2026-11-25T18:30:00Z, or seconds since 1970
    #[arg(long, value_name = "TIME", value_parser = parse::time)]
    at: Option<Time>,
    /// Time before which it is not delivered, in milliseconds since 1970
    #[arg(skip)]
    at_ms: Option<u64>,
}

impl Due {
    /// Returns the delay in milliseconds, and the absolute due time if the delay was computed from
    /// one. Returns `None` if neither was given.
    pub(super) fn delay_and_due_time(&self) -> Result<Option<(u64, Option<u64>)>> {
        let at_ms = match (self.delay, self.at, self.at_ms) {
            (delay, None, None) => return Ok(delay.map(|delay| (human::millis(delay), None))),
            (None, Some(Time(at)), None) => human::millis(at),
            (None, None, Some(at_ms)) => at_ms,
            (None, Some(_), Some(_)) => {
                return Err(Error::usage("at and at_ms are both given: use one"));
            }
            (Some(_), ..) => return Err(Error::usage("delay and at are both given: use one")),
        };
        match delay_until(at_ms) {
            far if far > LONG_DELAY_MAX_MS => Err(Error::usage(format!(
                "the due time is {} away, but the limit is ten years",
                human::ms(far)
            ))),
            delay_ms => Ok(Some((delay_ms, Some(at_ms)))),
        }
    }

    /// Sets the due time of the job, if one was given.
    pub(super) fn apply(&self, new: &mut NewJob) -> Result<()> {
        if let Some(due) = self.delay_and_due_time()? {
            (new.delay_ms, new.at_ms) = due;
        }
        Ok(())
    }
}

/// How a job is delivered, tried and remembered.
#[derive(Debug, Clone, Args, Parameters)]
pub(super) struct Properties {
    /// Priority, 0 to 9; 9 is delivered first [default: 0]
    #[arg(long, value_name = "0-9", value_parser = parse::priority, allow_negative_numbers = true)]
    priority: Option<Priority>,
    /// Maximum number of deliveries, after which the job moves to the dead letters; 0: no limit [default: the queue's, or 20]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..), allow_negative_numbers = true)]
    max_attempts: Option<u32>,
    /// Delay before the first retry, doubled for each further one, and varied by up to 25 %; 0: none [default: the queue's, or 1s]
    #[arg(long, value_name = "DURATION", value_parser = parse::delay, allow_hyphen_values = true)]
    backoff: Option<Duration>,
    /// Time to live: a job that is not done by then moves to the dead letters
    #[arg(long, value_name = "DURATION", value_parser = parse::ttl_of_job, allow_hyphen_values = true)]
    #[param(
        about = "Time to live, at most ten years: a job that is not done by then moves to the dead letters; 0: none"
    )]
    ttl: Option<Duration>,
    /// Group of the job: the jobs of a group run one at a time, unless the queue's --max-per-group allows more
    #[arg(long, value_name = "NAME", value_parser = parse::name)]
    group: Option<Name>,
    /// Maximum time of one delivery, after which its lease is not extended; 0: none
    #[arg(long, value_name = "DURATION", value_parser = parse::delay, allow_hyphen_values = true)]
    time_limit: Option<Duration>,
    /// How long the end and the result of the job are kept, at most 30d [default: the queue's, or 1h for a result]
    #[arg(long, value_name = "DURATION", value_parser = parse::delay, allow_hyphen_values = true)]
    retention: Option<Duration>,
}

impl Properties {
    /// Copies the properties that were given into the job.
    pub(super) fn apply(&self, job: &mut NewJob) {
        job.priority = self.priority.map_or(job.priority, |Priority(priority)| priority);
        if let Some(attempts) = self.max_attempts {
            (job.max_attempts, job.default_attempts) = (attempts, false);
        }
        if let Some(first) = self.backoff {
            (job.backoff, job.default_backoff) = (backoff_from(first), false);
        }
        job.ttl_ms = self.ttl.map_or(job.ttl_ms, human::millis);
        job.group = self.group.clone().or_else(|| job.group.take());
        job.timeout_ms = self.time_limit.map_or(job.timeout_ms, human::millis);
        job.retention_ms = self.retention.map(human::millis).or(job.retention_ms);
    }
}

/// Properties of a job that do not depend on when it is pushed.
#[derive(Debug, Clone, Args, Parameters)]
pub struct JobFlags {
    #[command(flatten)]
    properties: Properties,
    /// A header for the consumer; may be repeated
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = parse::header)]
    #[param(name = "header")]
    headers: Vec<(String, String)>,
}

impl JobFlags {
    /// Returns a job with these properties, for the caller to add an id and a payload.
    pub fn template(&self) -> Result<NewJob> {
        let mut names: Vec<_> = self.headers.iter().map(|(name, _)| name).collect();
        names.sort();
        if let Some((twice, _)) = names.iter().zip(names.iter().skip(1)).find(|(a, b)| a == b) {
            return Err(Error::usage(format!("header {twice} is given twice")));
        }
        let mut new = blank_job();
        new.headers.clone_from(&self.headers);
        self.properties.apply(&mut new);
        Ok(new)
    }
}

/// Properties of a new job, and of its push.
#[derive(Debug, Clone, Args, Parameters)]
pub struct JobFields {
    #[command(flatten)]
    due: Due,
    #[command(flatten)]
    flags: JobFlags,
    /// What happens if the id is taken
    #[arg(long, value_enum, value_name = "HOW", default_value = "keep")]
    if_exists: IfExistsArg,
    #[command(flatten)]
    fence: FenceFlags,
    /// Wait until the push is this durable; if it is not reached, the job is still pushed, and the
    /// exit code is 69
    #[arg(long, value_enum, value_name = "HOW")]
    #[param(about = "Wait until the push is this durable; the answer says what was reached")]
    pub durability: Option<DurabilityArg>,
}

impl JobFields {
    /// Returns a job with these properties, for the caller to add an id and a payload.
    pub fn template(&self, backend: &dyn Backend) -> Result<NewJob> {
        let mut new = self.flags.template()?;
        self.due.apply(&mut new)?;
        new.if_exists = self.if_exists.into();
        new.fence = self.fence.fence(backend)?;
        Ok(new)
    }
}

/// What a push does if the id is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum IfExistsArg {
    /// Add nothing
    Keep,
    /// Add nothing, and fail
    Refuse,
    /// Take the place of the other job, and begin the delay anew; follow it if it is leased
    Replace,
    /// Add the job when the other one has ended
    Again,
}

word_parameters!(IfExistsArg);

impl From<IfExistsArg> for IfExists {
    fn from(arg: IfExistsArg) -> Self {
        match arg {
            IfExistsArg::Keep => Self::Keep,
            IfExistsArg::Refuse => Self::Refuse,
            IfExistsArg::Replace => Self::Replace,
            IfExistsArg::Again => Self::Again,
        }
    }
}

/// Durability levels of a push.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DurabilityArg {
    /// In the memory of Redis
    Memory,
    /// On the disk of Redis
    Fsync,
    /// In the memory of a Redis replica too; this is not consensus
    Replica,
    /// On the disks of a majority of the nodes
    Quorum,
}

word_parameters!(DurabilityArg);

impl From<DurabilityArg> for Durability {
    fn from(arg: DurabilityArg) -> Self {
        match arg {
            DurabilityArg::Memory => Self::Memory,
            DurabilityArg::Fsync => Self::Fsync,
            DurabilityArg::Replica => Self::Replica,
            DurabilityArg::Quorum => Self::Quorum,
        }
    }
}

/// A payload in a document: exactly one of the two fields is there.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct Payload {
    /// The payload, if it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    /// The payload in base64, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
}

impl Payload {
    /// Encodes a payload as text if it is UTF-8, and otherwise as base64. A truncated payload may
    /// end in the middle of a character.
    pub fn from_bytes(bytes: &[u8], is_truncated: bool) -> Self {
        match text_or_base64(bytes, is_truncated) {
            Ok(text) => Self { payload: Some(text.to_owned()), payload_base64: None },
            Err(base64) => Self { payload: None, payload_base64: Some(base64) },
        }
    }

    pub(super) fn cell(&self) -> Cell {
        Cell::text_or_base64(self.payload.as_deref(), self.payload_base64.as_deref())
    }
}

/// Converts headers to a JSON object.
pub fn headers_to_json(headers: &[(String, String)]) -> Map<String, Value> {
    headers.iter().map(|(name, value)| (name.clone(), Value::from(value.as_str()))).collect()
}
