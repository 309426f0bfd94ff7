//! `dsctl lock acquire`.

use std::cell::Cell;
use std::time::Duration;

use dsync::oneshot_acquire::AcquireRequest;
use dsync_core::{Code, Effect};
use dsync_ops::Answer as _;
use dsync_ops::lock::LockGrant;

use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::signals::Signals;
use crate::verbs::Execute;

use super::args::Acquire;
use super::calling_script::Caller;
use super::lease::renewer::{LeaseRenewer, MAX_HOLD_IS_OVER};
use super::lease::take::{AcquireOptions, Acquired, acquire_locks, release_locks};
use super::{BY_KEEPALIVE, Ctx, owner};

/// Timeout for releasing the lock before `dsctl` exits.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

impl Execute for Acquire {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        run(self, ctx).await
    }
}

/// Acquires a lock and prints the grant; with --keepalive holds it until interrupted.
async fn run(args: Acquire, ctx: &Ctx) -> Result<Exit> {
    let id = owner::named_id(ctx, args.common.id.as_ref(), args.owner_flag.0.as_ref());
    let caller = Caller::identify(&args.verb.name, id);
    caller.record_request();
    let meta = if args.keepalive { BY_KEEPALIVE.to_owned() } else { caller.session_description() };
    let mut ask = args.verb.options.build_request(ctx, vec![args.verb.name], meta)?;
    ctx.extend_deadline(ask.wait);
    let around = &ctx.settings.lock_ids;
    if !around.is_empty() || id.is_some() {
        ask.line = owner::owner_chain(around, id.unwrap_or(ctx.request_id));
    }
    ask.self_renewing = args.keepalive;
    let options = AcquireOptions {
        ask,
        id: ctx.request_id,
        once: false,
        skips: args.common.skip_exit_code.is_some(),
        unconfirmed: Cell::default(),
    };
    let mut signals = Signals::listen_for_termination()?;
    let held = match (acquire_locks(ctx, &options, &mut signals).await, args.common.skip_exit_code)
    {
        (Err(failure), Some(code)) if failure.busy => {
            ctx.out.print_verbose(&failure.fault.message);
            return Ok(Exit::Child(code));
        }
        (taken, _) => taken?,
    };
    if let Err(failure) = print_grants(ctx, &options.ask, &held) {
        return Err(release_unprinted(ctx, &held, failure, &mut signals).await);
    }
    if args.keepalive {
        hold_until_interrupted(ctx, &held, &mut signals).await
    } else {
        Ok(Exit::Done)
    }
}

fn print_grants(ctx: &Ctx, ask: &AcquireRequest, held: &Acquired) -> Result<()> {
    let now = ctx.net().boot_time();
    if held.lease.time_remaining(now).is_zero() {
        let why = "the lease expired before the token could be printed";
        return Err(
            Failure::new(Code::SessionExpired, why).hint("the machine may have been suspended")
        );
    }
    let left = (held.lease.confirmed + held.lease.ttl).saturating_sub(now);
    for grant in &held.grants {
        let grant = LockGrant::from_grant(
            grant,
            &ask.owner,
            held.session,
            held.lease.ttl,
            left,
            &held.served_by,
        );
        ctx.out.show_or_fail(&grant.view())?;
    }
    Ok(())
}

/// Releases a lock whose token could not be printed, unless the user gave a request id, since an
/// earlier run may have printed it. If the lock stays held, the error includes the token.
async fn release_unprinted(
    ctx: &Ctx,
    held: &Acquired,
    mut failure: Failure,
    signals: &mut Signals,
) -> Failure {
    let named = ctx.settings.request_id.is_some();
    if !named && release_locks(ctx, held.session, CLEANUP_TIMEOUT, signals).await {
        failure.fault.message.push_str("; the lock was released");
        return failure.on_stderr();
    }
    let tokens: Vec<_> = held.grants.iter().map(|grant| grant.token.0.to_string()).collect();
    failure.fault.effect = Effect::Done;
    failure.hint(format!("the lock is held with token {}", tokens.join(", "))).on_stderr()
}

/// Renews the lease until a signal arrives or an older request preempts the lock, and then releases
/// it. A signal counts as success.
async fn hold_until_interrupted(ctx: &Ctx, held: &Acquired, signals: &mut Signals) -> Result<Exit> {
    let mut renewer =
        LeaseRenewer::start(ctx.client(), ctx.net(), held.session, held.lease, &held.grants);
    ctx.out.note_in_background("held until interrupted".to_owned());
    let end = loop {
        let now = ctx.net().boot_time();
        let kept = renewer.state().with_max_hold(held, Duration::ZERO, now);
        let left = kept.lease.time_remaining(now);
        if kept.is_at_max_hold && left.is_zero() {
            return Err(lock_lost_error(MAX_HOLD_IS_OVER));
        }
        if let Some(why) = kept.lost {
            return Err(lock_lost_error(&why));
        }
        if left.is_zero() {
            let why = kept.trouble.unwrap_or_else(|| "no keep-alive was acknowledged".to_owned());
            return Err(lock_lost_error(&why));
        }
        if let Some(revoked) = kept.revoked {
            let why = format!("{} goes to an older request from {}", revoked.lock, revoked.by);
            break Err(Failure::new(Code::Wounded, why));
        }
        tokio::select! {
            _ = signals.next_ending() => break Ok(Exit::Done),
            () = renewer.changed() => {}
            // Sleep only briefly, because tokio's timer stops while the machine is suspended.
            () = tokio::time::sleep(left.min(Duration::from_millis(500))) => {}
        }
    };
    drop(renewer);
    if !release_locks(ctx, held.session, CLEANUP_TIMEOUT, signals).await {
        ctx.out.note("the release was not confirmed; the lease will expire");
    }
    end
}

fn lock_lost_error(why: &str) -> Failure {
    Failure::new(Code::SessionExpired, format!("the lock is lost: {why}"))
        .with_error_name("lock_lost")
        .with_exit_code(Exit::LockLost)
}
