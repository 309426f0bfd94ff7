//! What a job consists of: the parameters of a new one, and its payload and headers in documents.

use std::time::Duration;

use clap::{Args, ValueEnum};
use dsync::api::Durability;
use dsync_core::queue::{Backoff, DEFAULT_ATTEMPTS, DELAY_MAX_MS, JobId, NewJob};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::documents::text_or_base64;
use crate::parameters::word_parameters;
use crate::parse::{Priority, Time};
use crate::view::Cell;
use crate::{Backend, Error, Parameters, Result, human, parse};

/// When a new job is due, and how often it is tried.
#[derive(Debug, Clone, Args, Parameters)]
pub struct Schedule {
    /// Priority, 0 to 9; 9 is delivered first
    #[arg(long, value_name = "0-9", default_value = "0", value_parser = parse::priority, allow_negative_numbers = true)]
    pub priority: Priority,
    /// Delay before the first delivery, at most 30d
    #[arg(long, value_name = "DURATION", value_parser = parse::delay, conflicts_with = "at", allow_hyphen_values = true)]
    pub delay: Option<Duration>,
    /// Time before which it is not delivered: 2026-11-25T18:30:00Z, or seconds since 1970
    #[arg(long, value_name = "TIME", value_parser = parse::time)]
    pub at: Option<Time>,
    /// Maximum number of deliveries, after which the job moves to the dead letters; 0: no limit
    #[arg(long, value_name = "N", default_value_t = DEFAULT_ATTEMPTS, value_parser = clap::value_parser!(u32).range(0..), allow_negative_numbers = true)]
    pub max_attempts: u32,
    /// Delay before the first retry, doubled for each further one; 0: none [default: 1s]
    #[arg(long, value_name = "DURATION", value_parser = parse::delay, allow_hyphen_values = true)]
    pub backoff: Option<Duration>,
    /// Time to live: a job that is not done by then moves to the dead letters
    #[arg(long, value_name = "DURATION", value_parser = parse::ttl_of_job, allow_hyphen_values = true)]
    #[param(
        about = "Time to live, at most 30d: a job that is not done by then moves to the dead letters; 0: none"
    )]
    pub ttl: Option<Duration>,
}

impl Schedule {
    /// The delay from now until the job is due. Nodes get durations, not times, so the clock of the program
    /// that runs the verb counts.
    pub fn delay_ms(&self) -> u64 {
        let until = |Time(at): Time| at.saturating_sub(human::since_1970());
        human::millis(self.delay.or(self.at.map(until)).unwrap_or_default())
    }

    /// A job with this schedule, and without an id or a payload yet.
    pub(super) fn job(
        &self,
        headers: Vec<(String, String)>,
        backend: &dyn Backend,
    ) -> Result<NewJob> {
        let (delay_ms, ttl_ms) = (self.delay_ms(), self.ttl.map_or(0, human::millis));
        if self.at.is_some() && self.delay.is_some() {
            return Err(Error::usage("delay and at are both given: use one"));
        }
        if self.at.is_some() && delay_ms > DELAY_MAX_MS {
            let (at, away) = (backend.spell("at"), human::ms(delay_ms));
            return Err(Error::usage(format!("{at} is {away} away, the limit is 30 days")));
        }
        let mut names: Vec<_> = headers.iter().map(|(name, _)| name).collect();
        names.sort();
        if let Some((twice, _)) = names.iter().zip(names.iter().skip(1)).find(|(a, b)| a == b) {
            return Err(Error::usage(format!("header {twice} is given twice")));
        }
        let mut backoff = Backoff::default();
        if let Some(base) = self.backoff {
            backoff.base_ms = human::millis(base);
            backoff.max_ms = backoff.max_ms.max(backoff.base_ms);
        }
        Ok(NewJob {
            id: JobId::random(0),
            payload: Vec::new(),
            priority: self.priority.0,
            delay_ms,
            max_attempts: self.max_attempts,
            backoff,
            ttl_ms,
            headers,
        })
    }
}

/// Properties of a new job.
#[derive(Debug, Clone, Args, Parameters)]
pub struct JobFields {
    /// When it is due, and how often it is tried.
    #[command(flatten)]
    pub schedule: Schedule,
    /// A header for the consumer; may be repeated
    #[arg(long = "header", value_name = "NAME=VALUE", value_parser = parse::header)]
    #[param(name = "header")]
    pub headers: Vec<(String, String)>,
    /// Wait until the push is this durable; if it is not reached, the job is still pushed, and the
    /// exit code is 69
    #[arg(long, value_enum, value_name = "HOW")]
    #[param(about = "Wait until the push is this durable; the answer says what was reached")]
    pub durability: Option<DurabilityArg>,
}

impl JobFields {
    /// A job with these properties, and without an id or a payload yet.
    pub fn template(&self, backend: &dyn Backend) -> Result<NewJob> {
        self.schedule.job(self.headers.clone(), backend)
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
    /// The payload in base64, if it is not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
}

impl Payload {
    /// One that is truncated may end within a character.
    pub fn of(bytes: &[u8], is_truncated: bool) -> Self {
        match text_or_base64(bytes, is_truncated) {
            Ok(text) => Self { payload: Some(text.to_owned()), payload_base64: None },
            Err(base64) => Self { payload: None, payload_base64: Some(base64) },
        }
    }

    pub(super) fn cell(&self) -> Cell {
        Cell::text_or_base64(self.payload.as_deref(), self.payload_base64.as_deref())
    }
}

/// Headers as a JSON object.
pub fn headers(headers: &[(String, String)]) -> Map<String, Value> {
    headers.iter().map(|(name, value)| (name.clone(), Value::from(value.as_str()))).collect()
}
