//! The coherent cache: decisions of nodes, homes and the backing store.
//!
//! The cache has two modes. On Raft, it is a state machine on a log, and [`stream`] specifies its
//! writes and [`readers`] its reads. With Redis or write-back, it uses a directory.
//!
//! In the directory, every key has a *home*: a node that serves all requests for the key, one at a
//! time. The value is in the *backing store*. A node that has a *cache line* of the key reads it
//! without asking any other node. The home knows the holders, and revokes their lines before
//! another node may write. A line is valid only while the lease of its session is valid. So a
//! disconnected node stops reading by itself, and a home never waits longer than a lease for a node
//! that does not answer.
//!
//! - [`mod@line`]: a key at a node; [`line_events`]: its inputs and effects.
//! - [`directory`]: a key at its home.
//! - [`session`]: leases, on both sides; [`silence`]: when a dead node's lease has expired.
//! - [`removal`]: flushes and invalidations that the backing store remembers.
//! - [`store`]: the local store of a node, with its eviction policy.
//! - [`backing`]: fences, versions and repeated writes; [`command`]: commands and queries of the
//!   backing store.
//! - [`edit`]: changes of a value; [`merge`]: several changes in one write; [`marks`]: fences and
//!   loads; [`eviction`]: which keys a full backing store evicts; [`cost`]: the memory that keys
//!   use.
//! - [`machine`]: the backing store in Raft; [`redis`]: the one in Redis; [`pacing`]: how fast
//!   commands go to a slow one; [`resend`]: how long an unanswered write is sent again.
//!
//! The model checker in `model_tests` runs this same code.

pub mod abandoned;
pub mod backing;
pub mod command;
pub mod cost;
pub mod directory;
pub mod edit;
pub mod eviction;
pub mod item;
mod key;
pub mod line;
pub mod line_events;
pub mod losses;
pub mod machine;
pub mod marks;
pub mod membership;
pub mod merge;
pub mod op;
pub mod pacing;
pub mod readers;
mod records;
pub mod redis;
pub mod removal;
pub mod resend;
mod sequence;
pub mod session;
pub mod silence;
pub mod snapshot;
pub mod store;
pub mod stream;
pub mod view;

#[cfg(test)]
mod directory_tests;
#[cfg(test)]
mod line_tests;
#[cfg(test)]
mod membership_tests;
#[cfg(test)]
mod model_tests;
