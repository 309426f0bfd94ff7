//! Changes keys.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dsync::api::{CacheReply, CacheRequest, Changed};
use dsync::cache::{self, Key, Tag};
use dsync::documents::cache::{self as document, KeyOutcome};
use dsync_core::cache::op::{Action, Bytes, Condition, Outcome, Value, check, no_room, tags_of};
use dsync_core::{Code, Effect, Fault};
use http::{StatusCode, header};
use serde_json::json;

use super::conditions::{condition, tag};
use super::{ask, keys};
use crate::gateways::http::context::Asked;
use crate::gateways::http::parameters::{Kind, Parameters, Takes};
use crate::gateways::http::problem::{Problem, Result};
use crate::gateways::http::reply::Reply;

/// Parameters of a value that is the body.
pub(super) const SET: Takes = &[
    ("ttl", Kind::Duration),
    ("tag", Kind::Texts),
    ("nx", Kind::Flag),
    ("xx", Kind::Flag),
    ("if_version", Kind::Number),
];
/// Fields of one of several values.
const ITEM: Takes = &[
    ("key", Kind::Text),
    ("value", Kind::Text),
    ("value_base64", Kind::Text),
    ("ttl", Kind::Duration),
    ("tags", Kind::Texts),
];

/// Has keys changed, one by one. The answer ends with the first one that failed.
async fn change(
    asked: &Asked,
    changes: Vec<(Key, Action)>,
) -> Result<(Vec<std::result::Result<Changed, Fault>>, String)> {
    for (_, action) in &changes {
        check(action).map_err(|fault| {
            let large = fault.code == Code::LimitReached;
            let problem = Problem::from(fault);
            if large { problem.named(StatusCode::PAYLOAD_TOO_LARGE, "too_large") } else { problem }
        })?;
    }
    let (reply, by) = ask(asked, CacheRequest::Do { changes }).await?;
    let CacheReply::Done(done) = reply else { return Err(Problem::unexpected(&by)) };
    Ok((done, by))
}

async fn change_one(asked: &Asked, key: &Key, action: Action) -> Result<(Changed, String)> {
    let (mut done, by) = change(asked, vec![(key.clone(), action)]).await?;
    let changed = done.pop().ok_or_else(|| Problem::unexpected(&by))??;
    Ok((changed, by))
}

fn value(bytes: Vec<u8>, tags: &[String], given: &Parameters) -> Result<(Value, Option<u64>)> {
    let tags = tags.iter().map(|tag| Tag::parse("tag", tag));
    let tags = tags_of(tags.collect::<std::result::Result<_, _>>()?);
    let ttl = given.duration("ttl")?;
    let ttl_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
    Ok((Value { bytes: Bytes::from(bytes), tags }, ttl_ms))
}

/// Sets a key to the body.
pub(super) async fn set(asked: Asked) -> Result<Reply> {
    let (key, given) = (asked.name_of("key")?, &asked.parameters);
    let condition = condition(&asked.headers, given)?;
    let (value, ttl_ms) = value(asked.body.to_vec(), &given.texts("tag")?, given)?;
    let (changed, by) = change_one(&asked, &key, Action::Set { value, condition, ttl_ms }).await?;
    let Outcome::Set = changed.outcome else { return Err(refused(&key, changed.outcome)) };
    let set = cache::Changed { version: changed.version, served_by: by.clone() };
    Ok(Reply::of(document::set(&key, &set), by).header(header::ETAG, &tag(changed.version)))
}

/// Deletes a key.
pub(super) async fn delete(asked: Asked) -> Result<Reply> {
    let key = asked.name_of("key")?;
    let condition = condition(&asked.headers, &asked.parameters)?;
    let (changed, by) = change_one(&asked, &key, Action::Delete { condition }).await?;
    let Outcome::Deleted(existed) = changed.outcome else {
        return Err(refused(&key, changed.outcome));
    };
    let result = if existed { "deleted" } else { "missing" };
    let outcome = KeyOutcome { result, version: None, error: None };
    let list = document::outcomes("CacheDeletionList", "CacheDeletion", &[(&key, outcome)]);
    let item = list.records().first().cloned().unwrap_or_default();
    Ok(Reply::of(dsync::documents::Document::new("CacheDeletion", item), by))
}

/// Adds to the number that a key holds.
pub(super) async fn increment(asked: Asked) -> Result<Reply> {
    let key = asked.name_of("key")?;
    let by = asked.parameters.number("by")?.unwrap_or(1);
    let (changed, served_by) = change_one(&asked, &key, Action::Increment { by }).await?;
    let Outcome::Number(number) = changed.outcome else {
        return Err(refused(&key, changed.outcome));
    };
    let sum =
        cache::IncrementResult { number, version: changed.version, served_by: served_by.clone() };
    Ok(Reply::of(document::sum(&key, &sum), served_by))
}

