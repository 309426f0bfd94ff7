//! Gets the [`Origin`] of a cluster into its log, ahead of all commands.
//!
//! Each leader repeats it with the current time, which raises the counters. So a cluster whose
//! machines were all restored from snapshots does not issue the same numbers again.

use std::sync::atomic::Ordering;

use dsync_core::format::Rule;
use dsync_core::unique_numbers::{CountFrom, Origin};

use super::Shared;
use crate::raft::engine::ProposeError;
use crate::raft::state::replica;
use crate::telemetry::wall_ms;

impl Shared {
    /// Prepends an origin to the data of a log entry, unless an origin from this term has already
    /// been applied. Until then every entry carries one, because any of them may end up first.
    ///
    /// # Errors
    /// [`ProposeError::Refused`]: it cannot be encoded.
    pub(crate) fn with_origin(
        &self,
        entry: Vec<u8>,
        term: u64,
        from: CountFrom,
    ) -> Result<Vec<u8>, ProposeError> {
        if self.origin_term.load(Ordering::Relaxed) == term || !self.format().has(Rule::Origin) {
            return Ok(entry);
        }
        let Some(cluster) = *self.cluster.borrow() else { return Ok(entry) };
        let first = self.machine.lock().origin();
        let origin = match first {
            None => Origin::new(cluster, from, wall_ms()),
            Some(first) if self.format().has(Rule::TermFollowsClock) => {
                first.advanced_to(wall_ms())
            }
            Some(_) => return Ok(entry),
        };
        replica::with_origin(origin, entry)
    }
}
