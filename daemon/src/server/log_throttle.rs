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
    /// Returns whether to log an event of this kind, which is true for the first one and then once
    /// per pause.
    pub(super) fn should_log(&self, kind: &'static str) -> bool {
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
    async fn each_kind_of_event_is_logged_once_per_pause() {
        let log_throttle = LogThrottle::default();
        assert!(log_throttle.should_log("a") && log_throttle.should_log("b"));
        assert!(!log_throttle.should_log("a"));
        tokio::time::advance(PAUSE).await;
        assert!(log_throttle.should_log("a"));
    }
}
