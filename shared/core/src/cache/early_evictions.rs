//! Detects keys that are evicted long before their time to live ends, such as sessions that larger
//! values displace. The hit rate does not show them among other traffic.

use std::collections::VecDeque;

use super::op::Key;
use super::statistics::common_prefixes;
use crate::problem::{CheckId, Explanation, Problem};
use crate::text::duration;

/// Time between two marks of the version counter, and so the accuracy of a key's age.
const MARK_EVERY_MS: u64 = 2_000;
/// The number of marks. A key that is older than the first is not young.
const MARKS_KEPT: usize = 300;
/// A key is young during the first of this many parts of its time to live.
const YOUNG_DIVISOR: u64 = 20;
/// The length of a counting period. The current and the previous one are judged.
const PERIOD_MS: u64 = 60_000;
/// The number of young keys that are kept as examples.
const EXAMPLES_KEPT: usize = 64;
/// A prefix counts as spared if it has at most this many of the examples.
const SPARED_MAX: usize = EXAMPLES_KEPT / 10;
/// Evictions of young keys are reported from this many, and from one for this many stored keys.
const REPORTED_FROM: u64 = 50;
const ONE_IN: u64 = 10;

#[derive(Debug, Clone)]
struct Example {
    key: Key,
    age_ms: u64,
    ttl_ms: u64,
}

/// The recent evictions of young keys.
#[derive(Debug, Clone, Default)]
pub(super) struct EarlyEvictions {
    /// Values of the version counter with their times, oldest first. A key's version then gives its
    /// age, so that records need not store it.
    marks: VecDeque<(u64, u64)>,
    period: u64,
    /// The counts of the previous and the current period.
    counts: [u64; 2],
    examples: VecDeque<Example>,
}

impl EarlyEvictions {
    /// Records that all later writes have a higher version than `version`.
    pub(super) fn mark(&mut self, now: u64, version: u64) {
        if self.marks.back().is_none_or(|(_, at)| at + MARK_EVERY_MS <= now) {
            if self.marks.len() == MARKS_KEPT {
                self.marks.pop_front();
            }
            self.marks.push_back((version, now));
        }
    }

    fn counts_at(&self, now: u64) -> [u64; 2] {
        match (now / PERIOD_MS).saturating_sub(self.period) {
            0 => self.counts,
            1 => [self.counts[1], 0],
            _ => [0; 2],
        }
    }

    /// Records the eviction of a key that would have expired at `until`.
    pub(super) fn record(&mut self, now: u64, key: &Key, version: u64, until: u64) {
        let before = self.marks.partition_point(|(marked, _)| *marked < version).checked_sub(1);
        let Some((_, written)) = before.and_then(|at| self.marks.get(at)) else { return };
        let (age_ms, ttl_ms) = (now.saturating_sub(*written), until.saturating_sub(*written));
        if age_ms >= ttl_ms / YOUNG_DIVISOR || age_ms > 10 * PERIOD_MS {
            return;
        }
        (self.counts, self.period) = (self.counts_at(now), now / PERIOD_MS);
        self.counts[1] += 1;
        if self.examples.len() == EXAMPLES_KEPT {
            self.examples.pop_front();
        }
        self.examples.push_back(Example { key: key.clone(), age_ms, ttl_ms });
    }

    /// Returns a warning if many of the cache's `keys` keys have lately been evicted young, while
    /// those with the prefix that takes the most memory were spared. It is normal for a full cache
    /// to evict the cold keys of its main user.
    pub(super) fn problem(
        &self,
        now: u64,
        keys: u64,
        largest_prefix: impl FnOnce() -> Option<String>,
    ) -> Option<Problem> {
        let count: u64 = self.counts_at(now).iter().sum();
        if count < REPORTED_FROM.max(keys / ONE_IN) {
            return None;
        }
        let largest = largest_prefix()?;
        let own = self.examples.iter().filter(|one| one.key.as_str().starts_with(&largest));
        if own.count() > SPARED_MAX {
            return None;
        }
        let mut examples: Vec<&Example> = self.examples.iter().collect();
        examples.sort_by_key(|one| one.age_ms);
        let Example { age_ms, ttl_ms, .. } = examples.get(examples.len() / 2)?;
        let mut what =
            Explanation::new("the cache evicts keys long before they expire").detail(&format!(
                "{count} keys in the last two minutes, typically at an age of {} of their {}",
                duration(*age_ms),
                duration(*ttl_ms)
            ));
        let names: Vec<&str> = examples.iter().map(|one| one.key.as_str()).collect();
        let prefixes = common_prefixes(&names).into_iter().map(|it| format!("{:?}", it.prefix));
        let prefixes: Vec<String> = prefixes.collect();
        if !prefixes.is_empty() {
            what = what.detail(&format!("Most of these keys begin with {}", prefixes.join(", ")));
        }
        Some(Problem::warning(CheckId::EarlyEviction, what).fix(
            "store less under the prefix that takes the most memory (`dsctl cluster usage`), or raise \
             CACHE_MEMORY_BYTES on all cache nodes",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a key each 100 ms, and evicts each at this age.
    fn evict_at_age(age_ms: u64, ttl_ms: u64) -> EarlyEvictions {
        let mut log = EarlyEvictions::default();
        for version in 1..=3_000_u64 {
            log.mark(version * 100, version - 1);
            if let Some(old @ 1..) = version.checked_sub(age_ms / 100) {
                let key = Key::parse("key", &format!("session:{old}")).unwrap();
                log.record(version * 100, &key, old, old * 100 + ttl_ms);
            }
        }
        log
    }

    #[test]
    fn only_many_recent_evictions_of_young_keys_are_reported() {
        let young = evict_at_age(20_000, 7_200_000);
        let pages = || Some("page:".to_owned());
        let message = young.problem(300_000, 200, pages).unwrap().what.message;
        assert!(message.ends_with("begin with \"session:\""), "{message}");
        assert_eq!(young.problem(420_000, 200, pages), None);
        assert_eq!(young.problem(300_000, 100_000, pages), None);
        assert_eq!(evict_at_age(20_000, 60_000).problem(300_000, 200, pages), None);
    }

    #[test]
    fn a_cache_that_evicts_the_keys_of_its_main_user_is_not_reported() {
        let young = evict_at_age(20_000, 7_200_000);
        assert_eq!(young.problem(300_000, 200, || Some("session:".to_owned())), None);
    }
}
