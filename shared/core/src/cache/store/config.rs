//! Configuration and errors of a shard.

/// The eviction policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Policy {
    /// Evicts the least recently used entry.
    Lru,
    /// Evicts the least frequently used entry: new entries first enter a short queue, and are
    /// admitted to the main part only if they are used more often than the entry they would
    /// displace (W-TinyLFU).
    #[default]
    TinyLfu,
}

/// Limits of a shard; `None`: no limit of this kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Limits {
    /// Total size of all entries with their overhead.
    pub bytes: Option<u64>,
    /// Number of entries.
    pub entries: Option<u64>,
}

/// Configuration of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Config {
    /// The eviction policy.
    pub policy: Policy,
    /// The limits on the size and the number of entries.
    pub limits: Limits,
    /// Seed of the hash function. If it is secret, others cannot choose keys that collide. Shards
    /// with the same seed and the same calls behave identically.
    pub seed: u64,
}

/// Why an entry was rejected. The shard is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Refused {
    /// The entry alone exceeds the limit.
    #[error("an entry of {weight} bytes does not fit into a shard of {limit} bytes")]
    TooLarge {
        /// Size of the entry with its overhead.
        weight: u64,
        /// Limit of the shard in bytes.
        limit: u64,
    },
    /// The shard has run out of slot numbers.
    #[error("a shard has at most {max} entries")]
    TooMany {
        /// Maximum number of entries.
        max: u32,
    },
}

/// Counters since the shard was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Counters {
    /// Lookups that found an entry.
    pub hits: u64,
    /// The number of lookups that found no entry.
    pub misses: u64,
    /// The number of keys that were inserted. Replacing a value does not count.
    pub insertions: u64,
    /// Evicted entries.
    pub evictions: u64,
    /// New entries that were rejected, because they were not used more often than others.
    pub rejections: u64,
}

/// Size limits of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SegmentCapacity {
    pub(super) bytes: u64,
    pub(super) entries: u64,
}

impl SegmentCapacity {
    const UNLIMITED: Self = Self { bytes: u64::MAX, entries: u64::MAX };

    pub(super) const fn is_exceeded_by(self, bytes: u64, entries: u64) -> bool {
        bytes > self.bytes || entries > self.entries
    }

    const fn scale_by_percent(self, percent: u64) -> Self {
        Self { bytes: percent_of(self.bytes, percent), entries: percent_of(self.entries, percent) }
    }
}

const fn percent_of(of: u64, percent: u64) -> u64 {
    if of == u64::MAX { of } else { of / 100 * percent + of % 100 * percent / 100 }
}

/// Size of the window, in percent of the shard.
const WINDOW_PERCENT: u64 = 1;
/// Size of the protected segment, in percent of the main part.
const PROTECTED_PERCENT: u64 = 80;

/// Size limits of all segments.
#[derive(Debug, Clone, Copy)]
pub(super) struct Capacities {
    pub(super) all: SegmentCapacity,
    pub(super) window: SegmentCapacity,
    pub(super) protected: SegmentCapacity,
}

impl Capacities {
    pub(super) fn new(policy: Policy, limits: Limits) -> Self {
        let all = SegmentCapacity {
            bytes: limits.bytes.unwrap_or(u64::MAX),
            entries: limits.entries.unwrap_or(u64::MAX),
        };
        // For LRU, the window is the whole shard.
        if policy == Policy::Lru {
            return Self {
                all,
                window: SegmentCapacity::UNLIMITED,
                protected: SegmentCapacity::UNLIMITED,
            };
        }
        let share = all.scale_by_percent(WINDOW_PERCENT);
        let window = SegmentCapacity { entries: share.entries.max(1), ..share };
        let main = SegmentCapacity {
            bytes: subtract_from_limit(all.bytes, window.bytes),
            entries: subtract_from_limit(all.entries, window.entries),
        };
        Self { all, window, protected: main.scale_by_percent(PROTECTED_PERCENT) }
    }
}

const fn subtract_from_limit(of: u64, taken: u64) -> u64 {
    if of == u64::MAX { of } else { of.saturating_sub(taken) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_is_split_between_the_window_and_the_protected_segment() {
        let limits = Limits { bytes: Some(1_000_050), entries: None };
        let capacities = Capacities::new(Policy::TinyLfu, limits);
        assert_eq!(capacities.window, SegmentCapacity { bytes: 10_000, entries: u64::MAX });
        assert_eq!(capacities.protected, SegmentCapacity { bytes: 792_040, entries: u64::MAX });
        let few = Limits { bytes: None, entries: Some(2) };
        let capacities = Capacities::new(Policy::TinyLfu, few);
        assert_eq!(capacities.window, SegmentCapacity { bytes: u64::MAX, entries: 1 });
        assert_eq!(capacities.protected, SegmentCapacity { bytes: u64::MAX, entries: 0 });
        assert_eq!(Capacities::new(Policy::Lru, few).window, SegmentCapacity::UNLIMITED);
    }
}
