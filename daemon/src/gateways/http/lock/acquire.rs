//! Acquires locks: opens a session that ends with its last grant, sends the request, and waits.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dsync::oneshot_acquire::{self, AcquireRequest, Service as _, Waiting, only_request};
use dsync_core::Effect;
use dsync_core::lock::{Grant, Outcome, SessionId};
use dsync_core::name::Name;
use dsync_ops::human::millis;
use dsync_ops::lock::service::{self, Locks};
use dsync_ops::lock::{Acquire, AcquireAll, AcquireOptions, LockGrant, LockGrantList, LockTicket};
use dsync_ops::{Answer, Long, Result, Route};
use http::{StatusCode, header};
use tokio::time::Instant;

use super::waiting::{Lease, Wait, wait};
use super::{caller, refusal, repeated};
use crate::gateways::http::backend::NodeBackend;
use crate::gateways::http::context::{Context, WAIT_MAX};
use crate::gateways::http::openapi::Responses;
use crate::gateways::http::reply::Reply;
use crate::gateways::http::rollback::Rollback;
use crate::gateways::http::route::{Endpoint, OwnEndpoint};
use crate::gateways::node::ANSWER_TIMEOUT;

/// Maximum lease of a ticket that was not asked for. The first Python client retries a poll for 15 s, and
/// fails if its ticket has expired.
const UNHURRIED: Duration = Duration::from_secs(30);

impl OwnEndpoint for Acquire {
    fn endpoint() -> Endpoint {
        let route = Route::post("/v1/lock/acquire/{name}");
        Endpoint::new::<Self>(route, responses::<LockGrant>, |context| {
            Box::pin(async move {
                let Self { name, options } = context.parameters()?;
                serve(context, vec![name], options, true).await
            })
        })
    }
}

impl OwnEndpoint for AcquireAll {
    fn endpoint() -> Endpoint {
        let route = Route::post("/v1/lock/acquire").id("lock_acquire_all");
        Endpoint::new::<Self>(route, responses::<LockGrantList>, |context| {
            Box::pin(async move {
                let Self { names, options } = context.parameters()?;
                serve(context, names, options, false).await
            })
        })
    }
}

/// What was granted, or a ticket.
pub(super) fn responses<Granted: Answer>(to: &mut Responses) {
    to.document::<Granted>(200);
    to.document::<LockTicket>(202);
    to.header(202, "Location", "The path to POST to, to go on waiting");
}

/// A request, and how it is answered.
struct Plan {
    request: AcquireRequest,
    /// The caller named one lock in the path, and gets one document.
    single: bool,
    /// After this time the answer is a ticket.
    poll: Duration,
}

impl Plan {
    /// This request will have its final answer, and no ticket.
    fn is_final(&self) -> bool {
        self.request.wait <= self.poll
    }
}

/// Locks that are held, or waited for, by a session.
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) owner: Name,
    pub(super) lease: Lease,
    pub(super) single: bool,
}

async fn serve(
    mut context: Context,
    names: Vec<Name>,
    options: AcquireOptions,
    single: bool,
) -> Result<Reply> {
    let comes_back_soon = options.poll.is_some() || context.backend.has_key;
    let poll = options.poll.unwrap_or(WAIT_MAX).min(WAIT_MAX);
    // A caller that takes one field would take that of a ticket for a grant.
    let poll = if context.given.field()?.is_some() { Duration::MAX } else { poll };
    let line = options.id.iter().map(|id| caller::owner(&context.backend, id)).collect();
    let request = options.request(&context.backend, names, caller::meta(&context.backend))?;
    caller::warn_of_shared_key(&context);
    let mut plan = Plan { request: AcquireRequest { line, ..request }, single, poll };
    if !plan.is_final() && !comes_back_soon {
        plan.request.waiting = plan.request.ttl.min(UNHURRIED);
    }
    let _permit = context.wait(plan.request.wait.min(poll))?;
    let (backend, opened) = (&context.backend, Arc::new(OnceLock::new()));
    // A caller with a key may retry, and then gets the same grant. If it does not, the short lease ends.
    let mut rollback =
        (!backend.has_key).then(|| Rollback::by(give_back(backend.clone(), Arc::clone(&opened))));
    let acquired = acquire(&context, &plan, &opened).await;
    if let Err(error) = &acquired
        && error.fault.effect == Effect::None
        && opened.get().is_none()
        && let Some(rollback) = rollback.take()
    {
        // A refusal leaves nothing behind.
        rollback.disarm();
    }
    let is_queued = backend.has_key && opened.get().is_some();
    let acquired = acquired.map_err(|why| if is_queued { refusal::still_queued(why) } else { why });
    Ok(acquired?.with_rollback(rollback))
}

