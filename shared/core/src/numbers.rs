//! Numbers that a deployment never uses twice, even if it loses a cluster: fencing tokens, session
//! ids, ids of events, receipts of jobs and versions of cached values.
//!
//! The clock counts 2^20 numbers a second, which is more than a cluster can use. So a counter that
//! begins at the clock stays behind it, and whatever begins at the clock later is above all of its
//! numbers. This holds unless the clock goes back, or an operator raises a counter beyond it.

use serde::{Deserialize, Serialize};

use crate::format::Format;
use crate::node::ClusterId;

/// Since this format, a cluster has an [`Origin`], and restores do not jump ahead of the clock.
pub const WITH_ORIGIN: Format = Format(3);

/// The clock has a second in these lowest bits of its number.
pub const SECOND_BITS: u32 = 20;
/// The clock stops here, in the year 2106: half of the numbers that a double holds exactly are left.
const CLOCK_MAX: u64 = (1 << 52) - (1 << SECOND_BITS);

/// The number of the clock, `wall_ms` after 1970.
pub fn of_clock(wall_ms: u64) -> u64 {
    (wall_ms.saturating_mul(1 << SECOND_BITS) / 1_000).min(CLOCK_MAX)
}

/// Whether a restore must skip numbers after the `last` one of its backup, because the cluster of
/// the backup may have used them since. The `clock` is above all of these, unless that cluster was
/// ahead of it.
pub fn needs_gap(format: Format, last: u64, clock: u64) -> bool {
    format < WITH_ORIGIN || last >= clock
}

/// Where a new cluster begins to count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CountFrom {
    /// Above all numbers of earlier clusters.
    #[default]
    Clock,
    /// At 1, for examples and tests.
    One,
}

/// The beginning of a cluster. Its leader puts it into the log, and the first one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The cluster.
    pub cluster: ClusterId,
    /// All its numbers are above this one.
    pub base: u64,
}

impl Origin {
    /// The origin of a cluster at this time. One that was formed at an earlier format goes on
    /// counting.
    pub fn new(cluster: ClusterId, from: CountFrom, wall_ms: u64) -> Self {
        let is_new = cluster.format() >= WITH_ORIGIN && from == CountFrom::Clock;
        Self { cluster, base: if is_new { of_clock(wall_ms) } else { 0 } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    #[test]
    fn the_clock_counts_a_million_a_second_and_stays_exact_in_a_double() {
        assert_eq!(of_clock(NOW_MS), (NOW_MS / 1_000) << 20, "as `raise-token` of any release");
        assert!(of_clock(NOW_MS + 1) > of_clock(NOW_MS) + 1_000);
        assert!(of_clock(u64::MAX) < 1 << 52);
    }

    #[test]
    fn only_a_new_cluster_begins_at_the_clock() {
        let base = |format, from| Origin::new(ClusterId::formed_at(format, 7), from, NOW_MS).base;
        assert_eq!(base(WITH_ORIGIN, CountFrom::Clock), of_clock(NOW_MS));
        assert_eq!(base(WITH_ORIGIN, CountFrom::One), 0);
        assert_eq!([1, 2].map(|format| base(Format(format), CountFrom::Clock)), [0, 0]);
    }
}
