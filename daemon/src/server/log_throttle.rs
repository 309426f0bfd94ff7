//! Limits how often similar events are logged.

use std::time::Duration;

use dsync_core::collections::vec_map::VecMap;
use parking_lot::Mutex;
use tokio::time::Instant;

/// Minimum time between two log lines.
const PAUSE: Duration = Duration::from_secs(10);

/// Tracks when the next line may be logged for each kind of event.
#[derive(Debug, Default)]
pub(super) struct LogThrottle(Mutex<VecMap<&'static str, Instant>>);

impl LogThrottle {
    /// True for the first event of this kind, and for the first one after each pause.
    pub(super) fn now(&self, kind: &'static str) -> bool {
        let mut last = self.0.lock();
        let due = last.get(kind).is_none_or(|last| last.elapsed() >= PAUSE);
        if due {
            last.insert(kind, Instant::now());
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_line_in_ten_seconds() {
        let log_throttle = LogThrottle::default();
        assert!(log_throttle.now("a") && log_throttle.now("b"));
        assert!(!log_throttle.now("a"));
        tokio::time::advance(PAUSE).await;
        assert!(log_throttle.now("a"));
    }
}
