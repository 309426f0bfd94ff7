//! The directory protocol, which the cache uses with Redis or write-back.
//! [`dsync_core::cache`] describes it.
//!
//! - `keys`: reads and changes of single keys; `many_keys`: of several; `merging`: concurrent changes of one key;
//!   `abandoned`: changes whose caller has gone; `invalidation`: requests that delete many keys.
//! - `local`: the cache lines of this node; `work`: the requests that cache lines and homes make.
//! - `home`: the keys that this node is the home of; `evictions`: their eviction.
//! - `sessions`, `session_end`: the leases between nodes and homes.
//! - `home_batches`, `store_batches`, `outbox`: batched requests to homes and to the backing store.

pub(super) mod abandoned;
pub(super) mod evictions;
pub(super) mod home;
pub(super) mod home_batches;
pub(super) mod invalidation;
pub(super) mod keys;
pub(super) mod local;
pub(super) mod many_keys;
pub(super) mod merging;
pub(super) mod outbox;
mod session_end;
mod sessions;
pub(super) mod store_batches;
mod work;
