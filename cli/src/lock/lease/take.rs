//! Acquires locks: sends the request, waits for the outcome, and withdraws the request after a
//! failure or a signal.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use dsync::oneshot_acquire::{self, AcquireRequest, Service as _, Waiting};
use dsync::wait::drive;
use dsync_core::lock::wait::{End, Wait, Withdrawal};
use dsync_core::lock::{Grant, Holder, Lease, Outcome, RequestKey, SessionId};
use dsync_core::{Code, Effect};
use futures::FutureExt as _;

use dsync_ops::Reason;
use dsync_ops::lock::refusal::reused_id_error;
use dsync_ops::lock::request_id_reuse;
use dsync_ops::lock::service::find;
use dsync_ops::lock::{Holders, preempted_holders};

use crate::ctx::{Ctx, random_id};
use crate::error::{Failure, Result};
use crate::lock::refusal;
use crate::output::progress;
use crate::signals::{Signals, interrupted_error};

use super::service::{CommandWaiter, TimedService};

/// Maximum time for withdrawing a request at the end.
pub(crate) const CLEANUP_TIMEOUT: Duration = Duration::from_millis(900);
/// Maximum time for a release after a signal.
const SIGNAL_CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Extra time to wait after a lock delay, because the cluster's clock may be slightly behind.
const LOCK_DELAY_MARGIN: Duration = Duration::from_millis(100);

/// The lock request of a command, and how its failure is handled.
#[derive(Debug, Clone)]
pub(crate) struct AcquireOptions {
    pub(crate) ask: AcquireRequest,
    /// The request id. A retry with the same id gets the same result.
    pub(crate) id: u128,
    /// Whether the request can never be retried, so that it must be withdrawn even if its outcome
    /// is unknown.
    pub(crate) once: bool,
    /// Whether the command is silently skipped if another client holds the lock.
    pub(crate) skips: bool,
    /// Receives the withdrawal of a failed request, if the cluster has not confirmed it.
    pub(crate) unconfirmed: Cell<Option<Withdrawal>>,
}

/// The locks that a command has acquired, with their session and lease.
#[derive(Debug, Clone)]
pub(crate) struct Acquired {
    pub(crate) grants: Vec<Grant>,
    pub(crate) session: SessionId,
    pub(crate) lease: Lease,
    /// When the earliest maximum hold time of the grants or of this command ends, on the boot
    /// clock.
    pub(crate) hold_ends: Option<Duration>,
    pub(crate) served_by: String,
}

/// Acquires all locks or none. A signal withdraws the request and ends the command.
pub(crate) async fn acquire_locks(
    ctx: &Ctx,
    options: &AcquireOptions,
    signals: &mut Signals,
) -> Result<Acquired> {
    let first = acquire_once(ctx, options, signals).await;
    // Do not retry with a user-supplied request id, which would only replay the same reply.
    let is_skipped = first.as_ref().is_err_and(|failure| failure.busy)
        && options.skips
        && ctx.settings.request_id != Some(options.id);
    if is_skipped && let Some(pause) = remaining_lock_delay(ctx, &options.ask).await {
        tokio::select! {
            signal = signals.next_ending() => return Err(interrupted_error(signal)),
            () = tokio::time::sleep(pause + LOCK_DELAY_MARGIN) => ctx.renew_time(),
        }
        ctx.extend_deadline(options.ask.wait);
        return acquire_once(ctx, &AcquireOptions { id: random_id(), ..options.clone() }, signals)
            .await;
    }
    first
}

/// Returns the longest remaining lock delay of the requested locks, or `None` if one is held, none
/// is delayed, or a lookup fails. The caller retries after the delay. Otherwise every client would
/// skip its command, although nobody holds the locks.
async fn remaining_lock_delay(ctx: &Ctx, ask: &AcquireRequest) -> Option<Duration> {
    let mut longest = None;
    for want in &ask.wants {
        let Some(lock) = find(ctx, &want.lock).await.ok()? else { continue };
        if !lock.holders.is_empty() {
            return None;
        }
        longest = longest.max(lock.delay.map(|delay| delay.remaining_ms));
    }
    longest.map(Duration::from_millis)
}

