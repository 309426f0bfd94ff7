//! The SQS action `ReceiveMessage`.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dsync::transport::run_cooperatively;
use dsync_core::Effect;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, DEFAULT_LEASE_MS, Delivery, GROUP_HEADER, Outcome};
use dsync_ops::queue::CeleryTask;
use dsync_ops::queue::service::{execute, execute_with_options};
use dsync_ops::{Backend as _, human};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::Instant;

use super::attributes::{VISIBILITY, WAIT, lease_ms};
use super::batch::ENTRIES_MAX;
use super::error::{Error, Kind, Result, check_in_range};
use super::message::{self, MessageAttributes, SENT_HEADER, TRACE_HEADER};
use super::settle::make_visible_command;
use super::url::{ACCOUNT, QueueUrl};
use super::{AttributeNames, Call, JSON, follow_ups};
use crate::gateways::http::json_body::JsonBody;
use crate::gateways::http::queue::requeue_undelivered_jobs;
use crate::gateways::http::reply::Reply;
use crate::gateways::http::rollback::Rollback;

/// Timeout of a poll, in addition to its wait. Clients give up on a 20 s poll after 30 s.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum duration of a poll that could not wait for messages, because its client polls again
/// immediately.
const PAUSE: Duration = Duration::from_millis(500);
/// The visibility timeout that Celery gives to the queues that it creates.
const CELERY_LEASE_MS: u64 = 30 * 60 * 1_000;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Poll {
    queue_url: QueueUrl,
    max_number_of_messages: Option<i64>,
    visibility_timeout: Option<i64>,
    wait_time_seconds: Option<i64>,
    /// The older name of `message_system_attribute_names`.
    attribute_names: Option<AttributeNames>,
    message_system_attribute_names: Option<AttributeNames>,
    message_attribute_names: Option<AttributeNames>,
}

/// A message in the response to `ReceiveMessage`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Received {
    message_id: String,
    receipt_handle: String,
    #[serde(rename = "MD5OfBody")]
    md5_of_body: String,
    body: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    attributes: BTreeMap<&'static str, String>,
    #[serde(rename = "MD5OfMessageAttributes", skip_serializing_if = "Option::is_none")]
    md5_of_attributes: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    message_attributes: MessageAttributes,
}

impl Poll {
    fn to_message(&self, job: Delivery, now_ms: u64) -> Received {
        let attributes = self.system_attributes(&job, now_ms);
        let (body, encoding) = message::payload_to_body(job.payload);
        let mut own = message::headers_to_attributes(&job.headers);
        own.extend(encoding);
        let wanted = self.message_attribute_names.as_deref().unwrap_or_default();
        own.retain(|name, _| message::is_wanted(name, wanted));
        Received {
            message_id: job.receipt.id.to_string(),
            receipt_handle: job.receipt.to_string(),
            md5_of_body: message::md5_of_body(body.as_bytes()),
            body,
            attributes,
            md5_of_attributes: (!own.is_empty()).then(|| message::md5_of_attributes(&own)),
            message_attributes: own,
        }
    }

    fn system_attributes(&self, job: &Delivery, now_ms: u64) -> BTreeMap<&'static str, String> {
        let header = |name| message::find_header(&job.headers, name).map(str::to_owned);
        let sent = header(SENT_HEADER).and_then(|text| text.parse().ok());
        let sent = sent.unwrap_or_else(|| now_ms.saturating_sub(job.age_ms));
        // A queue does not keep the time of the first delivery.
        let first = if job.attempt == 1 { now_ms.max(sent) } else { sent };
        let all = [
            ("ApproximateReceiveCount", Some(job.attempt.to_string())),
            ("SentTimestamp", Some(sent.to_string())),
            ("ApproximateFirstReceiveTimestamp", Some(first.to_string())),
            ("SenderId", Some(ACCOUNT.to_owned())),
            ("MessageGroupId", header(GROUP_HEADER)),
            ("AWSTraceHeader", header(TRACE_HEADER)),
        ];
        let names = || self.attribute_names.iter().chain(&self.message_system_attribute_names);
        let is_wanted = |name| {
            names()
                .flat_map(|names| names.iter())
                .any(|one| one == name || one.eq_ignore_ascii_case("all"))
        };
        let wanted = all.into_iter().filter(|(name, _)| is_wanted(*name));
        wanted.filter_map(|(name, value)| Some((name, value?))).collect()
    }
}

