//! Locks.

mod acquire;
mod convert;
mod events;
mod refusal;
mod service;
mod waiting;

use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync::documents::ids::long;
use dsync::documents::{Document, lock as document};
use dsync::oneshot_acquire::{close, new_key, only_request};
use dsync_core::Code;
use dsync_core::lock::{Command, Outcome, RequestKey, SessionId, SessionView, Token};
use dsync_core::name::Name;
use serde_json::json;
use tokio::time::Instant;

use self::acquire::{Session, granted, held, meta, millis, ticket};
use self::service::Locks;
use self::waiting::{Lease, Wait, decided, wait};
use super::context::{Asked, WAIT_MAX};
use super::parameters::{Kind, Takes};
use super::problem::{Problem, Result};
use super::reply::Reply;
use super::route::Route;

const TOKEN: Takes = &[("token", Kind::Number)];

/// The routes.
pub(super) const ROUTES: &[Route] = &[
    Route::post("/v1/lock/acquire/{name}", acquire::ONE, |asked| Box::pin(acquire::one(asked))),
    Route::post("/v1/lock/acquire", acquire::SEVERAL, |asked| Box::pin(acquire::several(asked))),
    Route::post("/v1/lock/ticket/{name}", &[("wait", Kind::Duration)], |asked| {
        Box::pin(wait_on(asked))
    }),
    Route::post("/v1/lock/cancel/{name}", &[], |asked| Box::pin(cancel(asked))),
    Route::post(
        "/v1/lock/renew/{name}",
        &[("token", Kind::Number), ("ttl", Kind::Duration)],
        |asked| Box::pin(renew(asked)),
    ),
    Route::post("/v1/lock/release/{name}", TOKEN, |asked| Box::pin(release(asked))),
    Route::post("/v1/lock/convert/{name}", convert::TAKES, |asked| {
        Box::pin(convert::convert(asked))
    }),
    Route::post(
        "/v1/lock/force-release/{name}",
        &[("token", Kind::Number), ("reason", Kind::Text)],
        |asked| Box::pin(force_release(asked)),
    ),
    Route::get("/v1/lock/validate/{name}", TOKEN, |asked| Box::pin(validate(asked))),
    Route::get("/v1/lock/show/{name}", &[], |asked| Box::pin(show(asked))),
    Route::get(
        "/v1/lock/list",
        &[
            ("prefix", Kind::Text),
            ("waiting", Kind::Flag),
            ("after", Kind::Text),
            ("limit", Kind::Number),
        ],
        |asked| Box::pin(list(asked)),
    ),
    Route::get("/v1/lock/events", events::TAKES, |asked| Box::pin(events::watch(asked))),
    Route::get("/v1/lock/deadlocks", &[], |asked| Box::pin(deadlocks(asked))),
];

/// The token that a request must have.
fn token(asked: &Asked) -> Result<Token> {
    let token = asked.parameters.number("token")?.filter(|token| *token > 0);
    token.map(Token).ok_or_else(|| {
        Problem::usage("token is missing: it is in the answer to acquire")
            .hint("GET /v1/lock/show/NAME tells the tokens of all holders")
    })
}

fn session(asked: &Asked) -> Result<SessionId> {
    let id = asked.name.parse().map(SessionId);
    id.map_err(|_| Problem::usage(format!("{:?} is not the session of a ticket", asked.name)))
}

/// The session of a ticket. One of somebody else's is none for a limited token: it may have other names.
async fn own(asked: &Asked, id: SessionId, what: &str) -> Result<(SessionView, String)> {
    let after = SessionId(id.0.saturating_sub(1));
    let said = asked.ask(LockRequest::Sessions { after, limit: 1 }).await?;
    let LockReply::Sessions { items, .. } = said.reply else {
        return Err(Problem::unexpected(&said.by));
    };
    let limited = asked.node.access.caller().admission.prefixes.is_some();
    let is_own =
        |view: &SessionView| view.session == id && (!limited || view.meta == meta(&asked.node));
    let view = items.into_iter().find(is_own).ok_or_else(|| refusal::expired(what))?;
    Ok((view, said.by))
}

/// Goes on to wait with a ticket.
async fn wait_on(mut asked: Asked) -> Result<Reply> {
    let id = session(&asked)?;
    let time = asked.parameters.duration("wait")?.unwrap_or(WAIT_MAX).min(WAIT_MAX);
    let _place = asked.wait(time)?;
    let what = format!("ticket {}", id.0);
    let until = Instant::now() + time;
    let (view, by) = match own(&asked, id, &what).await {
        Err(problem) => {
            // With its only request, the session is over too.
            let outcome = decided(&asked, only_request(id)).await?.map(|(outcome, _)| outcome);
            let limited = asked.node.access.caller().admission.prefixes.is_some();
            return Err(match outcome {
                Some(outcome) if limited => refusal::without_names(&outcome, &what),
                Some(Outcome::Granted(_)) | None => None,
                Some(outcome) => Some(refusal::of(&outcome, &what)),
            }
            .unwrap_or(problem));
        }
        Ok(view) => view,
    };
    let mut lease = Lease { confirmed: Instant::now(), ttl: Duration::ZERO };
    lease.renew(&asked, id, &what).await?;
    lease.ttl = Duration::from_millis(view.ttl_ms);
    let mut session = Session { id, owner: view.owner, lease, single: true };
    match wait(&asked, only_request(id), &mut session, 0, until).await? {
        Wait::Decided(outcome, by) => {
            let grants = granted(outcome, &what)?;
            session.lease.renew(&asked, id, &what).await?;
            Ok(held(&session, &grants, &by))
        }
        Wait::Pending(position) => Ok(ticket(&session, position, &by)),
    }
}

