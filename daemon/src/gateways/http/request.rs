//! Handles one request: origin, route, authentication, body, handler.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::{Bytes, BytesMut};
use dsync::codec::LONG;
use dsync::transport::InboundBudget;
use dsync_core::error::Fault;
use dsync_core::{Code, Effect};
use dsync_ops::Method;
use dsync_ops::parameters::Given;
use futures::FutureExt as _;
use http::{HeaderMap, HeaderName, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use ring::digest;
use tokio::sync::OwnedSemaphorePermit;

use super::backend::NodeBackend;
use super::context::Context;
use super::origin::{self, OriginError};
use super::problem::{Problem, Result};
use super::reply::{Body, Outgoing, failed};
use super::route::{self, Endpoint, Handler};
use super::slow_client::Progress;
use super::used_keys::KeyUsage;
use super::{HttpState, abandoned, page, sqs};
use crate::gateways::node::Node;

/// Maximum size of a body.
const BODY_MAX: usize = 1024 * 1024;
/// The client's key for deduplicating retries.
const KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// Maximum length of that key.
const KEY_MAX: usize = 255;
/// Headers that make a change conditional or partial.
const RESTRICTIONS: [&str; 4] =
    ["If-Match", "If-None-Match", "If-Unmodified-Since", "Content-Range"];

/// Answers one request. If the response cannot be written, its rollback runs.
pub(super) async fn serve(
    state: &HttpState,
    progress: &Progress,
    request: Request<Incoming>,
) -> Response<Body> {
    if request.body().is_end_stream() {
        progress.request_received();
    } else {
        progress.head_received();
    }
    let mut id = rand::random::<u128>().max(1);
    let is_from_script = request.headers().get("sec-fetch-dest").is_some_and(|to| to == "empty");
    let answered = AssertUnwindSafe(answer(state, progress, request, &mut id)).catch_unwind().await;
    let response = answered.unwrap_or_else(|_| {
        tracing::error!(request = format!("{id:032x}"), "answering an HTTP request panicked");
        let fault = Fault::new(Code::Internal, "the node failed while answering the request");
        Err(Fault { effect: Effect::Unknown, ..fault }.into())
    });
    match response {
        Ok(Outgoing { response, endless: true, .. }) => {
            progress.stream_ready();
            response
        }
        Ok(Outgoing { response, rollback, .. }) => {
            progress.response_ready(rollback);
            response
        }
        Err(problem) => {
            progress.response_ready(None);
            failed(&problem, id, is_from_script)
        }
    }
}

async fn answer(
    state: &HttpState,
    progress: &Progress,
    request: Request<Incoming>,
    id: &mut u128,
) -> Result<Outgoing> {
    let (head, body) = request.into_parts();
    if sqs::is_meant(&head.headers) {
        return Box::pin(sqs::answer((state, progress), (head, body), *id))
            .await
            .respond(None, *id);
    }
    if let Some(file) = page::file(&head) {
        check_origin(state, &head.headers, true)?;
        return file.respond(None, *id);
    }
    let found = route::find(&head.method, head.uri.path());
    let is_probe = matches!(found, Ok((Endpoint { handler: Handler::Probe(_), .. }, _)));
    check_origin(state, &head.headers, !is_probe)?;
    let (endpoint, name) = found?;
    let handler = match endpoint.handler {
        Handler::Private(handler) => handler,
        Handler::Public(handler) => return handler(state, &head.headers)?.respond(None, *id),
        Handler::Probe(handler) => return handler(state, &head.headers).await?.respond(None, *id),
    };
    let node = admit(state, token(&head.headers))?;
    let key = key(&head.headers)?;
    check_conditions(endpoint, &head.headers)?;
    let arrivals = state.intake.of(node.access.caller().admission.right);
    let (body, _space) = receive(&arrivals, &head.headers, body, BODY_MAX).await?;
    progress.request_received();
    // A node that was frozen finds requests whose callers have long gone on.
    if progress.is_abandoned() && endpoint.route.method != Method::Get {
        return Err(abandoned());
    }
    let query = head.uri.query().unwrap_or_default();
    let given = Given::of_request(endpoint.specs, name, query, &body)?;
    let (field, backend) = (given.field()?, NodeBackend::new(node, *id));
    let (waits, sampler) = (Arc::clone(&state.waits), Arc::clone(&state.sampler));
    let mut context = Context { backend, given, headers: head.headers, waits, sampler };
    let mut usage = None;
    if let Some(key) = key {
        *id = id_of(&key, &context, endpoint)?;
        (context.backend.id, context.backend.has_key) = (*id, true);
        usage = KeyUsage::of(endpoint, &context);
    }
    let reply = state.used_keys.guard(usage, handler(context)).await?;
    let stays = endpoint.route.method != Method::Get && reply.rollback.is_none();
    reply.respond(field.as_deref(), *id).map_err(|mut problem| {
        if stays {
            problem.fault.effect = Effect::Done;
        }
        problem
    })
}

/// Refuses a change with a header that restricts it, unless the route obeys that header.
fn check_conditions(endpoint: &Endpoint, headers: &HeaderMap) -> Result<()> {
    let is_obeyed = |name: &str| endpoint.headers.iter().any(|(own, _)| *own == name);
    let ignored = RESTRICTIONS.iter().find(|name| headers.contains_key(**name) && !is_obeyed(name));
    match ignored {
        Some(name) if endpoint.route.method != Method::Get => {
            Err(Problem::usage(format!("this route takes no {name}")).hint("nothing was changed"))
        }
        Some(_) | None => Ok(()),
    }
}

/// Whether the caller would be let in to a route that needs a token for all names.
pub(super) fn is_trusted(state: &HttpState, headers: &HeaderMap) -> bool {
    let access = state.authenticator.admit(token(headers).as_deref());
    access.is_ok_and(|access| access.caller().admission.prefixes.is_none())
        && check_origin(state, headers, true).is_ok()
}

/// Refuses what a web page of another site may have sent.
pub(super) fn check_origin(
    state: &HttpState,
    headers: &HeaderMap,
    needs_own_name: bool,
) -> Result<()> {
    let header = |name| headers.get(name).map(|value| value.to_str().unwrap_or("?"));
    let (host, origin) = (header(header::HOST), header(header::ORIGIN));
    let checked = if needs_own_name && state.authenticator.is_open() {
        let own = std::iter::once(&state.node.address).chain(&state.node.names);
        origin::check(host, origin, own.map(String::as_str))
    } else {
        origin::check_page(host, origin)
    };
    checked.map_err(|stranger| match stranger {
        OriginError::Page(page) => {
            Problem::new(Code::Denied, format!("web pages of {page} may not use this node"))
                .hint("let the server of that page ask the node")
        }
        OriginError::Name(name) => {
            Problem::new(Code::Denied, format!("{name} is not known to be a name of this node"))
                .named(StatusCode::MISDIRECTED_REQUEST, "misdirected")
                .hint("use its address, or a name in NODE_ADVERTISE or TLS_NAMES")
        }
    })
}

/// Authenticates the caller by its token.
pub(super) fn admit(state: &HttpState, token: Option<String>) -> Result<Node> {
    let access = state.authenticator.admit(token.as_deref()).map_err(|refusal| {
        state.authenticator.turned_away(&refusal);
        Problem::new(Code::Denied, refusal.text)
            .named(StatusCode::UNAUTHORIZED, "denied")
            .hint("send Authorization: Bearer TOKEN; `dsctl token create` makes tokens")
    })?;
    let (authenticator, stop) = (Arc::clone(&state.authenticator), state.stop.clone());
    Ok(Node { access, authenticator, token: token.map(Arc::from), stop })
}

/// The bearer token, or the password of basic authentication with any user.
pub(super) fn token(headers: &HeaderMap) -> Option<String> {
    let shown = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, value) = shown.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(value.trim().to_owned());
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let pair = String::from_utf8(BASE64_STANDARD.decode(value.trim()).ok()?).ok()?;
    pair.split_once(':').map(|(_, password)| password.to_owned())
}

