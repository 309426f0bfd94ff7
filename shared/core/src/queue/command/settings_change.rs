//! A partial update of a queue's limits and settings, which the store merges into the current ones.
#![expect(clippy::option_option, reason = "a setting stays, is removed, or is set")]

use crate::compat::record::Record;
use crate::queue::{Backoff, Limits, Overflow, Rate, Settings, SqsSettings};

/// A partial update of [`Limits`], [`Settings`] and [`SqsSettings`]. `None` leaves a field
/// unchanged, and `Some(None)` removes a setting.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Default, Record)]
pub struct SettingsChange {
    /// Whether to store settings even if they equal the defaults, so that the queue exists while it
    /// is empty.
    pub creates: bool,
    pub max_jobs: Option<u64>,
    pub overflow: Option<Overflow>,
    pub max_in_flight: Option<u32>,
    /// The rate in whole jobs per second, and the exact rate if it differs.
    pub rate: Option<(u32, Option<Rate>)>,
    /// The burst size. If `None`, a change of the rate also updates the burst, unless the burst has
    /// a custom value.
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
    /// Whether to skip the update if the queue already has settings, so that the first of two
    /// concurrent creators wins.
    #[record(tag = 1, since = 4)]
    pub only_if_new: bool,
    /// How long jobs may be stalled before a warning is reported. 0 disables warnings.
    #[record(tag = 2, since = 4)]
    pub warn_after_ms: Option<Option<u64>>,
    /// Whether the queue deletes its oldest dead letters when memory is full.
    #[record(tag = 3, since = 6)]
    pub deletes_dead_letters: Option<bool>,
}

impl SettingsChange {
    /// Returns an update with the settings that differ between `old` and `new`. The update also
    /// creates the queue if necessary.
    pub fn between(old: &Settings, new: &Settings) -> Self {
        fn new_value_if_changed<T: PartialEq + Copy>(old: T, new: T) -> Option<T> {
            (old != new).then_some(new)
        }
        Self {
            creates: true,
            rate: new_value_if_changed(old.rate, new.rate)
                .map(|rate| (rate.map_or(0, Rate::per_second), rate)),
            lease_ms: new_value_if_changed(old.lease_ms, new.lease_ms),
            max_attempts: new_value_if_changed(old.max_attempts, new.max_attempts),
            backoff: new_value_if_changed(old.backoff, new.backoff),
            retention_ms: new_value_if_changed(old.retention_ms, new.retention_ms),
            max_per_group: new_value_if_changed(old.max_per_group, new.max_per_group),
            sqs_delay_s: new_value_if_changed(old.sqs.delay_s, new.sqs.delay_s),
            sqs_wait_s: new_value_if_changed(old.sqs.wait_s, new.sqs.wait_s),
            sqs_ttl_s: new_value_if_changed(old.sqs.ttl_s, new.sqs.ttl_s),
            sqs_message_bytes: new_value_if_changed(old.sqs.message_bytes, new.sqs.message_bytes),
            ..Self::default()
        }
    }

    /// Returns whether the update sets any limit or the warning threshold.
    pub(super) const fn changes_limits(&self) -> bool {
        self.max_jobs.is_some()
            || self.overflow.is_some()
            || self.max_in_flight.is_some()
            || self.rate.is_some()
            || self.burst.is_some()
            || self.dedup_ms.is_some()
            || self.warn_after_ms.is_some()
            || self.deletes_dead_letters.is_some()
    }

    /// Returns the limits that result from applying this update to `now`.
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

    /// Returns the settings that result from applying this update to `now`, or `None` if the queue
    /// has no settings and needs none.
    pub fn settings(&self, now: Option<Settings>) -> Option<Settings> {
        self.settings_or(now, Settings::default())
    }

    /// Like [`Self::settings`], for a queue that has `default` while it has no settings.
    pub(crate) fn settings_or(&self, now: Option<Settings>, default: Settings) -> Option<Settings> {
        let old = now.unwrap_or(default);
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
        // Storing settings keeps an empty queue alive, which preserves these two values.
        let creates = self.creates
            || self.warn_after_ms.flatten().is_some()
            || self.deletes_dead_letters == Some(true);
        (creates || now.is_some() || new != old).then_some(new)
    }
}
