//! Adjusts views to the current time.
//!
//! The machine only knows the time of the last entry, but the leader knows how long ago that was.
//! Times shown to users and clients are relative to now.

use super::{Delay, Holder, LockView, SessionView, Waiter};

/// A view whose times can be adjusted.
pub trait AdjustAge {
    /// Returns the view as it will be `by_ms` later if nothing else changes.
    #[must_use]
    fn aged(self, by_ms: u64) -> Self;
}

impl AdjustAge for Holder {
    fn aged(self, by_ms: u64) -> Self {
        Self { expires_in_ms: self.expires_in_ms.saturating_sub(by_ms), ..self }
    }
}

impl AdjustAge for Waiter {
    fn aged(self, by_ms: u64) -> Self {
        Self { waiting_ms: self.waiting_ms.saturating_add(by_ms), ..self }
    }
}

impl AdjustAge for Delay {
    fn aged(self, by_ms: u64) -> Self {
        Self { remaining_ms: self.remaining_ms.saturating_sub(by_ms), ..self }
    }
}

impl AdjustAge for SessionView {
    fn aged(self, by_ms: u64) -> Self {
        Self { expires_in_ms: self.expires_in_ms.saturating_sub(by_ms), ..self }
    }
}

impl AdjustAge for LockView {
    fn aged(self, by_ms: u64) -> Self {
        Self {
            holders: self.holders.aged(by_ms),
            waiters: self.waiters.aged(by_ms),
            delay: self.delay.aged(by_ms),
            ..self
        }
    }
}

impl<T: AdjustAge> AdjustAge for Vec<T> {
    fn aged(self, by_ms: u64) -> Self {
        self.into_iter().map(|item| item.aged(by_ms)).collect()
    }
}

impl<T: AdjustAge> AdjustAge for Option<T> {
    fn aged(self, by_ms: u64) -> Self {
        self.map(|item| item.aged(by_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aging_reduces_the_remaining_delay_and_stops_at_zero() {
        let delay = Delay { remaining_ms: 100, reason: "lease expired".into() };
        assert_eq!(delay.clone().aged(40).remaining_ms, 60);
        assert_eq!(Some(delay).aged(400).unwrap().remaining_ms, 0);
    }
}