/// The `Idempotency-Key`, if there is one.
fn key(headers: &HeaderMap) -> Result<Option<String>> {
    let Some(key) = headers.get(KEY) else { return Ok(None) };
    let text = key.to_str().ok().filter(|text| (1..=KEY_MAX).contains(&text.len()));
    text.map(|text| Some(text.to_owned())).ok_or_else(|| {
        Problem::usage(format!("Idempotency-Key must have 1 to {KEY_MAX} visible ASCII characters"))
    })
}

/// The request id that follows from an `Idempotency-Key`. Callers with other tokens or owners have other ids, so
/// that two hosts with one key never share a grant. Where nothing has an owner, a retry may come from another address.
fn id_of(key: &str, context: &Context, endpoint: &Endpoint) -> Result<u128> {
    if !endpoint.route.takes_idempotency_key {
        let text = "this route takes no Idempotency-Key: a late retry could have a second effect";
        return Err(Problem::usage(text).hint("nothing was changed"));
    }
    let has_owner = endpoint.specs.iter().any(|spec| spec.name == "owner");
    let owner = context.given.text("owner").ok().flatten();
    let owner = owner.or_else(|| has_owner.then(|| context.backend.caller())).unwrap_or_default();
    let who = &context.backend.node.access.caller().admission.who;
    let text = format!("{}:{who}{}:{owner}{key}", who.len(), owner.len());
    id_from(&[text.as_bytes()])
        .ok_or_else(|| Problem::new(Code::Internal, "the hash of the key is 0"))
}

