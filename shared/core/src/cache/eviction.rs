//! Chooses the keys to evict from a full backing store. The stores only provide samples and delete
//! the chosen keys.
//!
//! A key is *data* unless somebody has said that it is a *cached value*: its writer, by a plain set
//! or a load in dsync's own protocols, or the operator, for a whole [place](super::places). Only
//! cached values are evicted, and they give way to all other writes.
//!
//! A store keeps its evictable keys in the order of their last change. Once it reaches
//! [`HIGH_PERCENT`] of its limit, a node samples some of them, asks all nodes how often each was
//! used, and evicts the least valuable ones until the store is at [`LOW_PERCENT`]. The youngest
//! tenth of the keys is spared, unless a write is waiting and no other key can be evicted.
//!
//! Half of a sample comes from the keys that have just left the youngest tenth, because most keys
//! that are never read again are there. A scan therefore does not displace the keys that are in
//! use, as in W-TinyLFU.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::command::Size;
use super::op::Key;

/// The percentage of the limit up to which data can be set, or pushed onto lists. The rest is kept
/// for workers, who record their jobs in hashes and sorted sets while they drain a full cache.
pub const DATA_PERCENT: u64 = 95;
/// The percentage of the limit at which eviction begins.
pub const HIGH_PERCENT: u64 = 95;
/// The percentage of the limit at which eviction stops.
pub const LOW_PERCENT: u64 = 92;
/// Maximum number of keys in a sample: the store does nothing else meanwhile.
pub const SAMPLE_MAX: u64 = 1_024;
/// Number of keys sampled for each eviction.
const SAMPLES_PER_EVICTION: u64 = 4;
/// Minimum size of a sample.
const SAMPLE_MIN: u64 = 64;
/// Number of adjacent keys in the eviction order that are sampled together. Adjacent keys are
/// cheaper to fetch, but tend to be alike.
const RUN_LENGTH: u64 = 16;
/// The most recently changed `1 / YOUNG_DIVISOR` of the evictable keys count as young, and are
/// normally not sampled for eviction.
const YOUNG_DIVISOR: u64 = 10;

/// What a full cache does. Append only: the variant's number is stored on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub enum Policy {
    /// Refuses writes, as before format 3. With Raft, the counted size is lower than the memory in
    /// use.
    #[default]
    Legacy,
    /// Evicts the least used cached values.
    Evict,
    /// Refuses writes.
    Refuse,
}

impl Policy {
    /// All policies.
    pub const ALL: [Self; 3] = [Self::Legacy, Self::Evict, Self::Refuse];

    /// Returns the policy's name in commands, JSON and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Legacy => "legacy",
            Self::Evict => "evict",
            Self::Refuse => "refuse",
        }
    }
}

/// How full the store is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Usage {
    /// What the store does when it is full.
    pub policy: Policy,
    /// The store's size and limit, as the policy counts them.
    pub size: Size,
    /// The memory used by keys, fences and loads. Differs from `size` only with [`Policy::Legacy`].
    pub counted_bytes: u64,
    /// The part of `counted_bytes` that fencing tokens and loads in progress use.
    pub mark_bytes: u64,
    /// Keeps the encoding of format 7.
    #[doc(hidden)]
    pub unused: u64,
    /// The part of `counted_bytes` that the keys use which are never evicted.
    pub data_bytes: u64,
    /// A bit for each Redis database that is not declared to hold only cached values.
    #[doc(hidden)]
    pub undeclared_databases: u16,
    /// Number of keys that can be evicted.
    pub evictable: u64,
    /// Number of keys that were evicted so far.
    pub evicted: u64,
}

impl Usage {
    /// Returns the memory used by all that cannot be evicted.
    pub const fn kept_bytes(&self) -> u64 {
        self.mark_bytes.saturating_add(self.data_bytes)
    }

    /// Returns the memory used by cached values, which the policy `Evict` may evict.
    pub const fn cached_bytes(&self) -> u64 {
        self.counted_bytes.saturating_sub(self.kept_bytes())
    }

