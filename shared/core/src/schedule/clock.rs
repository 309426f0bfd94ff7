//! The time of day, from several clocks of which one may be wrong.

/// Clocks that differ by no more than this agree.
const AGREE_MS: u64 = 50;

/// The time by the `readings` of those of `expected` clocks that have answered: their median.
/// `None` if only one has answered although there are more.
///
/// Of two middle readings the lower one counts, for a late job does less harm than an early one;
/// unless the other is closer to `before`, which is the last result, moved on by a monotonic clock.
/// So a slow clock does not take over when a third one falls silent.
pub fn time_of_day(readings: &[u64], expected: usize, before: Option<u64>) -> Option<u64> {
    if readings.len() < expected.min(2) {
        return None;
    }
    let sorted = sorted(readings);
    let lower = *sorted.get(sorted.len().checked_sub(1)? / 2)?;
    let upper = *sorted.get(sorted.len() / 2)?;
    let is_closer = before.is_some_and(|before| upper.abs_diff(before) < lower.abs_diff(before));
    Some(if is_closer { upper } else { lower })
}

/// Whether a majority of the clocks agrees, so that the others cannot move the median.
pub fn is_settled(readings: &[u64], expected: usize) -> bool {
    let agree =
        |some: &[u64]| some.first().zip(some.last()).is_some_and(|(a, z)| z - a <= AGREE_MS);
    sorted(readings).windows(expected / 2 + 1).any(agree)
}

fn sorted(readings: &[u64]) -> Vec<u64> {
    let mut sorted = readings.to_vec();
    sorted.sort_unstable();
    sorted
}
