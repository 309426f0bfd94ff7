//! Acquires locks: sends the request, waits for the decision, and withdraws what is not wanted any
//! more.

use std::cell::Cell;
use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync::oneshot_acquire::{self, AcquireRequest, PendingAcquire, Service as _, Waiting};
use dsync_core::lock::{Grant, Holder, Lease, Lookup, Outcome, RequestKey, SessionId};
use dsync_core::{Code, Effect};
use futures::FutureExt as _;

use dsync_ops::Reason;
use dsync_ops::lock::Holders;
use dsync_ops::lock::refusal::id_reused;
use dsync_ops::lock::service::time_left;

use crate::ctx::{Ctx, unexpected};
use crate::error::{Failure, Result};
use crate::lock::refusal;
use crate::output::{human, progress};
use crate::signals::{INTERRUPTED, Signals, interrupted};

use super::renewer::LeaseRenewer;
use super::service::CleanupService;

/// Maximum wait of one long poll.
const SLICE: Duration = Duration::from_secs(5);
/// Maximum time for withdrawing a request at the end.
const CLEANUP_TIMEOUT: Duration = Duration::from_millis(900);
/// Maximum time for a release after a signal.
const SIGNAL_CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum time without an answer after which a wait ends.
const NO_ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// What a command wants.
#[derive(Debug, Clone)]
pub(crate) struct AcquireOptions {
    pub(crate) ask: AcquireRequest,
    /// The request id: a repetition gets the same result.
    pub(crate) id: u128,
    /// Nobody can repeat the request, so nothing may remain of it after a failure.
    pub(crate) once: bool,
}

/// The grants.
#[derive(Debug, Clone)]
pub(crate) struct Acquired {
    pub(crate) grants: Vec<Grant>,
    pub(crate) session: SessionId,
    pub(crate) lease: Lease,
    /// When the first maximum hold time of the grants is over, or that of this command, on the boot clock.
    pub(crate) hold_ends: Option<Duration>,
    pub(crate) served_by: String,
}

/// Acquires all locks or none. A signal withdraws the request and ends the command.
pub(crate) async fn take(
    ctx: &Ctx,
    options: &AcquireOptions,
    signals: &mut Signals,
) -> Result<Acquired> {
    let session = Cell::new(None);
    let result = tokio::select! {
        held = acquire(ctx, options, &session) => held,
        signal = signals.next_ending() => Err(interrupted(signal)),
    };
    // One that came at the same time as the grant.
    let result = match (result, signals.next_ending().now_or_never()) {
        (Ok(_), Some(signal)) => Err(interrupted(signal)),
        (result, _) => result,
    };
    let Err(failure) = &result else { return result };
    let unknown = failure.fault.effect == Effect::Unknown;
    // If the outcome is unknown, the same request id can find it out. If the id belongs to another
    // request, the session belongs to that one.
    if (unknown && !options.once) || failure.name == Some(Reason::RequestIdReused.as_str()) {
        return result;
    }
    // Another signal does not cancel this: nobody would get the lock until the lease ends.
    if let Some(session) = session.get() {
        close(ctx, session, CLEANUP_TIMEOUT).await;
    } else if unknown || failure.name == Some(INTERRUPTED) {
        withdraw(ctx, options.id).await;
    }
    result
}

/// Withdraws a request whose answer has not arrived.
async fn withdraw(ctx: &Ctx, id: u128) {
    let last = CleanupService { ctx, within: CLEANUP_TIMEOUT };
    drop(tokio::time::timeout(CLEANUP_TIMEOUT, oneshot_acquire::withdraw(&last, id)).await);
}

/// Closes a session at the end, which releases its locks. A signal does not cancel this, because
/// the one that ended the command may arrive late; it only leaves less time.
pub(crate) async fn give_back(
    ctx: &Ctx,
    session: SessionId,
    limit: Duration,
    signals: &mut Signals,
) -> bool {
    let mut closing = std::pin::pin!(close(ctx, session, limit));
    tokio::select! {
        done = &mut closing => return done,
        _ = signals.next_ending() => {}
    }
    tokio::time::timeout(SIGNAL_CLEANUP_TIMEOUT, closing).await.unwrap_or(false)
}