async fn acquire_once(
    ctx: &Ctx,
    options: &AcquireOptions,
    signals: &mut Signals,
) -> Result<Acquired> {
    let waiting = RefCell::new(None);
    let waiter = CommandWaiter::new(ctx);
    let mut wait = Wait::new(RequestKey::Detached(options.id), waiter.limits(options.ask.waiting));
    let result = tokio::select! {
        held = acquire(ctx, options, &waiter, &mut wait, &waiting) => held,
        signal = signals.next_ending() => {
            let mut failure = interrupted_error(signal);
            failure.fault.message.extend(waiting.take().map(|text| format!(" while {text}")));
            Err(failure)
        }
    };
    // Check for a signal that arrived at the same time as the grant.
    let result = match (result, signals.next_ending().now_or_never()) {
        (Ok(_), Some(signal)) => Err(interrupted_error(signal)),
        (result, _) => result,
    };
    let Err(failure) = &result else { return result };
    let unknown = failure.fault.effect == Effect::Unknown;
    // Do not withdraw if the outcome is unknown, because a retry with the same request id can still
    // learn it. If another request has used the id, the session belongs to that request.
    if (unknown && !options.once) || failure.name == Some(Reason::RequestIdReused.as_str()) {
        return result;
    }
    // A second signal does not cancel the withdrawal, because the lock would stay blocked until the
    // lease expires.
    if let Some(withdrawal) = wait.withdrawal()
        && !withdraw(ctx, withdrawal, CLEANUP_TIMEOUT).await
    {
        options.unconfirmed.set(Some(withdrawal));
    }
    result
}

/// Closes a session, which releases its locks, and returns whether that was confirmed. A signal
/// only shortens the timeout, because the signal that ended the command may arrive late.
pub(crate) async fn release_locks(
    ctx: &Ctx,
    session: SessionId,
    limit: Duration,
    signals: &mut Signals,
) -> bool {
    let mut closing = std::pin::pin!(withdraw(ctx, Withdrawal::Close(session), limit));
    tokio::select! {
        done = &mut closing => return done,
        _ = signals.next_ending() => {}
    }
    tokio::time::timeout(SIGNAL_CLEANUP_TIMEOUT, closing).await.unwrap_or(false)
}

/// Withdraws a lock request, and returns whether the cluster confirmed that within `limit`. If not,
/// the request ends when its lease or its maximum wait expires.
pub(crate) async fn withdraw(ctx: &Ctx, withdrawal: Withdrawal, limit: Duration) -> bool {
    let closing = withdraw_until_answered(ctx, withdrawal, limit);
    tokio::time::timeout(limit, closing).await.unwrap_or(false)
}

