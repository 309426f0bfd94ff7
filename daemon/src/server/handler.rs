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
use dsync::peer::{CacheAnswer, CacheCall, Destination, RaftCall, RaftReply};
use dsync_core::node::{ClusterId, Hello};
use dsync_core::problem::ExitReport;
use dsync_core::protocol::error::CausedFault;
use dsync_core::queue::follow_ups::FollowUpNews;
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::inbound::Caller;
use crate::inbound::LocalCache;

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

    /// Returns the interface through which the Redis gateway accesses this node's cache directly,
    /// without a request.
    fn local_cache(&self) -> &dyn LocalCache {
        &()
    }

    /// Passes news of a follow-up to the other nodes.
    fn announce_follow_up(&self, _news: FollowUpNews) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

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
        cluster: ClusterId,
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
    fn exits(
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
