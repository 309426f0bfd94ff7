//! Acquires locks: opens a session that ends with its last grant, sends the request, and waits.

use std::time::Duration;

use dsync::oneshot_acquire::{AcquireRequest, Service as _};
use dsync::wait::{Waiter as _, drive};
use dsync_core::lock::wait::{End, Wait, Withdrawal};
use dsync_core::lock::{RequestKey, SessionId};
use dsync_core::protocol::name::Name;
use dsync_ops::human::millis;
use dsync_ops::lock::request_id_reuse;
use dsync_ops::lock::service::{self, Locks};
use dsync_ops::lock::{
    Acquire, AcquireAll, AcquireOptions, LockGrant, LockGrantList, LockTicket, PreemptedHolder,
    preempted_holders,
};
use dsync_ops::{Answer, Either, Long, Result, Route};
use http::{StatusCode, header};

use super::waiting::{NodeWaiter, WaitGuard, session_lease};
use super::{caller, refusal, repeated};
use crate::gateways::http::context::{Context, WAIT_MAX};
use crate::gateways::http::openapi::Responses;
use crate::gateways::http::reply::Reply;
use crate::gateways::http::route::{Endpoint, OwnEndpoint};

impl OwnEndpoint for Acquire {
    fn endpoint() -> Endpoint {
        let route = Route::post("/v1/lock/acquire/{name}");
        Endpoint::new::<Self>(
            route,
            |to| describe_responses::<LockGrant>(to, "LockGrantOrTicket"),
            |context| {
                Box::pin(async move {
                    let Self { name, options } = context.parameters()?;
                    serve(context, vec![name], options, true).await
                })
            },
        )
    }
}

impl OwnEndpoint for AcquireAll {
    fn endpoint() -> Endpoint {
        let route = Route::post("/v1/lock/acquire").id("lock_acquire_all");
        Endpoint::new::<Self>(
            route,
            |to| describe_responses::<LockGrantList>(to, "LockGrantListOrTicket"),
            |context| {
                Box::pin(async move {
                    let Self { names, options } = context.parameters()?;
                    serve(context, names, options, false).await
                })
            },
        )
    }
}

/// Describes a grant with status 200, or a ticket with 202. Both statuses get the same union type,
/// because most generators use the type of the first status for every success, and their callers
/// would take a ticket for a grant.
pub(super) fn describe_responses<Granted: Answer>(to: &mut Responses, title: &str) {
    to.add_one_of::<Either<Granted, LockTicket>>(200, title);
    to.add_one_of::<Either<Granted, LockTicket>>(202, title);
    to.add_header(202, "Location", "POST to this path to continue waiting");
}

/// A session that holds or waits for locks, with the details needed for the reply.
pub(super) struct Session {
    pub(super) id: SessionId,
    pub(super) owner: Name,
    /// Whether a single grant is returned as one document instead of a list.
    pub(super) single: bool,
    pub(super) preempted: Vec<PreemptedHolder>,
}

async fn serve(
    mut context: Context,
    names: Vec<Name>,
    options: AcquireOptions,
    single: bool,
) -> Result<Reply> {
    // Only a caller that asks for a ticket gets one, because others take any success for a grant. So
    // would one that selects a field, whatever it has asked for.
    let has_field = context.given.field()?.is_some();
    let poll = options.poll.filter(|_| !has_field).map_or(Duration::MAX, |poll| poll.min(WAIT_MAX));
    let id = options.id.clone();
    let request = options.build_request(
        &context.backend,
        names,
        caller::caller_session_meta(&context.backend),
    )?;
    caller::warn_about_shared_key(&context);
    let line = caller::owner_chain(&context, &request.owner, id.as_ref())?;
    let request = AcquireRequest { line, ..request };
    let is_final = request.wait <= poll;
    let _permit = context.wait(request.wait.min(poll))?;
    let backend = &context.backend;
    let waiter = NodeWaiter::new(&context.backend);
    let limits = if is_final {
        waiter.blocking_wait_limits(request.wait)
    } else {
        waiter.long_poll_limits(poll)
    };
    let mut pending = WaitGuard::new(backend, limits);
    match acquire(&context, &waiter, &request, single, &mut pending.wait).await {
        Ok(reply) => Ok(reply.with_rollback(pending.take_rollback())),
        Err(why) => {
            let has_session = matches!(pending.wait.withdrawal(), Some(Withdrawal::Close(_)));
            Err(if backend.has_key && has_session {
                refusal::mark_queued_outcome_unknown(why)
            } else {
                why
            })
        }
    }
}

