//! A caller, and what a gateway may ask of the node for it. The server implements these traits.

use std::net::SocketAddr;
use std::sync::Arc;

use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, LockReply, LockRequest, NodeAnswer,
    QueueReply, QueueRequest, RequestHeader,
};
use dsync::preamble::{Plane, Refusal};
use dsync_core::cache::op::Key;
use dsync_core::node::Role;
use dsync_core::work::refusals::Refused;
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::roles::cache::{CacheState, Hit};
use crate::security::Admission;

/// The other side of a connection, as far as it identified itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// Its NODE_ID, or the name of a client.
    pub id: String,
    /// Version of its program.
    pub version: String,
    /// The purpose of the connection.
    pub plane: Plane,
    /// The role that the connection is for, if it is between nodes that have all.
    pub role: Option<Role>,
    /// Its address.
    pub address: SocketAddr,
    /// Number of the connection since the start.
    pub connection: u64,
    /// Its authorisation.
    pub admission: Admission,
}

/// Requests of one caller. Each is checked for its rights, counted, and answered even if its handler panics.
pub(crate) trait NodeAccess: Send + Sync {
    /// The authenticated caller.
    fn caller(&self) -> &Caller;

    /// The lock service. The caller waits until that time.
    fn lock(
        &self,
        until: Instant,
        head: RequestHeader,
        request: LockRequest,
    ) -> BoxFuture<'_, NodeAnswer<LockReply>>;

    /// The queue service.
    fn queue(
        &self,
        until: Instant,
        head: RequestHeader,
        request: QueueRequest,
    ) -> BoxFuture<'_, NodeAnswer<QueueReply>>;

    /// The cache service.
    fn cache(
        &self,
        until: Instant,
        head: RequestHeader,
        request: CacheRequest,
    ) -> BoxFuture<'_, NodeAnswer<CacheReply>>;

    /// Nodes and Raft.
    fn admin(
        &self,
        until: Instant,
        head: RequestHeader,
        request: AdminRequest,
    ) -> BoxFuture<'_, NodeAnswer<AdminReply>>;

    /// Writes the audit log for an action that is no single request.
    fn audit(&self, action: &str);

    /// See `NodeHandler::hit`. Every role may read.
    fn hit(&self, key: &str) -> Option<Hit>;

    /// See `NodeHandler::count_hits`.
    fn count_hits(&self, hits: u64);

    /// See `NodeHandler::count_refusal`.
    fn count_refusal(&self);

    /// See `NodeHandler::find_scan_cursor`.
    fn find_scan_cursor(&self, cursor: u64) -> BoxFuture<'_, Option<Key>>;

    /// See `NodeHandler::cache_state`.
    fn cache_state(&self) -> Option<CacheState>;
}

/// Lets in the callers on one connection, each by its own token.
pub(crate) trait Authenticator: Send + Sync {
    /// The node, for a caller with this token.
    ///
    /// # Errors
    /// The reason, for the caller.
    fn admit(&self, token: Option<&str>) -> Result<Arc<dyn NodeAccess>, Refusal>;

    /// The node, for a load balancer that has no token. Nothing that it answers may be passed on.
    fn for_probe(&self) -> Arc<dyn NodeAccess>;

    /// Returns when the token of a caller is revoked, or expires.
    fn invalidated(&self, caller: &Caller) -> BoxFuture<'static, ()>;

    /// Notes that a caller was not let in.
    fn turned_away(&self, refusal: &Refusal);

    /// Notes that a caller was let in, but has no right to what it asked for.
    fn denied(&self);

    /// Notes for the doctor what was refused, with the caller if it was let in.
    fn refused(&self, caller: Option<&Caller>, refused: Refused<'_>);

    /// Whether anybody may ask anything.
    fn is_open(&self) -> bool;

    /// The certificates by which clients verify the nodes, in PEM.
    fn authorities(&self) -> Option<String>;
}
