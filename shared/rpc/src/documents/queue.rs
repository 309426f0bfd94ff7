//! Queues and jobs.

use std::collections::BTreeMap;

use dsync_core::name::Name;
use dsync_core::queue::{
    Delivery, JobView, Limits, Overflow, Pushed, Receipt, Settled, State, Stats,
};
use serde_json::{Value, json};

use super::{Document, joined, tenths, text_or_base64};
use crate::api::{Durability, Ring};

/// Of `queue push`.
pub fn pushed(queue: &Name, id: &str, pushed: &Pushed, durability: Durability) -> Document {
    let (status, state) = match pushed {
        Pushed::Created => ("created", Value::Null),
        Pushed::Duplicate { state } => ("duplicate", object!({"state": state.as_str()})),
        Pushed::Refused(_) => ("refused", Value::Null),
    };
    let durability = durability.as_str();
    let fields = object!({"queue": queue, "id": id, "status": status, "durability": durability});
    Document::new("QueuePush", fields).and(state)
}

/// What became of many jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Count {
    /// In the queue now.
    pub created: u64,
    /// In the queue before.
    pub duplicates: u64,
    /// What the weakest of the answers promised.
    pub durability: Option<Durability>,
}

impl Count {
    /// All that need not be pushed again.
    pub const fn all(&self) -> u64 {
        self.created + self.duplicates
    }
}

/// Of `queue push --jsonl` and `queue import`.
pub fn pushed_many(queue: &Name, count: &Count) -> Document {
    let fields = object!({
        "queue": queue,
        "pushed": count.all(),
        "created": count.created,
        "duplicates": count.duplicates,
        "durability": count.durability.map(Durability::as_str),
    });
    Document::new("QueuePushSummary", fields)
}

/// Of `queue pop`.
pub fn popped(queue: &Name, jobs: &[Delivery]) -> Document {
    let job = |job: &Delivery| {
        let (name, payload) = payload(&job.payload, false);
        object!({
            "id": job.receipt.id,
            "receipt": job.receipt.to_string(),
            name: payload,
            "priority": job.priority,
            "attempt": job.attempt,
            "max_attempts": job.max_attempts,
            "lease_ms": job.lease_ms,
            "age_ms": job.age_ms,
            "headers": headers(&job.headers),
            "last_error": job.last_error,
        })
    };
    Document::list("QueueJobList", "QueueJob", jobs.iter().map(job)).and(object!({"queue": queue}))
}

/// Of `queue ack`, `nack`, `reject`, `release`, `extend`: what was done with each receipt.
pub fn settled(queue: &Name, verb: &str, done: &[(&Receipt, Settled)]) -> Document {
    let item = |(receipt, settled): &(&Receipt, Settled)| {
        let result = match settled {
            Settled::Done => "done",
            Settled::Dead => "dead",
            Settled::Stale => "stale",
        };
        object!({"id": receipt.id, "receipt": receipt.to_string(), "result": result})
    };
    Document::list("QueueReceiptList", "QueueReceipt", done.iter().map(item))
        .and(object!({"queue": queue, "verb": verb}))
}

/// Of `queue peek` and `queue dlq list`.
pub fn jobs(
    kind: &'static str,
    item_kind: &'static str,
    queue: &Name,
    jobs: &[JobView],
) -> Document {
    Document::list(kind, item_kind, jobs.iter().map(fields)).and(object!({"queue": queue}))
}

/// Of `queue peek --id` and `queue dlq show`.
pub fn job(queue: &Name, job: &JobView) -> Document {
    Document::new("QueueJobView", fields(job)).and(object!({"queue": queue}))
}

fn fields(job: &JobView) -> Value {
    let fields = object!({
        "id": job.id,
        "state": job.state.as_str(),
        "priority": job.priority,
        "attempts": job.attempts,
        "max_attempts": job.max_attempts,
        "age_ms": job.age_ms,
    });
    let time = match job.state {
        State::Delayed => object!({"due_ms": job.time_ms}),
        State::Leased => object!({"expires_in_ms": job.time_ms}),
        State::Dead => object!({"died_ms_ago": job.time_ms}),
        State::Ready | State::Done => Value::Null,
    };
    let (name, payload) = payload(&job.payload, is_cut(job));
    let more = object!({
        "consumer": job.consumer,
        "errors": job.errors,
        "cause": job.cause,
        "headers": headers(&job.headers),
        "payload_bytes": job.payload_bytes,
        "truncated": is_cut(job),
        name: payload,
    });
    joined(joined(fields, time), more)
}

