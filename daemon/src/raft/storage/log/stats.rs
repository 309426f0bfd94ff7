//! Statistics about the duration of syncs.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Maximum number of syncs in the statistics.
const WINDOW: usize = 1_000;
/// Syncs older than this are ignored, because they do not reflect the disk's current speed.
const RECENT: Duration = Duration::from_secs(600);
/// A disk has recovered if all its syncs in this period were faster than its 99th percentile.
const RECOVERY: Duration = Duration::from_secs(60);
/// Minimum number of samples for a 99th percentile. With fewer, it would be the slowest sync, which
/// may be an outlier.
const P99_MIN_SAMPLES: usize = 100;

/// Durations of the last syncs, and when they ended.
#[derive(Debug, Default)]
pub(super) struct Latencies {
    recent: VecDeque<(Instant, Duration)>,
    total: u64,
}

/// Latency percentiles of up to 1 000 syncs from the last 10 minutes. If the disk has recovered,
/// only the last minute counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SyncLatency {
    /// The median.
    pub p50: Duration,
    /// The 99th percentile, or the median if there are fewer than 100 samples.
    pub p99: Duration,
    /// Number of syncs since the start.
    pub total: u64,
}

impl Latencies {
    pub(super) fn record(&mut self, now: Instant, took: Duration) {
        if self.recent.len() == WINDOW {
            self.recent.pop_front();
        }
        self.recent.push_back((now, took));
        self.total += 1;
    }

    pub(super) fn last(&self) -> Duration {
        self.recent.back().map_or_default(|(_, took)| *took)
    }

    pub(super) fn summary(&self, now: Instant) -> SyncLatency {
        let summary = self.percentiles(&self.sorted_samples_within(now, RECENT));
        // A short window alone would raise alarms for single slow syncs. A long one alone would
        // keep advising the operator to replace a disk that is fast again.
        let latest = self.sorted_samples_within(now, RECOVERY);
        let has_recovered = latest.last().is_some_and(|slowest| *slowest < summary.p99);
        if has_recovered { self.percentiles(&latest) } else { summary }
    }

    fn sorted_samples_within(&self, now: Instant, window: Duration) -> Vec<Duration> {
        let recent = self.recent.iter().filter(|(at, _)| now.duration_since(*at) <= window);
        let mut sorted: Vec<Duration> = recent.map(|(_, took)| *took).collect();
        sorted.sort_unstable();
        sorted
    }

    fn percentiles(&self, sorted: &[Duration]) -> SyncLatency {
        let at = |percent: usize| {
            let rank = (sorted.len() * percent).div_ceil(100).saturating_sub(1);
            sorted.get(rank).copied().unwrap_or_default()
        };
        let high = if sorted.len() < P99_MIN_SAMPLES { 50 } else { 99 };
        SyncLatency { p50: at(50), p99: at(high), total: self.total }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: Duration = Duration::from_millis(300);
    const FAST: Duration = Duration::from_millis(1);

    #[test]
    fn percentiles_cover_the_last_thousand_syncs() {
        let mut latencies = Latencies::default();
        let now = Instant::now();
        assert_eq!(latencies.summary(now), SyncLatency::default());
        (0..500).for_each(|_| latencies.record(now, Duration::from_secs(9)));
        (1..=1_000).for_each(|ms| latencies.record(now, Duration::from_millis(ms)));
        let summary = latencies.summary(now);
        assert_eq!(summary.p50, Duration::from_millis(500));
        assert_eq!(summary.p99, Duration::from_millis(990));
        assert_eq!(summary.total, 1_500);
    }

    /// A node that starts on a busy machine flushes slowly once, and then hardly at all.
    #[test]
    fn single_slow_sync_does_not_raise_the_p99() {
        let mut latencies = Latencies::default();
        let now = Instant::now();
        latencies.record(now, SLOW);
        (0..98).for_each(|_| latencies.record(now, FAST));
        assert_eq!(latencies.summary(now).p99, FAST);
        let mut slow = Latencies::default();
        (0..3).for_each(|_| slow.record(now, SLOW));
        assert_eq!(slow.summary(now).p99, SLOW, "all of them were slow");
    }

    #[test]
    fn a_disk_recovers_after_a_minute_of_fast_syncs() {
        let mut latencies = Latencies::default();
        let now = Instant::now();
        (0..200).for_each(|_| latencies.record(now, SLOW));
        latencies.record(now + RECOVERY, FAST);
        assert_eq!(latencies.summary(now + RECOVERY).p99, SLOW);
        let later = now + RECOVERY + FAST;
        assert_eq!(latencies.summary(later).p99, FAST);
        latencies.record(later, SLOW);
        assert_eq!(latencies.summary(later).p99, SLOW, "the disk is slow again");
    }

    #[test]
    fn slow_syncs_are_forgotten_after_ten_minutes() {
        let mut latencies = Latencies::default();
        let now = Instant::now();
        (0..200).for_each(|_| latencies.record(now, SLOW));
        assert_eq!(latencies.summary(now + RECENT).p99, SLOW);
        let later = now + RECENT + FAST;
        assert_eq!(latencies.summary(later), SyncLatency { total: 200, ..SyncLatency::default() });
        latencies.record(later, FAST);
        assert_eq!(latencies.summary(later).p99, FAST);
    }
}
