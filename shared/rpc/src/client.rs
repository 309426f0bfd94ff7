//! The client: one handle for all endpoints, cheap to clone.
//!
//! - It connects on the first call. Each node that is used gets one connection, and more only when
//!   that one has as many requests in flight as a node allows. Waits (`Await`, `Events`) use
//!   separate connections, so that they never delay a keep-alive.
//! - A call goes directly to the node that last served such a call, such as the leader, if its
//!   address is reachable from here. Otherwise it goes to the last endpoint that worked, which
//!   forwards it.
//! - A call is retried within its timeout if it was not executed, or if a repetition is harmless:
//!   it has the same request id, and comes while the cluster still knows that id.
//! - If an endpoint cannot reach the role that a call needs, the client tries the next endpoint.
//! - A single endpoint may be a load balancer, so the client reconnects to reach another node.
//! - The client belongs to the cluster of the first node that it meets (per role). It refuses nodes
//!   of other clusters, so that locks never come from two clusters, and nodes that have no cluster
//!   yet, because they may form another one.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dsync_core::node::{ClusterId, Role};
use dsync_core::protocol::error;
use dsync_core::raft::slow_disks::attempt_timeout;
use dsync_core::{Code, Fault};
use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::api::{
    AdminReply, AdminRequest, Answer, CacheReply, CacheRequest, LockReply, LockRequest, NodeAnswer,
    QueueReply, QueueRequest, RequestHeader, ServiceRequest,
};
use crate::connection::CallError;
use crate::net::Net;
use crate::preamble::{ClientHello, Plane};

mod connect;
mod link;
mod retry;
mod route;

pub use connect::{endpoint, endpoints};
use retry::{AttemptError, CallInProgress, Verdict, no_endpoints_fault};
use route::Routes;

/// The timeout of a low-level call if neither its options nor the client set one.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout of the calls of sessions, producers and consumers, unless [`Client::timeout`] sets one.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The condition under which a client stops looking for a node before the call times out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GivesUp {
    Never,
    /// Give up if every endpoint refuses the connection.
    IfAllRefuse,
    /// Give up if every endpoint has failed, for any reason.
    IfAllFail,
}

/// Connection settings for [`Client::new`].
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// The addresses of nodes to connect to, as `host:port`. The nodes may have any role.
    pub endpoints: Vec<String>,
    /// Timeout of one connection attempt, including the handshake.
    pub connect_timeout: Duration,
    /// The client's name in the logs of the nodes.
    pub name: String,
}

/// Options of a low-level call, such as [`Client::lock`].
#[derive(Debug, Clone, Default)]
pub struct CallOptions {
    /// The timeout of the call, including retries. Zero selects [`Client::timeout`] or else
    /// [`DEFAULT_TIMEOUT`], plus the time that the request itself waits.
    pub timeout: Duration,
    /// The request id, or 0 for a random id. A retry must use the same id.
    pub request_id: u128,
    /// The node that must answer (NODE_ID or `host:port`).
    pub target: Option<String>,
}

/// A handle for the cluster. Clones share its connections.
///
/// Create one client with [`Client::connect`], or with [`Client::from_env`] if the cluster has a
/// secret.
///
/// ```no_run
/// use std::time::Duration;
///
/// let client = dsync::Client::connect("127.0.0.1:8001,127.0.0.1:8002")?;
/// let client = client.timeout(Duration::from_secs(5));
/// # Ok::<(), dsync::Fault>(())
/// ```
#[derive(Debug, Clone)]
pub struct Client {
    routes: Arc<Routes>,
    gives_up: GivesUp,
    timeout: Option<Duration>,
}

impl Client {
    /// Use [`Self::connect`] or [`Self::from_env`] unless you need a custom network or settings.
    ///
    /// Creates a client that connects on the first call, and waits for nodes that are not listening
    /// yet.
    pub fn new(config: ClientConfig, net: Net) -> Self {
        Self::from_routes(Routes::new(config, net, Plane::Client))
    }

