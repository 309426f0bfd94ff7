//! What is left of a [late write](super::stream::late) that must not store its value.

use super::edit::{Edit, EditKind};
use super::item::Expiry;
use super::op::Op;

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
