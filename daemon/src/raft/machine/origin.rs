//! Gets the [`Origin`] of a cluster into its log, ahead of all commands.

use std::sync::atomic::Ordering;

use dsync_core::format::Rule;
use dsync_core::unique_numbers::{CountFrom, Origin};

use super::Shared;
use crate::raft::engine::ProposeError;
use crate::raft::replica;
use crate::telemetry::wall_ms;

impl Shared {
    /// The data of a log entry, with an origin before it unless one was applied here. Every entry
    /// has it until then, because any of them may become the first one.
    ///
    /// # Errors
    /// [`ProposeError::Refused`]: it cannot be encoded.
    pub(in crate::raft) fn with_origin(
        &self,
        entry: Vec<u8>,
        from: CountFrom,
    ) -> Result<Vec<u8>, ProposeError> {
        if self.has_origin.load(Ordering::Relaxed) || !self.format().has(Rule::Origin) {
            return Ok(entry);
        }
        if self.machine.lock().has_origin() {
            self.has_origin.store(true, Ordering::Relaxed);
            return Ok(entry);
        }
        let Some(cluster) = *self.cluster.borrow() else { return Ok(entry) };
        replica::with_origin(Origin::new(cluster, from, wall_ms()), entry)
    }
}