/// Sends the request, and waits for the decision.
async fn acquire(
    context: &Context,
    waiter: &NodeWaiter<'_>,
    request: &AcquireRequest,
    single: bool,
    wait: &mut Wait,
) -> Result<Reply> {
    let backend = &context.backend;
    let what = request.what();
    let locks = &Locks(backend);
    let pending = request.start(locks, waiter, backend.id, backend.has_key, wait).await?;
    let id = pending.session;
    if let (true, Ok(grants)) = (pending.may_be_repeated, &pending.grants) {
        request_id_reuse::check_request_id_not_reused(backend, request, grants).await?;
    } else if pending.may_be_repeated {
        repeated::check_queued_request(backend, request, &pending).await?;
        // If this request is a retry, the lease has not been renewed since the first attempt ended.
        let asked = waiter.now();
        if let Some(view) = service::find_session(backend, id).await? {
            wait.keep_renewing(id, session_lease(&view, asked));
        }
    }
    let preempted = preempted_holders(backend, request, &pending).await;
    let end = drive(waiter, wait).await?;
    if let (true, End::Held { grants, .. }) =
        (pending.may_be_repeated && pending.grants.is_err(), &end)
    {
        request_id_reuse::check_request_id_not_reused(backend, request, grants).await?;
    }
    if let End::Decided(outcome) = &end {
        return Err(locks.not_granted(outcome, request).await);
    }
    if matches!(end, End::Parked { .. }) && pending.key != RequestKey::only_request(id) {
        return Err(refusal::ticket_unavailable_error(&what));
    }
    let session = Session { id, owner: request.owner.clone(), single, preempted };
    build_acquire_reply(context, waiter, &session, end, &what)
}

/// Converts the result of a wait into a reply with the grants or a ticket, or into an error.
pub(super) fn build_acquire_reply(
    context: &Context,
    waiter: &NodeWaiter<'_>,
    Session { id, owner, single, preempted }: &Session,
    end: End,
    what: &str,
) -> Result<Reply> {
    let served_by = context.backend.served_by();
    match end {
        End::Held { grants, lease } => {
            let ttl = lease.ttl;
            let left = waiter.remaining_ttl(lease);
            let document = |grant| {
                LockGrant::from_grant(grant, owner, *id, ttl, left, &served_by)
                    .with_preempted(preempted)
            };
            Ok(match grants.as_slice() {
                [grant] if *single => context.reply(&document(grant)),
                all => context.reply(&LockGrantList { items: all.iter().map(document).collect() }),
            })
        }
        End::Parked { position, lease } => {
            let session = Long(id.0);
            let owner = owner.to_string();
            let poll_within_ms = millis(waiter.remaining_ttl(lease));
            let preempted = preempted.clone();
            let ticket =
                LockTicket { session, owner, position, poll_within_ms, served_by, preempted };
            let location = format!("/v1/lock/ticket/{}", id.0);
            let reply = context.reply(&ticket).status(StatusCode::ACCEPTED);
            Ok(reply.header(header::LOCATION, &location))
        }
        End::Decided(outcome) => Err(refusal::error_from_outcome(&outcome, what)),
        End::Forgotten | End::Lapsed => Err(refusal::lease_expired_error(what)),
        End::PartlyLost => Err(refusal::partly_lost_error(what)),
        End::KeyReused => Err(refusal::reused_id_error(what)),
    }
}
