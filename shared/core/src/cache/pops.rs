//! Keeps the elements of blocking pops until their clients have them.
//!
//! A pop is *provisional* at first: its log entry also records how to undo it. The client's node
//! confirms it with the connection's next write, or [`CONFIRM_AFTER`] the reply, and returns the
//! elements if the client has left. The leader returns those of a pop that is still provisional
//! after six seconds, because its node has died, frozen or been cut off. So a fault may
//! deliver an element twice, but loses none.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::machine::BackingMachine;
use super::op::Key;
use crate::resp::call::Call;

/// How long a pop stays provisional, in cluster time.
pub(super) const RETURN_AFTER_MS: u64 = 6_000;
/// How long after its reply a node confirms a pop if the client writes nothing. Celery's worker
/// records its job on another connection, and drops the job if that fails.
pub const CONFIRM_AFTER: Duration = Duration::from_secs(1);
/// A node delivers no pop that took longer than this, because its confirmation could come too late.
pub const DELIVER_WITHIN_MS: u64 = RETURN_AFTER_MS - 2_000;

/// A provisional pop. Its id is the version that it took.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pop {
    pub(super) key: Key,
    /// When the leader returns the elements, in cluster time.
    pub(super) until: u64,
    /// The commands that put the elements back.
    pub(super) undo: Vec<Call>,
}

impl BackingMachine {
    /// Returns when the leader must next return the elements of a pop.
    pub fn next_pop_deadline(&self) -> Option<u64> {
        self.pops.values().next().map(|pop| pop.until)
    }
}
