//! What a verb needs from the program that runs it.

use std::time::Duration;

use async_trait::async_trait;
use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, LockReply, LockRequest, QueueReply,
    QueueRequest,
};
use dsync_core::protocol::name::Name;

use crate::Result;
use crate::node::{NodeRef, NodeRoute};

/// The cluster and the caller, as one run of a verb sees them. Verbs take it as `dyn`, so each is compiled once.
///
/// A backend retries what may be retried, checks the caller's rights, and keeps the time limit.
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

    /// Every node that is known, of all roles.
    async fn nodes(&self) -> Result<Vec<NodeRef>>;

    /// Sends a request about nodes.
    async fn admin_at(
        &self,
        route: &NodeRoute,
        request: AdminRequest,
    ) -> Result<Served<AdminReply>>;

    /// The same for one of several nodes, which may take only `limit` of the time that is left.
    async fn admin_within(
        &self,
        route: &NodeRoute,
        request: AdminRequest,
        limit: Duration,
    ) -> Result<Served<AdminReply>>;

    /// The route to a known node. The default is for a backend that connects to no node itself.
    fn route_to(&self, node: &NodeRef) -> NodeRoute {
        NodeRoute::forwarded(node.label()).with_role(node.role)
    }

    /// The route to a node that the caller named, by NODE_ID or address.
    fn route_to_named(&self, node: &str) -> Result<NodeRoute> {
        Ok(NodeRoute::forwarded(node))
    }

    /// The addresses that the caller gave. No node may know them.
    fn endpoints(&self) -> &[String] {
        &[]
    }

    /// The nodes in the caller's node files.
    fn expected(&self) -> Vec<NodeRef> {
        Vec::new()
    }

    /// Checks that the caller may use all of these names, before a verb changes some of them in a request of their
    /// own. Only tokens for HTTP can be limited to names.
    fn check_names(&self, _names: Vec<&str>) -> Result<()> {
        Ok(())
    }

    /// The id by which nodes recognise a retry of this run.
    fn request_id(&self) -> u128;

    /// True if the caller chose that id, so that this run may repeat an earlier one.
    fn has_chosen_id(&self) -> bool;

    /// The caller's name, for a verb that is given no owner.
    fn default_owner(&self) -> Result<Name>;

    /// True if a verb returns after one page or batch, and the caller asks for the next one. A node serves many
    /// callers, so its work for each is bounded; `dsctl` goes on to the end.
    fn is_paged(&self) -> bool;

    /// A parameter as the caller writes it, for messages: `--if-version` or `if_version`.
    fn spell(&self, parameter: &str) -> String;

    /// Tells a person something that is no error. Programs do not get it.
    fn note(&self, text: &str);

    /// Restarts the time limit between two batches, if the caller allows that.
    fn renew_time(&self);
}

/// Options of one request.
#[derive(Debug, Clone, Copy)]
pub struct Call {
    /// The request id. The requests of one run have different ids if they may be equal otherwise.
    pub id: u128,
    /// How long the request may wait at the node, on top of the time limit.
    pub wait: Duration,
}

impl Call {
    /// A request with the id of the run, which does not wait.
    pub fn of(backend: &dyn Backend) -> Self {
        Self::with_id(backend.request_id())
    }

    /// A request with this id, which does not wait.
    pub const fn with_id(id: u128) -> Self {
        Self { id, wait: Duration::ZERO }
    }
}

/// A reply, and who sent it.
#[derive(Debug)]
pub struct Served<T> {
    /// The reply.
    pub reply: T,
    /// NODE_ID of the node that answered.
    pub by: String,
}
