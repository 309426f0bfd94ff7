//! The settings of a queue: defaults for jobs, and further limits.

use serde::{Deserialize, Serialize};

use super::{Backoff, DEFAULT_LEASE_MS, Limits};
use crate::compat::format::Format;
use crate::migrate::Replay;

/// How long a result or a cancellation is kept if neither the job nor the queue sets a retention.
pub const DEFAULT_RETENTION_MS: u64 = 3_600_000;

/// Settings of one queue. A queue that has them exists even while it is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// Default lease duration, for pops that do not specify one.
    pub lease_ms: Option<u64>,
    /// Default maximum number of deliveries per job. 0 means no limit.
    pub max_attempts: Option<u32>,
    /// Default backoff, for jobs that do not specify one.
    pub backoff: Option<Backoff>,
    /// Default retention of a job's final state and result. 0 means that they are not kept.
    pub retention_ms: Option<u64>,
    /// Maximum number of jobs per group that are running or waiting for a retry. 0 means no limit.
    /// The default is 1.
    pub max_per_group: u32,
    /// A delivery rate that overrides [`Limits::rate_per_s`]. Changing that limit clears this
    /// field.
    pub rate: Option<Rate>,
    /// Settings that apply only to SQS clients.
    pub sqs: SqsSettings,
}

/// The SQS attributes of a queue, other than its lease and attempts. The queue only stores them;
/// the SQS gateway applies them. 0 means that an attribute is not set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SqsSettings {
    /// `DelaySeconds`: the default delay of a message.
    pub delay_s: u32,
    /// `ReceiveMessageWaitTimeSeconds`: the default wait time of a poll.
    pub wait_s: u32,
    /// `MessageRetentionPeriod`: the time to live of a message.
    pub ttl_s: u32,
    /// `MaximumMessageSize`.
    pub message_bytes: u32,
}

/// A rate limit: on average, `jobs` deliveries every `per_ms` milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate {
    /// Number of deliveries, at least 1.
    pub jobs: u32,
    /// Length of the period, from 1 ms to 30 days.
    pub per_ms: u64,
}

impl Rate {
    /// Returns the rate in jobs per second, rounded up.
    #[doc(hidden)]
    pub fn per_second(self) -> u32 {
        let whole = (u64::from(self.jobs) * 1_000).div_ceil(self.per_ms.max(1));
        u32::try_from(whole).unwrap_or(u32::MAX)
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            lease_ms: None,
            max_attempts: None,
            backoff: None,
            retention_ms: None,
            max_per_group: 1,
            rate: None,
            sqs: SqsSettings::default(),
        }
    }
}

impl Settings {
    /// Returns the settings that apply to a queue without any, in a log entry of `format`.
    pub(super) fn default_in(format: Format) -> Self {
        Self { max_per_group: format.has(Replay::SerialGroups).into(), ..Self::default() }
    }

    /// Returns the lease duration for a pop that requests `wanted`, where 0 selects the default.
    pub(super) fn lease_ms(settings: Option<&Self>, wanted: u64) -> u64 {
        let default = || settings.and_then(|all| all.lease_ms).unwrap_or(DEFAULT_LEASE_MS);
        if wanted > 0 { wanted } else { default() }
    }

    /// Returns the effective rate limit, if the queue has one.
    pub(crate) fn rate(settings: Option<&Self>, limits: &Limits) -> Option<Rate> {
        let whole = Rate { jobs: limits.rate_per_s, per_ms: 1_000 };
        settings.and_then(|all| all.rate).or((whole.jobs > 0).then_some(whole))
    }
}