/// Handles `ReceiveMessage`. While the queue is unavailable, returns no messages instead of an
/// error, because an error terminates the workers of some libraries.
pub(super) async fn receive(call: &Call<'_>) -> Result<Reply> {
    let poll: Poll = call.parameters()?;
    let queue = poll.queue_url.queue()?;
    let begun = Instant::now();
    let stop = &call.backend.node.stop;
    let (jobs, rollback) = match stop.run_until_cancelled(pop(call, &queue, &poll)).await {
        Some(Ok(popped)) => popped,
        Some(Err(error)) if error.kind != Kind::Unavailable => return Err(error),
        failed => {
            tracing::debug!(%queue, why = ?failed.and_then(Result::err), "a poll got no messages");
            stop.run_until_cancelled(tokio::time::sleep_until(begun + PAUSE)).await;
            (Vec::new(), None)
        }
    };
    // A long poll may have used up the time of the request.
    let call = &Call { backend: call.backend.clone().with_new_deadline(), ..*call };
    follow_ups::record_deliveries(call, &jobs).await;
    // Errors can be ignored here, because the leases of the affected jobs expire shortly anyway.
    drop(make_visible(call, &queue, &jobs).await);
    if poll.visibility_timeout.is_none() {
        drop(extend_celery_leases(call, &queue, &jobs).await);
    }
    let now_ms = human::millis(human::since_1970());
    let mut body = JsonBody::default();
    let is_empty = jobs.is_empty();
    for (at, job) in jobs.into_iter().enumerate() {
        body.add_raw(if at == 0 { r#"{"Messages":["# } else { "," });
        run_cooperatively(pin!(async { body.add(json!(poll.to_message(job, now_ms))) })).await;
    }
    body.add_raw(if is_empty { "{}" } else { "]}" });
    Ok(Reply::json(JSON, body).with_served_by(call.backend.served_by()).with_rollback(rollback))
}

/// Immediately requeues the jobs that were received with a visibility timeout of 0.
///
/// Such a delivery counts against an attempt limit only if the queue has a redrive policy.
/// Otherwise it would use up the attempts that a non-SQS producer set on its job.
async fn make_visible(call: &Call<'_>, queue: &Name, jobs: &[Delivery]) -> Result<()> {
    let (mut counted, mut uncounted) = (Vec::new(), Vec::new());
    for job in jobs.iter().filter(|job| job.lease_ms <= lease_ms(0)) {
        let counts = job.max_attempts == 0
            || call.settings(queue).await?.max_attempts.is_some_and(|most| most > 0);
        if counts { &mut counted } else { &mut uncounted }.push(job.receipt.clone());
    }
    if !uncounted.is_empty() {
        execute(&call.backend, queue, Command::release(uncounted, 0)).await?;
    }
    if !counted.is_empty() {
        execute(&call.backend, queue, make_visible_command(counted)).await?;
    }
    Ok(())
}

/// Gives Celery's tasks [`CELERY_LEASE_MS`] if their queue has no lease of its own.
///
/// Celery never renews a lease, and sets no visibility timeout on a queue that already exists. With
/// the default lease, a task would run twice if it took more than 30 s.
async fn extend_celery_leases(call: &Call<'_>, queue: &Name, jobs: &[Delivery]) -> Result<()> {
    let receipts: Vec<_> = jobs
        .iter()
        .filter(|job| job.lease_ms <= DEFAULT_LEASE_MS && CeleryTask::parse(&job.payload).is_some())
        .map(|job| job.receipt.clone())
        .collect();
    if !receipts.is_empty() && call.settings(queue).await?.lease_ms.is_none() {
        let command = Command::Extend { receipts, lease_ms: CELERY_LEASE_MS };
        execute(&call.backend, queue, command).await?;
    }
    Ok(())
}

/// Pops jobs. Returns them with a rollback that requeues them if the response is not delivered.
///
/// # Cancel safety
/// If the future is dropped, the popped jobs are requeued.
async fn pop(
    call: &Call<'_>,
    queue: &Name,
    poll: &Poll,
) -> Result<(Vec<Delivery>, Option<Rollback>)> {
    let given = |name, value: Option<i64>, range| {
        value.map(|it| check_in_range(name, it, range)).transpose()
    };
    let max = given("MaxNumberOfMessages", poll.max_number_of_messages, 1..=ENTRIES_MAX)?;
    let lease = given("VisibilityTimeout", poll.visibility_timeout, VISIBILITY)?;
    let begun = Instant::now();
    let wait_s = match given("WaitTimeSeconds", poll.wait_time_seconds, WAIT)? {
        Some(seconds) => seconds,
        None => call.settings(queue).await?.sqs.wait_s,
    };
    let wanted = Duration::from_secs(wait_s.into());
    let permit = (wait_s > 0).then(|| Arc::clone(&call.state.waits).try_acquire_owned().ok());
    let is_crowded = matches!(permit, Some(None));
    let wait = if is_crowded { Duration::ZERO } else { wanted };

    let mut backend = call.backend.clone();
    backend.until = begun + wait + ANSWER_TIMEOUT;
    let command = Command::Pop {
        request: backend.id,
        max: max.unwrap_or(1),
        lease_ms: lease.map_or(0, lease_ms),
        ack: false,
        consumer: backend.default_owner()?,
    };
    let rollback = Rollback::new(requeue_undelivered_jobs(backend.clone(), queue.clone()));
    let sent = dsync_ops::Call { id: backend.id, wait };
    let reply = match execute_with_options(&backend, queue, command, sent, None).await {
        Ok(reply) => reply,
        Err(error) => {
            if error.fault.effect == Effect::None {
                rollback.disarm();
            }
            return Err(error.into());
        }
    };
    let Outcome::Popped(popped) = reply.outcome else {
        return Err(Error::from(dsync_ops::Error::unexpected_reply(&reply.served_by)));
    };
    if !popped.jobs.is_empty() {
        return Ok((popped.jobs, Some(rollback)));
    }
    rollback.disarm();
    if is_crowded {
        return Err(Kind::Unavailable.with_message("too many requests are waiting at this node"));
    }
    Ok((Vec::new(), None))
}