/// Sets several keys, one by one.
pub(super) async fn set_many(asked: Asked) -> Result<Reply> {
    let mut changes = Vec::new();
    for item in asked.parameters.objects("items", ITEM)? {
        let key = item.name("key")?.ok_or_else(|| Problem::usage("an item has no key"))?;
        let bytes = match (item.text("value")?, item.text("value_base64")?) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(encoded)) => BASE64_STANDARD
                .decode(encoded)
                .map_err(|error| Problem::usage(format!("value_base64 is not base64: {error}")))?,
            _ => return Err(Problem::usage(format!("{key}: give value or value_base64"))),
        };
        let (value, ttl_ms) = value(bytes, &item.texts("tags")?, &item)?;
        changes.push((key, Action::Set { value, condition: Condition::Always, ttl_ms }));
    }
    many(&asked, changes, ("CacheSetList", "CacheSet")).await
}

/// Deletes several keys, one by one.
pub(super) async fn delete_many(asked: Asked) -> Result<Reply> {
    let delete = || Action::Delete { condition: Condition::Always };
    let changes = keys(&asked)?.into_iter().map(|key| (key, delete())).collect();
    many(&asked, changes, ("CacheDeletionList", "CacheDeletion")).await
}

async fn many(
    asked: &Asked,
    changes: Vec<(Key, Action)>,
    (kind, item): (&'static str, &'static str),
) -> Result<Reply> {
    if changes.is_empty() || changes.len() > dsync::api::KEYS_MAX {
        let text = format!("{} items are given: 1 to {}", changes.len(), dsync::api::KEYS_MAX);
        return Err(Problem::usage(text));
    }
    let keys: Vec<Key> = changes.iter().map(|(key, _)| key.clone()).collect();
    let (done, by) = change(asked, changes).await?;
    let mut done = done.into_iter();
    let of = |key| (key, done.next().map_or_else(not_tried, |one| became(key, one)));
    let all: Vec<_> = keys.iter().map(of).collect();
    Ok(Reply::of(document::outcomes(kind, item, &all), by))
}

fn not_tried() -> KeyOutcome {
    KeyOutcome { result: "not-tried", version: None, error: None }
}

/// What became of one of several keys.
fn became(key: &Key, one: std::result::Result<Changed, Fault>) -> KeyOutcome {
    match one {
        Ok(Changed { outcome: Outcome::Set, version }) => {
            KeyOutcome { result: "set", version: Some(version), error: None }
        }
        Ok(Changed { outcome: Outcome::Deleted(existed), .. }) => {
            let result = if existed { "deleted" } else { "missing" };
            KeyOutcome { result, version: None, error: None }
        }
        Ok(Changed { outcome, .. }) => {
            let error = Some(refused(key, outcome).into_fault().message);
            KeyOutcome { result: "failed", version: None, error }
        }
        Err(fault) => {
            let result = if fault.effect == Effect::Unknown { "unknown" } else { "failed" };
            KeyOutcome { result, version: None, error: Some(fault.message) }
        }
    }
}

/// The problem of a change that was not made.
fn refused(key: &Key, outcome: Outcome) -> Problem {
    let conflict = |text: String| Problem::new(Code::Conflict, text);
    match outcome {
        Outcome::Unmet(version) => {
            let now = match version {
                Some(version) => format!("{key} has version {version}"),
                None => format!("there is no key {key}"),
            };
            let version = version.map(|version| version.to_string());
            conflict(format!("{now}: the condition is not met, and nothing was changed"))
                .named(StatusCode::PRECONDITION_FAILED, "condition_unmet")
                .with(json!({ "version": version }))
        }
        Outcome::NotANumber => {
            conflict(format!("{key} does not hold a 64-bit decimal integer; nothing was changed"))
                .named(StatusCode::CONFLICT, "not_a_number")
        }
        Outcome::Overflow => {
            conflict(format!("{key}: the sum does not fit in 64 bits; nothing was changed"))
                .named(StatusCode::CONFLICT, "overflow")
        }
        Outcome::Full { used, limit } => {
            let text = format!("{key}: {}", no_room(used, limit));
            Problem::new(Code::LimitReached, text)
                .named(StatusCode::TOO_MANY_REQUESTS, "memory_full")
                .hint("delete keys, or give them a ttl")
                .retryable()
        }
        Outcome::Set | Outcome::Deleted(_) | Outcome::Number(_) => Problem::unexpected("a node"),
    }
}
