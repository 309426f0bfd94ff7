//! A connection to one node after the handshake.
//!
//! Most programs use [`Client`](crate::Client). This is the layer below it, which the nodes use for
//! each other.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::compat::format::Format;
use dsync_core::protocol::expiry::RemoteClock;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tarpc::client::{Config, NewClient, RequestDispatch, RpcError};
use tarpc::{ClientMessage, Response};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::api::{
    AdminReply, AdminRequest, Answer, CacheReply, CacheRequest, Expiry, LockReply, LockRequest,
    NodeAnswer, NodeClient, QueueReply, QueueRequest, RequestHeader, ServiceRequest,
};
use crate::codec::{ClientCodec, FRAME_MAX_CLIENT, FRAME_MAX_PEER};
use crate::dial::{ConnectError, Greeted, dial, format_rounded_ms};
use crate::net::Net;
use crate::peer::PeerClient;
use crate::preamble::{ClientHello, Greeting, Plane};
use crate::transport::{PollCount, StallTimeouts, Transport};

mod expiring;
mod peer;

/// Maximum number of requests in flight on a client connection; further ones wait.
pub const IN_FLIGHT_CLIENT: usize = 128;
/// Maximum number of requests in flight on a connection between nodes.
pub const IN_FLIGHT_PEER: usize = 4_096;
/// How much later the deadline on the wire is than the caller's own timeout. The caller's timeout,
/// measured by tokio, decides. The deadline, which tarpc measures with std's clock, only cleans up
/// requests whose cancellation was lost while the connection stayed open.
pub const DEADLINE_SLACK: Duration = Duration::from_secs(60);
/// Deadlines on the wire are multiples of this (plus the slack), rounded up. The transfer takes a
/// moment, and the receiver rounds up again, so that it gets the intended value even on a busy
/// machine. A repeated simulation run therefore has the same timers.
pub const DEADLINE_STEP: Duration = Duration::from_millis(100);

/// An error from a call on a [`Connection`] that the node did not answer or could not read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The connection was already closed, so the request was not executed.
    #[error("the connection was closed before the request was sent")]
    NotSent,
    /// The request does not fit into a frame. It was not executed, and a retry would fail too.
    #[error("{0}")]
    TooLarge(String),
    /// The node does not know this kind of request. It was not executed, and a retry at this node
    /// would fail too.
    #[error("{0}")]
    Unreadable(String),
    /// The connection broke: the request may have been executed.
    #[error("the connection broke before the reply came: {0}")]
    Lost(String),
    /// No reply in time: the request may have been executed.
    #[error("no reply within {}", format_rounded_ms(*.0))]
    TimedOut(Duration),
}

impl CallError {
    /// Returns true when the request was certainly not executed.
    pub const fn not_executed(&self) -> bool {
        matches!(self, Self::NotSent | Self::TooLarge(_) | Self::Unreadable(_))
    }
}

/// Use [`Client`](crate::Client) instead, which adds failover and retries.
///
/// A connection to a node. Clones share it, and it closes when the last clone is dropped.
///
/// `C` selects the service: see [`NodeConnection`] and [`PeerConnection`].
#[derive(Clone)]
pub struct Connection<C> {
    stub: C,
    shared: Arc<Shared>,
}

/// Use [`Client`](crate::Client) instead; this is a low-level connection to a single node.
pub type NodeConnection = Connection<NodeClient>;
/// Use [`Client`](crate::Client) instead; this connection carries traffic between nodes.
pub type PeerConnection = Connection<PeerClient>;

struct Shared {
    address: String,
    greeting: Greeting,
    format: Format,
    closed: CancellationToken,
    /// The latest reading of the node's clock for this connection.
    node_clock: Mutex<RemoteClock<Instant>>,
}

impl<C> fmt::Debug for Connection<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("address", &self.shared.address)
            .field("node", &self.shared.greeting.id)
            .field("closed", &self.is_closed())
            .finish_non_exhaustive()
    }
}

impl<C> Connection<C> {
    /// Returns the node's reply to the handshake.
    pub fn greeting(&self) -> &Greeting {
        &self.shared.greeting
    }

    /// Returns the latest format that the node supports.
    #[doc(hidden)]
    pub fn format(&self) -> Format {
        self.shared.format
    }

    /// Returns the address of the node.
    pub fn address(&self) -> &str {
        &self.shared.address
    }

    /// Returns whether the connection broke or was closed by the node. If so, calls fail without
    /// being sent.
    pub fn is_closed(&self) -> bool {
        self.shared.closed.is_cancelled()
    }

