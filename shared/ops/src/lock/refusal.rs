//! Turns the outcomes of lock requests into errors.

use std::borrow::Cow;

use dsync::lock::cycle::describe_cycle;
use dsync::oneshot_acquire::AcquireRequest;
use dsync_core::Code;
use dsync_core::lock::{CycleStep, Delay, Holder, HolderDetails, Outcome, SessionId, Token};
use dsync_core::protocol::name::Name;
use serde_json::{Value, json};

use super::deadlocks::LockWait;
use super::holders::{Holders, NoteFields};
use super::service::find;
use crate::documents::ids::format_mode;
use crate::{Backend, Error, Long, Reason, human};

/// Maximum number of holders that a message names.
const NAMED_HOLDERS_MAX: usize = 3;
/// Maximum number of holders that an error lists.
const LISTED_HOLDERS_MAX: u16 = 16;

/// Converts an unsuccessful outcome into an error. `what` names the lock or locks in the message.
pub fn error_from_outcome(outcome: &Outcome, what: &str) -> Error {
    match outcome {
        Outcome::WouldBlock { holders, delay } => would_block_error(what, holders, delay.as_ref()),
        Outcome::Timeout => Error::new(Code::Timeout, format!("{what} was not granted in time"))
            .with_reason(Reason::NotGranted)
            .hint("`dsctl lock show NAME` shows who holds it and who waits")
            .http_hint("GET /v1/lock/show/NAME shows who holds it and who waits"),
        Outcome::Deadlock(steps) => deadlock_error(what, steps),
        Outcome::Wounded { lock, by } => {
            Error::new(Code::Wounded, format!("{lock} goes to an older request from {by}"))
                .hint("release what you hold and try again")
        }
        Outcome::NotHolder { current } => {
            let now = match current.as_slice() {
                [] => "nobody holds it".to_owned(),
                some => format!("it is held by {}", holder_list(some)),
            };
            Error::new(Code::Conflict, format!("that token does not hold {what}: {now}"))
                .hint("the lease expired, or the lock was taken away; acquire it again")
                .with_field("holders", holders_to_json(current))
        }
        Outcome::SessionExpired => {
            let text = format!("{what}: the session has ended, and its locks were released");
            Error::new(Code::SessionExpired, text).hint("acquire the lock again")
        }
        Outcome::LimitReached(why) => Error::new(Code::LimitReached, why.clone()),
        Outcome::Invalid(why) => Error::usage(why.clone()),
        Outcome::Cancelled => {
            Error::new(Code::Conflict, format!("the request for {what} was cancelled"))
        }
        Outcome::StaleSeq => {
            Error::new(Code::Conflict, format!("the request for {what} was abandoned earlier"))
        }
        Outcome::SessionOpened { .. }
        | Outcome::SessionClosed
        | Outcome::Granted(_)
        | Outcome::Queued { .. }
        | Outcome::Released { .. }
        | Outcome::Renewed { .. }
        | Outcome::Converted(_)
        | Outcome::Acknowledged
        | Outcome::TokenRaised { .. }
        | Outcome::Taken { .. }
        | Outcome::Waits { .. }
        | Outcome::Repeated => reused_id_error(what),
    }
}

/// Returns the error for an acquire request that was not granted. If others hold the locks, the
/// error includes their notes and how long they have held the locks.
pub async fn not_granted_error(
    backend: &dyn Backend,
    outcome: &Outcome,
    request: &AcquireRequest,
) -> Error {
    let what = request.what();
    let mut error = error_from_outcome(outcome, &what).with_request_id(backend.request_id());
    if *outcome == (Outcome::WouldBlock { holders: Vec::new(), delay: None }) {
        return explain_without_holders(backend, error, request).await;
    }
    let blockers =
        if let Outcome::WouldBlock { holders, .. } = outcome { Some(holders) } else { None };
    if blockers.map_or(*outcome != Outcome::Timeout, Vec::is_empty) {
        return error;
    }
    let locks: Vec<_> = request.wants.iter().map(|want| want.lock.clone()).collect();
    let Holders(now) = Holders::fetch(backend, &locks, LISTED_HOLDERS_MAX.into()).await;
    let holders: Vec<_> = if let Some(blockers) = blockers {
        let note =
            |token| now.iter().find(|one| one.holder.token == token).map(NoteFields::from_holder);
        blockers.iter().map(|one| (one, note(one.token).unwrap_or_default())).collect()
    } else {
        let blocks = |one: &&HolderDetails| {
            let mut wants = request.wants.iter();
            wants.any(|want| want.lock == one.lock && want.mode.conflicts(one.holder.mode))
        };
        let blockers = now.iter().filter(blocks).take(LISTED_HOLDERS_MAX.into());
        blockers.map(|one| (&one.holder, NoteFields::from_holder(one))).collect()
    };
    if !holders.is_empty() {
        let begin = if blockers.is_some() { "is" } else { "was not granted in time: it is" };
        error.fault.message =
            format!("{what} {begin} held by {}", holder_list_with_notes(&holders));
    }
    error.with_field(
        "holders",
        holders.iter().map(|(one, note)| holder_to_json(one, note)).collect(),
    )
}

/// Explains a refusal that lists no holders, using the current state of the locks.
///
/// The cause may be earlier waiters. But a busy cluster also stores refusals without their holders,
/// and returns them in that form when the request is retried.
async fn explain_without_holders(
    backend: &dyn Backend,
    mut error: Error,
    request: &AcquireRequest,
) -> Error {
    let mut has_waiters = false;
    for want in &request.wants {
        let Ok(Some(mut lock)) = find(backend, &want.lock).await else { continue };
        lock.holders.retain(|holder| want.mode.conflicts(holder.mode));
        if !lock.holders.is_empty() && lock.waiters.is_empty() {
            lock.holders.truncate(LISTED_HOLDERS_MAX.into());
            return would_block_error(&request.what(), &lock.holders, None)
                .with_request_id(backend.request_id());
        }
        has_waiters |= !lock.waiters.is_empty();
    }
    if !has_waiters {
        error.fault.message =
            format!("{} was busy when this request was first made", request.what());
    }
    error
}

