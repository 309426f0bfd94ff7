//! Implements the `Backend` trait for `dsctl`, which reaches the cluster through a client.

use std::time::Duration;

use async_trait::async_trait;
use dsync::CallOptions;
use dsync::api::{
    AdminReply, AdminRequest, Answer, CacheReply, CacheRequest, LockReply, LockRequest, NodeAnswer,
    QueueReply, QueueRequest, ServiceRequest as _,
};
use dsync_core::protocol::name::Name;
use dsync_core::queue::TraceContext;
use dsync_ops::cluster::survey::EACH;
use dsync_ops::node::{NodeRef, NodeRoute};
use dsync_ops::{Backend, Call, Error, Result, Served};

use crate::ctx::Ctx;
use crate::error::Failure;
use crate::settings::read_env_var;
use crate::survey::{self, client_for_route};

/// An error suggests retrying with the request id only if the nodes remember the id for at least
/// this long.
const MANUAL_RETRY_WINDOW: Duration = Duration::from_secs(60);

/// Returns the trace that `queue work` or another caller has put into the environment.
fn inherited_trace() -> Option<TraceContext> {
    let parent = read_env_var("TRACEPARENT")?;
    TraceContext::parse(&parent, &read_env_var("TRACESTATE").unwrap_or_default())
}

#[async_trait]
impl Backend for Ctx {
    async fn lock(&self, request: LockRequest) -> Result<Served<LockReply>> {
        into_served_result(self.send_waiting_lock_request(request, Duration::ZERO).await)
    }

    async fn queue(&self, mut request: QueueRequest, call: Call) -> Result<Served<QueueReply>> {
        if let QueueRequest::Do { command, .. } = &mut request {
            if read_env_var("DSYNC_JOB_ID").is_some() {
                command.mark_push_from_running_job();
            }
            if let Some(trace) = inherited_trace() {
                command.set_trace(&trace);
            }
        }
        let is_remembered = request.rules().known_for() >= MANUAL_RETRY_WINDOW;
        let options = self.call_options(self.settings.timeout + call.wait, None);
        let answer = self.client().call(request, &CallOptions { request_id: call.id, ..options });
        into_served_result(self.convert_node_answer(answer.await).map_err(|failure| {
            let failure = failure.with_request_id(call.id);
            if is_remembered { failure } else { failure.mark_unsafe_to_retry() }
        }))
    }

    async fn cache(&self, request: CacheRequest, call: Call) -> Result<Served<CacheReply>> {
        let options =
            CallOptions { request_id: call.id, ..self.call_options(self.time_left(), None) };
        into_served_result(self.convert_node_answer(self.client().call(request, &options).await))
    }

    async fn cache_at(&self, node: &NodeRef, request: CacheRequest) -> Result<Served<CacheReply>> {
        let route = self.route_to(node);
        let options = self.call_options(EACH, route.target.clone());
        into_served_reply(client_for_route(self, &route).call(request, &options).await?)
    }

    async fn nodes(&self) -> Result<Vec<NodeRef>> {
        survey::list_known_nodes(self).await.map_err(into_ops_error)
    }

    async fn admin_at(
        &self,
        route: &NodeRoute,
        request: AdminRequest,
    ) -> Result<Served<AdminReply>> {
        into_served_result(
            self.send_admin_request_via(
                client_for_route(self, route),
                request,
                route.admin_target(),
            )
            .await,
        )
    }

    async fn admin_within(
        &self,
        route: &NodeRoute,
        request: AdminRequest,
        limit: Duration,
    ) -> Result<Served<AdminReply>> {
        let options = self.call_options(limit, route.admin_target());
        into_served_reply(client_for_route(self, route).call(request, &options).await?)
    }

    fn route_to(&self, node: &NodeRef) -> NodeRoute {
        survey::route_to(self, node)
    }

    fn route_to_named(&self, node: &str) -> Result<NodeRoute> {
        survey::route_to_named(self, node)
    }

    fn endpoints(&self) -> &[String] {
        &self.settings.endpoints
    }

    fn expected(&self) -> Vec<NodeRef> {
        survey::expected_nodes(self)
    }

    fn request_id(&self) -> u128 {
        self.request_id
    }

    fn has_chosen_id(&self) -> bool {
        self.settings.request_id.is_some()
    }

    fn default_owner(&self) -> Result<Name> {
        self.settings.owner(None).map_err(into_ops_error)
    }

    fn is_paged(&self) -> bool {
        false
    }

    fn spell(&self, parameter: &str) -> String {
        format!("--{}", parameter.replace('_', "-"))
    }

    fn note(&self, text: &str) {
        self.out.note(text);
    }

    fn renew_time(&self) {
        Self::renew_time(self);
    }
}

fn into_served_result<T>(answer: crate::error::Result<Answer<T>>) -> Result<Served<T>> {
    into_served_reply(answer.map_err(into_ops_error)?.into())
}

fn into_served_reply<T>(answer: NodeAnswer<T>) -> Result<Served<T>> {
    Ok(Served { reply: answer.result?, by: answer.served_by })
}

fn into_ops_error(failure: Failure) -> Error {
    let mut error = Error::from(failure.fault);
    error.cause = failure.cause;
    error.request_id = failure.request_id.map(Into::into);
    error
}
