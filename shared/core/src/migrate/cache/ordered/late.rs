//! The rule of format 6 for a write whose caller has gone.

use crate::cache::edit::{Edit, EditKind};
use crate::cache::item::Expiry;
use crate::cache::op::{Condition, Op};
use crate::cache::records::Record;
use crate::node::RaftId;

/// How long a node tried to finish a late write.
pub(super) const AGE_MAX_MS: u64 = 600_000;

/// Whether a stored value is older or newer than a late write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Age {
    /// The value was stored before the caller left, by a write that the same node accepted earlier,
    /// or by the late request itself. A new time to live does not make a value newer.
    Older,
    /// The value was set by a write that a node accepted after the late one.
    Newer,
    /// The value cannot be proved to be older or newer.
    Unclear,
}

/// The position of a late request in the history of the cache.
#[derive(Debug, Clone, Copy)]
pub(super) struct Position {
    /// A version that the store had reached before the caller left.
    pub(super) known: u64,
    /// The node that accepted the request, if it accepted the request in order.
    pub(super) in_order_at: Option<RaftId>,
    /// When its node accepted the request, by the clock of the current leader.
    pub(super) accepted_ms: u64,
    /// The version before the current leader's first batch. The times of earlier values come from
    /// another clock.
    pub(super) term_start: u64,
    /// The version before the request's own first write.
    pub(super) request_start: u64,
}

impl Position {
    pub(super) fn age_of(self, record: &Record) -> Age {
        let stored = record.value_version();
        let is_from_same_node = record.sender != 0 && self.in_order_at == Some(record.sender);
        if stored <= self.known || is_from_same_node || stored > self.request_start {
            Age::Older
        } else if record.last_overwrite_version() > self.term_start
            && record.accepted_ms > self.accepted_ms
        {
            Age::Newer
        } else {
            Age::Unclear
        }
    }
}

/// Returns whether the caller expects `edit` to remove or replace any value that the key has.
pub(super) fn outdates_value(edit: &Edit) -> bool {
    edit.deletes()
        || (matches!(edit.kind, EditKind::Set(_) | EditKind::Store(_))
            && matches!(edit.condition, Condition::Always | Condition::Present))
}

/// Returns whether `edit` itself names the state that it applies to, so that no delay can make it
/// replace a newer value.
pub(super) const fn is_guarded(edit: &Edit) -> bool {
    matches!(edit.condition, Condition::Version(_)) || matches!(edit.kind, EditKind::Fill { .. })
}

/// Returns an operation that removes the value outdated by `op`, provided that the value was set at
/// or before version `bound`.
pub(super) fn outdated_value_removal(op: &Op, bound: u64) -> Op {
    let edit = op.action.edit();
    let kind = if let EditKind::Remove { up_to, if_evictable } = edit.kind {
        EditKind::Remove { up_to: up_to.min(bound), if_evictable }
    } else {
        EditKind::Remove { up_to: bound, if_evictable: !edit.deletes() }
    };
    if edit.deletes() {
        return Op { request: op.request, action: Edit { kind, ..edit }.into() };
    }
    // The eviction has its own id, so that the caller can still repeat the write.
    Op::with_derived_id(op.request, Edit { kind, expiry: Expiry::Kept, fence: None, ..edit }.into())
}
