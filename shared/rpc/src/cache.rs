//! The coherent cache: a [`CacheClient`] reads and changes keys at any node.
//!
//! ```no_run
//! # async fn example(client: dsync::Client) -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//!
//! use dsync::cache::{CacheClient, CacheError, Set};
//!
//! let cache = CacheClient::new(&client);
//! cache.set("user/17", Set::new("ada").ttl(Duration::from_secs(60)).tag("users")?).await?;
//! let read = cache.get("user/17").await?;
//! assert_eq!(read.as_bytes(), Some(&b"ada"[..]));
//!
//! // The version ensures that no change of another client is overwritten.
//! match cache.set("user/17", Set::new("bob").if_version(read.version)).await {
//!     Ok(changed) => println!("version {}", changed.version),
//!     Err(CacheError::Unmet { version, .. }) => println!("it now has version {version:?}"),
//!     Err(other) => return Err(other.into()),
//! }
//! # Ok(()) }
//! ```
//!
//! # Guarantees and limits
//! - **Each key is linearizable**: a read at any node returns the latest acknowledged value, even
//!   if the node answers from its own replica. This holds during crashes, pauses and partitions,
//!   as long as the clocks of the nodes run at the same rate to within 5 %. A node that cannot
//!   determine the current value returns an error instead of a stale value, unless
//!   [`CacheClient::get_stale`] allowed one; then the source is [`Source::Stale`].
//! - **A full cache evicts** the least used keys, unless its [`Policy`] says otherwise. Values of
//!   at most 128 bytes that were set with [`if_absent`](Set::if_absent) and a time to live may be
//!   locks, and are not evicted. Once such values fill half of the cache, new ones that live longer
//!   than an hour can be evicted.
//! - **Operations on several keys are not atomic.** [`get_many`](CacheClient::get_many),
//!   [`set_many`](CacheClient::set_many) and the invalidations save round trips, but they process
//!   the keys one by one, and others can see intermediate states.
//! - **A change takes effect at most once.** If its answer is lost, the client retries it under the
//!   same id, for up to 6 s. If no node answers by then, the result is [`CacheError::Unknown`] with
//!   the request id. It is safe to repeat the same change [under](CacheClient::under) that id as
//!   long as nobody else has changed the key since. Otherwise use a condition
//!   ([`Set::if_version`], [`Set::if_absent`]), or read the key first.
//!
//! # Source
//! Every node is a Raft replica, with read leases as in Gray and Cheriton, *Leases* (1989).

mod answer;
#[doc(hidden)]
pub mod batch;
mod client;
mod error;
mod inspect;
mod load;
mod set;

pub use crate::api::{CacheStats, Inspected, LineView, Source, ViewMember, ViewReport};
pub use answer::{Changed, Deleted, IncrementResult, LongPage, Read};
pub use client::CacheClient;
pub use dsync_core::public_api::cache::{
    Bytes, KEY_MAX, Key, LongKey, LongKeyView, Policy, Selector, Size, TAGS_MAX, TTL_MAX_MS, Tag,
    Usage, VALUE_MAX,
};
pub use error::CacheError;
pub use load::{Load, LoadError, Loaded};
pub use set::Set;
