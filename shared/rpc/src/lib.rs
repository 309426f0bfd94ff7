//! Client library of dsync: locks, job queues and a coherent cache.
//!
//! Connect with a [`Client`], and create the handles for locks, queues and the cache from it. Each
//! link in this table leads to an example.
//!
//! | Task | Use |
//! |---|---|
//! | Connect to a cluster | [`Client::connect`] |
//! | Acquire a lock | [`lock::Session::acquire`](crate::lock) |
//! | Watch who holds a lock | [`lock::watch()`] |
//! | List locks | [`lock::list()`] |
//! | Push one job | [`queue::Producer::push`] |
//! | Push many jobs | [`queue::Producer::push_many`] |
//! | Detect a duplicate push | [`queue::Status`] |
//! | Consume jobs | [`queue::Consumer::run`] |
//! | Wait for a job's result | [`queue::Producer::push_and_wait`] |
//! | Inspect, pause or configure a queue | [`queue::Queue`] |
//! | List and redrive dead letters | [`queue::Queue::dead_letters`] |
//! | Schedule a recurring job | [`queue::Schedules`] |
//! | Get and set cached values | [`cache::CacheClient::get` and `set`](crate::cache) |
//! | Load a value on a cache miss | [`cache::CacheClient::get_or_load`] |
//! | List cached keys | [`cache::CacheClient::list`] |
//!
//! For TLS and access tokens, see [`secure`]. Most programs do not need the low-level modules
//! [`net`] and [`backup`].
//!
//! # Compatibility
//! A program that uses only what these pages document compiles with every later version that Cargo
//! treats as compatible. Two kinds of additions can appear in any version:
//! - **variants of enums**: end every `match` with `_`;
//! - methods of [`net::Network`] and [`net::Listener`] with a default implementation.
//!
//! Public items that are not on these pages are for the programs `dsd` and `dsctl`, and may change.

// The stable public API.
pub mod backup;
pub mod cache;
pub mod lock;
pub mod net;
pub mod queue;
pub mod secure;

// Used by nodes and `dsctl`.
#[doc(hidden)]
pub mod api;
#[doc(hidden)]
pub mod client;
#[doc(hidden)]
pub mod codec;
#[doc(hidden)]
pub mod connection;
#[doc(hidden)]
pub mod dial;
#[doc(hidden)]
pub mod greet;
#[doc(hidden)]
pub mod lease;
#[doc(hidden)]
pub mod oneshot_acquire;
#[doc(hidden)]
pub mod peer;
#[doc(hidden)]
pub mod preamble;
#[doc(hidden)]
pub mod protocol_sniff;
#[doc(hidden)]
pub mod transport;
#[doc(hidden)]
pub mod wait;

#[doc(hidden)]
pub use client::{CallOptions, DEFAULT_TIMEOUT};
pub use client::{Client, ClientConfig};
#[doc(hidden)]
pub use connection::{CallError, Connection, NodeConnection, PeerConnection};
#[doc(hidden)]
pub use dial::{Class, ConnectError};
pub use dsync_core::public_api::{ClusterId, Code, Effect, Fault, Name, Role};

/// Compiles the examples in the manual as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/clients/rust.md")]
struct Manual;
