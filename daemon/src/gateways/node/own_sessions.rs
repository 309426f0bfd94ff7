//! Prevents a prefix-limited token from using the sessions of other clients.
//!
//! A session has one lease for all of its locks, whatever their names, and anybody who is refused a lock learns its
//! fencing token. So the name in a request does not say what a renewal changes. For a limited token, the sessions that
//! it has not opened do not exist.

use dsync::api::{LockReply, LockRequest};
use dsync_core::Code;
use dsync_core::lock::{
    Acquire, Command, Holder, Lookup, Outcome, Policy, Request, RequestKey, SessionId, Token,
};
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_ops::{Error, Served};

use super::limited::{Asked, Limited};

/// Who has opened a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Opener {
    /// The session was opened with the caller's own token.
    Caller,
    /// The session was opened by another client.
    Other,
    /// There is no such session. A request for it is not sent, because another client might open
    /// that session before the request arrives.
    Nobody,
}

/// Sends a request, unless it concerns the session of another client.
pub(super) async fn send(limited: &Limited<'_>, request: LockRequest) -> Asked<LockRequest> {
    let instead = match &request {
        LockRequest::Do(request) => {
            outcome_if_blocked(limited, request).await?.map(LockReply::Outcome)
        }
        LockRequest::KeepAlive { session }
            if session_opener(limited, *session).await? != Opener::Caller =>
        {
            return Err(CausedFault::new(
                Code::SessionExpired,
                format!("session {} has ended", session.0),
            ));
        }
        LockRequest::Await { key: key @ RequestKey::Session { session, .. }, .. } => {
            match session_opener(limited, *session).await? {
                Opener::Caller => None,
                Opener::Other => Some(LockReply::Lookup(Lookup::Unknown)),
                Opener::Nobody => {
                    let ending = ended_session_outcome(limited, *key).await?;
                    Some(LockReply::Lookup(ending.map_or(Lookup::Unknown, Lookup::Done)))
                }
            }
        }
        // A detached key needs no check, because it is derived from the caller's token or is
        // random.
        LockRequest::Await { key: RequestKey::Detached(_), .. }
        | LockRequest::KeepAlive { .. }
        | LockRequest::Get { .. }
        | LockRequest::List { .. }
        | LockRequest::Validate { .. }
        | LockRequest::WaitGraph
        | LockRequest::Sessions { .. }
        | LockRequest::Events { .. }
        | LockRequest::Holders { .. }
        | LockRequest::Skipped { .. }
        | LockRequest::Holding { .. } => None,
    };
    match instead {
        Some(reply) => Ok(Served { reply, by: String::new() }),
        None => send_without_preempting_others(limited, request).await,
    }
}

/// Sends a request, restricting the wound-wait policy so that it cannot preempt (wound) the
/// sessions of other clients.
async fn send_without_preempting_others(
    limited: &Limited<'_>,
    request: LockRequest,
) -> Asked<LockRequest> {
    let LockRequest::Do(Request { key, first_outstanding, command: Command::Acquire(ask) }) =
        &request
    else {
        return limited.send(request).await;
    };
    if ask.policy != Policy::WoundWait {
        return limited.send(request).await;
    }
    let command = Acquire { spares_others: true, ..(**ask).clone() }.into();
    let request = Request { key: *key, first_outstanding: *first_outstanding, command };
    limited.send(LockRequest::Do(request)).await
}

