//! HTTP and JSON, on the port that all nodes have.
//!
//! The verbs are those of `dsync_ops`; this module only translates. Rules:
//! - Any node answers any request, within 10 s plus the request's `wait`.
//! - Locks and jobs are taken back if their caller disconnects before the response: [`rollback`].
//! - A token with a prefix neither changes nor learns anything outside it: [`super::node`].
//! - Web pages from other sites cannot use a node through a browser, and a request is aborted when
//!   its token becomes invalid: [`admission`].
//! - Requests from AWS SDKs are answered in the protocol of Amazon SQS: [`sqs`].
//! - Browsers get a web page, which uses the same routes as other clients: [`page`].
//!
//! ```text
//! connection ── slow_client ──▶ request: origin, route, token, body ──▶ verb, over [`backend`] ──▶ reply
//! ```

mod admission;
mod backend;
mod cache;
mod cause;
mod cluster;
mod context;
mod index;
mod json_body;
mod lock;
mod openapi;
mod page;
mod probes;
mod problem;
mod queue;
mod refusals;
mod reply;
mod request;
mod rollback;
mod route;
mod slow_client;
mod sqs;
mod used_keys;

use std::convert::Infallible;
use std::io;
use std::pin::Pin;

use std::sync::Arc;

use bytes::BytesMut;
use dsync::net::Stream;
use dsync::preamble::Refusal;
use dsync::transport::serve::finish_within;
use dsync_core::protocol::error::CausedFault;
use dsync_core::{Code, Effect};
use http::{HeaderValue, Request, StatusCode, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::Semaphore;
use tokio::time::timeout_at;
use tokio_util::sync::CancellationToken;

pub(crate) use self::page::Sampler;
pub(crate) use self::probes::is_probe;
use self::problem::Problem;
use self::slow_client::{Progress, TimeoutStream};
pub(crate) use self::sqs::{FollowUps, LastAttributes};
pub(crate) use self::used_keys::UsedKeys;
use crate::inbound::arrival::ArrivalWatch;
use crate::inbound::clients::Meter;
use crate::inbound::memory::Account;
use crate::inbound::{Authenticator, Identity, Limits, MessageBudget};

/// Maximum size of the first line and the headers of a request.
pub(crate) const HEAD_MAX: usize = 16 * 1024;
/// Maximum number of headers.
const HEADERS_MAX: usize = 64;

/// The state shared by the requests on one connection.
pub(crate) struct HttpState {
    /// The authenticator that verifies the tokens of requests.
    pub(crate) authenticator: Arc<dyn Authenticator>,
    /// The identity of this node.
    pub(crate) node: Arc<Identity>,
    /// The server's limits for client connections.
    pub(crate) limits: Limits,
    /// Permits for requests that wait, shared by all connections.
    pub(crate) waits: Arc<Semaphore>,
    /// The latest idempotency keys, shared by all connections.
    pub(crate) used_keys: Arc<UsedKeys>,
    /// The tasks whose follow-up was refused, shared by all connections.
    pub(crate) follow_ups: Arc<FollowUps>,
    /// The sampler of the queues' recent job counts, shared by all connections.
    pub(crate) sampler: Arc<Sampler>,
    /// The queue settings last read by an SQS request on this connection.
    pub(crate) sqs: LastAttributes,
    /// Memory for long bodies, shared by all connections.
    pub(crate) intake: MessageBudget,
    /// The memory account for this connection's replies.
    pub(crate) replies: Arc<Account>,
    /// Counts what the connection sends.
    pub(crate) meter: Arc<Meter>,
    /// Whether further requests may follow the first one.
    pub(crate) keep_alive: bool,
    /// Cancelled when the node stops.
    pub(crate) stop: CancellationToken,
}

/// Serves the requests on a connection until it ends; `head` was already read. When the node stops, the
/// request in progress may finish, and a busy client may send one more. The last response announces
/// the end of the connection.
///
/// # Errors
/// Returns I/O errors of the connection, or `TimedOut` if the client was idle or too slow.
pub(crate) async fn serve(
    stream: Stream,
    head: BytesMut,
    arrivals: ArrivalWatch,
    state: HttpState,
) -> io::Result<()> {
    let progress = Progress::new();
    let stream = TimeoutStream::new(stream, head, arrivals, &state.limits, Arc::clone(&progress));
    let stop = state.stop.clone();
    let drain = state.limits.drain;
    let keep_alive = state.keep_alive;
    let state = Arc::new(state);
    let of_requests = Arc::clone(&progress);
    let service = service_fn(move |request: Request<Incoming>| {
        let state = Arc::clone(&state);
        let progress = Arc::clone(&of_requests);
        async move {
            let mut response = request::serve(&state, &progress, request).await;
            if state.stop.is_cancelled() {
                let close = HeaderValue::from_static("close");
                response.headers_mut().insert(header::CONNECTION, close);
            }
            Ok::<_, Infallible>(response)
        }
    });
    let mut http = http1::Builder::new();
    http.max_headers(HEADERS_MAX).max_header_size(HEAD_MAX).header_read_timeout(None);
    http.keep_alive(keep_alive);
    let mut connection = http.serve_connection(TokioIo::new(stream), service);
    let mut serving = Pin::new(&mut connection);
    let ended = tokio::select! {
        ended = serving.as_mut() => ended,
        () = stop.cancelled() => {
            let last_request = async {
                if let Ok(ended) = timeout_at(progress.busy_until(), serving.as_mut()).await {
                    return ended;
                }
                serving.as_mut().graceful_shutdown();
                serving.await
            };
            finish_within(drain, last_request).await
        }
    };
    // This drops the request in progress.
    let mut stream = connection.into_parts().io.into_inner();
    progress.end();
    if ended.as_ref().is_err_and(hyper::Error::is_incomplete_message) && progress.owes_response() {
        stream.write_all(&closing_response(&half_closed_connection_error())).await?;
        stream.shutdown().await?;
    }
    ended.map_err(|error| progress.to_io_error(&error))
}

/// Returns the error for a client that has closed only its sending side. Such a client is
/// indistinguishable from one that has disconnected, whose request must not be executed late.
fn half_closed_connection_error() -> Problem {
    let text = "the request was abandoned, because the client closed its side of the connection";
    let fault =
        CausedFault { effect: Effect::Unknown, ..CausedFault::new(Code::InvalidArgument, text) };
    Problem::from(fault)
        .with_status_and_name(StatusCode::BAD_REQUEST, "connection_closed")
        .hint("keep the connection open until the response arrives")
}

/// Returns the response for a refused connection. If `busy` is set, the error is retryable;
/// otherwise access is denied.
pub(crate) fn refusal_response(refusal: &Refusal, busy: bool) -> Vec<u8> {
    closing_response(&if busy {
        Problem::new(Code::Unavailable, &*refusal.text).mark_retryable()
    } else {
        Problem::new(Code::Denied, &*refusal.text)
    })
}

/// Serializes `problem` as a response that closes the connection.
fn closing_response(problem: &Problem) -> Vec<u8> {
    let body = format!("{}\n", problem.document(rand::random::<u128>().max(1)));
    let again = if problem.fault.retryable { "Retry-After: 1\r\n" } else { "" };
    format!(
        "HTTP/1.1 {}\r\nContent-Type: application/problem+json\r\nContent-Length: {}\r\n\
         {again}Connection: close\r\n\r\n{body}",
        problem.status,
        body.len()
    )
    .into_bytes()
}
