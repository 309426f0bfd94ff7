//! The routes that continue to wait with a ticket, or cancel it.

use dsync::oneshot_acquire::close;
use dsync::wait::{Waiter as _, drive};
use dsync_core::lock::wait::{Status, Take, Wait};
use dsync_core::lock::{Outcome, RequestKey, SessionId, SessionView};
use dsync_ops::lock::service::{Locks, fetch_outcome, find_session};
use dsync_ops::lock::{Cancel, LockCancellation, LockGrant, LockGrantList, Ticket};
use dsync_ops::{Either, Error, Long, Result, Route};

use super::acquire::{Session, build_acquire_reply, describe_responses};
use super::waiting::{NodeWaiter, session_lease};
use super::{caller, refusal};
use crate::gateways::http::backend::HttpBackend;
use crate::gateways::http::context::{Context, WAIT_MAX};
use crate::gateways::http::reply::Reply;
use crate::gateways::http::route::{Endpoint, OwnEndpoint};

impl OwnEndpoint for Ticket {
    fn endpoint() -> Endpoint {
        let route = Route::post("/v1/lock/ticket/{name}");
        let responses = |to: &mut _| {
            describe_responses::<Either<LockGrant, LockGrantList>>(to, "LockWaitResult");
        };
        Endpoint::new::<Self>(route, responses, |context| Box::pin(poll_ticket(context)))
    }
}

/// Returns the session of a ticket if the caller may use it, or `None` if the session has ended.
async fn ticket_session(
    backend: &HttpBackend,
    id: SessionId,
    what: &str,
) -> Result<Option<SessionView>> {
    match find_session(backend, id).await? {
        Some(view) if caller::may_use_session(backend, &view) => Ok(Some(view)),
        // A limited token does not learn which sessions exist.
        Some(_) if !backend.is_prefix_limited() => Err(refusal::invalid_ticket_error(what)),
        Some(_) => Err(refusal::lease_expired_error(what)),
        None => Ok(None),
    }
}

/// Returns the error that explains why a ticket has ended. A ticket's session ends together with
/// its only request.
async fn ended_ticket_error(backend: &HttpBackend, id: SessionId, what: &str) -> Result<Error> {
    let error = match fetch_outcome(backend, RequestKey::only_request(id)).await? {
        Some(outcome) if backend.is_prefix_limited() => {
            refusal::error_without_names(&outcome, what)
        }
        Some(Outcome::Granted(_) | Outcome::Taken { .. }) | None => None,
        Some(outcome) => Some(refusal::error_from_outcome(&outcome, what)),
    };
    Ok(error.unwrap_or_else(|| refusal::lease_expired_error(what)))
}

async fn poll_ticket(mut context: Context) -> Result<Reply> {
    let Ticket { session: id, wait: time, confirm } = context.parameters()?;
    let time = time.min(WAIT_MAX);
    let _permit = context.wait(time)?;
    let backend = &context.backend;
    let what = format!("ticket {}", id.0);
    let waiter = NodeWaiter::new(backend);
    let asked = waiter.now();
    let Some(view) = ticket_session(backend, id, &what).await? else {
        return Err(ended_ticket_error(backend, id, &what).await?);
    };
    let key = RequestKey::only_request(id);
    let lease = session_lease(&view, asked);
    let status = if view.tickets == 0 { Status::Decided } else { Status::Queued };
    // With `confirm`, still renew the grant with the short lease. Requests by token skip a lock
    // level whose caller has not been told of its grant.
    let ttl = confirm.then_some(lease.ttl);
    let mut wait = Wait::new(key, waiter.long_poll_limits(time));
    wait.resume(Take { key, session: id, lease, wants: Vec::new(), ttl, status }, waiter.now());
    let end = drive(&waiter, &mut wait).await?;
    let session = Session { id, owner: view.owner, single: true, preempted: Vec::new() };
    build_acquire_reply(&context, &waiter, &session, end, &what)
}

impl OwnEndpoint for Cancel {
    fn endpoint() -> Endpoint {
        Endpoint::new::<Self>(
            Route::post("/v1/lock/cancel/{name}"),
            |to| to.add_document::<LockCancellation>(200),
            |context| Box::pin(cancel(context)),
        )
    }
}

async fn cancel(context: Context) -> Result<Reply> {
    let Cancel { session: id } = context.parameters()?;
    let backend = &context.backend;
    let what = format!("ticket {}", id.0);
    // If the session has ended, an earlier attempt may have cancelled it. Closing it again returns
    // that attempt's answer.
    if ticket_session(backend, id, &what).await?.is_none() && backend.is_prefix_limited() {
        return Err(refusal::lease_expired_error(&what));
    }
    let (was_open, _) = close(&Locks(backend), id).await?;
    if !was_open {
        return Err(refusal::lease_expired_error(&what));
    }
    Ok(context.reply(&LockCancellation { session: Long(id.0), cancelled: true }))
}
