//! Settings of a queue that came with format 3: its defaults, and further limits.

use serde::{Deserialize, Serialize};

use super::{Backoff, DEFAULT_LEASE_MS, Limits};

/// How long a result, or that a job was cancelled, is kept if neither job nor queue say: an hour.
pub const DEFAULT_RETENTION_MS: u64 = 3_600_000;

/// Settings of one queue. A queue that has them exists even while it is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Settings {
    /// The lease of a pop that names none.
    pub lease_ms: Option<u64>,
    /// The maximum number of deliveries of a job that names none; 0: no limit.
    pub max_attempts: Option<u32>,
    /// The backoff of a job that names none.
    pub backoff: Option<Backoff>,
    /// How long the end and the result of a job are kept, if it does not say; 0: not at all.
    pub retention_ms: Option<u64>,
    /// Maximum number of jobs of one group that run, or wait for a retry, at the same time; 0: no limit.
    pub max_per_group: u32,
    /// The rate of deliveries, instead of [`Limits::rate_per_s`]. A change of that removes it.
    pub rate: Option<Rate>,
    /// What holds for SQS clients alone.
    pub sqs: SqsSettings,
}

/// The attributes that SQS clients can give a queue besides its lease and attempts. The queue only keeps them; the
/// node that answers SQS fills them in. 0: none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SqsSettings {
    /// `DelaySeconds`: the delay of a message that names none.
    pub delay_s: u32,
    /// `ReceiveMessageWaitTimeSeconds`: the wait of a poll that names none.
    pub wait_s: u32,
    /// `MessageRetentionPeriod`: the time to live of a message.
    pub ttl_s: u32,
    /// `MaximumMessageSize`.
    pub message_bytes: u32,
}

/// So many deliveries in so much time, on average.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rate {
    /// Number of deliveries, at least 1.
    pub jobs: u32,
    /// The time, from 1 ms to 30 days.
    pub per_ms: u64,
}

impl Rate {
    /// Jobs per second, rounded up.
    #[doc(hidden)]
    pub fn per_second(self) -> u32 {
        let whole = (u64::from(self.jobs) * 1_000).div_ceil(self.per_ms.max(1));
        u32::try_from(whole).unwrap_or(u32::MAX)
    }
}

impl Settings {
    /// The lease of a pop that asks for `wanted`; 0: for the default.
    pub(super) fn lease_ms(settings: Option<&Self>, wanted: u64) -> u64 {
        let default = || settings.and_then(|all| all.lease_ms).unwrap_or(DEFAULT_LEASE_MS);
        if wanted > 0 { wanted } else { default() }
    }

    /// The rate that is in force.
    pub(crate) fn rate(settings: Option<&Self>, limits: &Limits) -> Option<Rate> {
        let whole = Rate { jobs: limits.rate_per_s, per_ms: 1_000 };
        settings.and_then(|all| all.rate).or((whole.jobs > 0).then_some(whole))
    }
}