/// Repeats a withdrawal until the cluster confirms or refuses it, and returns whether it was
/// confirmed. Each attempt may take `attempt_timeout`.
pub(crate) async fn withdraw_until_answered(
    ctx: &Ctx,
    withdrawal: Withdrawal,
    attempt_timeout: Duration,
) -> bool {
    let service = TimedService { ctx, within: attempt_timeout };
    loop {
        match oneshot_acquire::withdraw(&service, withdrawal).await {
            Ok(()) => return true,
            Err(Failure { fault, .. }) if fault.retryable || fault.effect == Effect::Unknown => {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            Err(_) => return false,
        }
    }
}

/// Sends the request, and waits for the outcome for up to the requested wait time.
async fn acquire(
    ctx: &Ctx,
    options: &AcquireOptions,
    waiter: &CommandWaiter<'_>,
    wait: &mut Wait,
    waiting: &RefCell<Option<String>>,
) -> Result<Acquired> {
    let ask = &options.ask;
    let what = options.ask.what();
    let repeated = ctx.settings.request_id == Some(options.id);
    let pending = ask.start(ctx, waiter, options.id, repeated, wait).await?;
    waiter.served_by.replace(pending.served_by.clone());
    let has_waited = pending.grants.is_err();
    if let (true, Ok(grants)) = (pending.may_be_repeated, &pending.grants) {
        request_id_reuse::check_request_id_not_reused(ctx, ask, grants).await?;
    }
    for holder in preempted_holders(ctx, ask, &pending).await {
        ctx.out.note(&holder.describe());
    }
    let text = pending.grants.err().map(|waiting| waiting_text(ctx, &what, &waiting));
    waiting.replace(text.clone());
    let end = match text {
        Some(text) => {
            progress::wait_with_spinner(&ctx.out, text, options.skips, drive(waiter, wait)).await
        }
        None => drive(waiter, wait).await,
    };
    let end = end.map_err(|mut failure| {
        if wait.is_confirming_grants() {
            // An earlier run may depend on the grant, so it is not released.
            failure.fault.effect = Effect::Unknown;
        }
        failure
    })?;
    match end {
        End::Held { grants, lease } => {
            if repeated && has_waited {
                request_id_reuse::check_request_id_not_reused(ctx, ask, &grants).await?;
            }
            let hold_ends = fetch_max_hold_deadline(ctx, ask, &grants).await;
            let session = pending.session;
            let served_by = waiter.served_by.take();
            Ok(Acquired { grants, session, lease, hold_ends, served_by })
        }
        End::Decided(outcome) => Err(ctx.not_granted(&outcome, ask).await),
        End::Parked { .. } => Err(refusal::failure_for_outcome(&Outcome::Timeout, &what)),
        End::Forgotten => Err(refusal::failure_for_outcome(&Outcome::SessionExpired, &what)),
        End::Lapsed | End::PartlyLost => Err(expired_grant_error(&what, repeated)),
        End::KeyReused => Err(reused_id_error(&what).into()),
    }
}

/// Returns when the maximum hold time ends, on the boot clock. Queries the cluster, because a grant
/// may be older than its reply, and a re-entered grant has its own limit.
async fn fetch_max_hold_deadline(
    ctx: &Ctx,
    ask: &AcquireRequest,
    grants: &[Grant],
) -> Option<Duration> {
    if !ask.self_renewing || ask.max_hold.is_none() && grants.iter().all(|grant| grant.count == 1) {
        return None;
    }
    let asked = ctx.net().boot_time();
    let locks: Vec<_> = grants.iter().map(|grant| grant.lock.clone()).collect();
    let Holders(all) = Holders::fetch(ctx, &locks, u32::MAX).await;
    let own = all.iter().filter(|one| grants.iter().any(|grant| grant.token == one.holder.token));
    let left = own.filter_map(|one| one.hold_left_ms).map(Duration::from_millis);
    left.chain(ask.max_hold).min().map(|left| asked + left)
}

fn expired_grant_error(what: &str, repeated: bool) -> Failure {
    let (when, hint) = if repeated {
        (
            "under this request id, but its lease has since expired",
            "try again with a new request id",
        )
    } else {
        ("too late: its lease has already expired", "the machine may have been suspended")
    };
    Failure::new(Code::SessionExpired, format!("{what} was granted {when}")).hint(hint)
}

fn waiting_text(ctx: &Ctx, what: &str, Waiting { position, blockers }: &Waiting) -> String {
    let is_enclosing = |holder: &Holder| {
        ctx.settings.lock_tokens.lines().any(|token| token.parse() == Ok(holder.token.0))
    };
    match blockers.first() {
        Some(first) if blockers.iter().all(is_enclosing) => format!(
            "waiting for {what} (position {position}): another command of {} inside the same \
             `lock run` has its turn; to run together, give both --shared or the same --id",
            first.owner
        ),
        Some(first) => format!("waiting for {what}, held by {} (position {position})", first.owner),
        None => format!("waiting for {what} (position {position})"),
    }
}
