//! The memory of a node: how much its data may take, and when new work is refused.
//!
//! Data is counted, not measured: the resident size does not fall when data is removed, and a refusal
//! must end then. The counts decide nothing in a state machine, so they may change between versions.

use crate::config::{CacheConfig, NodeConfig, Store};
use crate::node::Role;

/// For the program, the end of the log, and requests on their way; at most half of the budget.
pub(crate) const RESERVE: u64 = 128 << 20;
/// The counters in front of shared bytes.
pub(crate) const SHARED: usize = 16;
/// The percentage of its limit at which a cache evicts: below the level of a warning.
const EVICTS_AT: u64 = 85;

/// What an allocator takes for so many bytes: it has four sizes between two powers of two. The cache decides
/// by this which writes fit, so a change needs a new format.
pub(crate) fn allocated(bytes: usize) -> u64 {
    let bytes = u64::try_from(bytes).unwrap_or(u64::MAX >> 1).max(1);
    bytes.next_multiple_of((1_u64 << bytes.ilog2() >> 2).max(16))
}

/// The memory of so many records of one size.
pub(crate) fn of_records(count: usize, each: u64) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX).saturating_mul(each)
}

pub(crate) fn percent(of: u64, percent: u64) -> u64 {
    of / 100 * percent
}

/// The default of `MAX_MEMORY_BYTES` for a process that the system allows so many bytes.
pub fn default_budget(allowed: u64) -> u64 {
    percent(allowed, 90)
}

/// What data may take of a budget. The rest is the reserve, and a quarter of the data for what changes while a
/// snapshot is written and for what the allocator keeps.
fn for_data(budget: u64) -> u64 {
    percent(budget - RESERVE.min(budget / 2), 80)
}

/// What one role of a node may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    /// The limit of its replicated state; `None`: there is none.
    pub state: Option<u64>,
    /// The settings of the cache, lowered until they fit.
    pub cache: CacheConfig,
}

impl Share {
    /// The share of the role of this configuration.
    pub fn of(config: &NodeConfig) -> Self {
        let Some(all) = config.limits.memory_bytes.map(for_data) else {
            return Self { state: None, cache: config.cache };
        };
        let own = match config.role {
            _ if !config.has_all_roles => all,
            Role::Lock => percent(all, 20),
            Role::Queue | Role::Cache => percent(all, 40),
        };
        if config.role == Role::Cache {
            Self::of_cache(own, config.cache, config.store)
        } else {
            Self { state: Some(own), cache: config.cache }
        }
    }

    fn of_cache(own: u64, asked: CacheConfig, store: Store) -> Self {
        let keys = if store == Store::Raft { asked.memory_bytes } else { 0 };
        let wanted = u128::from(asked.bytes) + u128::from(keys) * 100 / u128::from(EVICTS_AT);
        let fitted = |bytes: u64| {
            let part = u128::from(bytes) * u128::from(own) / wanted.max(1);
            u64::try_from(part).map_or(bytes, |part| part.min(bytes)).max(1)
        };
        let memory_bytes = if keys > 0 { fitted(keys) } else { asked.memory_bytes };
        let cache = CacheConfig { bytes: fitted(asked.bytes), memory_bytes, ..asked };
        Self { state: Some(own.saturating_sub(cache.bytes)), cache }
    }
}

/// The memory of a replicated state, which is the same at all members, against their limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Usage {
    /// What the state takes.
    pub used: u64,
    /// The limit of this member.
    pub own: u64,
    /// The largest limit that a majority of the voters has.
    pub limit: u64,
}

/// What takes most of the memory of a role, for refusals and for the doctor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LargestUse {
    /// A clause such as "the jobs of queue mails take 90 MiB".
    pub what: String,
    /// How to free that memory.
    pub fix: String,
}

/// Converts bytes to MiB, rounding up.
pub const fn mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

