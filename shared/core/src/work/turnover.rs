//! Detects when the cache evicts values before they are read.

use crate::problem::{CheckId, Problem};
use crate::text::duration;

/// A cache that evicts its entire contents within this time is too small, unless the keys are read
/// before they are evicted.
const FAST_TURNOVER_MS: u64 = 300_000;

/// A node's eviction statistics for the current round. A round ends when the node has evicted as
/// many bytes as its share of the cache.
#[derive(Debug, Default)]
pub struct Turnover {
    since_ms: u64,
    bytes: u64,
    sampled: usize,
    unread: usize,
    /// The end time and duration of the last round, if at least 90% of its sampled keys were
    /// unread.
    last: Option<(u64, u64)>,
}

impl Turnover {
    /// Records an eviction that freed `bytes`. `uses` has the access count of each sampled key.
    pub fn record_eviction(&mut self, now: u64, uses: &[u32], bytes: u64, share: u64) {
        if self.bytes == 0 || now > self.since_ms + FAST_TURNOVER_MS {
            *self = Self { since_ms: now, last: self.last, ..Self::default() };
        }
        self.bytes += bytes;
        self.sampled += uses.len();
        // Writing a key counts as one use, so a key with at most one use is unread.
        self.unread += uses.iter().filter(|uses| **uses <= 1).count();
        if self.bytes >= share {
            let is_wasted = self.unread * 10 >= self.sampled * 9;
            (self.last, self.bytes) = (is_wasted.then_some((now, now - self.since_ms)), 0);
        }
    }

    /// Returns a warning if a recent round found almost all sampled keys unread.
    pub fn problem(&self, now: u64) -> Option<Problem> {
        let (_, took) = self.last.filter(|(end, took)| now < end + (2 * took).max(60_000))?;
        let mut problem = Problem::warning(
            CheckId::EarlyEviction,
            "the cache evicts its values before they are read",
        );
        problem.what = problem
            .what
            .detail(&format!("The entire contents were replaced within {}", duration(took)));
        Some(problem.fix(
            "raise CACHE_MEMORY_BYTES, or find the program that writes keys that are never read: \
             `dsctl cache keys`",
        ))
    }
}