    /// Use [`Self::connect`] instead; this constructor is for nodes.
    ///
    /// Creates a client for a node that forwards the requests of its own clients. `name` is its
    /// NODE_ID, and its connections have the limits for nodes.
    #[doc(hidden)]
    pub fn forwarding(config: ClientConfig, net: Net) -> Self {
        Self::from_routes(Routes::new(config, net, Plane::Forward))
    }

    fn from_routes(routes: Routes) -> Self {
        Self { routes: Arc::new(routes), gives_up: GivesUp::Never, timeout: None }
    }

    /// Returns a copy of this client with its own connections, for use on another runtime.
    pub(crate) fn with_new_connections(&self) -> Self {
        let client = Self::new(self.routes.config.clone(), Arc::clone(&self.routes.net));
        match self.cluster(Role::Lock) {
            Some(cluster) => client.expect_cluster(Role::Lock, cluster),
            None => client,
        }
    }

    /// Makes calls fail as soon as every endpoint has failed once, instead of retrying until the
    /// timeout. This suits interactive commands. A call whose outcome is unknown may still be
    /// retried.
    ///
    /// If an endpoint does not answer quickly, the client also connects to the next one, and uses
    /// the first that completes the handshake.
    #[must_use]
    pub fn fail_fast(mut self) -> Self {
        self.gives_up = GivesUp::IfAllFail;
        self
    }

