//! Estimates the wall-clock time from several clocks, one of which may be wrong.

/// Maximum difference at which two clocks are considered to agree.
const AGREE_MS: u64 = 50;

/// Returns the median of the `readings` from the clocks that answered, out of `expected` clocks.
/// Returns `None` if fewer than two answered, unless only one is expected.
///
/// With an even number of readings, the lower middle one is used, because a late job does less harm
/// than an early one. The upper one is used instead if it is closer to `before`, the previous
/// result advanced by a monotonic clock. This keeps a slow clock from taking over when a third
/// stops answering.
pub fn median_wall_clock_ms(readings: &[u64], expected: usize, before: Option<u64>) -> Option<u64> {
    if readings.len() < expected.min(2) {
        return None;
    }
    let sorted = sorted(readings);
    let lower = *sorted.get(sorted.len().checked_sub(1)? / 2)?;
    let upper = *sorted.get(sorted.len() / 2)?;
    let is_closer = before.is_some_and(|before| upper.abs_diff(before) < lower.abs_diff(before));
    Some(if is_closer { upper } else { lower })
}

/// Returns whether a majority of the clocks agree, so that the others cannot move the median.
pub fn has_majority_agreement(readings: &[u64], expected: usize) -> bool {
    let agree =
        |some: &[u64]| some.first().zip(some.last()).is_some_and(|(a, z)| z - a <= AGREE_MS);
    sorted(readings).windows(expected / 2 + 1).any(agree)
}

fn sorted(readings: &[u64]) -> Vec<u64> {
    let mut sorted = readings.to_vec();
    sorted.sort_unstable();
    sorted
}
