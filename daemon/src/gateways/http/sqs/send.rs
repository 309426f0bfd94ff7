//! `SendMessage` and `SendMessageBatch`.

use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    BATCH_BYTES_MAX, Command, JobId, NewJob, Outcome, Pushed, SqsSettings, check,
};
use dsync_ops::human;
use dsync_ops::queue::service::execute;
use dsync_ops::queue::{CeleryTask, blank_job};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::attributes::{DELAY, max_message_size};
use super::error::{Kind, Result, check_in_range};
use super::message::{self, Attribute, MessageAttributes, SENT_HEADER, TRACE_HEADER};
use super::{Call, batch, follow_ups};
use crate::gateways::http::request::hash_to_id;

/// Maximum size of the messages of a batch, as in SQS.
const BATCH_BYTES: usize = 1024 * 1024;

/// A message in a `SendMessage` or `SendMessageBatch` request.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Message {
    #[serde(rename = "MessageBody")]
    body: String,
    delay_seconds: Option<i64>,
    #[serde(rename = "MessageAttributes")]
    attributes: Option<MessageAttributes>,
    #[serde(rename = "MessageSystemAttributes")]
    system_attributes: Option<MessageAttributes>,
    #[serde(rename = "MessageDeduplicationId")]
    id: Option<String>,
    #[serde(rename = "MessageGroupId")]
    group: Option<String>,
}

/// The values shared by all messages of one request.
struct SendContext<'a> {
    settings: SqsSettings,
    sent_ms: u64,
    /// The default `AWSTraceHeader` for messages that do not set one.
    trace: Option<&'a str>,
}

impl Message {
    fn size(&self) -> usize {
        self.body.len() + self.attributes.as_ref().map_or(0, message::attributes_size)
    }

    fn check(&self, settings: SqsSettings) -> Result<()> {
        if self.body.is_empty() {
            return Err(Kind::MissingParameter.with_message("MessageBody must not be empty"));
        }
        let bytes = self.size();
        let most = max_message_size(settings.message_bytes);
        if bytes > most {
            let text = format!("Message must be shorter than {most} bytes. It has {bytes}.");
            return Err(Kind::InvalidParameter.with_message(text));
        }
        if let Some(character) = message::find_forbidden_character(&self.body) {
            let text = format!(
                "MessageBody has {character:?}, which XML does not allow: encode the body, for example as base64"
            );
            return Err(Kind::InvalidContents.with_message(text));
        }
        let is_valid = |group: &str| {
            (1..=128).contains(&group.len()) && group.bytes().all(|byte| byte.is_ascii_graphic())
        };
        if !self.group.as_deref().is_none_or(is_valid) {
            let text =
                "MessageGroupId must be 1 to 128 ASCII letters, digits and punctuation marks";
            return Err(Kind::InvalidParameter.with_message(text));
        }
        Ok(())
    }

    /// Converts the message into a job, and the response to return if the queue accepts the job. If
    /// the message has no id, one is generated from `bits`.
    fn into_job(self, context: &SendContext<'_>, bits: u128) -> Result<(NewJob, Value)> {
        let SendContext { settings, sent_ms, mut trace } = *context;
        self.check(settings)?;
        let id = JobId::parse(&self.id.unwrap_or_else(|| uuid(bits)))?;
        let mut answer = Map::new();
        let mut say = |name: &str, value: String| answer.insert(name.to_owned(), value.into());
        say("MessageId", id.to_string());
        say("MD5OfMessageBody", message::md5_of_body(self.body.as_bytes()));

        let mut new = blank_job();
        if let Some(attributes) = self.attributes.filter(|all| !all.is_empty()) {
            new.headers = message::attributes_to_headers(&attributes)?;
            say("MD5OfMessageAttributes", message::md5_of_attributes(&attributes));
        }
        if let Some(system) = self.system_attributes.as_ref().filter(|all| !all.is_empty()) {
            trace = system.get("AWSTraceHeader").map(Attribute::text).or(trace);
            say("MD5OfMessageSystemAttributes", message::md5_of_attributes(system));
        }
        new.headers.extend(trace.map(|trace| (TRACE_HEADER.to_owned(), trace.to_owned())));
        new.headers.push((SENT_HEADER.to_owned(), sent_ms.to_string()));
        let delay = self.delay_seconds.map(|delay| check_in_range("DelaySeconds", delay, DELAY));
        new.delay_ms = u64::from(delay.transpose()?.unwrap_or(settings.delay_s)) * 1_000;
        new.ttl_ms = u64::from(settings.ttl_s) * 1_000;
        // Without a redrive policy, SQS delivers a message any number of times.
        new.max_attempts = 0;
        new.group = self.group.map(|name| Name::parse("group", &name)).transpose()?;
        new.id = id;
        // Validate the job before adding the payload, to avoid copying the payload.
        check(&Command::push(vec![new.clone()]))
            .map_err(|fault| Kind::InvalidParameter.with_message(fault.message))?;
        new.payload = self.body.into_bytes();
        Ok((new, answer.into()))
    }
}

