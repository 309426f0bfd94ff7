//! Limits of a queue that users can set.

use serde::{Deserialize, Serialize};

/// Default time for which the ids of acknowledged jobs are remembered.
pub const DEDUP_MS: u64 = 120_000;

/// Limits of one queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Maximum number of ready, delayed and leased jobs, or 0 for no limit.
    pub max_jobs: u64,
    /// What a push to a full queue does.
    pub overflow: Overflow,
    /// Maximum number of jobs leased at the same time, or 0 for no limit.
    pub max_in_flight: u32,
    /// Maximum average number of deliveries per second, or 0 for no limit.
    pub rate_per_s: u32,
    /// Maximum burst of deliveries after a pause; at least 1 if there is a rate.
    pub burst: u32,
    /// How long ids of acknowledged jobs are remembered.
    pub dedup_ms: u64,
}

impl Limits {
    /// Returns the burst to use when `rate` is set without one: a tenth of the rate, unless a
    /// custom burst was set.
    ///
    /// Without a burst, the allowance that accrues while a pop is in flight would be lost.
    #[doc(hidden)]
    pub const fn burst_with(&self, rate: Option<u32>) -> u32 {
        match rate {
            Some(rate) if self.burst == 0 || self.burst == self.rate_per_s / 10 => rate / 10,
            Some(_) | None => self.burst,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_jobs: 0,
            overflow: Overflow::Reject,
            max_in_flight: 0,
            rate_per_s: 0,
            burst: 0,
            dedup_ms: DEDUP_MS,
        }
    }
}

/// What a push to a full queue does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overflow {
    /// The push is refused.
    Reject,
    /// The oldest job of the lowest priority moves to the dead letters to free capacity. Only jobs
    /// that are ready or waiting for their group are considered.
    DropOldest,
}
