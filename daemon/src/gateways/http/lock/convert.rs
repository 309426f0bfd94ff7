//! Converts a grant to another mode.

use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync::documents::lock::converted;
use dsync::oneshot_acquire::withdraw;
use dsync_core::lock::{Command, Mode, Outcome, RequestKey, Token};
use dsync_core::name::Name;
use tokio::time::Instant;

use super::acquire::{Session, millis};
use super::refusal;
use super::service::Locks;
use super::waiting::{Lease, Wait, decided, wait};
use crate::gateways::http::context::{Asked, PATIENCE, WAIT_MAX, reused};
use crate::gateways::http::parameters::{Kind, Takes};
use crate::gateways::http::problem::{Problem, Result};
use crate::gateways::http::reply::Reply;
use crate::gateways::http::rollback::Undo;

/// The parameters.
pub(super) const TAKES: Takes =
    &[("token", Kind::Number), ("to", Kind::Text), ("wait", Kind::Duration)];

/// Converts a grant; an upgrade may wait for the other holders.
pub(super) async fn convert(mut asked: Asked) -> Result<Reply> {
    let (lock, token) = (asked.name_of("lock")?, super::token(&asked)?);
    let words = [("shared", Mode::Shared), ("exclusive", Mode::Exclusive)];
    let to = asked.parameters.word("to", &words)?;
    let to = to.ok_or_else(|| Problem::usage("to is missing: shared or exclusive"))?;
    let time = asked.parameters.duration("wait")?.unwrap_or_default();
    if time > WAIT_MAX {
        return Err(Problem::usage("wait is longer than 20s, the longest wait for a conversion"));
    }
    let _place = asked.wait(time)?;
    let key = RequestKey::Detached(asked.id);
    let command = Command::Convert { lock: lock.clone(), token, to, wait_ms: millis(time) };
    let (outcome, by) = super::change(&asked, command).await?;
    let (outcome, by) = if let Outcome::Queued { position, .. } = outcome {
        let (locks, id) = (Locks::of(&asked), asked.id);
        // Whoever has named the request may ask again.
        let undo =
            (!asked.named).then(|| Undo::by(async move { drop(withdraw(&locks.now(), id).await) }));
        let waited = wait_for(&asked, (&lock, token), key, position, time).await;
        let waited = waited.map_err(|why| if asked.named { why.goes_on() } else { why })?;
        undo.into_iter().for_each(Undo::heard);
        waited
    } else {
        (outcome, by)
    };
    let Outcome::Converted(grant) = outcome else {
        return Err(refusal::of(&outcome, lock.as_str()));
    };
    if grant.lock != lock {
        return Err(reused(lock.as_str()));
    }
    if asked.named {
        // An answer that is remembered says nothing about the grant.
        let request = LockRequest::Validate { lock: lock.clone(), token: grant.token };
        if matches!(asked.ask(request).await?.reply, LockReply::Valid(None)) {
            return Err(refusal::expired(lock.as_str()));
        }
    }
    Ok(Reply::of(converted(&grant), by))
}

/// Waits for the decision, and keeps the session of the grant alive.
async fn wait_for(
    asked: &Asked,
    (lock, token): (&Name, Token),
    key: RequestKey,
    position: u32,
    time: Duration,
) -> Result<(Outcome, String)> {
    let confirmed = Instant::now();
    let said = asked.ask(LockRequest::Validate { lock: lock.clone(), token }).await?;
    let LockReply::Valid(own) = said.reply else { return Err(Problem::unexpected(&said.by)) };
    let Some(own) = own else {
        // It was decided meanwhile, and an upgrade has a new token.
        let not_held = (Outcome::NotHolder { current: Vec::new() }, said.by);
        return Ok(decided(asked, key).await?.unwrap_or(not_held));
    };
    let lease = Lease { confirmed, ttl: Duration::from_millis(own.shortest_lease_ms()) };
    let mut session = Session { id: own.session, owner: own.owner.clone(), lease, single: true };
    match wait(asked, key, &mut session, position, confirmed + time + PATIENCE / 2).await? {
        Wait::Decided(outcome, by) => Ok((outcome, by)),
        Wait::Pending(_) => Ok((Outcome::Timeout, said.by)),
    }
}
