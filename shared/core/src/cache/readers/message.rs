//! The messages between a node and the leader. Their enums are append only.

use serde::{Deserialize, Serialize};

use crate::cache::stream::SenderId;

/// Tells the leader how far a node has applied the log, and carries a request about its lease or
/// the stable index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Report {
    /// The node that sends the report.
    pub sender: SenderId,
    /// The index of the last entry that the node has applied.
    pub applied: u64,
    /// What the node asks for.
    pub wish: Wish,
}

/// What a node asks of the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Wish {
    /// Asks for a reply as soon as this index is stable. The leader may reply earlier.
    Stable(u64),
    /// Asks for a lease.
    Lease {
        /// Increases with each request and each release of the sender.
        number: u64,
        /// The lease length that the node asks for.
        lease_ms: u64,
    },
    /// Gives up the leases of all requests with lower numbers, including unanswered ones.
    Release {
        /// Increases with each request and each release of the sender.
        number: u64,
        /// The highest term in a reply so far. It proves to the leader of that term that the node
        /// cannot have obtained a lease from an earlier leader afterwards.
        term: u64,
    },
}

/// The leader's reply to a [`Report`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReportReply {
    /// The leader's term.
    pub term: u64,
    /// A log index that the leader knows to be stable.
    pub stable: u64,
    /// The lease, if the node has asked for one and may have it.
    pub grant: Option<Grant>,
}

/// A read lease that the leader has granted to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Grant {
    /// The lease is usable once the node has applied this index.
    pub index: u64,
    /// The length of the lease, counted from the sending of the request.
    pub lease_ms: u64,
    /// The leader's time when it granted the lease.
    pub time: Time,
}

/// A point in time, expressed in both clocks by which keys can expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Time {
    /// The cluster time, which stops while there is no leader.
    pub cluster_ms: u64,
    /// The leader's wall clock, in milliseconds since 1970.
    pub unix_ms: u64,
}

impl Time {
    pub(super) const fn advanced_by(self, ms: u64) -> Self {
        Self {
            cluster_ms: self.cluster_ms.saturating_add(ms),
            unix_ms: self.unix_ms.saturating_add(ms),
        }
    }
}
