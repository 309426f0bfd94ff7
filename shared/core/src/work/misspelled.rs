//! Connects a queue that has no consumer with the queues that its consumers may be polling instead.

use super::{Obstacle, QueueReport, WARN_AFTER_MS};
use crate::did_you_mean::closest_name;
use crate::protocol::name::Name;

/// Maximum number of unused queues that one finding lists.
const LISTED_MAX: usize = 3;

impl QueueReport {
    /// Returns whether jobs wait and no consumer polls the queue.
    pub fn lacks_consumer(&self) -> bool {
        self.findings.iter().any(|it| matches!(it.obstacle, Obstacle::NoConsumer { .. }))
    }

    /// Adds a clue to the finding about a missing consumer. `unused` are the queues that consumers
    /// poll, but that never had a job.
    ///
    /// A similar name is almost certainly a typo, so even a barely used queue gets a warning. Other
    /// names are mentioned only if this queue never had a consumer.
    pub fn point_to_unused_queues(&mut self, unused: &[Name]) {
        let similar = closest_name(self.stats.queue.as_str(), unused.iter().map(Name::as_str));
        let waited_ms = self.stats.oldest_ms.unwrap_or(0);
        for finding in &mut self.findings {
            let Obstacle::NoConsumer { for_ms, last, unused_queues, .. } = &mut finding.obstacle
            else {
                continue;
            };
            let is_suspect =
                |name: &&Name| similar.map_or(last.is_none(), |it| it == name.as_str());
            *unused_queues = unused.iter().filter(is_suspect).take(LISTED_MAX).cloned().collect();
            finding.is_warning |= similar.is_some()
                && self.warn_after_ms.is_none()
                && waited_ms.min(*for_ms) >= WARN_AFTER_MS;
        }
    }
}
