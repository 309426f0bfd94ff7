//! The memory budget of a node: how much its data may use, and when new work is refused.
//!
//! Usage is calculated from the data instead of measured, because the resident size does not shrink
//! when data is removed, yet the node must accept work again at that point. State machines make no
//! decisions based on these estimates, so they may change between versions.

use crate::config::NodeConfig;
use crate::node::Role;

/// Memory reserved for the program itself, the tail of the log, and in-flight requests. The reserve
/// is capped at half of the budget.
pub(crate) const RESERVE: u64 = 128 << 20;
/// Size of the reference counts that precede the data in an `Arc` allocation.
pub(crate) const SHARED: usize = 16;
/// The maximum size of the cache's keys, as a percentage of the state's memory limit. This is below
/// the warning threshold, so that a cache evicts before it causes a memory warning.
const EVICTION_PERCENT: u64 = 85;

/// The limit of the cached values without `CACHE_MEMORY_BYTES`, because they always grow to it.
pub(crate) const CACHED_BYTES: u64 = 256 << 20;

/// Returns the size of the allocation for `bytes` bytes, assuming four size classes per power of
/// two. The cache uses this to decide which writes fit, so changing it requires a new format.
pub(crate) fn allocation_size(bytes: usize) -> u64 {
    let bytes = u64::try_from(bytes).unwrap_or(u64::MAX >> 1).max(1);
    bytes.next_multiple_of((1_u64 << bytes.ilog2() >> 2).max(16))
}

/// Returns the total size of `count` records of `each` bytes.
pub(crate) fn records_size(count: usize, each: u64) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX).saturating_mul(each)
}

pub(crate) fn percent_of(of: u64, percent: u64) -> u64 {
    of / 100 * percent
}

/// Returns the default `MAX_MEMORY_BYTES` for a process that the system limits to `allowed` bytes.
pub fn default_budget(allowed: u64) -> u64 {
    percent_of(allowed, 90)
}

/// Returns how much of `budget` is available for data. The remainder is the reserve, plus 25% of
/// the data size for changes made while a snapshot is written and for memory that the allocator
/// retains.
fn data_budget(budget: u64) -> u64 {
    percent_of(budget - RESERVE.min(budget / 2), 80)
}

/// Returns the size limit of the replicated state of the role in `config`, or `None` if it is
/// unlimited.
pub fn state_limit(config: &NodeConfig) -> Option<u64> {
    let all = data_budget(config.limits.memory_bytes?);
    Some(match config.role {
        _ if !config.has_all_roles => all,
        Role::Lock => percent_of(all, 20),
        Role::Queue | Role::Cache => percent_of(all, 40),
    })
}

/// The configured limits of the cache in bytes, which [`Usage::cache_key_limit`] caps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CacheLimits {
    /// The limit of all keys.
    pub all: u64,
    /// The limit of the cached values.
    pub cached: u64,
}

impl CacheLimits {
    /// Reads the limits from a node's settings. By default, data may take all that the budget allows.
    pub fn of(config: &NodeConfig) -> Self {
        let cached = config.cache.memory_bytes.unwrap_or(CACHED_BYTES);
        let follows_budget =
            config.cache.memory_bytes.is_none() && config.limits.memory_bytes.is_some();
        Self { all: if follows_budget { u64::MAX } else { cached }, cached }
    }
}

/// The size of a replicated state, which is the same on all members, and the limits that apply to
/// it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// The size of the state, in bytes.
    pub used: u64,
    /// The limit of this member.
    pub own: u64,
    /// The largest state size that fits within the limits of a majority of the voters.
    pub limit: u64,
}

/// The start of the error that refuses new work. The rest describes the [`LargestUse`].
pub const MEMORY_IS_FULL: &str = "the memory of the nodes is full";

/// Describes the largest consumer of a role's memory, for error messages and doctor findings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LargestUse {
    /// A clause such as "the jobs of queue mails take 90 MiB".
    pub what: String,
    /// How to free that memory.
    pub fix: String,
}

/// How much memory a state machine should free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reclaim {
    /// Only the history that the next round of trimming would remove under this limit.
    Overdue {
        /// The limit of the state, in bytes.
        limit: u64,
    },
    /// Everything that can be freed, because the state is about to be replaced.
    Everything,
}

/// Converts bytes to MiB, rounding up.
pub const fn bytes_to_mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

/// The kind of memory shortage that a member has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    /// New work will soon be refused.
    NearlyFull,
    /// New work is refused.
    Full,
    /// This member's limit is below 90% of the majority's, and the state uses at least half of this
    /// member's limit.
    Smaller,
    /// This member's limit is below 90% of the majority's, and the state has reached this member's
    /// limit.
    Outgrown,
}

impl Usage {
    /// Computes the majority's limit from `voters`, the limit of each voter. A voter that has not
    /// reported its limit is assumed to have `own`.
    pub fn new(used: u64, own: u64, voters: impl Iterator<Item = Option<u64>>) -> Self {
        let mut limits: Vec<u64> = voters.map(|limit| limit.unwrap_or(own)).collect();
        limits.sort_unstable_by(|one, other| other.cmp(one));
        Self { used, own, limit: limits.get(limits.len() / 2).copied().unwrap_or(own) }
    }

    /// True if new work is refused.
    pub const fn is_full(self) -> bool {
        self.used >= self.limit
    }

    /// Returns the number of bytes by which already accepted work may exceed the limit.
    const fn margin(self) -> u64 {
        self.limit / 8
    }

