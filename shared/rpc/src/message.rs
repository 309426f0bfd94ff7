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

pub use crate::api::{Answer, HOPS_MAX, Head};
pub use crate::preamble::{Greeting, Hail, LINE_MAX, Malformed, Plane};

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
    pub use crate::api::{
        CacheReply, CacheRequest, CacheStats, Changed, Got, Inspected, KEYS_MAX, LineView, Source,
        ViewMember, ViewReport,
    };
    pub use dsync_core::public_api::cache::*;
}

/// Messages of [`Client::admin`](crate::Client::admin), about the nodes themselves.
pub mod admin {
    pub use crate::api::{
        AdminReply, AdminRequest, DialReport, LOGS_MAX, LOGS_WAIT_MAX_MS, LogLevel, LogLine,
        LogPage, NodeInfo, PeerView, Probe, RaftStatus, Replication, Setting, Surroundings,
    };
    pub use dsync_core::public_api::{
        DirectoryEntry, Format, RaftId, RedisClass, RedisSeen, Upgrade, Upgrading,
    };
}