    /// Returns whether `self` and `other` are clones of one connection.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    /// Waits until the connection is closed.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn closed(&self) {
        self.shared.closed.cancelled().await;
    }

    /// Awaits a call. Its future is boxed because it holds several copies of the request: unboxed,
    /// it would enlarge every future that might call a node, even if no call is made.
    async fn call<T>(
        &self,
        limit: Duration,
        call: BoxFuture<'_, Result<T, RpcError>>,
    ) -> Result<T, CallError> {
        if self.is_closed() {
            return Err(CallError::NotSent);
        }
        match timeout(limit, call).await {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) => Err(call_error(error, limit)),
            Err(_) => Err(CallError::TimedOut(limit)),
        }
    }
}

fn mismatched_reply_error() -> CallError {
    CallError::Lost("the reply belongs to another kind of request".to_owned())
}

fn call_error(error: RpcError, limit: Duration) -> CallError {
    match error {
        RpcError::Send(source) => CallError::TooLarge(source.to_string()),
        RpcError::Server(refused) => CallError::Unreadable(refused.detail),
        RpcError::DeadlineExceeded => CallError::TimedOut(limit),
        RpcError::Shutdown => CallError::Lost("it was closed".to_owned()),
        RpcError::Channel(source) => {
            let why = std::error::Error::source(&source)
                .map_or_else(|| source.to_string(), ToString::to_string);
            CallError::Lost(why)
        }
    }
}

impl NodeConnection {
    /// Connects to a node for client requests. `client_hello.plane` must be `Client` or `Forward`.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if connecting or the handshake fails. No request has been sent.
    ///
    /// # Cancel safety
    /// Cancel safe: no connection stays open.
    pub fn open<'a>(
        net: &'a Net,
        address: &'a str,
        client_hello: &'a ClientHello,
        limit: Duration,
    ) -> BoxFuture<'a, Result<Self, ConnectError>> {
        // Boxing the future compiles it once, here, rather than in every crate that awaits it.
        let opening = async move {
            let greeted = dial(net, address, client_hello, limit).await?;
            Ok(spawn_connection(address, greeted, client_hello.plane, NodeClient::new))
        };
        opening.boxed()
    }

    /// Sends a request of any service. If the node's version is too old for the request, fails
    /// without sending anything.
    ///
    /// # Errors
    /// Same as [`Self::lock`].
    ///
    /// # Cancel safety
    /// Like [`Self::lock`].
    #[doc(hidden)]
    pub async fn send<R: ServiceRequest>(
        &self,
        head: RequestHeader,
        request: R,
        limit: Duration,
    ) -> Result<NodeAnswer<R::Reply>, CallError> {
        if request.spec().since > self.format() {
            return Err(CallError::Unreadable(format!(
                "{} runs an earlier version of dsd, which does not know this request",
                self.greeting().id
            )));
        }
        let Some(lifetime) = request.lifetime() else {
            let head = RequestHeader { expiry: Expiry::Unset, ..head };
            return self.exchange(head, request, limit).await;
        };
        let expires = head.expiry.instant().unwrap_or_else(|| Instant::now() + lifetime);
        // Boxed, so that the futures of requests that do not expire stay small.
        Box::pin(self.send_expiring(head, request, limit, expires)).await
    }

    async fn exchange<R: ServiceRequest>(
        &self,
        head: RequestHeader,
        request: R,
        limit: Duration,
    ) -> Result<NodeAnswer<R::Reply>, CallError> {
        let call = self.stub.call(context(limit), request.into_message(head));
        R::answer_in(self.call(limit, call).await?).ok_or_else(mismatched_reply_error)
    }

    /// Calls the lock service.
    ///
    /// # Errors
    /// Returns a [`CallError`] if there is no reply. An error that the node returned is in the
    /// answer.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the request at the node, but it may have been executed.
    pub async fn lock(
        &self,
        head: RequestHeader,
        request: LockRequest,
        limit: Duration,
    ) -> Result<Answer<LockReply>, CallError> {
        self.send(head, request, limit).await.map(Answer::from)
    }

    /// Sends an admin request.
    ///
    /// # Errors
    /// Same as [`Self::lock`]. `Unreadable`: the node runs an earlier version, and nothing was
    /// sent.
    ///
    /// # Cancel safety
    /// Like [`Self::lock`].
    pub async fn admin(
        &self,
        head: RequestHeader,
        request: AdminRequest,
        limit: Duration,
    ) -> Result<Answer<AdminReply>, CallError> {
        self.send(head, request, limit).await.map(Answer::from)
    }

    /// Calls the queue service.
    ///
    /// # Errors
    /// Same as [`Self::lock`].
    ///
    /// # Cancel safety
    /// Like [`Self::lock`].
    pub async fn queue(
        &self,
        head: RequestHeader,
        request: QueueRequest,
        limit: Duration,
    ) -> Result<Answer<QueueReply>, CallError> {
        self.send(head, request, limit).await.map(Answer::from)
    }

    /// Calls the cache service.
    ///
    /// # Errors
    /// Same as [`Self::lock`].
    ///
    /// # Cancel safety
    /// Like [`Self::lock`].
    pub async fn cache(
        &self,
        head: RequestHeader,
        request: CacheRequest,
        limit: Duration,
    ) -> Result<Answer<CacheReply>, CallError> {
        self.send(head, request, limit).await.map(Answer::from)
    }
}

