//! The low-level network interface; most programs use [`Client::connect`](crate::Client::connect).
//!
//! All connections are made and accepted through this module, so that tests can use a simulated
//! network.

use std::any::Any;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dsync_core::node::Role;
use dsync_core::problem::LookUp;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::secure::Token;

pub(crate) mod absolute;
#[doc(hidden)]
pub mod local;
pub(crate) mod resolver;
pub(crate) mod role_network;
mod tcp;

#[doc(hidden)]
pub use tcp::BACKLOG;
pub use tcp::{TcpNetwork, split_address};

/// A bidirectional byte stream, on a real or a simulated network.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + Any {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + Any> Io for T {}

/// A type-erased network connection.
pub type Stream = Box<dyn Io>;

/// Accepts incoming connections on a real or a simulated network.
#[async_trait]
pub trait Listener: Send + Sync {
    /// Accepts the next connection; returns it with the caller's address.
    ///
    /// # Errors
    /// Any error of the network. The listener can still be used: accept again after a short pause.
    ///
    /// # Cancel safety
    /// Cancel safe.
    async fn accept(&self) -> io::Result<(Stream, std::net::SocketAddr)>;
    /// Returns the local address.
    ///
    /// # Errors
    /// Any error of the network.
    fn local_addr(&self) -> io::Result<std::net::SocketAddr>;
}

/// Provides connections, listeners and clocks, which may be real or simulated.
#[async_trait]
pub trait Network: Send + Sync + fmt::Debug {
    /// Connects to `host:port` within `timeout`.
    ///
    /// # Errors
    /// The kind shows the cause: `InvalidInput` (not `host:port`), `ConnectionRefused`, `TimedOut`,
    /// `HostUnreachable`, `NetworkUnreachable`, `ConnectionReset`. If a name does not resolve, the
    /// source of the error is a [`NameError`].
    ///
    /// # Cancel safety
    /// Cancel safe: no connection stays open.
    async fn connect(&self, address: &str, timeout: Duration) -> io::Result<Stream>;
    /// Resolves `host:port` to its addresses. Callers should try them one after the other, because
    /// one of them may be dead.
    ///
    /// # Errors
    /// See [`Network::connect`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    async fn addresses(&self, address: &str) -> io::Result<Vec<String>> {
        Ok(vec![address.to_owned()])
    }
    /// Returns the state of DNS lookups for the host in `host:port`, after waiting at most `within`
    /// for a running lookup. Returns `None` if there has been no lookup.
    ///
    /// # Cancel safety
    /// Cancel safe.
    #[doc(hidden)]
    async fn look_up(&self, _address: &str, _within: Duration) -> Option<LookUp> {
        None
    }
    /// Listens on `host:port`.
    ///
    /// # Errors
    /// See [`Network::connect`], and `AddrInUse`, `AddrNotAvailable`, `PermissionDenied`.
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Listener>>;
    /// Returns the token that is sent on new connections.
    fn token(&self) -> Option<&Token> {
        None
    }
    /// Returns the role that connections are addressed to, if they are between nodes that run all
    /// roles.
    #[doc(hidden)]
    fn role(&self) -> Option<Role> {
        None
    }
    /// Returns whether connections can be made from every thread and runtime of the process. If so,
    /// a dropped session can be closed even while its runtime shuts down.
    fn is_everywhere(&self) -> bool {
        false
    }
    /// Returns the time on a clock that keeps running while the machine is suspended
    /// (CLOCK_BOOTTIME). Leases use this clock.
    fn boot_time(&self) -> Duration;
    /// Returns the time since 1970, if the network has its own wall clock, as a simulated one does.
    #[doc(hidden)]
    fn wall_time(&self) -> Option<Duration> {
        None
    }
}

/// A reference-counted handle to a `Network`.
pub type Net = Arc<dyn Network>;

/// The error for a host name that does not resolve.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{host:?} does not resolve: {why}")]
pub struct NameError {
    /// The host name that was looked up.
    pub host: String,
    /// The error of the resolver.
    pub why: String,
}