/// What is wrong with the memory of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shortage {
    /// New work will soon be refused.
    NearlyFull,
    /// New work is refused.
    Full,
    /// The state has reached half of its limit, and the majority would let it pass that.
    Smaller,
    /// The state has passed its limit, and the majority goes on.
    Outgrown,
}

impl Usage {
    /// `voters` are the limits of the voters; one that has not told its own counts as this member.
    pub fn new(used: u64, own: u64, voters: impl Iterator<Item = Option<u64>>) -> Self {
        let mut limits: Vec<u64> = voters.map(|limit| limit.unwrap_or(own)).collect();
        limits.sort_unstable_by(|one, other| other.cmp(one));
        Self { used, own, limit: limits.get(limits.len() / 2).copied().unwrap_or(own) }
    }

    /// True if new work is refused.
    pub const fn is_full(self) -> bool {
        self.used >= self.limit
    }

    /// By how much work that was accepted may pass the limit.
    const fn margin(self) -> u64 {
        self.limit / 8
    }

    /// True if so many more bytes stay within that margin.
    pub const fn takes(self, more: u64) -> bool {
        self.used.saturating_add(more) <= self.limit.saturating_add(self.margin())
    }

    /// True if they stay within twice the margin: the most that a state reaches, and so a backup.
    pub const fn survives(self, more: u64) -> bool {
        self.used.saturating_add(more) <= self.limit.saturating_add(2 * self.margin())
    }

    /// The limit of the keys of a cache: what is `configured`, if the majority has the memory for it.
    pub fn for_keys(self, configured: u64) -> u64 {
        configured.min(percent(self.limit, EVICTS_AT))
    }

    /// What an operator must know.
    pub fn shortage(self) -> Option<Shortage> {
        let is_smaller = self.own < percent(self.limit, 90);
        if is_smaller && self.used >= self.own {
            Some(Shortage::Outgrown)
        } else if self.is_full() {
            Some(Shortage::Full)
        } else if is_smaller && self.used >= self.own / 2 {
            Some(Shortage::Smaller)
        } else {
            (self.used >= percent(self.limit, 90)).then_some(Shortage::NearlyFull)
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
        assert_eq!(sizes.map(allocated), [16, 16, 32, 112, 160, 1_024, 1_280, 327_680]);
    }

    #[test]
    fn data_gets_what_the_manual_says() {
        let of = |allowed| for_data(default_budget(allowed * MIB)) / MIB;
        assert_eq!([of(128), of(512), of(4_096)], [46, 266, 2_846]);
    }

    #[test]
    fn a_cache_is_lowered_only_if_it_does_not_fit_and_evicts_before_a_warning() {
        let asked = CacheConfig::default();
        assert_eq!(Share::of_cache(4_096 * MIB, asked, Store::Raft).cache, asked);
        let Share { state, cache } = Share::of_cache(266 * MIB, asked, Store::Raft);
        assert_eq!((cache.bytes / MIB, cache.memory_bytes / MIB), (122, 122));
        let full = Usage::new(cache.memory_bytes, state.unwrap(), std::iter::empty());
        assert_eq!(full.shortage(), None);
        let on_redis = Share::of_cache(100 * MIB, asked, Store::Redis).cache;
        assert_eq!(on_redis, CacheConfig { bytes: 100 * MIB, ..asked });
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
    fn a_state_survives_a_quarter_above_its_limit() {
        let usage = |used| Usage { used, own: 800, limit: 800 };
        assert!(usage(1_000).survives(0) && !usage(1).survives(1_000));
    }

    #[test]
    fn a_cache_follows_the_memory_of_the_majority_whoever_leads() {
        let voters = [Some(1_000), Some(2_000), Some(9_000)];
        let at = |own| Usage::new(0, own, voters.into_iter());
        assert_eq!([1_000, 9_000].map(|own| at(own).for_keys(5_000)), [1_700; 2]);
        assert_eq!(at(1_000).for_keys(1_500), 1_500);
    }
}
