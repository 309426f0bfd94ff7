//! Client library of dsync: locks, job queues and a coherent cache.
//!
//! Start with [`lock::Session`], [`queue::Producer`], [`queue::Consumer`] or
//! [`cache::CacheClient`]; each module has an example. They share a [`Client`], which
//! [`Client::connect`] or [`Client::from_env`] creates. For more on TLS and tokens, see [`secure`].
//!
//! # Compatibility
//! A program that uses only what these pages document compiles with every later version that Cargo
//! treats as compatible. Two kinds of additions can appear in any version:
//! - **variants of enums**: end every `match` with `_`;
//! - methods of [`net::Network`] and [`net::Listener`] with a default implementation.
//!
//! Public items that are not on these pages are for the programs `dsd` and `dsctl`, and may change.

// Promised.
pub mod backup;
pub mod cache;
pub mod lock;
pub mod message;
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

pub use client::{CallOptions, Client, ClientConfig, DEFAULT_TIMEOUT};
pub use connection::{CallError, Connection, NodeConnection, PeerConnection};
pub use dial::{Class, ConnectError};
pub use dsync_core::public_api::{ClusterId, Code, Effect, Fault, Name, Role};

/// The programs in the manual compile.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/clients/rust.md")]
struct Manual;