    /// Returns whether `more` additional bytes fit within the limit plus the margin for accepted
    /// work.
    pub const fn fits_limit_plus_margin(self, more: u64) -> bool {
        self.used.saturating_add(more) <= self.limit.saturating_add(self.margin())
    }

    /// Returns whether `more` additional bytes fit within the limit plus twice the margin. This
    /// bounds the memory for restoring a backup or holding one in memory.
    pub const fn fits_hard_limit(self, more: u64) -> bool {
        self.used.saturating_add(more) <= self.limit.saturating_add(2 * self.margin())
    }

    /// Returns how many bytes count against the hard limit for a backup that needs `bytes`, and is
    /// from nodes whose limit was `source_limit`.
    ///
    /// Accepted work can take a state beyond the hard limit. What equal nodes have held, these can
    /// hold too, so such a backup only requires that they are almost empty.
    pub fn charge_for_backup(self, bytes: u64, source_limit: Option<u64>) -> u64 {
        // Equal machines differ slightly in the memory that they report.
        let slack = self.limit / 64;
        if source_limit.is_some_and(|source| source <= self.limit.saturating_add(slack)) {
            bytes.min(self.limit.saturating_add(2 * self.margin() - slack))
        } else {
            bytes
        }
    }

    /// Returns the memory limit for cache keys: `configured`, capped at the eviction threshold of
    /// the majority's limit.
    pub fn cache_key_limit(self, configured: u64) -> u64 {
        configured.min(percent_of(self.limit, EVICTION_PERCENT))
    }

    /// Returns the memory shortage to report to the operator, if any.
    pub fn shortage(self) -> Option<Shortage> {
        let is_smaller = self.own < percent_of(self.limit, 90);
        if is_smaller && self.used >= self.own {
            Some(Shortage::Outgrown)
        } else if self.is_full() {
            Some(Shortage::Full)
        } else if is_smaller && self.used >= self.own / 2 {
            Some(Shortage::Smaller)
        } else {
            (self.used >= percent_of(self.limit, 90)).then_some(Shortage::NearlyFull)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn sizes_are_rounded_as_an_allocator_does() {
        let sizes = [0, 16, 17, 100, 129, 1_024, 1_025, 300_000];
        assert_eq!(sizes.map(allocation_size), [16, 16, 32, 112, 160, 1_024, 1_280, 327_680]);
    }

    #[test]
    fn data_budget_matches_the_figures_in_the_manual() {
        let of = |allowed| data_budget(default_budget(allowed * MIB)) / MIB;
        assert_eq!([of(128), of(512), of(4_096)], [46, 266, 2_846]);
    }

    #[test]
    fn cache_is_scaled_down_only_if_needed_and_evicts_before_a_warning() {
        let limit = |budget| Usage::new(0, budget, std::iter::empty()).cache_key_limit(256 * MIB);
        assert_eq!(limit(4_096 * MIB), 256 * MIB);
        let keys = limit(266 * MIB);
        assert_eq!(keys / MIB, 226);
        assert_eq!(Usage::new(keys, 266 * MIB, std::iter::empty()).shortage(), None);
    }

    #[test]
    fn the_limit_is_that_of_a_majority() {
        let limit = |voters: &[Option<u64>]| Usage::new(0, 5, voters.iter().copied()).limit;
        assert_eq!(limit(&[Some(1), Some(9), Some(7)]), 7);
        assert_eq!(limit(&[Some(1), Some(9), None]), 5);
        assert_eq!(limit(&[Some(1), Some(9)]), 1);
        assert_eq!(limit(&[Some(1), Some(2), Some(8), Some(9)]), 2);
        assert_eq!(limit(&[]), 5);
    }

    #[test]
    fn a_member_with_less_memory_is_named_before_it_runs_out() {
        let of = |own, used| Usage { used, own, limit: 1_000 }.shortage();
        assert_eq!([of(400, 199), of(950, 600)], [None, None]);
        assert_eq!([of(400, 200), of(400, 400)], [Shortage::Smaller, Shortage::Outgrown].map(Some));
        assert_eq!(
            [of(950, 900), of(950, 1_000)],
            [Shortage::NearlyFull, Shortage::Full].map(Some)
        );
    }

    #[test]
    fn hard_limit_is_a_quarter_above_the_limit() {
        let usage = |used| Usage { used, own: 800, limit: 800 };
        assert!(usage(1_000).fits_hard_limit(0) && !usage(1).fits_hard_limit(1_000));
    }

    #[test]
    fn an_overfull_backup_fits_only_empty_nodes_that_are_as_large_as_its_source() {
        let fits = |used, source_limit| {
            let usage = Usage { used, own: 6_400, limit: 6_400 };
            usage.fits_hard_limit(usage.charge_for_backup(10_000, source_limit))
        };
        assert!(fits(100, Some(6_400)) && fits(0, Some(6_500)));
        assert!(!fits(200, Some(6_400)) && !fits(0, Some(7_000)) && !fits(0, None));
    }

    #[test]
    fn cache_key_limit_follows_the_majority_on_every_member() {
        let voters = [Some(1_000), Some(2_000), Some(9_000)];
        let at = |own| Usage::new(0, own, voters.into_iter());
        assert_eq!([1_000, 9_000].map(|own| at(own).cache_key_limit(5_000)), [1_700; 2]);
        assert_eq!(at(1_000).cache_key_limit(1_500), 1_500);
    }
}
