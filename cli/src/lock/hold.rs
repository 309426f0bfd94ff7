//! Keeps the locks of `lock run --hold-at-least` held after the command has ended.

use std::time::Duration;

use dsync::oneshot_acquire::{change, close_later, new_key};
use dsync_core::Code;
use dsync_core::lock::{Command, MIN_TTL_MS, Outcome};
use tokio::time::timeout;

use crate::output::human;
use crate::signals::Signals;

use super::lease::take::{Acquired, release_locks};
use super::{BY_HOLD, Ctx};

/// The margin by which the lease outlasts the planned release of the locks.
const MARGIN: Duration = Duration::from_secs(2);

/// Asks the cluster to release the locks after `rest`. Returns whether the cluster confirmed the
/// request within `limit`.
pub(super) async fn release_later(
    ctx: &Ctx,
    held: &Acquired,
    rest: Duration,
    limit: Duration,
    signals: &mut Signals,
) -> bool {
    ctx.renew_time();
    match timeout(limit, close_later(ctx, held.session, rest, BY_HOLD)).await {
        Ok(Err(failure)) if failure.fault.code == Code::Incompatible => {
            hold_by_renewal(ctx, held, rest, limit, signals).await
        }
        left => matches!(left, Ok(Ok(true))),
    }
}

/// Holds the locks for `rest` by renewing the lease, for clusters that have not finished their
/// upgrade. A renewal cannot shorten a lease, so with a longer lease this waits and releases the
/// locks itself.
async fn hold_by_renewal(
    ctx: &Ctx,
    held: &Acquired,
    rest: Duration,
    limit: Duration,
    signals: &mut Signals,
) -> bool {
    // Skip re-entered grants, which belong to an enclosing command.
    let Some(grant) = held.grants.iter().find(|grant| grant.count == 1) else {
        return release_locks(ctx, held.session, limit, signals).await;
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
        () = tokio::time::sleep(rest) => release_locks(ctx, held.session, limit, signals).await,
        // The lease will expire on its own, and not before the minimum hold time.
        _ = signals.next_ending() => true,
    }
}
