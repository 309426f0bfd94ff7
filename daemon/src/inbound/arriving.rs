//! Memory for long messages, shared by all protocols.

use std::sync::Arc;

use dsync::transport::InboundBudget;
use dsync_core::access::Right;

/// Memory for long messages of clients while they are received. Clients that only read have a
/// separate part, so that they delay only each other.
#[derive(Debug, Clone)]
pub(crate) struct MessageBudget {
    readers: Arc<InboundBudget>,
    writers: Arc<InboundBudget>,
}

impl MessageBudget {
    /// `part` makes a budget of the given size.
    pub(crate) fn new(bytes: usize, part: impl Fn(usize) -> Arc<InboundBudget>) -> Self {
        Self { readers: part(bytes / 4), writers: part(bytes) }
    }

    pub(crate) fn of(&self, right: Right) -> Arc<InboundBudget> {
        Arc::clone(match right {
            Right::Reader => &self.readers,
            Right::Writer | Right::Admin => &self.writers,
        })
    }
}