/// Formats `bits` as a UUID, because some clients parse message ids. The first group is a checksum
/// of the others, which distinguishes it from a UUID chosen by a producer.
fn uuid(bits: u128) -> String {
    let part = |shift: u32, width: u32| bits >> shift & ((1 << width) - 1);
    let second = part(80, 16);
    let last = part(0, 48);
    let third = 0x4000 | part(64, 12);
    let fourth = 0x8000 | part(48, 14);
    let rest = format!("{second:04x}-{third:04x}-{fourth:04x}-{last:012x}");
    format!("{:08x}-{rest}", crc32c::crc32c(rest.as_bytes()))
}

/// Returns whether [`uuid`] generated this id. Such an id is never used for another message.
pub(super) fn is_generated_uuid(id: &JobId) -> bool {
    let bits = u128::from_str_radix(&id.as_str().replace('-', ""), 16);
    bits.is_ok_and(|bits| uuid(bits) == id.as_str())
}

pub(super) async fn send_message(call: &Call<'_>) -> Result<Value> {
    let (queue, message) = batch::parse_single_request(call)?;
    batch::single_result(send(call, &queue, vec![message]).await?)
}

pub(super) async fn send_message_batch(call: &Call<'_>) -> Result<Value> {
    let (queue, ids, messages) = batch::parse_batch_request::<Message>(call, |_, _| false)?;
    let bytes: usize = messages.iter().map(Message::size).sum();
    if bytes > BATCH_BYTES {
        let text = format!("the batch has {bytes} bytes: at most {BATCH_BYTES} are allowed");
        return Err(Kind::BatchTooLong.with_message(text));
    }
    Ok(batch::batch_response(ids, send(call, &queue, messages).await?))
}

/// Returns the bits for the first message's id. They are the same for each retry by an SDK, so that
/// a retry adds no duplicate.
fn first_message_id_bits(call: &Call<'_>) -> u128 {
    let who = call.backend.node.access.caller().admission.who.as_bytes();
    // The SDK for PHP uses the second header name.
    let invocation =
        call.header("amz-sdk-invocation-id").or_else(|| call.header("aws-sdk-invocation-id"));
    invocation
        .and_then(|id| hash_to_id(&[who, id.as_bytes(), call.body]))
        .unwrap_or(call.backend.id)
}

/// Pushes the valid messages, in order, and returns the result of each.
async fn send(call: &Call<'_>, queue: &Name, messages: Vec<Message>) -> Result<Vec<Result<Value>>> {
    // SQS has no way to mark a follow-up, but Celery's messages tell that a task has sent them.
    let follow_up = |message: &Message| CeleryTask::parse(message.body.as_bytes())?.follow_up();
    let follow_ups: Vec<_> = messages.iter().map(follow_up).collect();
    let is_follow_up = follow_ups.iter().all(Option::is_some);
    let sent = push_messages(call, queue, messages, is_follow_up).await;
    for (place, follow_up) in follow_ups.into_iter().enumerate() {
        let Some(follow_up) = follow_up else { continue };
        let error = sent.as_ref().map_or_else(Some, |all| all.get(place)?.as_ref().err());
        follow_ups::record_send(call, queue, follow_up, error).await;
    }
    sent
}

async fn push_messages(
    call: &Call<'_>,
    queue: &Name,
    messages: Vec<Message>,
    is_follow_up: bool,
) -> Result<Vec<Result<Value>>> {
    let context = SendContext {
        settings: call.settings(queue).await?.sqs,
        sent_ms: human::millis(human::since_1970()),
        trace: call.header("x-amzn-trace-id"),
    };
    let first = first_message_id_bits(call);
    let (mut results, mut jobs) = (Vec::new(), Vec::new());
    for (message, place) in messages.into_iter().zip(0..) {
        results.push(message.into_job(&context, first.wrapping_add(place)).map(|(job, answer)| {
            jobs.push(job);
            answer
        }));
    }
    let pushed = push(call, queue, jobs, is_follow_up).await?;
    for (result, pushed) in results.iter_mut().filter(|result| result.is_ok()).zip(pushed) {
        if let Pushed::Refused(why) = pushed {
            *result = Err(Kind::OverLimit.with_message(why));
        }
    }
    Ok(results)
}

/// Pushes the jobs, in several commands if the SQS batch exceeds the size limit of one push.
async fn push(
    call: &Call<'_>,
    queue: &Name,
    mut jobs: Vec<NewJob>,
    is_follow_up: bool,
) -> Result<Vec<Pushed>> {
    let mut all = Vec::with_capacity(jobs.len());
    while !jobs.is_empty() {
        let mut bytes = 0;
        let fits = |job: &&NewJob| {
            bytes += job.size();
            bytes <= BATCH_BYTES_MAX
        };
        let count = jobs.iter().take_while(fits).count().max(1);
        let mut command = Command::push(jobs.drain(..count).collect());
        if is_follow_up {
            command.mark_push_from_running_job();
        }
        let reply = execute(&call.backend, queue, command).await?;
        if let Outcome::Pushed(pushed) = &reply.outcome
            && pushed.len() == count
        {
            all.extend_from_slice(pushed);
        } else {
            return Err(reply.unexpected_outcome_error().into());
        }
    }
    Ok(all)
}
