//! Responses: documents, single fields of them, and bytes.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut as _, Bytes};
use dsync_ops::Answer;
use dsync_ops::documents::Document;
use dsync_ops::documents::ids::hex_id;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, Stream, StreamExt as _};
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Empty, Full, StreamBody};
use hyper::body::{Frame, SizeHint};
use serde_json::Value;

use super::json_body::JsonBody;
use super::problem::{Problem, Result};
use super::rollback::Rollback;
use crate::gateways::node::ScopedClient;
use crate::inbound::memory::Share;
use crate::inbound::origin::forbid_cross_site_embedding;

/// The values of the `Content-Type` header that responses use.
const JSON: HeaderValue = HeaderValue::from_static("application/json");
const PROBLEM: HeaderValue = HeaderValue::from_static("application/problem+json");
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const EVENTS: HeaderValue = HeaderValue::from_static("text/event-stream");
/// NODE_ID of the node that answered.
const SERVED_BY: HeaderName = HeaderName::from_static("dsync-served-by");
/// The response header with the request id, as it appears in the logs of the nodes.
const REQUEST_ID: HeaderName = HeaderName::from_static("dsync-request-id");

/// The response header that tells nginx not to buffer the response.
const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// Maximum size of an answer that is serialized directly.
const DIRECT_MAX: usize = 16 * 1024;

/// The body of a response.
pub(super) type Body = UnsyncBoxBody<Bytes, Infallible>;

fn full_body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).boxed_unsync()
}

/// A successful answer.
pub(super) struct Reply {
    pub(super) status: StatusCode,
    content: Content,
    /// NODE_ID of the node that answered.
    served_by: Option<String>,
    headers: Vec<(HeaderName, HeaderValue)>,
    /// The rollback to run if the response cannot be written.
    pub(super) rollback: Option<Rollback>,
    /// The memory reserved for a large body, and a future that completes when the caller's token
    /// becomes invalid.
    body_guard: Option<(Arc<Share>, BoxFuture<'static, ()>)>,
}

/// A response that is ready to be written.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) response: Response<Body>,
    /// The rollback to run if the response cannot be written.
    pub(super) rollback: Option<Rollback>,
    /// Whether the body is a stream that lasts until the client disconnects.
    pub(super) endless: bool,
}

enum Content {
    Document(Document),
    Bytes(HeaderValue, Bytes),
    Json(HeaderValue, JsonBody),
    Events(BoxStream<'static, String>),
    Nothing,
}

impl Reply {
    fn new(status: StatusCode, content: Content) -> Self {
        Self {
            status,
            content,
            served_by: None,
            headers: Vec::new(),
            rollback: None,
            body_guard: None,
        }
    }

    /// Creates a reply with a document that the node `served_by` produced.
    pub(super) fn from_document(document: Document, served_by: impl Into<String>) -> Self {
        let reply = Self::new(StatusCode::OK, Content::Document(document));
        Self { served_by: Some(served_by.into()), ..reply }
    }

    /// Serializes an answer directly. Returns `None` if it exceeds [`DIRECT_MAX`], because escaping
    /// a large answer could use too much memory.
    pub(super) fn serialize_if_small(answer: &impl Answer) -> Option<Self> {
        let mut json = Vec::with_capacity(512).limit(DIRECT_MAX).writer();
        answer.write_json(&mut json).ok()?;
        let mut line = json.into_inner().into_inner();
        line.push(b'\n');
        Some(Self::bytes(JSON, line))
    }

    /// Creates a plain text reply.
    pub(super) fn text(text: impl Into<Bytes>) -> Self {
        Self::bytes(TEXT, text)
    }

    /// Creates a reply with these bytes and the content type `of`.
    pub(super) fn bytes(of: HeaderValue, bytes: impl Into<Bytes>) -> Self {
        Self::new(StatusCode::OK, Content::Bytes(of, bytes.into()))
    }

    /// Answers with server-sent events, until the client disconnects.
    pub(super) fn events(events: impl Stream<Item = String> + Send + 'static) -> Self {
        Self::new(StatusCode::OK, Content::Events(events.boxed()))
    }

    /// Creates a reply with a JSON body and the given content type.
    pub(super) fn json(of: HeaderValue, body: JsonBody) -> Self {
        Self::new(StatusCode::OK, Content::Json(of, body))
    }

    /// Ties the reply to its caller: the body holds the memory that the request reserved, and a
    /// large body or event stream is cut off when the caller's token becomes invalid.
    #[must_use]
    pub(super) fn attach_memory_and_token_guards(mut self, node: &ScopedClient) -> Self {
        self.content = match self.content {
            Content::Events(all) => {
                Content::Events(all.take_until(node.token_invalidated()).boxed())
            }
            whole @ (Content::Document(_)
            | Content::Bytes(..)
            | Content::Json(..)
            | Content::Nothing) => {
                let memory = node.reply_memory.clone().filter(|share| !share.is_empty());
                self.body_guard = memory.map(|memory| (memory, node.token_invalidated()));
                whole
            }
        };
        self
    }

    /// Creates a reply that has this status and no body.
    pub(super) fn without_body(status: StatusCode) -> Self {
        Self::new(status, Content::Nothing)
    }

    /// Sets the status, which is 200 by default.
    #[must_use]
    pub(super) fn status(mut self, status: StatusCode) -> Self {
        self.status = status;
        self
    }

    /// Sets the node that answered.
    #[must_use]
    pub(super) fn with_served_by(mut self, served_by: impl Into<String>) -> Self {
        self.served_by = Some(served_by.into());
        self
    }

