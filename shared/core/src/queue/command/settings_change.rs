//! A change of some limits and settings, which the store merges with the others.
#![expect(clippy::option_option, reason = "a setting stays, is removed, or is set")]

use crate::queue::{Backoff, Limits, Overflow, Rate, Settings, SqsSettings};
use crate::record::Record;

/// What is `None` stays as it is; `Some(None)` removes a setting. The fields are those of [`Limits`], [`Settings`] and
/// [`SqsSettings`].
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Default, Record)]
pub struct SettingsChange {
    /// The queue gets settings even if they are the default ones, so that it exists while it is empty.
    pub creates: bool,
    pub max_jobs: Option<u64>,
    pub overflow: Option<Overflow>,
    pub max_in_flight: Option<u32>,
    /// The rate per second, and the exact one if that is another.
    pub rate: Option<(u32, Option<Rate>)>,
    /// Without it, a burst that nobody has chosen follows the rate.
    pub burst: Option<u32>,
    pub dedup_ms: Option<u64>,
    pub lease_ms: Option<Option<u64>>,
    pub max_attempts: Option<Option<u32>>,
    pub backoff: Option<Option<Backoff>>,
    pub retention_ms: Option<Option<u64>>,
    pub max_per_group: Option<u32>,
    pub sqs_delay_s: Option<u32>,
    pub sqs_wait_s: Option<u32>,
    pub sqs_ttl_s: Option<u32>,
    pub sqs_message_bytes: Option<u32>,
    /// Nothing changes if the queue has settings: of two who create it at the same time, the first one counts.
    #[record(tag = 1, since = 4)]
    pub only_if_new: bool,
    /// How long its jobs may stand still before that is a warning; 0: it has no warnings.
    #[record(tag = 2, since = 4)]
    pub warn_after_ms: Option<Option<u64>>,
}

impl SettingsChange {
    /// The settings that differ. It creates the queue.
    pub fn between(old: &Settings, new: &Settings) -> Self {
        fn other<T: PartialEq + Copy>(old: T, new: T) -> Option<T> {
            (old != new).then_some(new)
        }
        Self {
            creates: true,
            rate: other(old.rate, new.rate).map(|rate| (rate.map_or(0, Rate::per_second), rate)),
            lease_ms: other(old.lease_ms, new.lease_ms),
            max_attempts: other(old.max_attempts, new.max_attempts),
            backoff: other(old.backoff, new.backoff),
            retention_ms: other(old.retention_ms, new.retention_ms),
            max_per_group: other(old.max_per_group, new.max_per_group),
            sqs_delay_s: other(old.sqs.delay_s, new.sqs.delay_s),
            sqs_wait_s: other(old.sqs.wait_s, new.sqs.wait_s),
            sqs_ttl_s: other(old.sqs.ttl_s, new.sqs.ttl_s),
            sqs_message_bytes: other(old.sqs.message_bytes, new.sqs.message_bytes),
            ..Self::default()
        }
    }

    /// Whether it gives a limit.
    pub(super) const fn is_of_limits(&self) -> bool {
        self.max_jobs.is_some()
            || self.overflow.is_some()
            || self.max_in_flight.is_some()
            || self.rate.is_some()
            || self.burst.is_some()
            || self.dedup_ms.is_some()
            || self.warn_after_ms.is_some()
    }

    /// The limits after it.
    pub fn limits(&self, now: &Limits) -> Limits {
        let rate = self.rate.map(|(per_second, _)| per_second);
        Limits {
            max_jobs: self.max_jobs.unwrap_or(now.max_jobs),
            overflow: self.overflow.unwrap_or(now.overflow),
            max_in_flight: self.max_in_flight.unwrap_or(now.max_in_flight),
            rate_per_s: rate.unwrap_or(now.rate_per_s),
            burst: self.burst.unwrap_or_else(|| now.burst_with(rate)),
            dedup_ms: self.dedup_ms.unwrap_or(now.dedup_ms),
        }
    }

    /// The settings after it; `None`: the queue has none, and needs none.
    pub fn settings(&self, now: Option<Settings>) -> Option<Settings> {
        let old = now.unwrap_or_default();
        let new = Settings {
            lease_ms: self.lease_ms.unwrap_or(old.lease_ms),
            max_attempts: self.max_attempts.unwrap_or(old.max_attempts),
            backoff: self.backoff.unwrap_or(old.backoff),
            retention_ms: self.retention_ms.unwrap_or(old.retention_ms),
            max_per_group: self.max_per_group.unwrap_or(old.max_per_group),
            rate: self.rate.map_or(old.rate, |(_, exact)| exact),
            sqs: SqsSettings {
                delay_s: self.sqs_delay_s.unwrap_or(old.sqs.delay_s),
                wait_s: self.sqs_wait_s.unwrap_or(old.sqs.wait_s),
                ttl_s: self.sqs_ttl_s.unwrap_or(old.sqs.ttl_s),
                message_bytes: self.sqs_message_bytes.unwrap_or(old.sqs.message_bytes),
            },
        };
        // They keep the queue, and so its threshold, while it is empty.
        let creates = self.creates || self.warn_after_ms.flatten().is_some();
        (creates || now.is_some() || new != old).then_some(new)
    }
}