/// Closes a session within `limit`, which releases its locks. If that fails, it ends with its
/// lease.
async fn close(ctx: &Ctx, session: SessionId, limit: Duration) -> bool {
    let last = CleanupService { ctx, within: limit };
    let closing = async {
        loop {
            match oneshot_acquire::close(&last, session).await {
                Ok(_) => return true,
                // The cluster may be back in time.
                Err(Failure { fault, .. })
                    if fault.retryable || fault.effect == Effect::Unknown =>
                {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                Err(_) => return false,
            }
        }
    };
    tokio::time::timeout(limit, closing).await.unwrap_or(false)
}

/// Sends the request, and waits for the decision as long as the user wants.
async fn acquire(
    ctx: &Ctx,
    options: &AcquireOptions,
    session: &Cell<Option<SessionId>>,
) -> Result<Acquired> {
    let (ask, what) = (&options.ask, options.ask.what());
    let sent = ctx.net().boot_time();
    let pending = ask.begin(ctx, options.id, |opened| session.set(Some(opened))).await?;
    let mut lease = Lease { confirmed: sent, ttl: pending.ttl };
    let (grants, served_by) = match &pending.grants {
        Ok(grants) => (grants.clone(), pending.served_by.clone()),
        Err(Waiting { position, blockers }) => {
            let mut renewer =
                LeaseRenewer::start(ctx.client(), ctx.net(), pending.session, lease, &[]);
            let text = waiting_text(&what, *position, blockers);
            ctx.out.detail(&text);
            let spinner = progress::spinner(&ctx.out, text);
            let decided = await_decision(ctx, pending.key, &what, &mut renewer).await;
            spinner.finish_and_clear();
            match decided? {
                (Outcome::Granted(grants) | Outcome::Taken { grants, .. }, by) => (grants, by),
                (other, _) => return Err(ctx.not_granted(&other, ask).await),
            }
        }
    };
    if !ask.is_answered_by(&grants) {
        return Err(id_reused(&what).into());
    }
    let repeated = ctx.settings.request_id == Some(options.id);
    let short = lease.ttl < ask.ttl;
    // The machine may have been suspended meanwhile.
    let late = lease.left(ctx.net().boot_time()).is_zero();
    if pending.grants.is_err() || repeated || short || late {
        lease = confirm(ctx, ask, &pending, &grants, repeated).await?;
    }
    let hold_ends = end_of_hold(ctx, ask, &grants).await;
    Ok(Acquired { grants, session: pending.session, lease, hold_ends, served_by })
}

/// The cluster is asked: the grant may be older than its answer, and one that was entered has its own time.
async fn end_of_hold(ctx: &Ctx, ask: &AcquireRequest, grants: &[Grant]) -> Option<Duration> {
    if !ask.self_renewing || ask.max_hold.is_none() && grants.iter().all(|grant| grant.count == 1) {
        return None;
    }
    let asked = ctx.net().boot_time();
    let locks: Vec<_> = grants.iter().map(|grant| grant.lock.clone()).collect();
    let Holders(all) = Holders::read(ctx, &locks, u32::MAX).await;
    let own = all.iter().filter(|one| grants.iter().any(|grant| grant.token == one.holder.token));
    let left = own.filter_map(|one| one.hold_left_ms).map(Duration::from_millis);
    left.chain(ask.max_hold).min().map(|left| asked + left)
}

/// Begins the lease that was asked for, and checks that the locks are still held: the machine may
/// have been suspended while the request waited, and a repeated request gets the same answer,
/// however old it is.
async fn confirm(
    ctx: &Ctx,
    ask: &AcquireRequest,
    pending: &PendingAcquire,
    grants: &[Grant],
    repeated: bool,
) -> Result<Lease> {
    let sent = ctx.net().boot_time();
    let lost = || {
        let (when, hint) = if repeated {
            ("under this request id, but its lease has expired since", "try again with a new one")
        } else {
            ("too late: its lease has expired meanwhile", "the machine may have been suspended")
        };
        let text = format!("{} was granted {when}", ask.what());
        Failure::new(Code::SessionExpired, text).hint(hint)
    };
    let left = ask.begin_lease(ctx, pending, grants).await.map_err(|mut failure| {
        // An earlier run may depend on the grant, so it is not released.
        failure.fault.effect = Effect::Unknown;
        failure
    })?;
    let lease = Lease { confirmed: sent, ttl: left.ok_or_else(lost)? };
    // A session outlasts all but the last of its grants.
    if grants.len() > 1 && time_left(ctx, grants).await?.is_none() {
        return Err(lost());
    }
    if lease.left(ctx.net().boot_time()).is_zero() { Err(lost()) } else { Ok(lease) }
}

/// Polls until a queued request is decided.
pub(crate) async fn await_decision(
    ctx: &Ctx,
    key: RequestKey,
    what: &str,
    renewer: &mut LeaseRenewer,
) -> Result<(Outcome, String)> {
    let mut heard = ctx.net().boot_time();
    let patience = ctx.settings.timeout.max(renewer.now().lease.ttl).max(NO_ANSWER_TIMEOUT);
    loop {
        let slice = SLICE.min(ctx.left());
        let asked = ctx.net().boot_time();
        let request = LockRequest::Await { key, wait_ms: human::millis(slice) };
        let answer = tokio::select! {
            answer = ctx.lock_waiting(request, slice) => answer,
            // A renewal must not begin the poll anew: only its timeout shows that a node is frozen.
            why = renewer.lost() => return Err(Failure::new(Code::SessionExpired, why)),
        };
        let answer = match answer {
            Ok(answer) => answer,
            // A node that is briefly unreachable does not end the wait. The place in the queue is
            // kept as long as the session may be valid. What counts is when the attempt began: the
            // machine may have been suspended since, and then the next one has the answer.
            Err(failure)
                if failure.fault.retryable
                    && ctx.left() > Duration::from_millis(100)
                    && asked < heard + patience =>
            {
                ctx.out.detail(&format!("still waiting: {}", failure.fault.message));
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        heard = ctx.net().boot_time();
        match answer.result {
            Ok(LockReply::Lookup(Lookup::Done(outcome))) => return Ok((outcome, answer.served_by)),
            Ok(LockReply::Lookup(Lookup::Pending { .. } | Lookup::Unknown)) => {
                if ctx.left().is_zero() {
                    return Err(refusal::of(&Outcome::Timeout, what));
                }
                // A node that does not know the request yet answers immediately.
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            _ => return Err(unexpected(&answer.served_by)),
        }
    }
}

fn waiting_text(what: &str, position: u32, blockers: &[Holder]) -> String {
    match blockers.first() {
        Some(first) => format!("waiting for {what}, held by {} (position {position})", first.owner),
        None => format!("waiting for {what} (position {position})"),
    }
}