    /// Sets the timeout of each call, including retries, for the sessions, producers, consumers and
    /// cache clients that are created from this client. The default is 10 s. A pop adds its wait to
    /// this timeout. A lock request with a wait does not use this timeout, and is limited to its
    /// wait plus 5 s.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        // Use at least 1 ms, because a timeout of zero in `CallOptions` selects the default.
        self.timeout = Some(timeout.clamp(Duration::from_millis(1), retry::DAY));
        self
    }

    /// Returns the timeout of a call that is not a long poll.
    pub(crate) fn call_timeout(&self) -> Duration {
        self.timeout.unwrap_or(CALL_TIMEOUT)
    }

    /// Refuses nodes of this role that belong to another cluster.
    #[must_use]
    pub fn expect_cluster(self, role: Role, cluster: ClusterId) -> Self {
        self.routes.pin_cluster(role, cluster);
        self
    }

    /// Returns the cluster id for this role, once the client has connected to one of its nodes.
    #[doc(hidden)]
    pub fn cluster(&self, role: Role) -> Option<ClusterId> {
        self.routes.cluster(role)
    }

    /// Checks that all endpoints that answer promptly belong to one cluster. A long-running program
    /// stays with the first cluster that it connects to. A program that sends one request and exits
    /// does not, and could find a lock free in one cluster while it is held in the other.
    ///
    /// # Errors
    /// `WrongCluster`, with the endpoint that belongs to another cluster.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn agree(&self) -> Result<(), Fault> {
        // Use at most half of the connect timeout, and leave the rest for the caller's request.
        let agreed =
            self.routes.check_endpoints_share_cluster(self.routes.config.connect_timeout / 2).await;
        agreed.map_err(|error| {
            Fault::new(Code::WrongCluster, format!("the endpoints belong to two clusters: {error}"))
                .hint("use nodes of one cluster only; perhaps an address was reassigned")
        })
    }

    /// Returns the network and clock that this client uses.
    pub fn net(&self) -> &Net {
        &self.routes.net
    }

    /// Returns the timeout for one attempt of a write: `usual`, or longer while the cluster commits
    /// slowly.
    pub(crate) fn write_timeout(&self, usual: Duration) -> Duration {
        let last_write_ms = self.routes.last_write_ms.load(Ordering::Relaxed);
        attempt_timeout(usual, Duration::from_millis(last_write_ms))
    }

    /// Returns the client's configuration.
    pub fn config(&self) -> &ClientConfig {
        &self.routes.config
    }

    /// Use [`Self::config`] to read the client's name; this method is for low-level connections.
    ///
    /// Returns the handshake message that this client sends, for
    /// [`NodeConnection::open`](crate::NodeConnection::open).
    #[doc(hidden)]
    pub fn hail(&self) -> &ClientHello {
        &self.routes.hail
    }

    /// Prefer [`Session`](crate::lock::Session); this method sends a low-level lock request.
    ///
    /// # Errors
    /// Returns a [`Fault`] if the call itself failed. An error that the node returned is in
    /// [`Answer::result`].
    ///
    /// With `Effect::None`, the request was not executed. With `Effect::Unknown`, it may have been,
    /// and the message contains its request id. `Incompatible` means that an endpoint is not a
    /// dsync node or its version does not support the request. `WrongCluster` means that an
    /// endpoint belongs to another cluster. For `Unavailable`, the message lists each unreachable
    /// endpoint with its error.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the request, but it may have been executed. To get its outcome,
    /// repeat it with the same key.
    #[doc(hidden)]
    pub async fn lock(
        &self,
        request: LockRequest,
        options: CallOptions,
    ) -> Result<Answer<LockReply>, Fault> {
        self.hand_on_lock(request_header(&options), request, options.timeout).await
    }

    /// Sends an admin request.
    ///
    /// # Errors
    /// Same as [`Self::lock`].
    ///
    /// # Cancel safety
    /// Like [`Self::lock`].
    #[doc(hidden)]
    pub async fn admin(
        &self,
        request: AdminRequest,
        options: CallOptions,
    ) -> Result<Answer<AdminReply>, Fault> {
        self.hand_on_admin(request_header(&options), request, options.timeout).await
    }

    /// Prefer the [`queue`](crate::queue) module; this method sends a low-level queue request.
    ///
    /// A pop with a wait longer than [`POP_WAIT_MAX_MS`] is refused.
    ///
    /// [`POP_WAIT_MAX_MS`]: crate::api::POP_WAIT_MAX_MS
    ///
    /// # Errors
    /// Same as [`Self::lock`].
    ///
    /// # Cancel safety
    /// Like [`Self::lock`]. If a pop is dropped, its jobs return to the queue when their lease
    /// ends, or immediately if the node notices in time.
    #[doc(hidden)]
    pub async fn queue(
        &self,
        request: QueueRequest,
        options: CallOptions,
    ) -> Result<Answer<QueueReply>, Fault> {
        self.hand_on_queue(request_header(&options), request, options.timeout).await
    }

    /// Prefer [`CacheClient`](crate::cache::CacheClient); this method sends a low-level request.
    ///
    /// # Errors
    /// Same as [`Self::lock`]. After `Effect::Unknown` a change may be repeated with the same
    /// request id: within 8 s, or as long as nobody else has changed the key.
    ///
    /// # Cancel safety
    /// Like [`Self::lock`].
    #[doc(hidden)]
    pub async fn cache(
        &self,
        request: CacheRequest,
        options: CallOptions,
    ) -> Result<Answer<CacheReply>, Fault> {
        self.hand_on_cache(request_header(&options), request, options.timeout).await
    }

    /// Sends a request to any service. Unlike [`Self::lock`], this preserves the cause of an error.
    ///
    /// # Errors
    /// Same as [`Self::lock`].
    ///
    /// # Cancel safety
    /// Like [`Self::lock`].
    #[doc(hidden)]
    pub fn call<'a, R: ServiceRequest + 'a>(
        &'a self,
        request: R,
        options: &CallOptions,
    ) -> BoxFuture<'a, Result<NodeAnswer<R::Reply>, error::CausedFault>> {
        self.call_with_retries(request, request_header(options), options.timeout).boxed()
    }

    /// Use [`Self::lock`] instead; this method is for nodes.
    ///
    /// Forwards a request to the lock service unchanged; its header has the request id and the
    /// number of hops.
    ///
    /// # Errors
    /// Same as [`Self::lock`].
    ///
    /// # Cancel safety
    /// Like [`Self::lock`].
    #[doc(hidden)]
    pub fn hand_on_lock(
        &self,
        head: RequestHeader,
        request: LockRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Answer<LockReply>, Fault>> {
        self.call_with_retries(request, head, timeout).map(strip_error_cause).boxed()
    }

    /// Use [`Self::admin`] instead; this method is for nodes.
    ///
    /// Forwards an admin request unchanged.
    ///
    /// # Errors
    /// Same as [`Self::lock`].
    ///
    /// # Cancel safety
    /// Like [`Self::lock`].
    #[doc(hidden)]
    pub fn hand_on_admin(
        &self,
        head: RequestHeader,
        request: AdminRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Answer<AdminReply>, Fault>> {
        self.call_with_retries(request, head, timeout).map(strip_error_cause).boxed()
    }

    /// Use [`Self::queue`] instead; this method is for nodes.
    ///
    /// Forwards a request to the queue service unchanged.
    ///
    /// # Errors
    /// Same as [`Self::lock`].
    ///
    /// # Cancel safety
    /// Like [`Self::lock`].
    #[doc(hidden)]
    pub fn hand_on_queue(
        &self,
        head: RequestHeader,
        request: QueueRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Answer<QueueReply>, Fault>> {
        self.call_with_retries(request, head, timeout).map(strip_error_cause).boxed()
    }

    fn hand_on_cache(
        &self,
        head: RequestHeader,
        request: CacheRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Answer<CacheReply>, Fault>> {
        self.call_with_retries(request, head, timeout).map(strip_error_cause).boxed()
    }

    /// Sends a request, with retries and failover. Callers box this future, because an `async fn`
    /// is compiled again in every crate that awaits it.
    async fn call_with_retries<R: ServiceRequest>(
        &self,
        request: R,
        head: RequestHeader,
        timeout: Duration,
    ) -> Result<NodeAnswer<R::Reply>, error::CausedFault> {
        let mut trip = CallInProgress::new(self, &request, head, timeout);
        loop {
            if self.gives_up == GivesUp::IfAllFail
                && let Err(errors) = trip.connect_any().await
            {
                for error in errors {
                    trip.record_connect_error(error);
                }
                if trip.should_give_up() || !trip.wait_before_retry().await {
                    return Err(trip.build_final_fault());
                }
                continue;
            }
            let Some(link) = self.routes.pick_link(trip.affinity, trip.turn, &trip.excluded) else {
                return Err(no_endpoints_fault());
            };
            let failed = match trip.attempt(&link, &request).await {
                Ok(answer) => match trip.classify_answer::<R>(&link, answer) {
                    Verdict::TryOtherEndpoint
                        if trip.should_give_up() || !trip.wait_before_retry().await =>
                    {
                        return Err(trip.build_final_fault());
                    }
                    Verdict::TryOtherEndpoint => continue,
                    Verdict::Final(answer) => return Ok(answer),
                    Verdict::Again(answer) => {
                        self.routes.mark_failed(&link);
                        if !trip.wait_before_retry().await {
                            return Ok(trip.mark_uncertain(answer));
                        }
                        continue;
                    }
                },
                Err(failed) => failed,
            };
            self.routes.mark_failed(&link);
            match failed {
                AttemptError::Connect(error) => trip.record_connect_error(error),
                AttemptError::Call(CallError::NotSent) => {}
                AttemptError::Call(CallError::TooLarge(why)) => {
                    return Err(error::CausedFault::new(Code::LimitReached, why)
                        .hint("send a smaller value, or split the request"));
                }
                AttemptError::Call(CallError::Unreadable(why)) => {
                    return Err(error::CausedFault::new(
                        Code::Incompatible,
                        format!("{}: {why}", link.address()),
                    )
                    .hint("the node runs another version: upgrade the older side"));
                }
                AttemptError::Call(error @ (CallError::Lost(_) | CallError::TimedOut(_))) => {
                    trip.record_missing_reply(&link, &error);
                }
            }
            if trip.should_give_up() || !trip.wait_before_retry().await {
                return Err(trip.build_final_fault());
            }
        }
    }
}

fn strip_error_cause<T>(
    result: Result<NodeAnswer<T>, error::CausedFault>,
) -> Result<Answer<T>, Fault> {
    Ok(result?.into())
}

fn request_header(options: &CallOptions) -> RequestHeader {
    let request_id = if options.request_id == 0 { rand::random() } else { options.request_id };
    RequestHeader { request_id, target: options.target.clone(), ..RequestHeader::default() }
}
