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
use super::lease::renewer::{LeaseRenewer, MAX_HOLD_IS_OVER};
use super::lease::take::{AcquireOptions, Acquired, give_back, take};
use super::{BY_KEEPALIVE, Ctx, calling_script, owner};

/// Maximum time for the release at the end.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

impl Execute for Acquire {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        run(self, ctx).await
    }
}

/// Acquires a lock and prints the grant; with --keepalive holds it until interrupted.
async fn run(args: Acquire, ctx: &Ctx) -> Result<Exit> {
    let meta = if args.keepalive {
        BY_KEEPALIVE.to_owned()
    } else {
        calling_script::session_description(args.common.id.is_some())
    };
    let mut ask = args.verb.options.request(ctx, vec![args.verb.name], meta)?;
    ctx.extend(ask.wait);
    let around = &ctx.settings.lock_ids;
    let id = args.common.id.as_ref();
    if !around.is_empty() || id.is_some() {
        ask.line = owner::line(around, id, ctx.request_id);
    }
    ask.self_renewing = args.keepalive;
    let options = AcquireOptions {
        ask,
        id: ctx.request_id,
        once: false,
        skips: args.common.skip_exit_code.is_some(),
        unconfirmed: Cell::default(),
    };
    let mut signals = Signals::ending()?;
    let held = match (take(ctx, &options, &mut signals).await, args.common.skip_exit_code) {
        (Err(failure), Some(code)) if failure.busy => {
            ctx.out.detail(&failure.fault.message);
            return Ok(Exit::Child(code));
        }
        (taken, _) => taken?,
    };
    if let Err(failure) = print(ctx, &options.ask, &held) {
        return Err(release_unprinted(ctx, &held, failure, &mut signals).await);
    }
    if args.keepalive { hold(ctx, &held, &mut signals).await } else { Ok(Exit::Done) }
}

fn print(ctx: &Ctx, ask: &AcquireRequest, held: &Acquired) -> Result<()> {
    let now = ctx.net().boot_time();
    if held.lease.left(now).is_zero() {
        let why = "the lease expired before the token could be printed";
        return Err(
            Failure::new(Code::SessionExpired, why).hint("the machine may have been suspended")
        );
    }
    let left = (held.lease.confirmed + held.lease.ttl).saturating_sub(now);
    for grant in &held.grants {
        let grant =
            LockGrant::of(grant, &ask.owner, held.session, held.lease.ttl, left, &held.served_by);
        ctx.out.deliver(&grant.view())?;
    }
    Ok(())
}

/// Releases the lock, because its token could not be printed. Not if the user gave the request id,
/// because an earlier run may have printed it. In that case, or if the release fails, the token is
/// printed to stderr.
async fn release_unprinted(
    ctx: &Ctx,
    held: &Acquired,
    mut failure: Failure,
    signals: &mut Signals,
) -> Failure {
    let named = ctx.settings.request_id.is_some();
    if !named && give_back(ctx, held.session, CLEANUP_TIMEOUT, signals).await {
        failure.fault.message.push_str("; the lock was released");
        return failure.on_stderr();
    }
    let tokens: Vec<_> = held.grants.iter().map(|grant| grant.token.0.to_string()).collect();
    failure.fault.effect = Effect::Done;
    failure.hint(format!("the lock is held with token {}", tokens.join(", "))).on_stderr()
}

/// Renews the lease until interrupted, or until an older request gets the lock, and then releases
/// it. An interruption is a success.
async fn hold(ctx: &Ctx, held: &Acquired, signals: &mut Signals) -> Result<Exit> {
    let mut renewer =
        LeaseRenewer::start(ctx.client(), ctx.net(), held.session, held.lease, &held.grants);
    ctx.out.note_aside("held until interrupted".to_owned());
    let end = loop {
        let now = ctx.net().boot_time();
        let kept = renewer.now().until(held, Duration::ZERO, now);
        let left = kept.lease.left(now);
        if kept.is_at_max_hold && left.is_zero() {
            return Err(lost(MAX_HOLD_IS_OVER));
        }
        if let Some(why) = kept.lost {
            return Err(lost(&why));
        }
        if left.is_zero() {
            let why = kept.trouble.unwrap_or_else(|| "no keep-alive was acknowledged".to_owned());
            return Err(lost(&why));
        }
        if let Some(revoked) = kept.revoked {
            let why = format!("{} goes to an older request from {}", revoked.lock, revoked.by);
            break Err(Failure::new(Code::Wounded, why));
        }
        tokio::select! {
            _ = signals.next_ending() => break Ok(Exit::Done),
            () = renewer.changed() => {}
            // The pauses are short, because the timer stops while the machine is suspended.
            () = tokio::time::sleep(left.min(Duration::from_millis(500))) => {}
        }
    };
    drop(renewer);
    if !give_back(ctx, held.session, CLEANUP_TIMEOUT, signals).await {
        ctx.out.note("the release was not confirmed; the lease will expire");
    }
    end
}

fn lost(why: &str) -> Failure {
    Failure::new(Code::SessionExpired, format!("the lock is lost: {why}"))
        .named("lock_lost")
        .exit(Exit::LockLost)
}