/// The constructor that tarpc generates for a service. It returns a stub and the future that drives
/// its connection.
type Start<C, Req, Resp, T> = fn(Config, T) -> NewClient<C, RequestDispatch<Req, Resp, T>>;
type Wire<Req, Resp> = Transport<ClientCodec<Req, Resp>, ClientMessage<Req>>;

fn spawn_connection<C, Req, Resp>(
    address: &str,
    greeted: Greeted,
    plane: Plane,
    new: Start<C, Req, Resp, Wire<Req, Resp>>,
) -> Connection<C>
where
    C: Send,
    Req: Serialize + Send + 'static,
    Resp: DeserializeOwned + Send + 'static,
    Wire<Req, Resp>:
        tarpc::Transport<ClientMessage<Req>, Response<Resp>, TransportError = std::io::Error>,
{
    let (frame_max, in_flight) = match plane {
        Plane::Client => (FRAME_MAX_CLIENT, IN_FLIGHT_CLIENT),
        Plane::Peer | Plane::Bulk | Plane::Forward => (FRAME_MAX_PEER, IN_FLIGHT_PEER),
    };
    let turns = PollCount::default();
    let Greeted { stream, leftover, greeting, format } = greeted;
    let codec = ClientCodec::new(frame_max);
    let wire = Transport::new(stream, leftover, codec, StallTimeouts::default(), turns.clone());
    let mut config = Config::default();
    config.max_in_flight_requests = in_flight;
    config.pending_request_buffer = in_flight;
    let NewClient { client: stub, dispatch } = new(config, wire);
    let closed = CancellationToken::new();
    // The node's clock for this connection started before the node sent its greeting.
    let node_clock = Mutex::new(RemoteClock { remote_ms: 0, received: Instant::now() });
    let address = address.to_owned();
    let shared = Arc::new(Shared { address, greeting, format, closed: closed.clone(), node_clock });
    let to = shared.address.clone();
    // If the runtime shuts down and drops this task, the guard marks the connection as closed, so
    // that a later runtime does not use it.
    let closed = closed.drop_guard();
    tokio::spawn(async move {
        let ended = turns.drive(dispatch).await;
        drop(closed);
        if let Err(error) = ended {
            let why = std::error::Error::source(&error).map(ToString::to_string);
            tracing::debug!(address = %to, why = ?why, "connection ended");
        }
    });
    Connection { stub, shared }
}

/// Returns a tarpc context whose deadline is `limit` (plus some slack) from now.
#[expect(clippy::disallowed_types, reason = "tarpc counts its deadlines on std's clock")]
fn context(limit: Duration) -> tarpc::context::Context {
    let mut context = tarpc::context::current();
    let limit = limit.min(Duration::from_secs(crate::codec::DEADLINE_MAX_S));
    context.deadline = std::time::Instant::now() + whole_steps(limit) + DEADLINE_SLACK;
    context
}

/// Rounds `time` up to a multiple of [`DEADLINE_STEP`].
pub fn whole_steps(time: Duration) -> Duration {
    let steps = time.as_nanos().div_ceil(DEADLINE_STEP.as_nanos());
    DEADLINE_STEP * u32::try_from(steps).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_restores_a_deadline_after_a_transfer_shorter_than_one_step() {
        for limit in [1, 99, 100, 101, 2_985, 3_000].map(Duration::from_millis) {
            let sent = whole_steps(limit);
            assert!(sent >= limit && sent < limit + DEADLINE_STEP);
            let late = DEADLINE_STEP.saturating_sub(Duration::from_nanos(1));
            assert_eq!(whole_steps(sent.saturating_sub(late)), sent);
            assert_eq!(whole_steps(sent), sent);
        }
        assert_eq!(whole_steps(Duration::ZERO), Duration::ZERO);
    }
}
