//! The backend through which the verbs of an HTTP request reach the cluster.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, LockReply, LockRequest, QueueReply,
    QueueRequest, RequestHeader,
};
use dsync_core::protocol::name::Name;
use dsync_core::queue::TraceContext;
use dsync_ops::cluster::survey::EACH;
use dsync_ops::node::{NodeRef, NodeRoute};
use dsync_ops::{Backend, Call, Error, Result, Served};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::gateways::node::scope::NameScope;
use crate::gateways::node::{ANSWER_TIMEOUT, Dispatch, ScopedClient};

/// The backend of one HTTP request.
#[derive(Clone)]
pub(super) struct HttpBackend {
    pub(super) node: ScopedClient,
    /// Id of the request.
    pub(super) id: u128,
    /// Whether the id is derived from the caller's `Idempotency-Key`, so that the caller may retry.
    pub(super) has_key: bool,
    /// Whether the `Dsync-Follow-Up` header is set, which marks requests made by a running job.
    pub(super) is_follow_up: bool,
    /// The trace context of the request, which a push stores with its jobs.
    pub(super) trace: Option<TraceContext>,
    /// When the response is due.
    pub(super) until: Instant,
    /// NODE_ID of the node that sent the latest reply.
    served_by: Arc<Mutex<String>>,
}

impl HttpBackend {
    pub(super) fn new(node: ScopedClient, id: u128) -> Self {
        let until = Instant::now() + ANSWER_TIMEOUT;
        Self {
            node,
            id,
            has_key: false,
            is_follow_up: false,
            trace: None,
            until,
            served_by: Arc::default(),
        }
    }

    /// Returns this backend with a new deadline, for a rollback.
    pub(super) fn with_new_deadline(self) -> Self {
        Self { until: Instant::now() + ANSWER_TIMEOUT, ..self }
    }

    /// NODE_ID of the node that sent the latest reply.
    pub(super) fn served_by(&self) -> String {
        self.served_by.lock().clone()
    }

    /// Returns the caller's display name, which consists of its token's name and its IP address.
    pub(super) fn caller_name(&self) -> String {
        let caller = self.node.access.caller();
        let token = caller.admission.token_name().unwrap_or(&caller.id);
        format!("{token}@{}", caller.address.ip())
    }

    /// Returns whether the caller's token is limited to name prefixes.
    pub(super) fn is_prefix_limited(&self) -> bool {
        self.node.prefixes().is_some()
    }

    /// Sends a request to whichever node is in charge.
    pub(super) async fn send<R: Dispatch>(&self, request: R, id: u128) -> Result<Served<R::Reply>> {
        let header = RequestHeader { request_id: id, ..RequestHeader::default() };
        let served = self.node.ask(request, &header, self.until).await?;
        self.served_by.lock().clone_from(&served.by);
        Ok(served)
    }

    /// Sends a request to the node `target`, or to this node if `target` is `None`.
    pub(super) async fn send_to<R: Dispatch>(
        &self,
        target: Option<String>,
        request: R,
        until: Instant,
    ) -> Result<Served<R::Reply>> {
        let header = RequestHeader { request_id: self.id, target, ..RequestHeader::default() };
        Ok(self.node.ask(request, &header, until).await?)
    }
}

#[async_trait]
impl Backend for HttpBackend {
    async fn lock(&self, request: LockRequest) -> Result<Served<LockReply>> {
        self.send(request, self.id).await
    }

    /// Ignores the wait in `call`, because the route has already added it to the deadline.
    async fn queue(&self, mut request: QueueRequest, call: Call) -> Result<Served<QueueReply>> {
        if let QueueRequest::Do { command, .. } = &mut request {
            if self.is_follow_up {
                command.mark_push_from_running_job();
            }
            if let Some(trace) = &self.trace {
                command.set_trace(trace);
            }
        }
        self.send(request, call.id).await
    }

    async fn cache(&self, request: CacheRequest, call: Call) -> Result<Served<CacheReply>> {
        self.send(request, call.id).await
    }

    async fn cache_at(&self, node: &NodeRef, request: CacheRequest) -> Result<Served<CacheReply>> {
        let until = self.until.min(Instant::now() + EACH);
        self.send_to(Some(node.label().to_owned()), request, until).await
    }

    async fn nodes(&self) -> Result<Vec<NodeRef>> {
        let Served { reply, by } =
            self.admin_at(&NodeRoute::default(), AdminRequest::Directory).await?;
        let AdminReply::Directory(entries) = reply else {
            return Err(Error::unexpected_reply(&by));
        };
        let nodes = entries.into_iter().map(|entry| NodeRef {
            node: Some(entry.node.to_string()),
            role: Some(entry.role),
            address: entry.address,
        });
        Ok(nodes.collect())
    }

    async fn admin_at(
        &self,
        route: &NodeRoute,
        request: AdminRequest,
    ) -> Result<Served<AdminReply>> {
        let served = self.send_to(route.admin_target(), request, self.until).await?;
        self.served_by.lock().clone_from(&served.by);
        Ok(served)
    }

    async fn admin_within(
        &self,
        route: &NodeRoute,
        request: AdminRequest,
        limit: Duration,
    ) -> Result<Served<AdminReply>> {
        let until = self.until.min(Instant::now() + limit);
        self.send_to(route.admin_target(), request, until).await
    }

    fn check_names(&self, names: Vec<&str>) -> Result<()> {
        Ok(self.node.check_key_scope(&NameScope::Names(names))?)
    }

    fn request_id(&self) -> u128 {
        self.id
    }

    fn has_chosen_id(&self) -> bool {
        self.has_key
    }

    fn default_owner(&self) -> Result<Name> {
        Ok(Name::parse("owner", &self.caller_name())?)
    }

    fn is_paged(&self) -> bool {
        true
    }

    fn spell(&self, parameter: &str) -> String {
        parameter.to_owned()
    }

    fn note(&self, _: &str) {}

    /// Does nothing, because the deadline of an HTTP response cannot be extended.
    fn renew_time(&self) {}
}
