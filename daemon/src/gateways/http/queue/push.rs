//! Adds jobs.

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dsync::api::Durability;
use dsync::documents::{Document, queue as document};
use dsync_core::Code;
use dsync_core::name::Name;
use dsync_core::queue::{
    Backoff, Command, DEFAULT_ATTEMPTS, JobId, NewJob, Outcome, PRIORITY_MAX, Pushed,
};
use http::StatusCode;
use serde_json::json;

use super::{change_within, refused};
use crate::gateways::http::context::Asked;
use crate::gateways::http::parameters::{Kind, Parameters, Takes};
use crate::gateways::http::problem::{Problem, Result};
use crate::gateways::http::reply::Reply;

/// Parameters of a job whose payload is the body.
pub(super) const ONE: Takes = &[
    ("id", Kind::Text),
    ("priority", Kind::Number),
    ("delay", Kind::Duration),
    ("max_attempts", Kind::Number),
    ("backoff", Kind::Duration),
    ("ttl", Kind::Duration),
    ("header", Kind::Family),
    ("durability", Kind::Text),
];
/// Parameters of several jobs.
pub(super) const SEVERAL: Takes = &[("jobs", Kind::Objects), ("durability", Kind::Text)];
/// Fields of one of several jobs.
pub(super) const JOB: Takes = &[
    ("payload", Kind::Text),
    ("payload_base64", Kind::Text),
    ("id", Kind::Text),
    ("priority", Kind::Number),
    ("delay", Kind::Duration),
    ("max_attempts", Kind::Number),
    ("backoff", Kind::Duration),
    ("ttl", Kind::Duration),
    ("headers", Kind::Family),
];

/// Adds the job in the body.
pub(super) async fn one(asked: Asked) -> Result<Reply> {
    let queue = asked.name_of("queue")?;
    let headers = asked.parameters.family("header")?;
    let job = job(&asked.parameters, (asked.id, headers), asked.body.to_vec())?;
    let id = job.id.clone();
    let (pushed, durability, by) = push(&asked, &queue, vec![job]).await?;
    let status = match pushed.first() {
        Some(Pushed::Created) => StatusCode::CREATED,
        Some(Pushed::Duplicate { .. }) => StatusCode::OK,
        Some(Pushed::Refused(limit)) => return Err(full(&queue, limit)),
        None => return Err(Problem::unexpected(&by)),
    };
    let pushed = pushed.first().ok_or_else(|| Problem::unexpected(&by))?;
    let document = document::pushed(&queue, id.as_str(), pushed, durability);
    Ok(Reply::of(document, by).status(status))
}

/// Adds all jobs in the list, in order. A full queue refuses some.
pub(super) async fn several(asked: Asked) -> Result<Reply> {
    let queue = asked.name_of("queue")?;
    let given = asked.parameters.objects("jobs", JOB)?;
    let mut jobs = Vec::with_capacity(given.len());
    for (at, fields) in given.iter().enumerate() {
        // The ids follow from the request, so that a repetition adds nothing.
        let id = u128::try_from(at).map_or(asked.id, |at| asked.id.wrapping_add(at));
        jobs.push(job(fields, (id, fields.family("headers")?), payload(fields)?)?);
    }
    if jobs.is_empty() {
        return Err(Problem::usage("jobs is missing or empty: {\"jobs\": [{\"payload\": \"…\"}]}"));
    }
    let ids: Vec<JobId> = jobs.iter().map(|job| job.id.clone()).collect();
    let (pushed, durability, by) = push(&asked, &queue, jobs).await?;
    let item = |(id, one): (&JobId, &Pushed)| {
        let document = document::pushed(&queue, id.as_str(), one, durability);
        let error = if let Pushed::Refused(limit) = one { Some(limit) } else { None };
        document.and(json!({ "error": error })).fields
    };
    let items: Vec<_> = ids.iter().zip(&pushed).map(item).collect();
    let document = Document::list("QueuePushList", "QueuePush", items);
    Ok(Reply::of(document.and(json!({"queue": queue})), by))
}

async fn push(
    asked: &Asked,
    queue: &Name,
    jobs: Vec<NewJob>,
) -> Result<(Vec<Pushed>, Durability, String)> {
    let levels = Durability::ALL.map(|level| (level.as_str(), level));
    let durability = asked.parameters.word("durability", &levels)?;
    let (count, command) = (jobs.len(), Command::Push { jobs });
    let done = change_within(asked, queue, command, Duration::ZERO, durability).await?;
    let Outcome::Pushed(pushed) = done.outcome else { return Err(refused(&done)) };
    if pushed.len() != count {
        return Err(Problem::unexpected(&done.by));
    }
    Ok((pushed, done.durability, done.by))
}

fn full(queue: &Name, limit: &str) -> Problem {
    Problem::new(Code::LimitReached, format!("{queue}: {limit}"))
        .named(StatusCode::TOO_MANY_REQUESTS, "queue_full")
        .hint("push again when there is room")
        .retryable()
}

fn payload(fields: &Parameters) -> Result<Vec<u8>> {
    match (fields.text("payload")?, fields.text("payload_base64")?) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(encoded)) => BASE64_STANDARD
            .decode(encoded)
            .map_err(|error| Problem::usage(format!("payload_base64 is not base64: {error}"))),
        (None, None) => Err(Problem::usage("a job has neither payload nor payload_base64")),
        (Some(_), Some(_)) => Err(Problem::usage("a job has payload and payload_base64: use one")),
    }
}

fn job(
    fields: &Parameters,
    (id, headers): (u128, Vec<(String, String)>),
    payload: Vec<u8>,
) -> Result<NewJob> {
    let ms = |name: &str| -> Result<Option<u64>> {
        let time = fields.duration(name)?;
        Ok(time.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)))
    };
    let mut backoff = Backoff::default();
    if let Some(base) = ms("backoff")? {
        backoff = Backoff { base_ms: base, max_ms: backoff.max_ms.max(base) };
    }
    let id = match fields.text("id")? {
        Some(id) => JobId::parse(&id)?,
        None => JobId::random(id),
    };
    let priority = fields.number("priority")?.unwrap_or(0);
    if priority > PRIORITY_MAX {
        return Err(Problem::usage(format!("priority: {priority} is not in 0 to {PRIORITY_MAX}")));
    }
    Ok(NewJob {
        id,
        payload,
        priority,
        delay_ms: ms("delay")?.unwrap_or(0),
        max_attempts: fields.number("max_attempts")?.unwrap_or(DEFAULT_ATTEMPTS),
        backoff,
        ttl_ms: ms("ttl")?.unwrap_or(0),
        headers,
    })
}
