//! Data that a replica keeps for its own node.

/// A value that is not part of the replicated state, so all instances compare equal.
#[derive(Debug, Clone, Default)]
pub(super) struct Transient<T>(pub(super) T);

impl<T> PartialEq for Transient<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> Eq for Transient<T> {}
