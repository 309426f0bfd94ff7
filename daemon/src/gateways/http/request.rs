//! Handles one request: origin, route, authentication, body, handler.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dsync::codec::LONG;
use dsync::transport::InboundBudget;
use dsync_core::protocol::error::CausedFault;
use dsync_core::queue::{TRACEPARENT_HEADER, TRACESTATE_HEADER, TraceContext};
use dsync_core::{Code, Effect};
use dsync_ops::Method;
use dsync_ops::parameters::Given;
use futures::FutureExt as _;
use http::{HeaderMap, HeaderName, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use ring::digest;
use tokio::sync::OwnedSemaphorePermit;

use super::admission::{AdmittedRequest, Audience, check_origin};
use super::backend::HttpBackend;
use super::context::Context;
use super::problem::{Problem, Result};
use super::refusals::RequestSummary;
use super::reply::{Body, Outgoing, error_response};
use super::route::{self, Endpoint, Handler};
use super::slow_client::Progress;
use super::used_keys::KeyUsage;
use super::{HttpState, page, sqs};
use crate::inbound::web_token::token;

/// Maximum size of a body.
const BODY_MAX: usize = 1024 * 1024;
/// The request header with the client's key for deduplicating retries.
const KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// Marks a request made by a running job. This is a header instead of a parameter, because older
/// nodes reject unknown parameters.
const FOLLOW_UP: HeaderName = HeaderName::from_static("dsync-follow-up");
/// Maximum length of an `Idempotency-Key`.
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
        progress.mark_request_received();
    } else {
        progress.mark_head_received();
    }
    let mut id = rand::random::<u128>().max(1);
    let is_from_script = request.headers().get("sec-fetch-dest").is_some_and(|to| to == "empty");
    let asked = RequestSummary::from_request(&request);
    let answered =
        AssertUnwindSafe(route_and_handle(state, progress, request, &mut id)).catch_unwind().await;
    let response = answered.unwrap_or_else(|_| {
        tracing::error!(request = format!("{id:032x}"), "answering an HTTP request panicked");
        let fault = CausedFault::new(Code::Internal, "the node failed while answering the request");
        Err(CausedFault { effect: Effect::Unknown, ..fault }.into())
    });
    match response {
        Ok(Outgoing { response, endless: true, .. }) => {
            progress.mark_stream_ready();
            response
        }
        Ok(Outgoing { response, rollback, .. }) => {
            progress.mark_response_ready(rollback);
            response
        }
        Err(problem) => {
            asked.record_refusal(state, &problem);
            progress.mark_response_ready(None);
            error_response(&problem, id, is_from_script)
        }
    }
}

async fn route_and_handle(
    state: &HttpState,
    progress: &Progress,
    request: Request<Incoming>,
    id: &mut u128,
) -> Result<Outgoing> {
    let (head, body) = request.into_parts();
    if sqs::is_sqs_request(&head.headers) {
        return Box::pin(sqs::handle_request(state, progress, head, body, *id))
            .await
            .build_outgoing(None, *id);
    }
    if let Some(file) = page::find_static_file(&head) {
        check_origin(state, &head.headers, Audience::Public)?;
        return file.build_outgoing(None, *id);
    }
    let (endpoint, name) = route::find(&head.method, head.uri.path()).map_err(|problem| {
        check_origin(state, &head.headers, Audience::Private).err().unwrap_or(problem)
    })?;
    let handler = match endpoint.handler {
        Handler::Private(handler) => handler,
        Handler::Public(handler) => {
            check_origin(state, &head.headers, Audience::Public)?;
            return handler(state, &head.headers)?.build_outgoing(None, *id);
        }
        Handler::Probe(handler) => {
            check_origin(state, &head.headers, Audience::Probe)?;
            return handler(state, &head.headers).await?.build_outgoing(None, *id);
        }
    };
    let access_token = token(&head.headers);
    let admitted =
        AdmittedRequest::receive(state, progress, &head, access_token, body, BODY_MAX).await?;
    let key = idempotency_key(&head.headers)?;
    check_conditions(endpoint, &head.headers)?;
    let query = head.uri.query().unwrap_or_default();
    let given = Given::from_request(endpoint.specs, name, query, &admitted.body)?;
    let field = given.field()?;
    let backend = HttpBackend::new(admitted.node.clone(), *id);
    let waits = Arc::clone(&state.waits);
    let sampler = Arc::clone(&state.sampler);
    let mut context = Context { backend, given, headers: head.headers, waits, sampler };
    context.backend.is_follow_up = context
        .headers
        .get(FOLLOW_UP)
        .is_some_and(|value| value == "1" || value.as_bytes().eq_ignore_ascii_case(b"true"));
    context.backend.trace = trace_context(&context.headers);
    let mut usage = None;
    if let Some(key) = key {
        *id = request_id_from_key(&key, &context, endpoint)?;
        (context.backend.id, context.backend.has_key) = (*id, true);
        usage = KeyUsage::from_request(endpoint, &context);
    }
    let reply = admitted
        .run_while_authorized(state.used_keys.run_unless_key_reused(usage, handler(context)))
        .await??;
    let reply = reply.attach_memory_and_token_guards(&admitted.node);
    let stays = endpoint.route.method != Method::Get && reply.rollback.is_none();
    reply.build_outgoing(field.as_deref(), *id).map_err(|mut problem| {
        if stays {
            problem.fault.effect = Effect::Done;
        }
        problem
    })
}

