//! The rule for a write whose caller has gone.
//!
//! Cache adapters give up after a timeout, do not repeat the command, and may write the key again
//! through another node. So a late write must remove the value that it has made outdated, and must
//! not replace a value that was written after it. The leader compares each key's value with the
//! write:
//!
//! | the value is | what happens |
//! |---|---|
//! | [older](Age::Older) | The write runs as it was sent. |
//! | [newer](Age::Newer) | The value stays. |
//! | [of unclear age](Age::Unclear) | A delete deletes it, and a write of a value evicts it. A time to live is set if the key has none. |
//! | missing | The key is not created, because it may have been deleted after the write. A load of it is cancelled. |
//!
//! A transaction is judged as a whole. In an evicting cache, it runs on its older values if it
//! replaces or removes all other keys that it changes: the result equals that of the whole
//! transaction, followed by the newer writes and some evictions. Otherwise none of it runs, and its
//! older values are treated like those of unclear age.
//!
//! A cache that may not evict runs a transaction that stores values only if all values that it
//! changes are older.
//!
//! A transaction that adds or removes elements of a collection never runs late. A collection of
//! unclear age may have newer elements, so a delete can only evict it. If it cannot be evicted, the
//! transaction deletes no other key either.
//!
//! # Exceptions
//! - A fenced key or a pinned counter is not evicted, and no key is unless the policy is `evict`.
//! - A change with a request id only evicts if another copy of it may have run and been forgotten.
//! - A copy that was already on its way when the caller left runs as it was sent.
//! - The node must stay alive, and it drops late writes beyond [`WRITES_MAX`] or [`AGE_MAX_MS`].

use crate::cache::edit::{Edit, EditKind};
use crate::cache::item::Expiry;
use crate::cache::op::Condition;
use crate::cache::records::Record;
use crate::node::RaftId;

/// Maximum number of late writes that a node keeps.
pub const WRITES_MAX: usize = 100_000;
/// Maximum total size of the late writes that keep their values.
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
    /// The value was set by a write that a node accepted after the late one.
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
}

impl Position {
    pub(in crate::cache) fn age_of(self, record: &Record) -> Age {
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

/// Returns what is left of a late edit that must not store its value: the removal of the value that
/// it has outdated.
pub(in crate::cache) fn outdated_value_removal(edit: Edit) -> Edit {
    if edit.deletes() {
        return edit;
    }
    let kind = EditKind::Remove { up_to: u64::MAX, if_evictable: true };
    Edit { kind, expiry: Expiry::Kept, fence: None, ..edit }
}
