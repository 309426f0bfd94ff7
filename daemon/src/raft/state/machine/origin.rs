//! Writes a cluster's [`Origin`] to the log before any command.
//!
//! Each leader repeats it with the current time, which raises the counters. So a cluster whose
//! machines were all restored from snapshots does not issue the same numbers again.

use std::sync::atomic::Ordering;

use dsync_core::protocol::unique_numbers::{CountFrom, Origin};

use super::Shared;
use crate::raft::engine::ProposeError;
use crate::raft::state::replica;
use crate::telemetry::wall_ms;

impl Shared {
    /// Prepends an [`Origin`], the starting value for unique numbers, to the data of a log entry. A
    /// leader does so until an origin from its term has been applied, because any of its concurrent
    /// proposals may be first in the log.
    ///
    /// # Errors
    /// [`ProposeError::Refused`] if the origin cannot be encoded.
    pub(crate) fn with_origin(
        &self,
        entry: Vec<u8>,
        term: u64,
        from: CountFrom,
    ) -> Result<Vec<u8>, ProposeError> {
        if self.origin_term.load(Ordering::Relaxed) == term {
            return Ok(entry);
        }
        let Some(cluster) = *self.cluster.borrow() else { return Ok(entry) };
        let first = self.machine.lock().origin();
        let origin = match first {
            None => Origin::new(cluster, from, wall_ms()),
            Some(first) => first.advanced_to(wall_ms()),
        };
        replica::with_origin(origin, entry)
    }
}
