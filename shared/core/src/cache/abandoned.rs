//! The directory's rules for finishing a change whose caller has disconnected or does not learn the
//! outcome. Ordered writes have [their own rule](super::stream::late).
//!
//! Most cache adapters never retry a command, so the node finishes deletes and unconditional
//! writes. Otherwise the outdated value would stay. This depends only on the command, not on how
//! the key was written.
//!
//! To preserve later writes, the node uses two versions of the store:
//! - `known` is the last version that the node had seen when it accepted the change. Values up to
//!   this version are older than the change.
//! - `bound` is the first version that the store reports afterwards. Newer values are left alone.
//!
//! A delete removes any value up to `bound`. A write replaces a value up to `known`. It only evicts
//! a value between the two, which may be newer than its own, and it never creates a key.

use super::edit::{Edit, EditKind};
use super::item::{Expiry, Item};
use super::op::{Condition, Op, Value};

/// Returns whether a node should finish this edit even if its caller goes away.
pub fn should_finish_without_caller(edit: &Edit) -> bool {
    edit.deletes() || edit.is_unconditional_write()
}

/// Returns the edit to execute in place of one whose caller left before it could start.
///
/// The caller may have written a newer value since, which `known` would include. So a write only
/// evicts the key.
pub fn replacement_for_abandoned_edit(edit: Edit) -> Edit {
    if edit.deletes() {
        return edit;
    }
    Edit::new(EditKind::Remove { up_to: u64::MAX, if_evictable: true })
}

/// Returns an operation that removes the value outdated by `op`, provided that the value was set at
/// or before version `bound`.
pub fn outdated_value_removal(op: &Op, bound: u64) -> Op {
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

/// The next step in finishing an abandoned write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteStep {
    /// The key already has the new value.
    Done,
    /// The node executes this conditional write.
    Replace(Op),
    /// The node executes the [`outdated_value_removal`]. If the key is missing, the removal still cancels a load
    /// of the old value.
    Evict,
}

/// Decides how to finish `write`, given the item that the store has now. `value_version` is the
/// version at which its value was stored, because a new time to live does not make a value newer.
pub fn next_write_step(
    write: &Op,
    stored: &Item<Value>,
    value_version: u64,
    known: u64,
) -> WriteStep {
    match &stored.value {
        Some(_) if value_version <= known => {
            let condition = Condition::Version(stored.version);
            let action = Edit { condition, ..write.action.edit() }.into();
            WriteStep::Replace(Op { request: write.request, action })
        }
        Some(value) if write.action.value() == Some(value) => WriteStep::Done,
        Some(_) | None => WriteStep::Evict,
    }
}
