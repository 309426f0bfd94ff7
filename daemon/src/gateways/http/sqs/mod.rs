//! Amazon SQS, in its JSON protocol: `POST` with `X-Amz-Target: AmazonSQS.ACTION`.
//!
//! An SQS message maps to a job, its visibility timeout to a lease, and its receipt handle to a
//! receipt. The access key is the access token. The signature is not checked, because nodes keep
//! only hashes of tokens. `docs/clients/sqs.md` lists the differences from SQS.

mod attributes;
mod batch;
mod error;
mod follow_ups;
mod message;
mod queues;
mod receive;
mod send;
mod settle;
mod url;

use std::time::Duration;

use dsync_core::Code;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{PAYLOAD_MAX, Settings};
use dsync_core::work::refusals::Refused;
use dsync_ops::documents::ids::hex_id;
use dsync_ops::parameters::{AtMost, exceeds_value_count};
use dsync_ops::queue::service::fetch_details;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;

use self::error::{Kind, Result};
pub(crate) use self::follow_ups::FollowUps;
use super::HttpState;
use super::admission::AdmittedRequest;
use super::backend::HttpBackend;
use super::json_body::JsonBody;
use super::reply::Reply;
use super::slow_client::Progress;
use crate::inbound::web_token::token;

const TARGET: &str = "x-amz-target";
const JSON: HeaderValue = HeaderValue::from_static("application/x-amz-json-1.0");
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");
/// Maximum size of a request: SDKs escape all non-ASCII characters, which makes a batch up to three
/// times as long.
const BODY_MAX: usize = 7 * PAYLOAD_MAX;
/// Maximum number of JSON values in a request. Valid requests have far fewer.
const VALUES_MAX: usize = 10_000;
/// How long a connection caches the queue attributes that it has read.
const ATTRIBUTES_KEPT: Duration = Duration::from_secs(1);
/// Pause before an action is tried again while the queues are unavailable.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The attribute names that a caller requests. The list is bounded because each name is compared
/// with every existing attribute.
type AttributeNames = AtMost<String, 100>;

/// A connection's cache of the last queue attributes that it read, so that a producer does not read
/// them for each message.
#[derive(Debug, Default)]
pub(crate) struct LastAttributes(Mutex<Option<(Name, Instant, Settings)>>);

/// The context of one authenticated SQS request.
struct Call<'a> {
    state: &'a HttpState,
    backend: HttpBackend,
    head: &'a Parts,
    body: &'a [u8],
}

impl Call<'_> {
    fn parameters<P: DeserializeOwned>(&self) -> Result<P> {
        let body = if self.body.is_empty() { b"{}" } else { self.body };
        // Values in unknown fields count too, because serde buffers them while it parses an entry.
        if exceeds_value_count(body, VALUES_MAX) {
            let text = format!("the request has more than {VALUES_MAX} values");
            return Err(Kind::InvalidParameter.with_message(text));
        }
        serde_json::from_slice(body).map_err(|error| {
            let is_missing = error.to_string().starts_with("missing field");
            let kind = if is_missing { Kind::MissingParameter } else { Kind::InvalidParameter };
            kind.with_message(format!("the request is not valid: {error}"))
        })
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.head.headers.get(name)?.to_str().ok()
    }

    /// Returns the URL of a queue, using the address at which the caller reached the node.
    fn url(&self, queue: &Name) -> String {
        let is_secure = !self.state.authenticator.is_open()
            || self.header("x-forwarded-proto") == Some("https");
        url::format_queue_url(
            queue,
            is_secure,
            self.header("host").unwrap_or(&self.state.node.address),
        )
    }

    /// Returns the settings of a queue, cached for up to [`ATTRIBUTES_KEPT`].
    async fn settings(&self, queue: &Name) -> dsync_ops::Result<Settings> {
        let last = self.state.sqs.0.lock().clone();
        if let Some((name, read, settings)) = last
            && name == *queue
            && read.elapsed() < ATTRIBUTES_KEPT
        {
            return Ok(settings);
        }
        let read = Instant::now();
        let found = fetch_details(&self.backend, queue).await?;
        let settings = found.and_then(|found| found.settings).unwrap_or_default();
        *self.state.sqs.0.lock() = Some((queue.clone(), read, settings));
        Ok(settings)
    }

    fn forget_settings(&self) {
        *self.state.sqs.0.lock() = None;
    }
}

/// Whether a request comes from an SDK of AWS.
pub(super) fn is_sqs_request(headers: &HeaderMap) -> bool {
    headers.contains_key(TARGET) || access_key(headers).is_some()
}

/// Returns the access key, which is `KEY` in `AWS4-HMAC-SHA256 Credential=KEY/DATE/…`.
fn access_key(headers: &HeaderMap) -> Option<&str> {
    let signed = headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("AWS4-")?;
    signed.split_once("Credential=")?.1.split('/').next()
}

