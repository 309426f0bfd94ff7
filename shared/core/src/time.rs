//! Arithmetic on durations.

use std::time::Duration;

/// Converts a duration to milliseconds, saturating at `u64::MAX`.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Converts a duration to microseconds, saturating at `u64::MAX`.
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// A delay that doubles with each attempt, up to a maximum.
#[derive(Debug, Clone)]
pub struct ExponentialBackoff {
    first: Duration,
    max: Duration,
    current: Duration,
}

impl ExponentialBackoff {
    /// Creates a delay that starts at `first`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, current: first }
    }

    /// Returns the current delay.
    pub const fn current(&self) -> Duration {
        self.current
    }

    /// Returns the current delay, and doubles it for the next attempt.
    pub fn advance(&mut self) -> Duration {
        let delay = self.current;
        self.current = delay.saturating_mul(2).min(self.max);
        delay
    }

    /// Starts again at the first delay.
    pub const fn reset(&mut self) {
        self.current = self.first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_maximum_until_it_is_reset() {
        let mut backoff = ExponentialBackoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!([(); 5].map(|()| backoff.advance().as_secs()), [1, 2, 4, 5, 5]);
        backoff.reset();
        assert_eq!(backoff.current(), Duration::from_secs(1));
    }
}
