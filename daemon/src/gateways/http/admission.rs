//! Admits an HTTP or SQS request: checks its origin and token, and receives its body. The token's
//! role and prefixes are checked later, on each request that the handler sends to the node.

use std::sync::Arc;

use bytes::Bytes;
use dsync_core::access::any_token_hint;
use dsync_core::{Code, Effect};
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode};
use hyper::body::Incoming;
use tokio::sync::OwnedSemaphorePermit;

use super::problem::{Problem, Result};
use super::slow_client::Progress;
use super::{HttpState, half_closed_connection_error, request};
use crate::gateways::node::ScopedClient;
use crate::inbound::origin::{self, OriginError};
use crate::inbound::web_token::token;

/// The callers that may use a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    /// Only authenticated callers.
    Private,
    /// Any caller; no token is required.
    Public,
    /// Any caller, with any `Host` header.
    Probe,
}

/// Rejects requests that a web page from another site may have sent through a browser.
pub(super) fn check_origin(
    state: &HttpState,
    headers: &HeaderMap,
    audience: Audience,
) -> Result<()> {
    let own = std::iter::once(&state.node.address).chain(&state.node.names);
    let is_by_name = audience != Audience::Probe && state.authenticator.is_open();
    let host = if is_by_name { origin::check_host(headers, own) } else { Ok(()) };
    host.and_then(|()| origin::check_cross_site(headers, audience != Audience::Private)).map_err(
        |why| {
            let problem = Problem::new(Code::Denied, why.to_string());
            match why {
                OriginError::Page(_) => {
                    problem.hint("send the request from that page's server instead of the browser")
                }
                OriginError::Name(_) => problem
                    .with_status_and_name(StatusCode::MISDIRECTED_REQUEST, "misdirected")
                    .hint("use the node's address, or a name in NODE_ADVERTISE or TLS_NAMES"),
            }
        },
    )
}

/// Returns whether the request passes the origin check, and its caller is authenticated and not
/// limited to name prefixes.
pub(super) fn is_trusted(state: &HttpState, headers: &HeaderMap) -> bool {
    let access = state.authenticator.admit(token(headers).as_deref());
    access.is_ok_and(|access| access.caller().admission.has_no_prefix_limit())
        && check_origin(state, headers, Audience::Private).is_ok()
}

/// An authenticated request whose body has been received.
pub(super) struct AdmittedRequest {
    pub(super) node: ScopedClient,
    pub(super) body: Bytes,
    is_read: bool,
    _space: Option<OwnedSemaphorePermit>,
}

impl AdmittedRequest {
    /// Checks the origin and token of a request, and receives a body of at most `max_bytes`.
    pub(super) async fn receive(
        state: &HttpState,
        progress: &Progress,
        head: &Parts,
        token: Option<String>,
        body: Incoming,
        max_bytes: usize,
    ) -> Result<Self> {
        check_origin(state, &head.headers, Audience::Private)?;
        let access = state.authenticator.admit(token.as_deref()).map_err(|refusal| {
            state.authenticator.record_auth_failure(&refusal);
            unauthorized_error(refusal.text)
        })?;
        let arrivals = state.intake.budget_for_right(access.caller().admission.right);
        let (body, space) =
            request::receive_body(&arrivals, &head.headers, body, max_bytes).await?;
        progress.mark_request_received();
        state.meter.count(1, body.len());
        if let Some(agent) = head.headers.get(http::header::USER_AGENT) {
            state.meter.set_name_once(agent.to_str().unwrap_or_default());
        }
        let is_read = head.method == Method::GET || head.method == Method::HEAD;
        // After a pause, a node may read requests whose callers gave up long ago. Do not execute
        // such writes.
        if progress.is_abandoned() && !is_read {
            return Err(half_closed_connection_error());
        }
        let authenticator = Arc::clone(&state.authenticator);
        let stop = state.stop.clone();
        let node = ScopedClient {
            access,
            authenticator,
            stop,
            delay: progress.request_delay(),
            reply_memory: Some(Arc::new(state.replies.new_reservation())),
        };
        Ok(Self { node, body, is_read, _space: space })
    }

    /// Runs `work` while the caller's token is valid. If the token is revoked or expires, `work` is
    /// dropped, as if the caller had disconnected.
    pub(super) async fn run_while_authorized<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let mut has_begun = false;
        let work = async {
            has_begun = true;
            work.await
        };
        tokio::select! {
            biased;
            () = self.node.token_invalidated() => {}
            done = work => return Ok(done),
        }
        let mut problem = unauthorized_error("this token was revoked or has expired");
        if has_begun && !self.is_read {
            problem.fault.effect = Effect::Unknown;
        }
        Err(problem)
    }
}

fn unauthorized_error(why: impl Into<String>) -> Problem {
    Problem::new(Code::Denied, why)
        .with_status_and_name(StatusCode::UNAUTHORIZED, "denied")
        .hint(format!("send Authorization: Bearer TOKEN; {}", any_token_hint()))
}
