//! Job queues.

mod admin;
mod push;
mod work;

use std::time::Duration;

use dsync::api::{Durability, QueueReply, QueueRequest};
use dsync_core::Code;
use dsync_core::name::Name;
use dsync_core::queue::{Command, Outcome, Query, QueryResult, check};
use http::StatusCode;

use super::context::{Asked, Said};
use super::parameters::{Kind, Takes};
use super::problem::{Problem, Result};
use super::route::Route;

const RECEIPT: Takes = &[("receipt", Kind::Texts)];
const IDS: Takes = &[("id", Kind::Texts), ("all", Kind::Flag)];
const CONFIRM: Takes = &[("confirm", Kind::Text)];

/// The routes.
pub(super) const ROUTES: &[Route] = &[
    Route::post("/v1/queue/push/{name}", push::ONE, |asked| Box::pin(push::one(asked))).payload(),
    Route::post("/v1/queue/push-batch/{name}", push::SEVERAL, |asked| {
        Box::pin(push::several(asked))
    }),
    Route::post("/v1/queue/pop/{name}", work::POP, |asked| Box::pin(work::pop(asked))),
    Route::post("/v1/queue/ack/{name}", RECEIPT, |asked| Box::pin(work::ack(asked))),
    Route::post("/v1/queue/nack/{name}", work::NACK, |asked| Box::pin(work::nack(asked))),
    Route::post("/v1/queue/reject/{name}", work::REJECT, |asked| Box::pin(work::reject(asked))),
    Route::post("/v1/queue/release/{name}", RECEIPT, |asked| Box::pin(work::release(asked))),
    Route::post("/v1/queue/extend/{name}", work::EXTEND, |asked| Box::pin(work::extend(asked))),
    Route::get("/v1/queue/list", admin::LIST, |asked| Box::pin(admin::list(asked))),
    Route::get("/v1/queue/stats/{name}", &[], |asked| Box::pin(admin::stats(asked))),
    Route::get("/v1/queue/peek/{name}", admin::PEEK, |asked| Box::pin(admin::peek(asked))),
    Route::get("/v1/queue/audit/{name}", &[], |asked| Box::pin(admin::audit(asked))),
    Route::get("/v1/queue/ring", &[("key", Kind::Text)], |asked| Box::pin(admin::ring(asked))),
    Route::post("/v1/queue/pause/{name}", &[("reason", Kind::Text)], |asked| {
        Box::pin(admin::pause(asked))
    }),
    Route::post("/v1/queue/resume/{name}", &[], |asked| Box::pin(admin::resume(asked))),
    Route::post("/v1/queue/limit/{name}", admin::LIMITS, |asked| Box::pin(admin::limit(asked))),
    Route::post("/v1/queue/purge/{name}", CONFIRM, |asked| Box::pin(admin::purge(asked))),
    Route::post("/v1/queue/delete/{name}", CONFIRM, |asked| Box::pin(admin::delete(asked))),
    Route::get("/v1/queue/dlq-list/{name}", &[("max", Kind::Number)], |asked| {
        Box::pin(admin::dead(asked))
    }),
    Route::post("/v1/queue/dlq-redrive/{name}", IDS, |asked| Box::pin(admin::redrive(asked))),
    Route::post("/v1/queue/dlq-purge/{name}", IDS, |asked| Box::pin(admin::purge_dead(asked))),
];

/// What became of a command.
struct Done {
    outcome: Outcome,
    durability: Durability,
    by: String,
}

/// Has a queue changed. Rules that need no queue are checked first.
async fn change(asked: &Asked, queue: &Name, command: Command) -> Result<Done> {
    change_within(asked, queue, command, Duration::ZERO, None).await
}

async fn change_within(
    asked: &Asked,
    queue: &Name,
    command: Command,
    wait: Duration,
    durability: Option<Durability>,
) -> Result<Done> {
    check(&command).map_err(|fault| {
        let large = fault.code == Code::LimitReached;
        let problem = Problem::from(fault);
        if large { problem.named(StatusCode::PAYLOAD_TOO_LARGE, "too_large") } else { problem }
    })?;
    let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
    let request = QueueRequest::Do { queue: queue.clone(), command, wait_ms, durability };
    let Said { reply, by } = asked.ask(request).await?;
    match reply {
        QueueReply::Outcome { outcome, durability } => Ok(Done { outcome, durability, by }),
        QueueReply::Seen { .. } | QueueReply::Ring(_) => Err(Problem::unexpected(&by)),
    }
}

/// The problem of an unsuccessful outcome.
fn refused(done: &Done) -> Problem {
    match &done.outcome {
        Outcome::Invalid(why) => Problem::usage(why.clone()),
        Outcome::LimitReached(why) => Problem::new(Code::LimitReached, why.clone()),
        Outcome::Pushed(_)
        | Outcome::Popped(_)
        | Outcome::Settled(_)
        | Outcome::Set
        | Outcome::Moved(_) => Problem::unexpected(&done.by),
    }
}

/// What a query has found.
struct Looked {
    seen: QueryResult,
    owner: Option<String>,
    store: String,
    by: String,
}

async fn look(asked: &Asked, query: Query) -> Result<Looked> {
    let Said { reply, by } = asked.ask(QueueRequest::Read(query)).await?;
    match reply {
        QueueReply::Seen { seen, owner, store } => Ok(Looked { seen, owner, store, by }),
        QueueReply::Outcome { .. } | QueueReply::Ring(_) => Err(Problem::unexpected(&by)),
    }
}
