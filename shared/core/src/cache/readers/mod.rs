//! Reads from the replica: how every cache node answers reads by itself, and
//! why they are linearizable.
//!
//! A node may read its replica while it has a *lease* from the leader. A log index is *stable* once
//! every node that may have a lease has applied it. No result leaves a node before the entries that
//! it depends on are stable. So once any client has seen a change, no node can return an older
//! state.
//!
//! - [`Reader`] is a node's side of its lease.
//! - [`Grantor`] is the leader's side. It computes the stable index from how far the nodes have
//!   applied the log, which they say in their replies to appends and in each [`Report`].
//! - [`Changes`] tells which index a result depends on, so that a write delays only reads of its
//!   key.
//!
//! A node without a lease reads at the leader, which waits for the stable index in the same way.
//!
//! # Granting a lease
//! The order of these steps matters:
//! 1. The leader records the node as a holder. From now on the stable index waits for the node.
//! 2. A majority confirms the leadership (ReadIndex). Any later leader is therefore elected after
//!    the request was sent, and knows when the lease ends at the latest.
//! 3. The leader checks that the node is a member, and replies with its own applied index.
//! 4. The node uses the lease once it has applied that index. The lease counts from the sending of
//!    the request, and the leader waits 5 % longer.
//!
//! # Invariants
//! - **R1 Holders are current.** A node with a usable lease has applied every stable index.
//! - **R2 Results are stable.** No result leaves a node before the index that it depends on is
//!   stable. This includes refused writes and listings, but neither reads that accept a stale value
//!   nor statistics.
//! - **R3 Elections.** A new leader treats every member as a holder for one lease. If the
//!   membership has changed within the last lease, no index becomes stable until that lease is
//!   over. A leader counts only the entries of its own term, because it does not know the holders
//!   of later terms.
//! - **R4 Progress.** The leader renews no lease of a node that lags. So a slow, dead or
//!   unreachable node delays writes for at most one lease.
//! - **R5 Expiry.** Only the log expires a key. A node sends the read of a key that may have
//!   expired to the leader, so R1 and R2 do not depend on its estimate of the time.
//!
//! The model checker in `model_tests` runs the reader and the grantor against R1 and R3. The seeded
//! test in `tests` runs the machine against R2 and R5.

mod changes;
mod grantor;
mod lengths;
mod message;
#[cfg(test)]
mod model_tests;
mod reader;
#[cfg(test)]
mod tests;

pub use self::changes::Changes;
pub(super) use self::changes::Touched;
pub use self::grantor::{Grantor, Inheritance, LAG_MS};
pub use self::lengths::{DEFAULT_LEASE_MS, LeaseLengths};
pub use self::message::{Grant, Report, ReportReply, Time, Wish};
pub use self::reader::{Reader, SentRequest, renewal_interval_ms};

/// Returns for how long the leader waits for a lease, because clocks may run at different rates.
pub const fn with_margin(lease_ms: u64) -> u64 {
    lease_ms + lease_ms.div_ceil(20)
}
