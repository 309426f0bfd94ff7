//! Authenticates HTTP and Redis callers, and passes their requests to the node with their rights.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Once, OnceLock};

use dsync::api::{
    AdminReply, AdminRequest, CacheReply, CacheRequest, LockReply, LockRequest, NodeAnswer,
    QueueReply, QueueRequest, RequestHeader,
};
use dsync::preamble::{Plane, Refusal};
use dsync_core::access::Right;
use dsync_core::node::Role;
use dsync_core::queue::follow_ups::FollowUpNews;
use dsync_core::work::refusals::Refused;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::connect::record_connection_refusal;
use super::handler::NodeHandler;
use super::log_throttle::LogThrottle;
use super::placement::Placement;
use super::serve::{ClientService, Scope};
use crate::inbound::LocalCache;
use crate::inbound::memory::Accounts;
use crate::inbound::{
    Authenticator, AuthorizedHandler, Caller, Counters, Identity, increment_counter,
};
use crate::security::{Admission, Security};

impl<N: NodeHandler> AuthorizedHandler for ClientService<N> {
    fn with_admin_role(&self) -> Arc<dyn AuthorizedHandler> {
        let mut scope = self.scope.clone();
        Arc::make_mut(&mut scope.caller).admission.right = Right::Admin;
        Arc::new(Self { handler: self.handler.clone(), scope })
    }

    fn caller(&self) -> &Caller {
        &self.scope.caller
    }

    fn lock(
        &self,
        until: Instant,
        head: RequestHeader,
        request: LockRequest,
    ) -> BoxFuture<'_, NodeAnswer<LockReply>> {
        let call = self.scope.new_call_context(until);
        let handle = |head, request| self.handler.lock(call, head, request);
        Box::pin(self.scope.answer(Some(Role::Lock), head, request, handle))
    }

    fn queue(
        &self,
        until: Instant,
        head: RequestHeader,
        request: QueueRequest,
    ) -> BoxFuture<'_, NodeAnswer<QueueReply>> {
        let call = self.scope.new_call_context(until);
        let handle = |head, request| self.handler.queue(call, head, request);
        Box::pin(self.scope.answer(Some(Role::Queue), head, request, handle))
    }

    fn cache(
        &self,
        until: Instant,
        head: RequestHeader,
        request: CacheRequest,
    ) -> BoxFuture<'_, NodeAnswer<CacheReply>> {
        let call = self.scope.new_call_context(until);
        let handle = |head, request| self.handler.cache(call, head, request);
        Box::pin(self.scope.answer(Some(Role::Cache), head, request, handle))
    }

    fn admin(
        &self,
        until: Instant,
        head: RequestHeader,
        request: AdminRequest,
    ) -> BoxFuture<'_, NodeAnswer<AdminReply>> {
        let call = self.scope.new_call_context(until);
        let handle = |head, request| self.handler.admin(call, head, request);
        Box::pin(self.scope.answer(None, head, request, handle))
    }

    fn audit(&self, action: &str) {
        self.scope.audit(action, None);
    }

    fn announce_follow_up(&self, news: FollowUpNews) -> BoxFuture<'_, ()> {
        self.handler.announce_follow_up(news)
    }

    fn local_cache(&self) -> &dyn LocalCache {
        self.handler.local_cache()
    }

    fn count_hits(&self, hits: u64) {
        self.scope.counters.requests.fetch_add(hits, Ordering::Relaxed);
        self.local_cache().count_hits(hits);
    }
}

/// Authenticates the callers on one HTTP or Redis connection, and gives them access to `handler`.
pub(super) struct NodeAuthenticator<N> {
    pub(super) handler: N,
    /// The name of the protocol, which identifies callers in logs.
    pub(super) protocol: &'static str,
    pub(super) identity: Arc<Identity>,
    pub(super) counters: Arc<Counters>,
    pub(super) log_throttle: Arc<LogThrottle>,
    /// Authentication of callers. With `None`, anyone may connect.
    pub(super) security: Option<Arc<Security>>,
    pub(super) address: SocketAddr,
    /// Number of the connection.
    pub(super) connection: u64,
    pub(super) memory: Accounts,
    pub(super) placement: Placement,
    /// The handler that all callers share if authentication is disabled.
    pub(super) open: OnceLock<Arc<dyn AuthorizedHandler>>,
    /// Records the connection's token once, because HTTP sends it with every request.
    pub(super) first_token: Once,
}

impl<N: NodeHandler> NodeAuthenticator<N> {
    fn access(&self, admission: Admission) -> Arc<dyn AuthorizedHandler> {
        let caller = Caller {
            id: self.protocol.to_owned(),
            version: String::new(),
            plane: Plane::Client,
            role: None,
            address: self.address,
            connection: self.connection,
            admission,
        };
        let identity = Arc::clone(&self.identity);
        let counters = Arc::clone(&self.counters);
        let scope = Scope {
            protocol: self.protocol,
            caller: Arc::new(caller),
            identity,
            counters,
            memory: self.memory.clone(),
            conversions: Arc::default(),
            placement: self.placement.clone(),
            accepted: Instant::now(),
        };
        Arc::new(ClientService { handler: self.handler.clone(), scope })
    }
}

impl<N: NodeHandler> Authenticator for NodeAuthenticator<N> {
    fn admit(&self, token: Option<&str>) -> Result<Arc<dyn AuthorizedHandler>, Refusal> {
        let Some(security) = &self.security else {
            let open = self.open.get_or_init(|| self.access(Admission::OPEN));
            return Ok(Arc::clone(open));
        };
        let admission = security.admit_http_client(token)?;
        self.first_token.call_once(|| self.memory.meter.set_token(admission.token_name()));
        Ok(self.access(admission))
    }

    fn for_probe(&self) -> Arc<dyn AuthorizedHandler> {
        self.access(Admission::OPEN)
    }

    fn invalidated(&self, caller: &Caller) -> BoxFuture<'static, ()> {
        let Some(security) = self.security.clone() else { return Box::pin(std::future::pending()) };
        let admission = caller.admission.clone();
        Box::pin(async move { security.wait_for_token_invalidation(&admission).await })
    }

    fn record_auth_failure(&self, refusal: &Refusal) {
        let _entered = self.placement.node_span().entered();
        record_connection_refusal(&self.counters, &self.log_throttle, self.address, refusal);
    }

    fn record_permission_denied(&self) {
        increment_counter(&self.counters.denied);
    }

    fn record_refusal(&self, caller: Option<&Caller>, refused: Refused<'_>) {
        let token = caller.and_then(|caller| caller.admission.token_name());
        self.counters.refusals.record(self.address, token, refused);
    }

    fn is_open(&self) -> bool {
        self.security.is_none()
    }

    fn authorities(&self) -> Option<String> {
        self.security.as_ref()?.ca_certificates_pem()
    }
}