/// Only the beginning of the payload is there.
pub fn is_cut(job: &JobView) -> bool {
    usize::try_from(job.payload_bytes).is_ok_and(|all| all > job.payload.len())
}

/// The name and the value of the field that has a payload.
pub fn payload(payload: &[u8], cut: bool) -> (&'static str, String) {
    match text_or_base64(payload, cut) {
        Ok(text) => ("payload", text.to_owned()),
        Err(base64) => ("payload_base64", base64),
    }
}

/// Headers in JSON.
pub fn headers(headers: &[(String, String)]) -> Value {
    headers.iter().map(|(name, value)| (name.clone(), Value::from(value.as_str()))).collect()
}

/// A queue, and who said so.
#[derive(Debug, Clone)]
pub struct Seen {
    pub stats: Stats,
    pub owner: Option<String>,
    pub store: String,
}

/// How fast a queue moves: per second, since the look before.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Rate {
    pub pushed: f64,
    pub acked: f64,
}

/// Rates of those queues that were there in the look before; `None`: there is no look before.
pub type Rates = BTreeMap<Name, Rate>;

fn rate(stats: &Stats, rates: Option<&Rates>) -> Value {
    let Some(rates) = rates else { return Value::Null };
    let rate = rates.get(&stats.queue);
    object!({
        "pushed_per_s": rate.map(|rate| tenths(rate.pushed)),
        "acked_per_s": rate.map(|rate| tenths(rate.acked)),
    })
}

/// Of `queue list`, and of `queue stats` without a name; with rates when it is looked at repeatedly.
pub fn list(queues: &[Stats], rates: Option<&Rates>) -> Document {
    let item = |stats: &Stats| joined(counts(stats), rate(stats, rates));
    Document::list("QueueList", "QueueStats", queues.iter().map(item))
}

/// Of `queue show`, and of `queue stats` with a name.
pub fn stats(kind: &'static str, seen: &Seen, rates: Option<&Rates>) -> Document {
    let more = object!({
        "owner": seen.owner,
        "store": seen.store,
        "limits": limit_fields(&seen.stats.limits),
        "totals": seen.stats.totals,
    });
    Document::new(kind, counts(&seen.stats)).and(more).and(rate(&seen.stats, rates))
}

fn counts(stats: &Stats) -> Value {
    object!({
        "queue": stats.queue,
        "ready": stats.ready,
        "delayed": stats.delayed,
        "leased": stats.leased,
        "dead": stats.dead,
        "oldest_ms": stats.oldest_ms,
        "bytes": stats.bytes,
        "paused": stats.paused,
    })
}

/// Of `queue limit`.
pub fn limits(queue: &Name, limits: &Limits) -> Document {
    Document::new("QueueLimits", object!({"queue": queue, "limits": limit_fields(limits)}))
}

fn limit_fields(limits: &Limits) -> Value {
    let overflow = match limits.overflow {
        Overflow::Reject => "reject",
        Overflow::DropOldest => "drop-oldest",
    };
    joined(json!(limits), object!({ "overflow": overflow }))
}

/// Of `queue pause` and `resume`.
pub fn paused(queue: &Name, reason: Option<&str>) -> Document {
    let fields = object!({"queue": queue, "paused": reason.is_some(), "reason": reason});
    Document::new("QueuePause", fields)
}

/// Of `queue purge`, `dlq redrive`, `dlq purge`: how many jobs.
pub fn moved(queue: &Name, what: &str, jobs: u64) -> Document {
    Document::new("QueueChange", object!({"queue": queue, "action": what, "jobs": jobs}))
}

/// Of `queue export` to a file.
pub fn exported(queue: &Name, file: &str, jobs: u64) -> Document {
    Document::new("QueueExport", object!({"queue": queue, "file": file, "jobs": jobs}))
}

/// Of `queue audit`.
pub fn audit(queue: &Name, findings: &[String]) -> Document {
    let verdict = if findings.is_empty() { "healthy" } else { "failed" };
    let fields = object!({"queue": queue, "verdict": verdict, "findings": findings});
    Document::new("QueueAudit", fields)
}

/// Of `queue ring`.
pub fn ring(ring: &Ring, queue: Option<&Name>) -> Document {
    let mut members: Vec<_> = ring.members.iter().collect();
    members.sort_by_key(|member| &member.node);
    let fields = object!({
        "store": ring.store,
        "items": members,
        "members": members,
        "queue": queue,
        "partition": ring.partition,
        "owner": ring.owner,
    });
    Document { item_kind: Some("QueueRingMember"), ..Document::new("QueueRing", fields) }
}
