//! Whether the cache throws its values away before anybody reads them.

use crate::doctor::Problem;
use crate::text::duration;

/// A cache that evicts all that it holds within this time is too small, unless its keys are read meanwhile.
const QUICK_MS: u64 = 300_000;

/// What a node has evicted since it last made room for its whole share of the cache.
#[derive(Debug, Default)]
pub struct Turnover {
    since_ms: u64,
    bytes: u64,
    sampled: usize,
    unread: usize,
    /// When the last wasteful round ended, and how long it took.
    last: Option<(u64, u64)>,
}

impl Turnover {
    /// Records an eviction that freed `bytes`. `uses` has the access count of each sampled key.
    pub fn note(&mut self, now: u64, uses: &[u32], bytes: u64, share: u64) {
        if self.bytes == 0 || now > self.since_ms + QUICK_MS {
            *self = Self { since_ms: now, last: self.last, ..Self::default() };
        }
        self.bytes += bytes;
        self.sampled += uses.len();
        // The write of a key is its first use.
        self.unread += uses.iter().filter(|uses| **uses <= 1).count();
        if self.bytes >= share {
            let is_wasted = self.unread * 10 >= self.sampled * 9;
            (self.last, self.bytes) = (is_wasted.then_some((now, now - self.since_ms)), 0);
        }
    }

    /// The finding, while it goes on.
    pub fn problem(&self, now: u64) -> Option<Problem> {
        let (_, took) = self.last.filter(|(end, took)| now < end + (2 * took).max(60_000))?;
        let mut problem =
            Problem::warning("DS-WORK-008", "the cache evicts its values before they are read");
        problem.what =
            problem.what.detail(&format!("It has replaced all of them within {}", duration(took)));
        Some(problem.fix(
            "raise CACHE_MEMORY_BYTES, or find the program that writes what nobody reads: `dsctl cache keys`",
        ))
    }
}