/// Handles an SQS request. Failures are returned as SQS error replies.
pub(super) async fn handle_request(
    state: &HttpState,
    progress: &Progress,
    head: Parts,
    body: Incoming,
    id: u128,
) -> Reply {
    let note = |asked, why: &str, (code, fix)| {
        state.authenticator.record_refusal(
            None,
            Refused { protocol: "sqs", code, asked, name: None, why, fix: Some(fix) },
        );
    };
    let reply = if let Some(target) = head.headers.get(TARGET) {
        admit_and_dispatch(state, progress, &head, body, id).await.unwrap_or_else(|error| {
            if let Some(refusal) = error.kind.refusal_code_and_fix() {
                note(target.to_str().unwrap_or("SQS"), &error.message, refusal);
            }
            error.build_reply()
        })
    } else {
        let fix = "use an SDK that speaks JSON to SQS: docs/clients/sqs.md";
        note("SQS", "the client uses the query protocol", (Code::InvalidArgument, fix));
        error::query_protocol_error()
    };
    reply.header(REQUEST_ID, &hex_id(id))
}

async fn admit_and_dispatch(
    state: &HttpState,
    progress: &Progress,
    head: &Parts,
    body: Incoming,
    id: u128,
) -> Result<Reply> {
    if !state.limits.sqs {
        return Err(Kind::Unsupported.with_message("SQS is disabled on this node (SQS=false)"));
    }
    if head.method != Method::POST {
        return Err(Kind::Unsupported.with_message("SQS requests must use POST"));
    }
    let key = access_key(&head.headers).map(str::to_owned);
    let access_token = key.or_else(|| token(&head.headers));
    let admitted =
        AdmittedRequest::receive(state, progress, head, access_token, body, BODY_MAX).await?;
    let backend = HttpBackend::new(admitted.node.clone(), id);
    let reply = admitted
        .run_while_authorized(dispatch_action(Call { state, backend, head, body: &admitted.body }))
        .await??;
    Ok(reply.attach_memory_and_token_guards(&admitted.node))
}

/// Repeats an action until the response is due, while the queues are unavailable.
///
/// This is for the actions that Celery calls before its first send to a queue. If one fails, Celery
/// drops the message, and [`follow_ups`] cannot tell which task has sent it. A node without a quorum
/// refuses immediately, so the retries of an SDK alone may not outlast an election.
async fn retry_while_unavailable<F>(call: &Call<'_>, action: impl Fn() -> F) -> Result<Value>
where
    F: Future<Output = Result<Value>>,
{
    loop {
        let result = action().await;
        let is_unavailable = result.as_ref().is_err_and(|error| error.kind == Kind::Unavailable);
        let is_late = Instant::now() + 2 * RETRY_PAUSE > call.backend.until;
        if !is_unavailable || is_late || call.backend.node.stop.is_cancelled() {
            return result;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn dispatch_action(call: Call<'_>) -> Result<Reply> {
    let target = call.header(TARGET).unwrap_or_default();
    let document = match target.strip_prefix("AmazonSQS.").unwrap_or(target) {
        "ReceiveMessage" => return receive::receive(&call).await,
        "SendMessage" => send::send_message(&call).await,
        "SendMessageBatch" => send::send_message_batch(&call).await,
        "DeleteMessage" => settle::delete(&call).await,
        "DeleteMessageBatch" => settle::delete_batch(&call).await,
        "ChangeMessageVisibility" => settle::change_visibility(&call).await,
        "ChangeMessageVisibilityBatch" => settle::change_visibility_batch(&call).await,
        "CreateQueue" => retry_while_unavailable(&call, || queues::create(&call)).await,
        "GetQueueUrl" => queues::find_url(&call).await,
        "ListQueues" => retry_while_unavailable(&call, || queues::list(&call)).await,
        "GetQueueAttributes" => {
            retry_while_unavailable(&call, || queues::get_attributes(&call)).await
        }
        "SetQueueAttributes" => queues::set_attributes(&call).await,
        "PurgeQueue" => queues::purge(&call).await,
        "DeleteQueue" => queues::delete(&call).await,
        // Tags are only used for AWS billing. Accept and ignore them, because libraries that set
        // them would otherwise fail to start.
        "TagQueue" | "UntagQueue" | "ListQueueTags" => queues::ignore_tags(&call).await,
        other => Err(Kind::Unsupported.with_message(format!(
            "dsync does not support the action {other}: see docs/clients/sqs.md"
        ))),
    };
    Ok(json_reply(document?).with_served_by(call.backend.served_by()))
}

fn json_reply(document: Value) -> Reply {
    Reply::json(JSON, JsonBody::from_value(document))
}
