//! Results about jobs.

use dsync::api::Durability;
use dsync::documents::{queue as document, text_or_base64};
use dsync_core::name::Name;
use dsync_core::queue::{Delivery, JobView, Pushed, Receipt, Settled, State};
use serde_json::Value;

use crate::output::view::Severity;
use crate::output::{Cell, Table, View};

pub(crate) use document::{Count, headers, is_cut};

/// The result of `queue push`.
pub(crate) fn pushed(queue: &Name, id: &str, pushed: &Pushed, durability: Durability) -> View {
    View::from(document::pushed(queue, id, pushed, durability))
        .columns("QUEUE:queue,ID:id,STATUS:status,STATE:state,DURABILITY:durability")
        .named("id")
}

/// The result of `queue push --jsonl` and `queue import`.
pub(crate) fn pushed_many(queue: &Name, count: &Count) -> View {
    View::from(document::pushed_many(queue, count))
        .columns("QUEUE:queue,CREATED:created,DUPLICATES:duplicates,DURABILITY:durability")
        .named("queue")
}

/// The result of `queue pop`.
pub(crate) fn popped(queue: &Name, jobs: &[Delivery]) -> View {
    let document = document::popped(queue, jobs);
    let columns = "RECEIPT:receipt,PRIORITY:priority,ATTEMPT:attempt,LEASE:lease_ms,PAYLOAD";
    let table = Table::of(document.records(), columns)
        .fill("PAYLOAD", jobs.iter().map(|job| payload_cell(&job.payload)));
    View::from(document).table(table).named("receipt")
}

/// The result of `queue ack`, `nack`, `reject`, `release` and `extend` for each receipt.
pub(crate) fn settled(queue: &Name, verb: &str, done: &[(&Receipt, Settled)]) -> View {
    let document = document::settled(queue, verb, done);
    let result = |one: &Value| {
        let word = one.get("result").and_then(Value::as_str).unwrap_or_default();
        Cell::State(word.to_owned(), if word == "done" { Severity::Good } else { Severity::Bad })
    };
    let table = Table::of(document.records(), "RECEIPT:receipt,VERB,RESULT")
        .fill("VERB", std::iter::repeat(Cell::text(verb)))
        .fill("RESULT", document.records().iter().map(result));
    View::from(document).table(table).named("receipt")
}

/// The result of `queue peek`.
pub(crate) fn peeked(queue: &Name, jobs: &[JobView]) -> View {
    let time =
        |job: &JobView| if job.state == State::Ready { Cell::None } else { Cell::Ms(job.time_ms) };
    let document = document::jobs("QueueJobViewList", "QueueJobView", queue, jobs);
    let columns =
        "ID:id,STATE:state,PRIORITY:priority,ATTEMPTS,AGE:age_ms,TIME,BYTES:payload_bytes,PAYLOAD";
    let table = Table::of(document.records(), columns).fill("TIME", jobs.iter().map(time));
    View::from(document).table(with_payloads(table, jobs)).named("id")
}

/// The result of `queue dlq list`.
pub(crate) fn dead(queue: &Name, jobs: &[JobView]) -> View {
    let document = document::jobs("QueueDeadLetterList", "QueueDeadLetter", queue, jobs);
    let columns = "ID:id,DEAD FOR,ATTEMPTS,CAUSE:cause,PAYLOAD";
    let table = Table::of(document.records(), columns)
        .fill("DEAD FOR", jobs.iter().map(|job| Cell::Ms(job.time_ms)));
    View::from(document).table(with_payloads(table, jobs)).named("id")
}

fn with_payloads(table: Table, jobs: &[JobView]) -> Table {
    table
        .fill("ATTEMPTS", jobs.iter().map(|job| Cell::text(attempts(job))))
        .fill("PAYLOAD", jobs.iter().map(short_payload))
}

/// The result of `queue peek --id` and `queue dlq show`.
pub(crate) fn job(queue: &Name, job: &JobView) -> View {
    let mut fields = vec![
        ("id", Cell::text(job.id.as_str())),
        ("queue", Cell::text(queue.as_str())),
        ("state", Cell::text(job.state.as_str())),
        ("priority", Cell::Number(u64::from(job.priority))),
        ("attempts", Cell::text(attempts(job))),
        ("age", Cell::Ms(job.age_ms)),
    ];
    match job.state {
        State::Delayed => fields.push(("due in", Cell::Ms(job.time_ms))),
        State::Leased => fields.push(("lease ends in", Cell::Ms(job.time_ms))),
        State::Dead => fields.push(("dead for", Cell::Ms(job.time_ms))),
        State::Ready | State::Done => {}
    }
    fields
        .push(("consumer", Cell::or_none(job.consumer.as_ref(), |name| Cell::text(name.as_str()))));
    fields.push(("cause", Cell::or_none(job.cause.clone(), Cell::text)));
    fields.extend(job.errors.iter().map(|error| ("error", Cell::text(error))));
    let header =
        |(name, value): &(String, String)| ("header", Cell::text(format!("{name}={value}")));
    fields.extend(job.headers.iter().map(header));
    fields.push(("bytes", Cell::Number(u64::from(job.payload_bytes))));
    fields.push(("payload", payload_cell(&job.payload)));
    View::from(document::job(queue, job)).fields(fields).named("id")
}

fn attempts(job: &JobView) -> String {
    match job.max_attempts {
        0 => job.attempts.to_string(),
        most => format!("{}/{most}", job.attempts),
    }
}

/// A payload as text, or else in base64.
pub(crate) fn payload_cell(payload: &[u8]) -> Cell {
    match text_or_base64(payload, true) {
        Ok(text) => Cell::text(text),
        Err(base64) => Cell::text(format!("base64:{base64}")),
    }
}

/// Maximum number of characters of a payload in a table.
const SHOWN: usize = 60;

fn short_payload(job: &JobView) -> Cell {
    let Ok(text) = text_or_base64(&job.payload, is_cut(job)) else {
        return Cell::text(format!("({} bytes)", job.payload_bytes));
    };
    match text.char_indices().nth(SHOWN) {
        Some((end, _)) => Cell::text(format!("{}…", text.get(..end).unwrap_or_default())),
        None if is_cut(job) => Cell::text(format!("{text}…")),
        None => Cell::text(text),
    }
}
