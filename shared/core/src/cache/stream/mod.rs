//! Ordered writes: how the cache runs every write in order, and once.
//!
//! Each node puts the writes of its clients into an [`Outbox`], and sends them to the leader in
//! numbered [batches](WriteBatch). It sends one batch at a time, and resends it until it has the
//! result. The leader's [executor](super::executor) runs the writes, so no other node reads a key in
//! order to change it. [`readers`](super::readers) specifies reads.
//!
//! # Invariants
//! - **W1 Once.** A batch takes effect at most once, however often it is sent and whichever leader
//!   receives it. The machine keeps the number and the result of each node's last batch. The leader
//!   answers a copy with that result, and refuses lower numbers and earlier runs of the node. A
//!   change with a request id also takes effect at most once across nodes: see [`Seen`].
//! - **W2 Order.** The writes that a node accepts take effect in the order in which it accepted
//!   them. If the executor runs out of its work budget, it executes only the beginning of a batch,
//!   and the node sends the rest in its next batch.
//! - **W3 Certainty.** A write that is reported as not done never takes effect. So only the executor
//!   refuses a batch, and a node withdraws a write only if no copy of it can have reached a leader.
//! - **W4 Atomicity.** A [`Transaction`] changes all of its keys or none of them.
//! - **W5 Late writes.** A write whose caller has gone runs whole or not at all, and undoes no later
//!   one. [`late`] has the rule.
//! - **W6 Removals.** From the entry that records a flush or an invalidation on, no read or write
//!   sees a value that it covers. Later entries delete those values and count them.
//! - **W7 Opening.** The leader accepts batches only once it has opened the store, which follows an
//!   [import](super::import), and the end of every lease that an earlier release has granted.
//! - **W8 Restores.** A restore replaces the keys, and keeps the batch numbers.
//!
//! The model checker in `model_tests` runs the outbox, the executor and the machine against
//! these invariants.

mod counts;
pub mod late;
mod message;
#[cfg(test)]
mod model_tests;
mod outbox;
#[cfg(test)]
mod tests;
mod transaction;

pub use self::counts::KeyCounts;
pub use self::message::{
    BatchResult, Late, REPLY_BYTES, Refusal, Request, Results, Seen, SenderId, Write, WriteBatch,
    WriteResult,
};
pub use self::outbox::{Outbox, PipelineId, Ticket};
pub use self::transaction::{Rights, TRANSACTION_BYTES, Transaction, Watch};