/// An id that only these bytes have.
pub(super) fn id_from(parts: &[&[u8]]) -> Option<u128> {
    let mut hash = digest::Context::new(&digest::SHA256);
    for part in parts {
        hash.update(part);
    }
    let hash = hash.finish();
    hash.as_ref().first_chunk::<16>().map(|bytes| u128::from_be_bytes(*bytes)).filter(|id| *id != 0)
}

/// Receives the body. A long one waits until there is memory for it, which it keeps until it is answered.
pub(super) async fn receive(
    arrivals: &InboundBudget,
    headers: &HeaderMap,
    mut body: Incoming,
    most: usize,
) -> Result<(Bytes, Option<OwnedSemaphorePermit>)> {
    let length = headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok());
    let length = length.and_then(|length| length.parse::<usize>().ok());
    if length.is_some_and(|length| length > most) {
        return Err(too_large(most));
    }
    let mut space = None;
    if let Some(length) = length.filter(|length| *length > LONG) {
        space = arrivals.space(length).await;
    }
    let mut all = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame =
            frame.map_err(|error| Problem::usage(format!("the body is broken: {error}")))?;
        // Trailers are ignored.
        let Ok(chunk) = frame.into_data() else { continue };
        if all.is_empty() && length == Some(chunk.len()) {
            return Ok((chunk, space));
        }
        if all.len() + chunk.len() > most {
            return Err(too_large(most));
        }
        // A chunked body has no length in advance, so the maximum is reserved.
        if space.is_none() && all.len() + chunk.len() > LONG {
            space = arrivals.space(most).await;
        }
        all.extend_from_slice(&chunk);
    }
    Ok((all.freeze(), space))
}

fn too_large(most: usize) -> Problem {
    Problem::new(Code::LimitReached, format!("the body has more than {most} bytes"))
        .named(StatusCode::PAYLOAD_TOO_LARGE, "too_large")
        .hint("store it elsewhere, and a reference to it here")
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_token_is_shown_in_two_ways() {
        let shown = |value: &str| {
            let value = HeaderValue::from_str(value).unwrap();
            token(&HeaderMap::from_iter([(header::AUTHORIZATION, value)]))
        };
        let basic = BASE64_STANDARD.encode("anybody:secret:1");
        assert_eq!(shown("Bearer secret").as_deref(), Some("secret"));
        assert_eq!(shown("bearer  secret").as_deref(), Some("secret"));
        assert_eq!(shown(&format!("Basic {basic}")).as_deref(), Some("secret:1"));
        for bad in ["secret", "Digest x", "Basic %", "Basic YQ=="] {
            assert_eq!(shown(bad), None, "{bad}");
        }
        assert_eq!(token(&HeaderMap::new()), None);
    }
}
