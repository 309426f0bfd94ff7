//! Goes on waiting with a ticket, or cancels it.

use dsync::oneshot_acquire::{close, only_request, renew_grants};
use dsync_core::lock::{Outcome, SessionId, SessionView};
use dsync_ops::lock::service::{Locks, decided, session};
use dsync_ops::lock::{Cancel, LockCancellation, LockGrant, LockGrantList, Ticket};
use dsync_ops::{Either, Error, Long, Result, Route};
use tokio::time::Instant;

use super::acquire::{Session, held, responses, ticket};
use super::waiting::{Lease, Wait, wait};
use super::{caller, refusal, repeated};
use crate::gateways::http::backend::NodeBackend;
use crate::gateways::http::context::{Context, WAIT_MAX};
use crate::gateways::http::reply::Reply;
use crate::gateways::http::route::{Endpoint, OwnEndpoint};

impl OwnEndpoint for Ticket {
    fn endpoint() -> Endpoint {
        let route = Route::post("/v1/lock/ticket/{name}");
        let responses = responses::<Either<LockGrant, LockGrantList>>;
        Endpoint::new::<Self>(route, responses, |context| Box::pin(wait_on(context)))
    }
}

/// The session of a ticket; `None`: it has ended.
async fn own(backend: &NodeBackend, id: SessionId, what: &str) -> Result<Option<SessionView>> {
    match session(backend, id).await? {
        Some(view) if caller::may_use(backend, &view) => Ok(Some(view)),
        // A limited token does not learn which sessions exist.
        Some(_) if !backend.is_limited() => Err(refusal::no_ticket(what)),
        Some(_) => Err(refusal::expired(what)),
        None => Ok(None),
    }
}

/// Why a ticket has ended: with its only request, its session is over too.
async fn end_of(backend: &NodeBackend, id: SessionId, what: &str) -> Result<Error> {
    let error = match decided(backend, only_request(id)).await? {
        Some(outcome) if backend.is_limited() => refusal::without_names(&outcome, what),
        Some(Outcome::Granted(_) | Outcome::Taken { .. }) | None => None,
        Some(outcome) => Some(refusal::of(&outcome, what)),
    };
    Ok(error.unwrap_or_else(|| refusal::expired(what)))
}

async fn wait_on(mut context: Context) -> Result<Reply> {
    let Ticket { session: id, wait: time, confirm } = context.parameters()?;
    let time = time.min(WAIT_MAX);
    let _permit = context.wait(time)?;
    let (backend, what, asked) = (&context.backend, format!("ticket {}", id.0), Instant::now());
    let Some(view) = own(backend, id, &what).await? else {
        return Err(end_of(backend, id, &what).await?);
    };
    let lease = Lease::of(&view, asked);
    let mut session = Session { id, owner: view.owner, lease, single: true };
    // No renewal may race a grant that is there: it would begin the whole lease.
    let outcome = if view.tickets == 0 { decided(backend, only_request(id)).await? } else { None };
    let waited = match outcome {
        Some(outcome) => Wait::Decided(outcome),
        None => wait(backend, only_request(id), &mut session, 0, asked + time).await?,
    };
    let grants = match waited {
        Wait::Decided(Outcome::Granted(grants) | Outcome::Taken { grants, .. }) => grants,
        Wait::Decided(outcome) => return Err(refusal::of(&outcome, &what)),
        Wait::Pending(position) => return Ok(ticket(&context, &session, position)),
    };
    repeated::check_grants(backend, &grants, &what).await?;
    // The short lease is begun too: requests by token pass over a level whose caller knows of no grant.
    let (confirmed, short) = (Instant::now(), confirm.then_some(lease.ttl));
    let ttl = renew_grants(&Locks(backend), id, &grants, short).await?;
    session.lease = Lease { confirmed, ttl: ttl.ok_or_else(|| refusal::expired(&what))? };
    Ok(held(&context, &session, &grants))
}

impl OwnEndpoint for Cancel {
    fn endpoint() -> Endpoint {
        Endpoint::new::<Self>(
            Route::post("/v1/lock/cancel/{name}"),
            |to| to.document::<LockCancellation>(200),
            |context| Box::pin(cancel(context)),
        )
    }
}

async fn cancel(context: Context) -> Result<Reply> {
    let Cancel { session: id } = context.parameters()?;
    let (backend, what) = (&context.backend, format!("ticket {}", id.0));
    // One that has ended may have been cancelled by an earlier attempt, which gets its answer again.
    if own(backend, id, &what).await?.is_none() && backend.is_limited() {
        return Err(refusal::expired(&what));
    }
    let (was_open, _) = close(&Locks(backend), id).await?;
    if !was_open {
        return Err(refusal::expired(&what));
    }
    Ok(context.reply(&LockCancellation { session: Long(id.0), cancelled: true }))
}