/// Reads the W3C trace context. A `tracestate` may be split over several header lines.
fn trace_context(headers: &HeaderMap) -> Option<TraceContext> {
    let parent = headers.get(TRACEPARENT_HEADER)?.to_str().ok()?;
    let states = headers.get_all(TRACESTATE_HEADER).iter().filter_map(|value| value.to_str().ok());
    TraceContext::parse(parent, &states.collect::<Vec<_>>().join(","))
}

/// Refuses a write with a conditional or range header that its route does not support.
fn check_conditions(endpoint: &Endpoint, headers: &HeaderMap) -> Result<()> {
    let is_obeyed = |name: &str| endpoint.headers.iter().any(|(own, _)| *own == name);
    let ignored = RESTRICTIONS.iter().find(|name| headers.contains_key(**name) && !is_obeyed(name));
    match ignored {
        Some(name) if endpoint.route.method != Method::Get => {
            Err(Problem::usage(format!("this route does not accept the {name} header"))
                .hint("nothing was changed"))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns the validated `Idempotency-Key` header, if there is one.
fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>> {
    let Some(key) = headers.get(KEY) else { return Ok(None) };
    let text = key.to_str().ok().filter(|text| (1..=KEY_MAX).contains(&text.len()));
    text.map(|text| Some(text.to_owned())).ok_or_else(|| {
        Problem::usage(format!("Idempotency-Key must have 1 to {KEY_MAX} visible ASCII characters"))
    })
}

/// Derives the request id from an `Idempotency-Key`.
///
/// The id also depends on the token and the owner, so that two hosts with the same key never share
/// a grant. On routes without an owner, a retry may come from another address.
fn request_id_from_key(key: &str, context: &Context, endpoint: &Endpoint) -> Result<u128> {
    if !endpoint.route.takes_idempotency_key {
        let text =
            "this route does not accept an Idempotency-Key: a late retry could be applied twice";
        return Err(Problem::usage(text).hint("nothing was changed"));
    }
    let has_owner = endpoint.specs.iter().any(|spec| spec.name == "owner");
    let owner = context.given.text("owner").ok().flatten();
    let owner =
        owner.or_else(|| has_owner.then(|| context.backend.caller_name())).unwrap_or_default();
    let who = &context.backend.node.access.caller().admission.who;
    let text = format!("{}:{who}{}:{owner}{key}", who.len(), owner.len());
    hash_to_id(&[text.as_bytes()]).ok_or_else(|| {
        Problem::new(Code::Internal, "the Idempotency-Key hashes to the invalid id 0")
    })
}

/// Hashes `parts` into an id. Returns `None` if the result is 0, which is not a valid id.
pub(super) fn hash_to_id(parts: &[&[u8]]) -> Option<u128> {
    let mut hash = digest::Context::new(&digest::SHA256);
    for part in parts {
        hash.update(part);
    }
    let hash = hash.finish();
    hash.as_ref().first_chunk::<16>().map(|bytes| u128::from_be_bytes(*bytes)).filter(|id| *id != 0)
}

/// Receives the body. A long body first waits for a memory permit, which must be held until the
/// request is answered.
pub(super) async fn receive_body(
    arrivals: &InboundBudget,
    headers: &HeaderMap,
    mut body: Incoming,
    most: usize,
) -> Result<(Bytes, Option<OwnedSemaphorePermit>)> {
    let length = headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok());
    let length = length.and_then(|length| length.parse::<usize>().ok());
    if length.is_some_and(|length| length > most) {
        return Err(body_too_large_error(most));
    }
    let mut space = None;
    if let Some(length) = length.filter(|length| *length > LONG) {
        space = arrivals.space(length).await;
    }
    let mut all = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame
            .map_err(|error| Problem::usage(format!("cannot read the request body: {error}")))?;
        // Trailers are ignored.
        let Ok(chunk) = frame.into_data() else { continue };
        if all.is_empty() && length == Some(chunk.len()) {
            return Ok((chunk, space));
        }
        if all.len() + chunk.len() > most {
            return Err(body_too_large_error(most));
        }
        // A chunked body has no length in advance, so the maximum is reserved.
        if space.is_none() && all.len() + chunk.len() > LONG {
            space = arrivals.space(most).await;
        }
        all.extend_from_slice(&chunk);
    }
    Ok((all.freeze(), space))
}

fn body_too_large_error(most: usize) -> Problem {
    Problem::new(Code::LimitReached, format!("the body has more than {most} bytes"))
        .with_status_and_name(StatusCode::PAYLOAD_TOO_LARGE, "too_large")
        .hint("store the data elsewhere and send a reference to it")
}