    /// Returns the usage with the limit at which cached values are evicted, if they may take at most
    /// `cached_limit`.
    #[must_use]
    #[doc(hidden)]
    pub fn with_cached_limit(self, cached_limit: u64) -> Self {
        let limit = self.size.limit.min(self.kept_bytes().saturating_add(cached_limit));
        Self { size: Size { limit, ..self.size }, ..self }
    }

    /// Returns the percentage of the limit that is in use, or `None` if there is no limit.
    pub fn percent(&self) -> Option<u64> {
        self.size.bytes.saturating_mul(100).checked_div(self.size.limit)
    }

    /// Returns whether `bytes` more bytes fit.
    #[doc(hidden)]
    pub fn has_room(&self, bytes: u64) -> bool {
        self.size.limit == 0 || self.size.bytes.saturating_add(bytes) <= self.size.limit
    }

    /// Returns whether `bytes` more bytes would fit after evicting all evictable keys.
    #[doc(hidden)]
    pub fn can_have_room(&self, bytes: u64) -> bool {
        let fits = self.kept_bytes().saturating_add(bytes) <= self.size.limit;
        self.has_room(bytes) || (fits && self.evictable > 0)
    }

    /// Returns by how many bytes cached values exceed `percent` of the room that the data leaves.
    /// Returns 0 if the store does not evict.
    #[doc(hidden)]
    pub fn above(&self, percent: u64) -> u64 {
        if self.policy != Policy::Evict || self.size.limit == 0 {
            return 0;
        }
        let room = self.size.limit.saturating_sub(self.kept_bytes());
        self.size.bytes.saturating_sub(self.kept_bytes()).saturating_sub(room / 100 * percent)
    }
}

/// Formats the usage as `1200 keys, 60.8 of 64.0 MiB (95 %), policy evict, 300 evicted`.
impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Size { keys, bytes, limit } = self.size;
        let mib = |bytes: u64| format!("{}.{}", bytes >> 20, (bytes % (1 << 20) * 10) >> 20);
        write!(f, "{keys} keys, {}", mib(bytes))?;
        match self.percent() {
            Some(percent) => write!(f, " of {} MiB ({percent} %)", mib(limit))?,
            None => f.write_str(" MiB without a limit")?,
        }
        write!(f, ", policy {}, {} evicted", self.policy.as_str(), self.evicted)
    }
}

/// Tells a client what to do about a cache that is full of data.
pub const FULL_OF_DATA: &str = "Only cached values are evicted. Delete keys or add memory. If a \
    database or prefix holds only a cache, and never jobs, declare it: \
    `dsctl cache set-policy evict --db N` or `--prefix P`, or the setting CACHE_EVICT";

/// A key that could be evicted.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Candidate {
    /// The key.
    pub key: Key,
    /// The version of the key.
    pub version: u64,
    /// The memory that the key uses, in bytes.
    pub bytes: u64,
}

/// A range of keys in the eviction order: the rank of the first key, counted from the oldest, and
/// the number of keys.
pub type Run = (u64, u64);

/// Returns how many of `all` evictable keys are old, which means not among the most recently
/// changed.
pub(crate) const fn old_key_count(all: u64) -> u64 {
    all - all.div_ceil(YOUNG_DIVISOR)
}

/// Returns the ranges of keys to sample in order to free `bytes`.
///
/// `is_urgent` means that a write is waiting, so young keys are sampled if there are no others.
/// `random` supplies the random bits.
pub fn choose_sample_ranges(usage: &Usage, bytes: u64, is_urgent: bool, random: u64) -> Vec<Run> {
    let all = usage.evictable;
    let old = old_key_count(all);
    if old == 0 {
        return if is_urgent && all > 0 { vec![(0, all)] } else { Vec::new() };
    }
    let average = (usage.size.bytes.saturating_sub(usage.kept_bytes()) / all).max(1);
    let wanted =
        bytes.div_ceil(average).saturating_mul(SAMPLES_PER_EVICTION).clamp(SAMPLE_MIN, SAMPLE_MAX);
    if old <= wanted {
        return vec![(0, old)];
    }
    let recent = (all / YOUNG_DIVISOR).max(wanted / 2);
    let mut runs = spread_runs((0, old - recent), wanted / 2, random);
    runs.extend(spread_runs((old - recent, recent), wanted / 2, random.rotate_left(32)));
    runs
}

