//! The traits of request handlers, and the data about their callers.
//!
//! These are not the traits that tarpc generates, because those do not guarantee futures that are
//! [`Send`], and have no information about the caller. The requests and replies on the wire are
//! tarpc's enums.

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, LockReply, LockRequest, NodeAnswer,
    QueueReply, QueueRequest, RequestHeader, TokenNews,
};
use dsync::peer::{CacheAnswer, CacheCall, CacheSender, Destination, RaftCall, RaftReply};
use dsync_core::cache::op::Key;
use dsync_core::doctor::ExitReport;
use dsync_core::node::Hello;
use dsync_core::protocol::error::CausedFault;
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::inbound::Caller;
use crate::roles::cache::{CacheState, Hit};

/// The context of a request.
#[derive(Debug, Clone)]
pub struct Call {
    /// The caller.
    pub caller: Arc<Caller>,
    /// When the caller stops waiting. The handler is dropped soon afterwards.
    pub deadline: Instant,
}

impl Call {
    /// How long the caller still waits.
    pub fn time_left(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

/// Answers requests of clients.
///
/// A handler's future may be dropped at any await, when its caller cancels the request, disconnects
/// or times out. So send a message to the task that owns the state, and await its answer. The
/// handler runs in the connection's task, so it must never block.
pub trait NodeHandler: Clone + Send + Sync + 'static {
    /// Handles a lock request.
    fn lock(
        &self,
        call: Call,
        head: RequestHeader,
        request: LockRequest,
    ) -> impl Future<Output = NodeAnswer<LockReply>> + Send;

    /// Handles a request about nodes, Raft or membership.
    fn admin(
        &self,
        call: Call,
        head: RequestHeader,
        request: AdminRequest,
    ) -> impl Future<Output = NodeAnswer<AdminReply>> + Send;

    /// Handles a queue request.
    fn queue(
        &self,
        call: Call,
        head: RequestHeader,
        request: QueueRequest,
    ) -> impl Future<Output = NodeAnswer<QueueReply>> + Send;

    /// Handles a cache request.
    fn cache(
        &self,
        call: Call,
        head: RequestHeader,
        request: CacheRequest,
    ) -> impl Future<Output = NodeAnswer<CacheReply>> + Send;

    /// Answers a cache request if this node can do so without waiting.
    fn cache_at_once(
        &self,
        _head: &RequestHeader,
        _request: &CacheRequest,
    ) -> Option<NodeAnswer<CacheReply>> {
        None
    }

    /// Returns what the Redis gateway uses of this node's cache besides requests.
    fn local_cache(&self) -> &dyn LocalCache {
        &()
    }
}

/// Direct access to the cache of this node. The defaults are those of a node without a cache.
pub trait LocalCache: Send + Sync {
    /// Reads a key if this node has a current copy. That is not counted as a request. No rights are
    /// checked here, so the gateway must check the key against the token's prefixes.
    fn hit(&self, _key: &str) -> Option<Hit> {
        None
    }

    /// Counts reads that [`hit`](Self::hit) has answered.
    fn count_hits(&self, _hits: u64) {}

    /// Counts a command for the cache that a gateway has refused as invalid.
    fn count_refusal(&self) {}

    /// Asks the other nodes for the key at which a `SCAN` cursor stopped.
    fn find_key_for_scan_cursor(&self, _cursor: u64) -> BoxFuture<'_, Option<Key>> {
        Box::pin(std::future::ready(None))
    }

    /// Returns the state of the cache, or `None` if this is not a cache node.
    fn state(&self) -> Option<CacheState> {
        None
    }
}

impl LocalCache for () {}

/// Answers requests of nodes. The rules of [`NodeHandler`] apply here too.
pub trait PeerHandler: Clone + Send + Sync + 'static {
    /// Handles another node's hello, and returns this node's hello.
    fn hello(
        &self,
        call: Call,
        from: Hello,
    ) -> impl Future<Output = Result<Hello, CausedFault>> + Send;

    /// Handles a Raft call.
    fn raft(
        &self,
        call: Call,
        to: Destination,
        request: RaftCall,
    ) -> impl Future<Output = Result<RaftReply, CausedFault>> + Send;

    /// Handles a call between cache nodes.
    fn cache(
        &self,
        call: Call,
        from: CacheSender,
        request: CacheCall,
    ) -> impl Future<Output = Result<CacheAnswer, CausedFault>> + Send;

    /// Handles another node's request to compare and exchange the cluster's access tokens.
    ///
    /// # Errors
    /// Fails if the other node's token list is invalid.
    fn tokens(&self, news: TokenNews) -> Result<TokenNews, CausedFault> {
        Ok(TokenNews { list: String::new(), ..news })
    }

    /// Handles another node's report that it is exiting.
    fn ends(
        &self,
        call: Call,
        exit: ExitReport,
    ) -> impl Future<Output = Result<(), CausedFault>> + Send;
}

/// The handlers for all kinds of connections.
#[derive(Clone)]
pub struct Handlers<N, P> {
    /// The handler for the planes `client` and `forward`.
    pub node: N,
    /// The handler for the planes `peer` and `bulk`.
    pub peer: P,
}

impl<N, P> fmt::Debug for Handlers<N, P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handlers").finish_non_exhaustive()
    }
}
