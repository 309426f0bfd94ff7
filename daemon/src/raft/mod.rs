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
//! - A node that was removed stops once it reaches a member, and so does an old copy of a member.
//! - A node whose log or state differs from that of a majority stops for good; the majority never
//!   does.

mod appends;
pub mod backup;
mod chunks;
mod compact;
mod contact;
mod decode;
mod election;
mod encode;
mod engine;
pub mod fs;
mod group;
mod halt;
mod handover;
mod hashes;
pub mod identity;
mod links;
pub mod log;
mod log_conflict;
mod machine;
mod membership;
mod metrics;
mod monitor;
mod network;
pub mod offline;
mod options;
mod problems;
mod removal;
mod replica;
mod rollback_detection;
pub mod runtime;
mod scrub;
mod service;
pub mod snapshot;
mod snapshot_maintenance;
mod stall;
pub mod status;
mod storage_errors;
mod transport;
pub mod types;
mod validate;

pub use compact::keep_short;
pub use contact::Contact;
pub use decode::Source;
pub use election::Elections;
pub use encode::{Encode, encode_later};
pub use engine::{Core, Engine, Metrics, Progress, ProposeError};
pub use group::RaftGroup;
pub use machine::{AppliedState, Count, Machine, Read};
pub use membership::{Members, Wanted};
pub use metrics::EngineStats;
pub use monitor::{Leadership, follow};
pub use options::{COMMAND_MAX, EngineOptions};
pub use replica::Piece;
pub use scrub::scrub;
pub use service::RaftService;
pub use storage_errors::{explain, explain_file_error};
pub use transport::Transport;
pub use types::RaftNode;