/// Returns the outcome to report instead of sending a command, or `None` if the command may be
/// sent.
async fn outcome_if_blocked(
    limited: &Limited<'_>,
    request: &Request,
) -> Result<Option<Outcome>, CausedFault> {
    let key = if let Command::Cancel { target } = request.command { target } else { request.key };
    if let RequestKey::Session { session, .. } = key {
        return Ok(match session_opener(limited, session).await? {
            Opener::Caller => None,
            Opener::Other => Some(Outcome::SessionExpired),
            Opener::Nobody => {
                Some(ended_session_outcome(limited, key).await?.unwrap_or(Outcome::SessionExpired))
            }
        });
    }
    let (lock, session) = match &request.command {
        Command::RenewLevel { lock, session, .. } | Command::ReleaseLevel { lock, session, .. } => {
            (lock, Some(*session))
        }
        // A conversion that waits renews the lease.
        Command::Renew { lock, token, .. } | Command::Convert { lock, token, .. } => {
            (lock, fetch_holder(limited, lock, *token).await?.map(|holder| holder.session))
        }
        // The release of one of several levels extends the leases of the others.
        Command::Release { lock, token: Some(token), .. } => {
            match fetch_holder(limited, lock, *token).await? {
                Some(holder) if holder.count > 1 => (lock, Some(holder.session)),
                Some(_) | None => return Ok(None),
            }
        }
        // These commands open a session, require a session's key, or affect only one lock.
        Command::OpenSession { .. }
        | Command::Acquire(_)
        | Command::CloseSession
        | Command::CloseLater { .. }
        | Command::Acknowledge { .. }
        | Command::Cancel { .. }
        | Command::Release { token: None, .. }
        | Command::ForceRelease { .. }
        | Command::RaiseToken { .. } => return Ok(None),
    };
    let opener = match session {
        Some(session) => session_opener(limited, session).await?,
        None => Opener::Nobody,
    };
    match opener {
        Opener::Caller => Ok(None),
        Opener::Other => {
            limited.node.authenticator.record_permission_denied();
            let text =
                format!("{lock} was acquired by another client, whose lease may cover other names");
            Err(CausedFault::new(Code::Denied, text)
                .hint("an access token limited to a prefix can use this operation only on locks that it acquired"))
        }
        // Let a retry through to get its original answer, even if the grant has since ended or has
        // a new token.
        Opener::Nobody if look_up_request(limited, key).await? != Lookup::Unknown => Ok(None),
        Opener::Nobody => not_holder_outcome(limited, lock).await.map(Some),
    }
}

/// Returns the outcome of a wait whose session has ended. Names are removed, because the session's
/// owner is no longer known.
async fn ended_session_outcome(
    limited: &Limited<'_>,
    key: RequestKey,
) -> Result<Option<Outcome>, CausedFault> {
    let Lookup::Done(outcome) = look_up_request(limited, key).await? else { return Ok(None) };
    Ok(if matches!(outcome, Outcome::Timeout | Outcome::Cancelled) {
        Some(outcome)
    } else if let Outcome::Wounded { .. } = outcome {
        let lock = Name::parse("lock", "the lock")?;
        let by = Name::parse("owner", "another owner")?;
        Some(Outcome::Wounded { lock, by })
    } else {
        matches!(outcome, Outcome::Deadlock(_)).then(|| Outcome::Deadlock(Vec::new()))
    })
}

async fn session_opener(limited: &Limited<'_>, id: SessionId) -> Result<Opener, CausedFault> {
    let request = LockRequest::Sessions { after: SessionId(id.0.saturating_sub(1)), limit: 1 };
    let Served { reply, by } = limited.send(request).await?;
    let LockReply::Sessions { items, .. } = reply else { return Err(unexpected_reply_fault(&by)) };
    Ok(match items.iter().find(|view| view.session == id) {
        Some(view) if limited.node.has_opened(view) => Opener::Caller,
        Some(_) => Opener::Other,
        None => Opener::Nobody,
    })
}

async fn fetch_holder(
    limited: &Limited<'_>,
    lock: &Name,
    token: Token,
) -> Result<Option<Holder>, CausedFault> {
    let Served { reply, by } =
        limited.send(LockRequest::Validate { lock: lock.clone(), token }).await?;
    if let LockReply::Valid(holder) = reply { Ok(holder) } else { Err(unexpected_reply_fault(&by)) }
}

async fn look_up_request(limited: &Limited<'_>, key: RequestKey) -> Result<Lookup, CausedFault> {
    let Served { reply, by } = limited.send(LockRequest::Await { key, wait_ms: 0 }).await?;
    if let LockReply::Lookup(found) = reply { Ok(found) } else { Err(unexpected_reply_fault(&by)) }
}

async fn not_holder_outcome(limited: &Limited<'_>, lock: &Name) -> Result<Outcome, CausedFault> {
    let Served { reply, by } = limited.send(LockRequest::Get { lock: lock.clone() }).await?;
    let LockReply::Lock(view) = reply else { return Err(unexpected_reply_fault(&by)) };
    Ok(Outcome::NotHolder { current: view.map_or_default(|view| view.holders) })
}

fn unexpected_reply_fault(served_by: &str) -> CausedFault {
    Error::unexpected_reply(served_by).into()
}
