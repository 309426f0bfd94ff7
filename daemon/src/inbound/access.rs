//! The identity of a caller, and the traits through which gateways send its requests to the node.
//! The server implements these traits.

use std::net::SocketAddr;
use std::sync::Arc;

use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, LockReply, LockRequest, NodeAnswer,
    QueueReply, QueueRequest, RequestHeader,
};
use dsync::preamble::{Plane, Refusal};
use dsync_core::cache::op::Key;
use dsync_core::cache::statistics::Statistics;
use dsync_core::cache::stream::{Transaction, WriteResult};
use dsync_core::node::Role;
use dsync_core::queue::follow_ups::FollowUpNews;
use dsync_core::work::refusals::Refused;
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::roles::cache::{BlockingPops, CacheState, Hit, PubSub};
use crate::security::Admission;

/// The client or node at the other end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// The caller's NODE_ID, or its name if it is a client.
    pub id: String,
    /// Version of the caller's program.
    pub version: String,
    /// The purpose of the connection.
    pub plane: Plane,
    /// The role that the connection is for. Set on connections between nodes with all roles.
    pub role: Option<Role>,
    /// The remote address of the connection.
    pub address: SocketAddr,
    /// Sequence number of the connection, counted from the start of the server.
    pub connection: u64,
    /// The caller's authenticated identity and rights.
    pub admission: Admission,
}

/// Executes requests on behalf of one caller. Each request is authorised, counted, and answered
/// even if its handler panics.
pub(crate) trait AuthorizedHandler: Send + Sync {
    /// Returns the authenticated caller.
    fn caller(&self) -> &Caller;

    /// Returns a handler for the same caller with the role of an admin, for a request that the
    /// gateway has authorised itself. The caller keeps its prefixes, and its name in the audit log.
    fn with_admin_role(&self) -> Arc<dyn AuthorizedHandler>;

    /// Executes a lock request. `until` is the caller's deadline.
    fn lock(
        &self,
        until: Instant,
        head: RequestHeader,
        request: LockRequest,
    ) -> BoxFuture<'_, NodeAnswer<LockReply>>;

    /// Executes a queue request.
    fn queue(
        &self,
        until: Instant,
        head: RequestHeader,
        request: QueueRequest,
    ) -> BoxFuture<'_, NodeAnswer<QueueReply>>;

    /// Executes a cache request.
    fn cache(
        &self,
        until: Instant,
        head: RequestHeader,
        request: CacheRequest,
    ) -> BoxFuture<'_, NodeAnswer<CacheReply>>;

    /// Executes an administrative request about nodes or Raft.
    fn admin(
        &self,
        until: Instant,
        head: RequestHeader,
        request: AdminRequest,
    ) -> BoxFuture<'_, NodeAnswer<AdminReply>>;

    /// Writes an audit log entry for an action that does not correspond to a single request.
    fn audit(&self, action: &str);

    /// Passes news of a follow-up to the other nodes, and waits for those that answer promptly.
    fn announce_follow_up(&self, news: FollowUpNews) -> BoxFuture<'_, ()>;

    /// Returns the cache of this node, for reads that need no request.
    fn local_cache(&self) -> &dyn LocalCache;

    /// Counts reads that [`LocalCache::hit`] has answered, as requests of this caller.
    fn count_hits(&self, hits: u64);
}

/// Authenticates the callers on one connection, each of which may present a different token.
pub(crate) trait Authenticator: Send + Sync {
    /// Checks `token`, and returns a handle that executes requests with the token's rights.
    ///
    /// # Errors
    /// Returns a refusal to send to the caller if the token is missing or invalid.
    fn admit(&self, token: Option<&str>) -> Result<Arc<dyn AuthorizedHandler>, Refusal>;

    /// Returns unrestricted access, for readiness probes and the web page's background sampling.
    /// The gateway must decide which parts of the replies a client may see.
    fn for_probe(&self) -> Arc<dyn AuthorizedHandler>;

    /// Waits until the caller's token is revoked or expires.
    fn invalidated(&self, caller: &Caller) -> BoxFuture<'static, ()>;

    /// Counts a failed authentication, and logs it subject to a rate limit.
    fn record_auth_failure(&self, refusal: &Refusal);

    /// Counts a request for which an authenticated caller lacks permission.
    fn record_permission_denied(&self);

    /// Records a refusal for the doctor. `caller` is `None` if the caller was not authenticated.
    fn record_refusal(&self, caller: Option<&Caller>, refused: Refused<'_>);

    /// Returns whether authentication is disabled.
    fn is_open(&self) -> bool;

    /// Returns the CA certificates with which clients verify the nodes, in PEM format.
    fn authorities(&self) -> Option<String>;
}

/// Direct access to the cache of this node. The defaults are those of a node without a cache.
pub trait LocalCache: Send + Sync {
    /// Reads a key if this node's replica is current. That is not counted as a request. No rights are
    /// checked here, so the gateway must check the key against the token's prefixes.
    fn hit(&self, _key: &str) -> Option<Hit> {
        None
    }

    /// Like [`hit`](Self::hit), for any Redis command that only reads.
    fn run_at_once(&self, _transaction: &Transaction) -> Option<WriteResult> {
        None
    }

    /// Counts the keys that [`hit`](Self::hit) and [`run_at_once`](Self::run_at_once) have read.
    fn count_hits(&self, _hits: u64) {}

    /// Counts a command for the cache that a gateway has refused as invalid.
    fn count_refusal(&self) {}

    /// Asks the other nodes for the key at which a `SCAN` cursor stopped.
    fn find_key_for_scan_cursor(&self, _cursor: u64) -> BoxFuture<'_, Option<Key>> {
        Box::pin(std::future::ready(None))
    }

    /// Returns the statistics of this node's replica, if it has one.
    fn statistics(&self) -> Option<Statistics> {
        None
    }

    /// Returns the service for blocking pops, or `None` if this is not a cache node. The gateway must
    /// check the client's rights.
    fn blocking_pops(&self) -> Option<BlockingPops> {
        None
    }

    /// Returns the pub/sub service, or `None` if this is not a cache node. It checks no rights.
    fn pubsub(&self) -> Option<&PubSub> {
        None
    }

    /// Returns the state of the cache, or `None` if this is not a cache node.
    fn state(&self) -> Option<CacheState> {
        None
    }
}

impl LocalCache for () {}
