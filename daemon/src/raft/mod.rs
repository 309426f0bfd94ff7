//! Raft: the log, the snapshots and the identity on disk, and the engine that uses them.
//!
//! The engine replicates the state machine ([`Machine`]) that a role provides. All that does not
//! depend on its type is in [`Core`], which is compiled once for all roles. Only this module uses
//! openraft, and its types are never stored or sent.
//!
//! # Guarantees
//! - Everything acknowledged is on the disks of a quorum: an append counts after its `fdatasync`.
//! - A new leader is elected by a quorum that has all acknowledged entries.
//! - A node stops if its disk fails; it never repeats a failed sync.
//! - A node that lost its data gets a new raft id, so it never votes twice in a term.
//! - A node stops if its leader contradicts what it has committed, and reports members whose state
//!   differs from its own.

mod appends;
pub mod backup;
mod compact;
mod contradiction;
mod election;
mod engine;
mod figures;
pub mod fs;
mod group;
mod hashes;
pub mod identity;
mod links;
pub mod log;
mod machine;
mod membership;
mod monitor;
mod network;
mod none;
mod numbers;
pub mod offline;
mod options;
mod pieces;
mod problems;
mod replace;
mod replica;
pub mod runtime;
mod scrub;
mod service;
pub mod snapshot;
mod snapshot_keeper;
mod stall;
mod standing;
pub mod status;
mod transport;
pub mod types;

pub use compact::keep_short;
pub use election::Elections;
pub use engine::{Core, Engine, Metrics, NotDone, Reached};
pub use figures::{Figures, RedisFigures};
pub use group::{Group, RaftGroup};
pub use hashes::{Digest, hash_later};
pub use machine::{AppliedState, Count, Encode, Machine, Read, encode_later};
pub use membership::Members;
pub use monitor::{Leadership, follow};
pub use none::{NoGroup, Problems};
pub use options::{COMMAND_MAX, EngineOptions};
pub use replica::Piece;
pub use scrub::scrub;
pub use service::RaftService;
pub use transport::{Contact, Transport};
pub use types::RaftNode;