/// Returns evenly spaced runs with at most `count` keys in total. They lie within the given run,
/// which must have at least `count` keys.
fn spread_runs((first, length): Run, count: u64, random: u64) -> Vec<Run> {
    let runs = count / RUN_LENGTH;
    let step = length / runs;
    let offset = random % (step - RUN_LENGTH + 1);
    (0..runs).map(|run| (first + run * step + offset, RUN_LENGTH)).collect()
}

/// Chooses the keys to evict from a sample with recent use counts. Returns enough keys to free
/// `bytes`, but never more than the least valuable quarter of the sample.
pub fn victims(mut sample: Vec<(Candidate, u32)>, bytes: u64) -> Vec<Candidate> {
    // Use counts saturate at 15 on each node, so a high count stands for many more reads. Among
    // keys of equal worth, the oldest is evicted first.
    let worth = |(one, reads): &(Candidate, u32)| {
        ((u128::from(*reads).pow(3) << 20) / u128::from(one.bytes.max(1)), one.version)
    };
    sample.sort_by_cached_key(worth);
    sample.truncate(sample.len().div_ceil(usize::try_from(SAMPLES_PER_EVICTION).unwrap_or(1)));
    let mut freed = 0;
    let is_needed = |one: &Candidate| {
        let before = freed;
        freed = one.bytes.saturating_add(freed);
        before < bytes
    };
    sample.into_iter().map(|(one, _)| one).take_while(is_needed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(keys: u64) -> Usage {
        let size = Size { keys, bytes: keys * 500, limit: keys * 500 };
        Usage { policy: Policy::Evict, size, evictable: keys, ..Usage::default() }
    }

    #[test]
    fn sample_has_no_duplicate_or_young_keys() {
        for keys in (0..3_000).chain([1_000_000]) {
            for (bytes, random) in [(1, 0), (20_000, 7), (u64::MAX, u64::MAX)] {
                let runs = choose_sample_ranges(&usage(keys), bytes, false, random);
                let mut end = 0;
                for (first, count) in &runs {
                    assert!(*first >= end, "{keys}: {runs:?}");
                    end = first + count;
                }
                assert!(end <= keys - keys.div_ceil(10), "{keys}: {runs:?}");
                assert!(runs.iter().map(|(_, count)| count).sum::<u64>() <= SAMPLE_MAX);
                assert_eq!(runs.is_empty(), keys < 2);
            }
        }
        assert_eq!(
            choose_sample_ranges(&usage(1), 1, true, 0),
            [(0, 1)],
            "a write waits for the last key"
        );
    }

    #[test]
    fn eviction_prefers_unread_then_large_then_old_keys() {
        let one = |version: u64, bytes, reads| {
            let key = Key::parse("key", &version.to_string()).unwrap();
            (Candidate { key, version, bytes }, reads)
        };
        let mut all = vec![one(1, 500, 2), one(2, 5_000, 2), one(4, 500, 0), one(3, 500, 0)];
        all.extend((5..17).map(|version| one(version, 100_000, 15)));
        let order = |bytes| -> Vec<u64> {
            victims(all.clone(), bytes).iter().map(|one| one.version).collect()
        };
        assert_eq!(order(u64::MAX), [3, 4, 2, 1]);
        assert_eq!(order(501), [3, 4]);
    }

    #[test]
    fn watermarks_apply_only_with_the_evict_policy() {
        let full = usage(1_000);
        assert_eq!(full.above(HIGH_PERCENT), 25_000);
        assert_eq!(Usage { data_bytes: 480_000, ..full }.above(HIGH_PERCENT), 1_000);
        assert_eq!(Usage { policy: Policy::Refuse, ..full }.above(HIGH_PERCENT), 0);
        assert!(!full.has_room(1) && full.can_have_room(500_000));
        assert!(!Usage { data_bytes: 1, ..full }.can_have_room(500_000));
    }
}