/// Withdraws the request of a ticket, or releases what it was granted.
async fn cancel(asked: Asked) -> Result<Reply> {
    let id = session(&asked)?;
    if asked.node.access.caller().admission.prefixes.is_some() {
        own(&asked, id, &format!("ticket {}", id.0)).await?;
    }
    let (closed, by) = close(&Locks::of(&asked), id).await?;
    if !closed {
        return Err(refusal::expired(&format!("ticket {}", id.0)));
    }
    let fields = json!({"session": long(id.0), "cancelled": true});
    Ok(Reply::of(Document::new("LockCancellation", fields), by))
}

async fn change(asked: &Asked, command: Command) -> Result<(Outcome, String)> {
    dsync::oneshot_acquire::change(&Locks::of(asked), RequestKey::Detached(asked.id), command).await
}

async fn renew(asked: Asked) -> Result<Reply> {
    let (lock, token) = (asked.name_of("lock")?, token(&asked)?);
    let ttl_ms = asked.parameters.duration("ttl")?.map(millis);
    // Each repetition renews: an answer that is remembered would say nothing about the lease.
    let renew = Command::Renew { lock: lock.clone(), token, ttl_ms };
    match dsync::oneshot_acquire::change(&Locks::of(&asked), new_key(), renew).await? {
        (Outcome::Renewed { expires_in_ms, session }, by) => {
            Ok(Reply::of(document::renewed(lock.as_str(), token, session, expires_in_ms), by))
        }
        (other, _) => Err(refusal::of_token(&other, lock.as_str(), token)),
    }
}

async fn release(asked: Asked) -> Result<Reply> {
    let (lock, token) = (asked.name_of("lock")?, token(&asked)?);
    let command =
        Command::Release { lock: lock.clone(), token: Some(token), owner: None, all: false };
    match change(&asked, command).await? {
        (Outcome::Released { token: given, remaining }, by) if given == token => {
            Ok(Reply::of(document::released(lock.as_str(), token, remaining), by))
        }
        (other, _) => Err(refusal::of_token(&other, lock.as_str(), token)),
    }
}

async fn force_release(asked: Asked) -> Result<Reply> {
    let (lock, token) = (asked.name_of("lock")?, token(&asked)?);
    let reason = asked.parameters.name("reason")?.ok_or_else(|| {
        Problem::usage("reason is missing: it is recorded with the release, and told to others")
    })?;
    let actor = Name::parse("owner", &asked.caller())?;
    let command = Command::ForceRelease {
        lock: lock.clone(),
        token,
        actor,
        reason: reason.as_str().to_owned(),
    };
    match change(&asked, command).await? {
        (Outcome::Released { token: taken, .. }, by) if taken == token => {
            Ok(Reply::of(document::forced(lock.as_str(), token, reason.as_str()), by))
        }
        (other, _) => Err(refusal::of(&other, lock.as_str())),
    }
}

async fn validate(asked: Asked) -> Result<Reply> {
    let (lock, token) = (asked.name_of("lock")?, token(&asked)?);
    let said = asked.ask(LockRequest::Validate { lock: lock.clone(), token }).await?;
    let LockReply::Valid(holder) = said.reply else { return Err(Problem::unexpected(&said.by)) };
    let holder = holder.ok_or_else(|| {
        let text = format!("token {} does not hold {lock}", token.0);
        Problem::new(Code::Conflict, text).hint("GET /v1/lock/show/NAME tells who does")
    })?;
    Ok(Reply::of(document::valid(lock.as_str(), &holder), said.by))
}

async fn show(asked: Asked) -> Result<Reply> {
    let lock = asked.name_of("lock")?;
    let said = asked.ask(LockRequest::Get { lock: lock.clone() }).await?;
    let LockReply::Lock(view) = said.reply else { return Err(Problem::unexpected(&said.by)) };
    let view = view.ok_or_else(|| {
        let text = format!("{lock} is free: nobody holds it or waits for it");
        Problem::new(Code::NotFound, text)
    })?;
    Ok(Reply::of(document::show(&view), said.by))
}

async fn list(asked: Asked) -> Result<Reply> {
    let given = &asked.parameters;
    let request = LockRequest::List {
        prefix: given.text("prefix")?.unwrap_or_default(),
        waiting: given.flag("waiting")?,
        after: given.name("after")?,
        limit: given.number("limit")?.unwrap_or(100),
    };
    let said = asked.ask(request).await?;
    let LockReply::Locks { items, more } = said.reply else {
        return Err(Problem::unexpected(&said.by));
    };
    Ok(Reply::of(document::list(&items).and(json!({"more": more})), said.by))
}

async fn deadlocks(asked: Asked) -> Result<Reply> {
    let said = asked.ask(LockRequest::WaitGraph).await?;
    let LockReply::WaitGraph { steps, more } = said.reply else {
        return Err(Problem::unexpected(&said.by));
    };
    Ok(Reply::of(document::waits(&steps, more), said.by))
}
