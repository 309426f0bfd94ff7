//! The messages that [`Client`](crate::Client) sends and receives.
//!
//! Most programs do not need them: [`lock`](crate::lock), [`queue`](crate::queue) and
//! [`cache`](crate::cache) send and retry them, and renew leases. Use them for requests that these
//! modules do not offer, such as a list of all locks:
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

/// The former name of [`RequestHeader`].
pub use crate::api::RequestHeader as Head;
pub use crate::api::{Answer, HOPS_MAX, RequestHeader};
/// The former name of [`ClientHello`].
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
    /// The former name of [`GetResult`].
    pub use crate::api::GetResult as Got;
    pub use crate::api::{
        CacheReply, CacheRequest, CacheStats, Changed, GetResult, Inspected, KEYS_MAX, KeyRequest,
        LineView, LoadTurn, Source, ViewMember, ViewReport,
    };
    pub use dsync_core::public_api::cache::*;
}

/// Messages of [`Client::admin`](crate::Client::admin), about the nodes themselves.
pub mod admin {
    /// The former name of [`NodeEnvironment`].
    pub use crate::api::NodeEnvironment as Surroundings;
    pub use crate::api::{
        AdminReply, AdminRequest, DialReport, LOGS_MAX, LOGS_WAIT_MAX_MS, LogLevel, LogLine,
        LogPage, NodeEnvironment, NodeInfo, PeerView, Probe, RaftStatus, Replication, Setting,
    };
    /// The former name of [`RedisObservation`].
    pub use dsync_core::public_api::RedisObservation as RedisSeen;
    pub use dsync_core::public_api::{
        About, Departure, DirectoryEntry, Format, MemberList, MemberRequest, MemberState,
        MemberView, NodeProblem, RaftId, RedisClass, RedisObservation, SelfReport, Upgrade,
        Upgrading,
    };
}
