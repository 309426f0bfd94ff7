//! Lets a request in, by HTTP or SQS: origin, token and body. Its role and its prefixes are checked with each
//! request to the node that it makes.

use std::sync::Arc;

use bytes::Bytes;
use dsync_core::access::{Right, token_hint};
use dsync_core::{Code, Effect};
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode};
use hyper::body::Incoming;
use tokio::sync::OwnedSemaphorePermit;

use super::problem::{Problem, Result};
use super::slow_client::Progress;
use super::{HttpState, abandoned, request};
use crate::gateways::node::Node;
use crate::inbound::origin::{self, OriginError};
use crate::inbound::web_token::token;

/// Who may ask for something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    /// Callers that are let in.
    Private,
    /// Everybody.
    Public,
    /// Everybody, under any host name.
    Probe,
}

/// Refuses what a web page of another site may have sent.
pub(super) fn check_origin(
    state: &HttpState,
    headers: &HeaderMap,
    audience: Audience,
) -> Result<()> {
    let own = std::iter::once(&state.node.address).chain(&state.node.names);
    let is_by_name = audience != Audience::Probe && state.authenticator.is_open();
    let host = if is_by_name { origin::check_host(headers, own) } else { Ok(()) };
    host.and_then(|()| origin::check_page(headers, audience != Audience::Private)).map_err(|why| {
        let problem = Problem::new(Code::Denied, why.to_string());
        match why {
            OriginError::Page(_) => problem.hint("let the server of that page ask the node"),
            OriginError::Name(_) => problem
                .named(StatusCode::MISDIRECTED_REQUEST, "misdirected")
                .hint("use its address, or a name in NODE_ADVERTISE or TLS_NAMES"),
        }
    })
}

/// Whether the caller would be let in to a route that needs a token for all names.
pub(super) fn is_trusted(state: &HttpState, headers: &HeaderMap) -> bool {
    let access = state.authenticator.admit(token(headers).as_deref());
    access.is_ok_and(|access| access.caller().admission.sees_all())
        && check_origin(state, headers, Audience::Private).is_ok()
}

/// A request that was let in, and has arrived.
pub(super) struct Admitted {
    pub(super) node: Node,
    pub(super) body: Bytes,
    is_read: bool,
    _space: Option<OwnedSemaphorePermit>,
}

impl Admitted {
    /// Checks the origin and the token of a request, and receives its body of at most so many bytes.
    pub(super) async fn receive(
        (state, progress): (&HttpState, &Progress),
        (head, token): (&Parts, Option<String>),
        (body, most): (Incoming, usize),
    ) -> Result<Self> {
        check_origin(state, &head.headers, Audience::Private)?;
        let access = state.authenticator.admit(token.as_deref()).map_err(|refusal| {
            state.authenticator.turned_away(&refusal);
            unauthorized(refusal.text)
        })?;
        let arrivals = state.intake.of(access.caller().admission.right);
        let (body, space) = request::receive(&arrivals, &head.headers, body, most).await?;
        progress.request_received();
        let is_read = head.method == Method::GET || head.method == Method::HEAD;
        // A node that was frozen finds requests whose callers have long gone on.
        if progress.is_abandoned() && !is_read {
            return Err(abandoned());
        }
        let (authenticator, stop) = (Arc::clone(&state.authenticator), state.stop.clone());
        let node =
            Node { access, authenticator, stop, kept: Some(Arc::new(state.replies.share())) };
        Ok(Self { node, body, is_read, _space: space })
    }

    /// Does the work of the request while its token is valid. Then it ends as if the caller had disconnected.
    pub(super) async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let mut has_begun = false;
        let work = async {
            has_begun = true;
            work.await
        };
        tokio::select! {
            biased;
            () = self.node.token_ended() => {}
            done = work => return Ok(done),
        }
        let mut problem = unauthorized("this token was revoked or has expired");
        if has_begun && !self.is_read {
            problem.fault.effect = Effect::Unknown;
        }
        Err(problem)
    }
}

fn unauthorized(why: impl Into<String>) -> Problem {
    Problem::new(Code::Denied, why)
        .named(StatusCode::UNAUTHORIZED, "denied")
        .hint(format!("send Authorization: Bearer TOKEN; {}", token_hint(Right::Writer, &[])))
}
