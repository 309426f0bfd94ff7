//! The rest of `lock run --hold-at-least`, after the command has ended.

use std::time::Duration;

use dsync::oneshot_acquire::{change, close_later, new_key};
use dsync_core::Code;
use dsync_core::lock::{Command, MIN_TTL_MS, Outcome};
use tokio::time::timeout;

use crate::output::human;
use crate::signals::Signals;

use super::lease::take::{Acquired, give_back};
use super::{BY_HOLD, Ctx};

/// By this much a lease outlasts the release that is planned for it.
const MARGIN: Duration = Duration::from_secs(2);

/// Leaves the locks to the cluster, which releases them after the `rest`. Returns whether it has confirmed
/// that within `limit`.
pub(super) async fn leave(
    ctx: &Ctx,
    held: &Acquired,
    rest: Duration,
    limit: Duration,
    signals: &mut Signals,
) -> bool {
    ctx.renew_time();
    match timeout(limit, close_later(ctx, held.session, rest, BY_HOLD)).await {
        Ok(Err(failure)) if failure.fault.code == Code::Incompatible => {
            leave_to_lease(ctx, held, rest, limit, signals).await
        }
        left => matches!(left, Ok(Ok(true))),
    }
}

/// The same in a cluster that has not finished its upgrade, by a renewal. That never shortens a lease: if
/// it is longer than the rest, the locks are released here in time.
async fn leave_to_lease(
    ctx: &Ctx,
    held: &Acquired,
    rest: Duration,
    limit: Duration,
    signals: &mut Signals,
) -> bool {
    // Not one that belongs to a command around this one.
    let Some(grant) = held.grants.iter().find(|grant| grant.count == 1) else {
        return give_back(ctx, held.session, limit, signals).await;
    };
    let self_renewing = rest < held.lease.ttl;
    let least = if self_renewing { rest + MARGIN } else { rest };
    let ttl_ms = Some(human::millis(least).max(MIN_TTL_MS));
    let command = Command::Renew { lock: grant.lock.clone(), token: grant.token, ttl_ms };
    let renewed = timeout(limit, change(ctx, new_key(), command)).await;
    let renewed = matches!(renewed, Ok(Ok((Outcome::Renewed { .. }, _))));
    if !renewed || !self_renewing {
        return renewed;
    }
    tokio::select! {
        () = tokio::time::sleep(rest) => give_back(ctx, held.session, limit, signals).await,
        // The lease ends by itself, and not too early.
        _ = signals.next_ending() => true,
    }
}
