//! The interface through which a verb reaches the cluster, implemented by `dsctl` and by the HTTP
//! gateway.

use std::time::Duration;

use async_trait::async_trait;
use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, LockReply, LockRequest, QueueReply,
    QueueRequest,
};
use dsync_core::protocol::name::Name;

use crate::Result;
use crate::node::{NodeRef, NodeRoute};

/// Gives one run of a verb access to the cluster and to information about the caller. Verbs take it
/// as a trait object, so that each verb is compiled only once.
///
/// A backend retries requests where that is safe, checks the caller's permissions, and enforces the
/// timeout.
#[async_trait]
pub trait Backend: Send + Sync {
    /// Sends a request to the lock service.
    async fn lock(&self, request: LockRequest) -> Result<Served<LockReply>>;

    /// Sends a request to the queue service.
    async fn queue(&self, request: QueueRequest, call: Call) -> Result<Served<QueueReply>>;

    /// Sends a request to any cache node.
    async fn cache(&self, request: CacheRequest, call: Call) -> Result<Served<CacheReply>>;

    /// Sends a request to this cache node, and waits for at most a second.
    async fn cache_at(&self, node: &NodeRef, request: CacheRequest) -> Result<Served<CacheReply>>;

    /// Returns all known nodes, of every role.
    async fn nodes(&self) -> Result<Vec<NodeRef>>;

    /// Sends an admin request along `route`.
    async fn admin_at(
        &self,
        route: &NodeRoute,
        request: AdminRequest,
    ) -> Result<Served<AdminReply>>;

    /// Sends an admin request with a timeout of at most `limit`, so that one of several nodes
    /// cannot use up all the remaining time.
    async fn admin_within(
        &self,
        route: &NodeRoute,
        request: AdminRequest,
        limit: Duration,
    ) -> Result<Served<AdminReply>>;

    /// Returns the route to a known node. The default implementation has the request forwarded, for
    /// backends that do not connect to nodes directly.
    fn route_to(&self, node: &NodeRef) -> NodeRoute {
        NodeRoute::forwarded(node.label()).with_role(node.role)
    }

    /// Returns the route to a node that the caller named by NODE_ID or address.
    fn route_to_named(&self, node: &str) -> Result<NodeRoute> {
        Ok(NodeRoute::forwarded(node))
    }

    /// Returns the endpoints that the caller specified, which may be unknown to every node.
    fn endpoints(&self) -> &[String] {
        &[]
    }

    /// Returns the nodes listed in the caller's node files.
    fn expected(&self) -> Vec<NodeRef> {
        Vec::new()
    }

    /// Checks that the caller may access all of these cache keys, before a verb changes them in separate
    /// requests. Only HTTP tokens can be restricted to certain names.
    fn check_names(&self, _names: Vec<&str>) -> Result<()> {
        Ok(())
    }

    /// Returns the request id, which nodes use to recognise a retry of this run.
    fn request_id(&self) -> u128;

    /// Returns true if the caller supplied the request id, in which case this run may be a retry of
    /// an earlier one.
    fn has_chosen_id(&self) -> bool;

    /// Returns the owner name to use if the caller does not specify one.
    fn default_owner(&self) -> Result<Name>;

    /// Returns true if verbs must stop after one page or batch, and let the caller request the next
    /// one.
    ///
    /// A node serves many callers, so it bounds the work per request. `dsctl` continues to the end.
    fn is_paged(&self) -> bool;

    /// Formats a parameter name as the caller writes it, for use in messages: `--if-version` or
    /// `if_version`.
    fn spell(&self, parameter: &str) -> String;

    /// Shows an informational message to the user. The message is not part of the answer that
    /// programs receive.
    fn note(&self, text: &str);

    /// Restarts the timeout between two batches, if the caller allows that.
    fn renew_time(&self);
}

/// Options for one request that a verb sends through the backend.
#[derive(Debug, Clone, Copy)]
pub struct Call {
    /// The request id. Requests of one run must have different ids if they could otherwise be
    /// identical.
    pub id: u128,
    /// How long the request may wait at the node, in addition to the timeout.
    pub wait: Duration,
}

impl Call {
    /// Creates the options for a request that uses the backend's request id and does not wait.
    pub fn for_backend(backend: &dyn Backend) -> Self {
        Self::with_id(backend.request_id())
    }

    /// Creates the options for a request that uses `id` and does not wait.
    pub const fn with_id(id: u128) -> Self {
        Self { id, wait: Duration::ZERO }
    }
}

/// A reply, together with the node that sent it.
#[derive(Debug)]
pub struct Served<T> {
    /// The reply.
    pub reply: T,
    /// NODE_ID of the node that answered.
    pub by: String,
}
