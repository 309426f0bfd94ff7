//! Looks at queues, and manages them.

use dsync::api::{QueueReply, QueueRequest};
use dsync::documents::queue as document;
use dsync_core::Code;
use dsync_core::name::Name;
use dsync_core::queue::{
    BATCH_MAX, Command, JobId, Limits, Outcome, Overflow, Query, QueryResult, State,
};
use serde_json::json;

use super::{change, look, refused};
use crate::gateways::http::context::Asked;
use crate::gateways::http::parameters::{Kind, Takes};
use crate::gateways::http::problem::{Problem, Result};
use crate::gateways::http::reply::Reply;

/// Parameters of `list`.
pub(super) const LIST: Takes =
    &[("prefix", Kind::Text), ("after", Kind::Text), ("limit", Kind::Number)];
/// Parameters of `peek`.
pub(super) const PEEK: Takes =
    &[("state", Kind::Text), ("max", Kind::Number), ("skip", Kind::Number), ("id", Kind::Text)];
/// Parameters of `limit`.
pub(super) const LIMITS: Takes = &[
    ("max_jobs", Kind::Number),
    ("overflow", Kind::Text),
    ("max_in_flight", Kind::Number),
    ("rate", Kind::Number),
    ("burst", Kind::Number),
    ("dedup", Kind::Duration),
];

/// One page of queues, by name.
pub(super) async fn list(asked: Asked) -> Result<Reply> {
    let given = &asked.parameters;
    let query = Query::Queues {
        prefix: given.text("prefix")?.unwrap_or_default(),
        after: given.name("after")?,
        limit: given.number("limit")?.unwrap_or(100),
    };
    let looked = look(&asked, query).await?;
    let QueryResult::Queues { items, more } = looked.seen else {
        return Err(Problem::unexpected(&looked.by));
    };
    Ok(Reply::of(document::list(&items, None).and(json!({ "more": more })), looked.by))
}

/// A queue, if there is one of that name.
async fn find(asked: &Asked, queue: &Name) -> Result<(Option<document::Seen>, String)> {
    let looked = look(asked, Query::Stats { queue: queue.clone() }).await?;
    let QueryResult::Stats(stats) = looked.seen else {
        return Err(Problem::unexpected(&looked.by));
    };
    let (owner, store) = (looked.owner, looked.store);
    Ok((stats.map(|stats| document::Seen { stats, owner, store }), looked.by))
}

async fn get(asked: &Asked, queue: &Name) -> Result<(document::Seen, String)> {
    let (found, by) = find(asked, queue).await?;
    let found = found.ok_or_else(|| {
        Problem::new(Code::NotFound, format!("there is no queue {queue}"))
            .hint("a queue is created by its first job")
    })?;
    Ok((found, by))
}

pub(super) async fn stats(asked: Asked) -> Result<Reply> {
    let (seen, by) = get(&asked, &asked.name_of("queue")?).await?;
    Ok(Reply::of(document::stats("QueueStats", &seen, None), by))
}

/// The first jobs in a state, or the one with an id.
pub(super) async fn peek(asked: Asked) -> Result<Reply> {
    let (queue, given) = (asked.name_of("queue")?, &asked.parameters);
    if let Some(id) = given.text("id")? {
        let id = JobId::parse(&id)?;
        let query = Query::Job { queue: queue.clone(), id: id.clone() };
        let looked = look(&asked, query).await?;
        let QueryResult::Job(job) = looked.seen else {
            return Err(Problem::unexpected(&looked.by));
        };
        let job = job.ok_or_else(|| {
            Problem::new(Code::NotFound, format!("{queue} has no job {id}"))
                .hint("it was acknowledged or removed, or never pushed")
        })?;
        return Ok(Reply::of(document::job(&queue, &job), looked.by));
    }
    let states = [State::Ready, State::Delayed, State::Leased, State::Dead];
    let state = given.word("state", &states.map(|state| (state.as_str(), state)))?;
    jobs(&asked, &queue, state.unwrap_or(State::Ready), ("QueueJobViewList", "QueueJobView")).await
}

/// The dead letters, oldest first.
pub(super) async fn dead(asked: Asked) -> Result<Reply> {
    let queue = asked.name_of("queue")?;
    jobs(&asked, &queue, State::Dead, ("QueueDeadLetterList", "QueueDeadLetter")).await
}

async fn jobs(
    asked: &Asked,
    queue: &Name,
    state: State,
    (kind, item): (&'static str, &'static str),
) -> Result<Reply> {
    let given = &asked.parameters;
    let (skip, limit) = (given.number("skip")?.unwrap_or(0), given.number("max")?.unwrap_or(10));
    let looked = look(asked, Query::Peek { queue: queue.clone(), state, skip, limit }).await?;
    let QueryResult::Jobs { items, more } = looked.seen else {
        return Err(Problem::unexpected(&looked.by));
    };
    if items.is_empty() {
        // An empty state is not the same as a missing queue.
        get(asked, queue).await?;
    }
    let document = document::jobs(kind, item, queue, &items).and(json!({ "more": more }));
    Ok(Reply::of(document, looked.by))
}

/// Compares the counts with the jobs.
pub(super) async fn audit(asked: Asked) -> Result<Reply> {
    let queue = asked.name_of("queue")?;
    get(&asked, &queue).await?;
    let looked = look(&asked, Query::Audit { queue: queue.clone() }).await?;
    let QueryResult::Audit(findings) = looked.seen else {
        return Err(Problem::unexpected(&looked.by));
    };
    Ok(Reply::of(document::audit(&queue, &findings), looked.by))
}