    /// Adds a header. A value that is not valid in a header is left out.
    #[must_use]
    pub(super) fn header(mut self, name: HeaderName, value: &str) -> Self {
        if let Ok(value) = HeaderValue::from_str(value) {
            self.headers.push((name, value));
        }
        self
    }

    /// Adds a rollback, which runs if the response cannot be written.
    #[must_use]
    pub(super) fn with_rollback(mut self, rollback: Option<Rollback>) -> Self {
        self.rollback = rollback;
        self
    }

    /// Builds the HTTP response. If `field` is given, the body is only that field of the document.
    ///
    /// # Errors
    /// Fails if the document has no such field. The rollback then runs.
    pub(super) fn build_outgoing(self, field: Option<&str>, request_id: u128) -> Result<Outgoing> {
        let Self { status, content, served_by, headers, rollback, body_guard } = self;
        let endless = matches!(content, Content::Events(_));
        let (of, body) = match (content, field) {
            (Content::Document(document), None) => (JSON, json_line(document.into_json())),
            (Content::Document(document), Some(field)) => (TEXT, field_as_text(document, field)?),
            (Content::Bytes(of, bytes), _) => (of, full_body(bytes)),
            (Content::Json(of, body), _) => (of, body.boxed_unsync()),
            (Content::Events(texts), _) => (
                EVENTS,
                StreamBody::new(texts.map(|text| Ok(Frame::data(text.into())))).boxed_unsync(),
            ),
            (Content::Nothing, _) => (TEXT, Empty::new().boxed_unsync()),
        };
        let body = match body_guard {
            Some((memory, token_invalidated)) => {
                GuardedBody { body, token_invalidated, _memory: memory }.boxed_unsync()
            }
            None => body,
        };
        let mut response = build_response(status, of, body, request_id);
        let into = response.headers_mut();
        into.extend(headers);
        // The node name may be empty, because a verb may have asked no node, or several.
        let served_by = served_by.filter(|by| !by.is_empty());
        if let Some(by) = served_by.and_then(|by| HeaderValue::try_from(by).ok()) {
            into.insert(SERVED_BY, by);
        }
        if endless {
            into.insert(header::CONNECTION, HeaderValue::from_static("close"));
            into.insert(BUFFERING, HeaderValue::from_static("no"));
        }
        Ok(Outgoing { response, rollback, endless })
    }
}

/// A response body that holds a memory reservation, and ends early if the token becomes invalid.
struct GuardedBody {
    body: Body,
    token_invalidated: BoxFuture<'static, ()>,
    _memory: Arc<Share>,
}

impl hyper::body::Body for GuardedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<std::result::Result<Frame<Bytes>, Infallible>>> {
        if self.token_invalidated.as_mut().poll(cx).is_ready() {
            // Ending the body before its announced length closes the connection.
            self.token_invalidated = Box::pin(std::future::ready(()));
            return Poll::Ready(None);
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Returns a body with the JSON value and a trailing newline.
fn json_line(value: Value) -> Body {
    let mut body = JsonBody::from_value(value);
    body.add_raw("\n");
    body.boxed_unsync()
}

/// Returns a body with one field as a line of text, so that a shell script needs no JSON parser.
fn field_as_text(document: Document, field: &str) -> Result<Body> {
    let kind = document.kind;
    let mut all = document.into_json();
    match all.get_mut(field).map(Value::take) {
        Some(Value::String(text)) => Ok(full_body(text + "\n")),
        Some(Value::Null) => Ok(full_body("\n")),
        Some(other) => Ok(json_line(other)),
        None => {
            let fields = all.as_object().map(|all| all.keys().cloned().collect::<Vec<_>>());
            let known = fields.unwrap_or_default().join(", ");
            Err(Problem::usage(format!("{kind} has no field {field:?}"))
                .hint(format!("available fields: {known}")))
        }
    }
}

fn build_response(
    status: StatusCode,
    of: HeaderValue,
    body: Body,
    request_id: u128,
) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, of);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // Values and payloads are user data, so a browser must not interpret them as HTML.
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    forbid_cross_site_embedding(headers);
    if let Ok(id) = HeaderValue::try_from(hex_id(request_id)) {
        headers.insert(REQUEST_ID, id);
    }
    response
}

/// Builds the response for a failure. `is_from_script` says whether a script in a browser sent the
/// request.
pub(super) fn error_response(
    problem: &Problem,
    request_id: u128,
    is_from_script: bool,
) -> Response<Body> {
    let body = json_line(problem.document(request_id));
    let mut response = build_response(problem.status, PROBLEM, body, request_id);
    let headers = response.headers_mut();
    if problem.fault.retryable
        && matches!(
            problem.status,
            StatusCode::TOO_MANY_REQUESTS
                | StatusCode::SERVICE_UNAVAILABLE
                | StatusCode::GATEWAY_TIMEOUT
        )
    {
        headers.insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    }
    if problem.status == StatusCode::UNAUTHORIZED {
        // Some clients, such as wget, send a password only when they are offered `Basic`. A browser would open its
        // own dialog over the page, and remember the token for all tabs.
        let basic = (!is_from_script).then_some("Basic realm=\"dsync\"");
        for how in std::iter::once("Bearer realm=\"dsync\"").chain(basic) {
            headers.append(header::WWW_AUTHENTICATE, HeaderValue::from_static(how));
        }
    }
    let allow = problem.allow.as_ref().and_then(|methods| HeaderValue::from_str(methods).ok());
    if let Some(allow) = allow {
        headers.insert(header::ALLOW, allow);
    }
    response
}
