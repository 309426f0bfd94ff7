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

pub mod backup;
mod divergence;
mod engine;
mod group;
mod leadership;
mod membership;
mod peers;
pub mod reporting;
pub mod runtime;
mod state;
pub mod storage;
pub mod types;

pub use engine::options::{COMMAND_MAX, EngineOptions};
pub(crate) use engine::stored_format;
pub use engine::{Core, Engine, Metrics, Progress, ProposeError};
pub use group::RaftGroup;
pub use leadership::election::Elections;
pub use leadership::monitor::{Leadership, spawn_leadership_monitor};
pub use membership::{Members, Wanted};
pub use peers::contact::Contact;
pub use peers::service::RaftService;
pub use peers::transport::Transport;
pub use reporting::metrics::EngineStats;
pub use state::decode::Source;
pub use state::encode::{Encode, encode_later};
pub use state::machine::{AppliedState, Count, Machine, Read};
pub use state::replica::Piece;
pub use storage::compact::run_log_compaction;
pub use storage::errors::{explain, explain_file_error};
pub use storage::scrub::scrub;
pub use types::RaftNode;