/// Sends the request, and waits for the decision.
async fn acquire(context: &Context, plan: &Plan, opened: &OnceLock<SessionId>) -> Result<Reply> {
    let (backend, request) = (&context.backend, &plan.request);
    let (locks, what, sent) = (&Locks(backend), request.what(), Instant::now());
    let on_open = |session| {
        opened.get_or_init(|| session);
    };
    let pending = if plan.is_final() {
        request.begin(locks, backend.id, on_open).await?
    } else {
        // A ticket names the session, by which any node finds the request.
        request.begin_in_session(locks, backend.id, on_open).await?
    };
    let lease = Lease { confirmed: sent, ttl: pending.ttl };
    let (id, owner, single) = (pending.session, request.owner.clone(), plan.single);
    let mut session = Session { id, owner, lease, single };
    let grants = match &pending.grants {
        Ok(grants) => grants.clone(),
        Err(Waiting { position, .. }) => {
            if backend.has_key {
                repeated::check_place(backend, request, &pending).await?;
                // If this is a repetition, nobody has renewed the lease since the first attempt ended.
                let asked = Instant::now();
                if let Some(view) = service::session(backend, id).await? {
                    session.lease = Lease::of(&view, asked);
                }
            }
            let time = if plan.is_final() { request.wait + ANSWER_TIMEOUT / 2 } else { plan.poll };
            match wait(backend, pending.key, &mut session, *position, sent + time).await? {
                Wait::Decided(Outcome::Granted(grants) | Outcome::Taken { grants, .. }) => grants,
                Wait::Decided(outcome) => return Err(locks.not_granted(&outcome, request).await),
                Wait::Pending(_) if plan.is_final() => {
                    return Err(locks.not_granted(&Outcome::Timeout, request).await);
                }
                Wait::Pending(_) if pending.key != only_request(id) => {
                    return Err(refusal::has_no_ticket(&what));
                }
                Wait::Pending(position) => return Ok(ticket(context, &session, position)),
            }
        }
    };
    if !request.is_answered_by(&grants) {
        return Err(refusal::id_reused(&what));
    }
    // An answer that is remembered says nothing about the lease.
    if pending.grants.is_err() || backend.has_key || session.lease.ttl < request.ttl {
        // The request may have waited for hours, and an answer has its time from now on.
        let backend = &backend.clone().renewed();
        repeated::check_grants(backend, &grants, &what).await?;
        let sent = Instant::now();
        let ttl = request.begin_lease(&Locks(backend), &pending, &grants).await?;
        let ttl = ttl.ok_or_else(|| refusal::expired(&what))?;
        session.lease = Lease { confirmed: sent, ttl };
    }
    Ok(held(context, &session, &grants))
}

/// The reply with what is held.
pub(super) fn held(context: &Context, session: &Session, grants: &[Grant]) -> Reply {
    let (lease, by) = ((session.lease.ttl, session.lease.left()), context.backend.served_by());
    let document = |grant| LockGrant::of(grant, (&session.owner, session.id), lease, &by);
    match grants {
        [grant] if session.single => context.reply(&document(grant)),
        _ => context.reply(&LockGrantList { items: grants.iter().map(document).collect() }),
    }
}

/// The reply while a request still waits.
pub(super) fn ticket(context: &Context, session: &Session, position: u32) -> Reply {
    let ticket = LockTicket {
        session: Long(session.id.0),
        owner: session.owner.to_string(),
        position,
        poll_within_ms: millis(session.lease.left()),
        served_by: context.backend.served_by(),
    };
    let location = format!("/v1/lock/ticket/{}", session.id.0);
    context.reply(&ticket).status(StatusCode::ACCEPTED).header(header::LOCATION, &location)
}

/// Withdraws the request, or releases its grants, after the caller has disconnected.
async fn give_back(backend: NodeBackend, opened: Arc<OnceLock<SessionId>>) {
    let backend = backend.renewed();
    let given_back = match opened.get() {
        Some(session) => oneshot_acquire::close(&Locks(&backend), *session).await.map(drop),
        None => oneshot_acquire::withdraw(&Locks(&backend), backend.id).await,
    };
    if let Err(error) = given_back {
        tracing::debug!("a request was not withdrawn, and ends with its lease: {}", error.fault);
    }
}
