//! Low-level messages; prefer [`lock`](crate::lock), [`queue`](crate::queue) and
//! [`cache`](crate::cache).
//!
//! Those modules send and retry these messages, and renew leases. Send messages through a
//! [`Client`](crate::Client) only for requests that the modules do not offer, such as listing all
//! locks:
//!
//! ```no_run
//! # async fn example(client: dsync::Client) -> Result<(), dsync::Fault> {
//! use dsync::CallOptions;
//! use dsync::message::lock::{LockReply, LockRequest};
//!
//! let all = LockRequest::List { prefix: String::new(), waiting: false, after: None, limit: 100 };
//! let answer = client.lock(all, CallOptions::default()).await?;
//! if let LockReply::Locks { items, .. } = answer.result? {
//!     for lock in items {
//!         println!("{} is held by {}", lock.name, lock.holders.len());
//!     }
//! }
//! # Ok(()) }
//! ```

/// Use [`RequestHeader`] instead; this is its former name.
pub use crate::api::RequestHeader as Head;
pub use crate::api::{Answer, HOPS_MAX, RequestHeader};
/// Use [`ClientHello`] instead; this is its former name.
pub use crate::preamble::ClientHello as Hail;
pub use crate::preamble::{ClientHello, Greeting, LINE_MAX, Malformed, Plane};

/// Messages of [`Client::lock`](crate::Client::lock).
pub mod lock {
    pub use crate::api::{LockReply, LockRequest};
    pub use dsync_core::public_api::lock::*;
}

/// Messages of [`Client::queue`](crate::Client::queue).
pub mod queue {
    pub use crate::api::{Durability, POP_WAIT_MAX_MS, QueueReply, QueueRequest, Ring, RingMember};
    pub use dsync_core::public_api::queue::*;
}

/// Messages of [`Client::cache`](crate::Client::cache).
pub mod cache {
    /// Use [`GetResult`] instead; this is its former name.
    pub use crate::api::GetResult as Got;
    pub use crate::api::{
        CacheReply, CacheRequest, CacheStats, Changed, GetResult, Inspected, KEYS_MAX, KeyRequest,
        LineView, LoadTurn, Source, ViewMember, ViewReport,
    };
    pub use dsync_core::public_api::cache::*;
}

/// Messages of [`Client::admin`](crate::Client::admin), about the nodes themselves.
pub mod admin {
    /// Use [`NodeEnvironment`] instead; this is its former name.
    pub use crate::api::NodeEnvironment as Surroundings;
    pub use crate::api::{
        AdminReply, AdminRequest, DialReport, LOGS_MAX, LOGS_WAIT_MAX_MS, LogLevel, LogLine,
        LogPage, NodeEnvironment, NodeInfo, PeerView, Probe, RaftStatus, Replication, Setting,
    };
    /// Use [`RedisObservation`] instead; this is its former name.
    pub use dsync_core::public_api::RedisObservation as RedisSeen;
    pub use dsync_core::public_api::{
        About, Departure, DirectoryEntry, Format, MemberList, MemberRequest, MemberState,
        MemberView, NodeProblem, RaftId, RedisClass, RedisObservation, SelfReport, Upgrade,
        Upgrading,
    };
}
