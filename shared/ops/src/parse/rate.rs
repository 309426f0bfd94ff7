//! Parses and formats the rate limits of job deliveries.

use std::fmt;

use dsync_core::queue::{DELAY_MAX_MS, Rate};

use super::duration;
use crate::human;

/// Maximum number of jobs in a rate.
const JOBS_MAX: u64 = 1_000_000;
/// Time units and their lengths in milliseconds, longest first.
const UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// A rate limit. `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RateLimit(pub Option<Rate>);

impl RateLimit {
    /// Returns the jobs per second, rounded up, or 0 if there is no limit.
    pub fn per_second(self) -> u32 {
        self.0.map_or(0, Rate::per_second)
    }

    /// Returns the exact rate if it is not a whole number of jobs per second.
    pub fn fractional_rate(self) -> Option<Rate> {
        self.0.filter(|rate| !(u64::from(rate.jobs) * 1_000).is_multiple_of(rate.per_ms))
    }
}

impl fmt::Display for RateLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(Rate { jobs, per_ms }) = self.0 else { return f.write_str("0") };
        let fitting = UNITS.into_iter().find(|(_, ms)| per_ms.is_multiple_of(*ms));
        match fitting.map_or(("ms", per_ms), |(unit, ms)| (unit, per_ms / ms)) {
            (unit, 1) => write!(f, "{jobs}/{unit}"),
            (unit, count) => write!(f, "{jobs}/{count}{unit}"),
        }
    }
}

/// Parses a rate: `50` or `0.5` per second, `100/m` or `1/10s`. 0 means no limit.
pub fn rate(text: &str) -> Result<RateLimit, String> {
    let bad = || format!("{text:?} is not a rate; write 50 or 0.5 (per second), 100/m or 1/10s");
    let (number, time) = text.trim().split_once('/').unwrap_or((text.trim(), "s"));
    let count = if time.starts_with(|c: char| c.is_ascii_alphabetic()) { "1" } else { "" };
    let per_ms = human::millis(duration(&format!("{count}{time}")).map_err(|_| bad())?);
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    let decimals = decimals.trim_end_matches('0');
    let jobs: u64 = format!("{whole}{decimals}").parse().map_err(|_| bad())?;
    let scale = u32::try_from(decimals.len()).ok().and_then(|places| 10_u64.checked_pow(places));
    let scale = scale.filter(|_| per_ms > 0).ok_or_else(bad)?;
    if jobs == 0 {
        return Ok(RateLimit(None));
    }
    let common = greatest_common_divisor(jobs, scale);
    let jobs = jobs / common;
    let per_ms = per_ms.saturating_mul(scale / common);
    let limit = RateLimit(u32::try_from(jobs).ok().map(|jobs| Rate { jobs, per_ms }));
    if jobs > JOBS_MAX || per_ms > DELAY_MAX_MS || u64::from(limit.per_second()) > JOBS_MAX {
        return Err(format!(
            "{text:?} is out of range; use 1 to {JOBS_MAX} jobs per period of at most 30d, and at most {JOBS_MAX} per second"
        ));
    }
    Ok(limit)
}

const fn greatest_common_divisor(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { greatest_common_divisor(b, a % b) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_round_trip_through_their_display_format() {
        for (text, shown, per_second, is_fraction) in [
            ("0", "0", 0, false),
            ("50", "50/s", 50, false),
            ("50.0", "50/s", 50, false),
            ("0.5", "1/2s", 1, true),
            ("1/10s", "1/10s", 1, true),
            ("100/m", "100/m", 2, true),
            ("120/min", "120/m", 2, false),
            ("1.5/h", "3/2h", 1, true),
            ("1/300ms", "1/300ms", 4, true),
        ] {
            let limit = rate(text).unwrap();
            assert_eq!((limit.to_string().as_str(), limit.per_second()), (shown, per_second));
            assert_eq!((limit.fractional_rate().is_some(), rate(shown)), (is_fraction, Ok(limit)));
        }
        for bad in
            ["", "-1", "x", "1/", "/s", "1/0s", "1/31d", "1000001", "2000/ms", "1.2.3", "1e3"]
        {
            assert!(rate(bad).is_err(), "{bad}");
        }
    }
}