/// Which node is in charge of which queues.
pub(super) async fn ring(asked: Asked) -> Result<Reply> {
    let queue = asked.parameters.name("key")?;
    let said = asked.ask(QueueRequest::Ring { queue: queue.clone() }).await?;
    match said.reply {
        QueueReply::Ring(ring) => Ok(Reply::of(document::ring(&ring, queue.as_ref()), said.by)),
        QueueReply::Outcome { .. } | QueueReply::Seen { .. } => Err(Problem::unexpected(&said.by)),
    }
}

pub(super) async fn pause(asked: Asked) -> Result<Reply> {
    let queue = asked.name_of("queue")?;
    let reason = asked.parameters.text("reason")?.unwrap_or_else(|| "paused".to_owned());
    let done = change(&asked, &queue, Command::Pause { reason: reason.clone() }).await?;
    if done.outcome != Outcome::Set {
        return Err(refused(&done));
    }
    Ok(Reply::of(document::paused(&queue, Some(&reason)), done.by))
}

pub(super) async fn resume(asked: Asked) -> Result<Reply> {
    let queue = asked.name_of("queue")?;
    let done = change(&asked, &queue, Command::Resume).await?;
    if done.outcome != Outcome::Set {
        return Err(refused(&done));
    }
    Ok(Reply::of(document::paused(&queue, None), done.by))
}

/// Sets the limits that are given; the others stay.
pub(super) async fn limit(asked: Asked) -> Result<Reply> {
    let (queue, given) = (asked.name_of("queue")?, &asked.parameters);
    let (found, mut by) = find(&asked, &queue).await?;
    let now = found.map(|seen| seen.stats.limits).unwrap_or_default();
    let overflow = [("reject", Overflow::Reject), ("drop-oldest", Overflow::DropOldest)];
    let dedup = given.duration("dedup")?.map(|time| u64::try_from(time.as_millis()));
    let rate = given.number("rate")?;
    let wanted = Limits {
        max_jobs: given.number("max_jobs")?.unwrap_or(now.max_jobs),
        overflow: given.word("overflow", &overflow)?.unwrap_or(now.overflow),
        max_in_flight: given.number("max_in_flight")?.unwrap_or(now.max_in_flight),
        rate_per_s: rate.unwrap_or(now.rate_per_s),
        burst: given.number("burst")?.unwrap_or_else(|| now.burst_with(rate)),
        dedup_ms: dedup.map_or(now.dedup_ms, |ms| ms.unwrap_or(u64::MAX)),
    };
    if wanted != now {
        let done = change(&asked, &queue, Command::Limit { limits: wanted.clone() }).await?;
        if done.outcome != Outcome::Set {
            return Err(refused(&done));
        }
        by = done.by;
    }
    Ok(Reply::of(document::limits(&queue, &wanted), by))
}

/// Removes all jobs except the dead letters.
pub(super) async fn purge(asked: Asked) -> Result<Reply> {
    remove(&asked, Command::Purge, "purged").await
}

/// Removes the queue.
pub(super) async fn delete(asked: Asked) -> Result<Reply> {
    remove(&asked, Command::Delete, "deleted").await
}

async fn remove(asked: &Asked, command: Command, what: &str) -> Result<Reply> {
    let queue = asked.name_of("queue")?;
    let confirm = asked.parameters.text("confirm")?.unwrap_or_default();
    if confirm != queue.as_str() {
        let text = format!("confirm says {confirm:?}, but the queue is {queue}");
        return Err(Problem::usage(text).hint("nothing was removed; repeat the queue's name"));
    }
    get(asked, &queue).await?;
    moved(asked, &queue, command, what).await
}

async fn moved(asked: &Asked, queue: &Name, command: Command, what: &str) -> Result<Reply> {
    if asked.named {
        let text =
            "a repetition would take what has come since: no Idempotency-Key is possible here";
        return Err(Problem::usage(text).hint("nothing was changed"));
    }
    let done = change(asked, queue, command).await?;
    let Outcome::Moved(jobs) = done.outcome else { return Err(refused(&done)) };
    Ok(Reply::of(document::moved(queue, what, jobs), done.by))
}

/// Puts dead letters back into the queue: at most 1 000 at once.
pub(super) async fn redrive(asked: Asked) -> Result<Reply> {
    let (queue, ids, max) = dead_ids(&asked)?;
    moved(&asked, &queue, Command::Redrive { ids, max }, "redriven").await
}

/// Removes dead letters: at most 1 000 at once.
pub(super) async fn purge_dead(asked: Asked) -> Result<Reply> {
    let (queue, ids, max) = dead_ids(&asked)?;
    moved(&asked, &queue, Command::PurgeDead { ids, max }, "removed").await
}

fn dead_ids(asked: &Asked) -> Result<(Name, Vec<JobId>, u32)> {
    let (queue, ids) = (asked.name_of("queue")?, asked.parameters.texts("id")?);
    if ids.is_empty() != asked.parameters.flag("all")? {
        return Err(Problem::usage("give the ids of dead letters, or all")
            .hint("GET /v1/queue/dlq-list/NAME lists them"));
    }
    let ids = ids.iter().map(|id| JobId::parse(id));
    let ids = ids.collect::<std::result::Result<_, _>>()?;
    Ok((queue, ids, u32::try_from(BATCH_MAX).unwrap_or(u32::MAX)))
}