/// Adds the current holders to a `NotHolder` outcome that lists none. The outcome may have been
/// stored without them, or before the lock was granted again.
pub(super) async fn with_current_holders<'a>(
    backend: &dyn Backend,
    outcome: &'a Outcome,
    name: &Name,
) -> Cow<'a, Outcome> {
    if matches!(outcome, Outcome::NotHolder { current } if current.is_empty())
        && let Ok(Some(mut lock)) = find(backend, name).await
    {
        lock.holders.truncate(LISTED_HOLDERS_MAX.into());
        return Cow::Owned(Outcome::NotHolder { current: lock.holders });
    }
    Cow::Borrowed(outcome)
}

/// Returns the error for a refused request that identified its grant by token.
///
/// If the token still holds the lock, several nested commands shared the grant, and only the hold
/// that this request refers to has ended.
pub(super) fn token_refusal_error(
    outcome: &Outcome,
    name: &Name,
    token: Token,
    session: Option<SessionId>,
) -> Error {
    let (Outcome::NotHolder { current }, Some(_)) = (outcome, remaining_holder(outcome, token))
    else {
        return error_from_outcome(outcome, name.as_str());
    };
    let what = match session {
        Some(session) => format!("session {} does not hold {name}", session.0),
        None => format!("one command's lease on the nested lock {name} has ended"),
    };
    Error::new(
        Code::Conflict,
        format!("{what}; other commands still hold it with token {}", token.0),
    )
    .with_field("holders", holders_to_json(current))
    .hint(
        "each command that acquires the lock has a lease of its own: give it a longer --ttl, or \
             renew it; use --session to select one of the leases",
    )
    .http_hint("each nested acquire has its own lease; select one with the session parameter")
}

/// Returns the holder with `token`, if the outcome is `NotHolder` although that token still holds
/// the lock.
pub(super) fn remaining_holder(outcome: &Outcome, token: Token) -> Option<&Holder> {
    let Outcome::NotHolder { current } = outcome else { return None };
    current.iter().find(|holder| holder.token == token)
}

/// Returns the error for a request id that was already used for a different request.
pub fn reused_id_error(what: &str) -> Error {
    let text = format!("{what}: this request id was already used for another request");
    Error::new(Code::Conflict, text)
        .with_reason(Reason::RequestIdReused)
        .hint("use a request id again only to repeat the same command")
        .http_hint("use an Idempotency-Key again only to repeat the same request")
}

fn would_block_error(what: &str, holders: &[Holder], delay: Option<&Delay>) -> Error {
    let message = match (holders, delay) {
        // Do not call the lock "free" here, because a caller that converts the lock holds it.
        ([], Some(delay)) => format!(
            "{what} cannot be granted for another {}: {}",
            human::ms(delay.remaining_ms),
            delay.reason
        ),
        ([], None) => format!("others are already waiting for {what}"),
        (some, _) => format!("{what} is held by {}", holder_list(some)),
    };
    Error::new(Code::WouldBlock, message)
        .with_field("holders", holders_to_json(holders))
        .hint("wait for it with --wait 30s")
        .http_hint("wait for it with wait=20s")
}

fn deadlock_error(what: &str, steps: &[CycleStep]) -> Error {
    let cycle =
        if steps.is_empty() { String::new() } else { format!(": {}", describe_cycle(steps)) };
    Error::new(Code::Deadlock, format!("waiting for {what} would cause a deadlock{cycle}"))
        .with_field("cycle", json!(steps.iter().map(LockWait::from_step).collect::<Vec<_>>()))
        .hint("release what you hold and try again, or always take locks in the same order")
}

/// Formats the first few holders for an error message, followed by the number of remaining ones.
pub fn holder_list(holders: &[Holder]) -> String {
    holder_list_with_notes(
        &holders.iter().map(|one| (one, NoteFields::default())).collect::<Vec<_>>(),
    )
}

fn holder_list_with_notes(holders: &[(&Holder, NoteFields)]) -> String {
    let one = |(holder, NoteFields { note, held_ms }): &(&Holder, NoteFields)| {
        let left = human::ms(holder.expires_in_ms);
        let held = held_ms.map_or_default(|held| format!(", granted {} ago", human::ms(held)));
        // Quote and escape the note, so that it cannot be mistaken for part of the message.
        let note = note.as_ref().map_or_default(|note| format!(", note {note:?}"));
        format!("{} (token {}, expires in {left}{held}{note})", holder.owner, holder.token.0)
    };
    let mut parts: Vec<_> = holders.iter().take(NAMED_HOLDERS_MAX).map(one).collect();
    if let Some(more @ 1..) = holders.len().checked_sub(NAMED_HOLDERS_MAX) {
        parts.push(format!("{more} more"));
    }
    parts.join(", ")
}

fn holders_to_json(holders: &[Holder]) -> Value {
    holders.iter().map(|one| holder_to_json(one, &NoteFields::default())).collect()
}

fn holder_to_json(holder: &Holder, note: &NoteFields) -> Value {
    json!({
        "owner": holder.owner,
        "token": Long(holder.token.0),
        "mode": format_mode(holder.mode),
        "expires_in_ms": holder.expires_in_ms,
        "note": note.note,
        "held_ms": note.held_ms,
    })
}
