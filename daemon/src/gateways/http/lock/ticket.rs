//! Goes on waiting with a ticket, or cancels it.

use std::time::Duration;

use dsync::oneshot_acquire::{close, only_request};
use dsync_core::lock::{Outcome, SessionId, SessionView};
use dsync_ops::lock::service::{Locks, decided, session};
use dsync_ops::lock::{Cancel, LockCancellation, LockGrant, LockGrantList, Ticket};
use dsync_ops::{Either, Long, Result, Route};
use tokio::time::Instant;

use super::acquire::{Session, granted, held, meta, responses, ticket};
use super::refusal;
use super::waiting::{Lease, Wait, wait};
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

/// The session of a ticket. A limited token does not see those of others, which may be for other names.
async fn own(backend: &NodeBackend, id: SessionId, what: &str) -> Result<SessionView> {
    let is_own = |view: &SessionView| !backend.is_limited() || view.meta == meta(backend);
    session(backend, id).await?.filter(is_own).ok_or_else(|| refusal::expired(what))
}

async fn wait_on(mut context: Context) -> Result<Reply> {
    let Ticket { session: id, wait: time } = context.parameters()?;
    let time = time.min(WAIT_MAX);
    let _permit = context.wait(time)?;
    let (backend, what, until) =
        (&context.backend, format!("ticket {}", id.0), Instant::now() + time);
    let view = match own(backend, id, &what).await {
        Err(error) => {
            // With its only request, the session is over too.
            return Err(match decided(backend, only_request(id)).await? {
                Some(outcome) if backend.is_limited() => refusal::without_names(&outcome, &what),
                Some(Outcome::Granted(_)) | None => None,
                Some(outcome) => Some(refusal::of(&outcome, &what)),
            }
            .unwrap_or(error));
        }
        Ok(view) => view,
    };
    let mut lease = Lease { confirmed: Instant::now(), ttl: Duration::ZERO };
    lease.renew(backend, id, &what).await?;
    lease.ttl = Duration::from_millis(view.ttl_ms);
    let mut session = Session { id, owner: view.owner, lease, single: true };
    match wait(backend, only_request(id), &mut session, 0, until).await? {
        Wait::Decided(outcome) => {
            let grants = granted(outcome, &what)?;
            session.lease.renew(backend, id, &what).await?;
            Ok(held(&context, &session, &grants))
        }
        Wait::Pending(position) => Ok(ticket(&context, &session, position)),
    }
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
    if backend.is_limited() {
        own(backend, id, &what).await?;
    }
    let (was_open, _) = close(&Locks(backend), id).await?;
    if !was_open {
        return Err(refusal::expired(&what));
    }
    Ok(context.reply(&LockCancellation { session: Long(id.0), cancelled: true }))
}
