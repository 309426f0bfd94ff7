//! The rule for a write whose caller has gone.
//!
//! Clients give up after a timeout, do not repeat the command, and may write the key again through
//! another node. So the node finishes the write, and the leader compares it with each key that it
//! changes:
//!
//! - **L1 Whole.** A transaction or script runs whole, or not at all. A pipeline runs up to some
//!   command, and none after it.
//! - **L2 No undoing.** It never replaces a [newer](Age::Newer) value, and never brings back a key
//!   that was deleted after it arrived.
//! - **L3 No taking.** It is skipped if it takes elements or a lock for its caller. On a value of
//!   [unclear](Age::Unclear) age, a plain delete runs, and any other write is skipped.
//! - **L4 Otherwise it runs**, because frameworks do not repeat it.
//! - **L5 No side effects.** A write that is skipped or refused changes no data. It evicts the cached
//!   values that it would have replaced.
//!
//! # Bounds
//! - A copy that was already on its way when the caller left runs as it was sent.
//! - The node must stay alive, and it skips late writes beyond [`WRITES_MAX`] or [`AGE_MAX_MS`].

use crate::cache::edit::{Edit, EditKind};
use crate::cache::op::Condition;
use crate::cache::records::Record;
use crate::node::RaftId;

/// Maximum number of late writes that a node keeps.
pub const WRITES_MAX: usize = 100_000;
/// Maximum total size of the late writes that may store values.
pub(super) const BYTES_MAX: usize = 16 << 20;
/// How long a node tries to finish a late write. After an election, the leader cannot tell that
/// a value of an earlier term is newer, so a very old delete would remove current data.
pub const AGE_MAX_MS: u64 = 600_000;

/// Whether a stored value is older or newer than a late write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Age {
    /// The value was stored before the caller left, by a write that the same node accepted earlier,
    /// or by the late request itself. A new time to live does not make a value newer.
    Older,
    /// The value was stored by a write that a node accepted after the late one.
    Newer,
    /// The value cannot be proved to be older or newer.
    Unclear,
}

/// The position of a late request in the history of the cache.
#[derive(Debug, Clone, Copy)]
pub(in crate::cache) struct Position {
    /// A version that the store had reached before the caller left.
    pub(in crate::cache) known: u64,
    /// The node that accepted the request, if it accepted the request in order.
    pub(in crate::cache) in_order_at: Option<RaftId>,
    /// When its node accepted the request, by the clock of the current leader.
    pub(in crate::cache) accepted_ms: u64,
    /// The version before the current leader's first batch. The times of earlier values come from
    /// another clock.
    pub(in crate::cache) term_start: u64,
    /// The version before the request's own first write.
    pub(in crate::cache) request_start: u64,
    /// Whether the current leader has executed a request that was accepted after this one.
    pub(in crate::cache) has_newer_writes: bool,
}

impl Position {
    /// Returns whether the change with this version and sender is [older](Age::Older).
    pub(in crate::cache) fn is_older(self, version: u64, sender: RaftId) -> bool {
        let is_from_same_node = sender != 0 && self.in_order_at == Some(sender);
        version <= self.known || is_from_same_node || version > self.request_start
    }

    pub(in crate::cache) fn age_of(self, record: &Record) -> Age {
        if self.is_older(record.value_version(), record.sender) {
            Age::Older
        } else if record.value_version() > self.term_start && record.accepted_ms > self.accepted_ms
        {
            Age::Newer
        } else {
            Age::Unclear
        }
    }
}

/// Returns whether the caller expects `edit` to remove or replace any value that the key has.
pub(in crate::cache) fn outdates_value(edit: &Edit) -> bool {
    edit.deletes()
        || (matches!(edit.kind, EditKind::Set(_) | EditKind::Store(_))
            && matches!(edit.condition, Condition::Always | Condition::Present))
}

/// Returns whether `edit` itself names the state that it applies to, so that no delay can make it
/// replace a newer value.
pub(in crate::cache) const fn is_guarded(edit: &Edit) -> bool {
    matches!(edit.condition, Condition::Version(_)) || matches!(edit.kind, EditKind::Fill { .. })
}
