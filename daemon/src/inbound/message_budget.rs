//! Memory for long messages, shared by all protocols.

use std::sync::Arc;

use dsync::transport::InboundBudget;
use dsync_core::access::Right;

/// The memory budget for long client messages that are still being received. Read-only clients have
/// a separate budget, so that they can only delay each other.
#[derive(Debug, Clone)]
pub(crate) struct MessageBudget {
    readers: Arc<InboundBudget>,
    writers: Arc<InboundBudget>,
}

impl MessageBudget {
    /// Creates a budget of `bytes` for writers and a quarter of that for readers, by calling `part`
    /// with each size.
    pub(crate) fn new(bytes: usize, part: impl Fn(usize) -> Arc<InboundBudget>) -> Self {
        Self { readers: part(bytes / 4), writers: part(bytes) }
    }

    pub(crate) fn budget_for_right(&self, right: Right) -> Arc<InboundBudget> {
        Arc::clone(match right {
            Right::Monitor | Right::Reader => &self.readers,
            Right::Writer | Right::Admin => &self.writers,
        })
    }
}
