//! `dsctl lock …`.

mod acquire;
pub(crate) mod args;
mod convert;
mod force_release;
mod hold;
pub(crate) mod lease;
pub(super) mod list;
mod owner;
mod raise_token;
pub(crate) mod refusal;
mod release;
mod renew;
mod run;
mod show;
mod validate;
pub(crate) mod view;
mod waits;
mod watch;

use dsync::api::{LockReply, LockRequest};
use dsync::oneshot_acquire;
use dsync_core::lock::{Command, LockView, Lookup, Outcome, RequestKey, SELF_RENEWING_LABELS};
use dsync_core::name::Name;

use crate::ctx::{Ctx, unexpected};
use crate::error::Result;
use crate::exit::Exit;

use self::args::Lock;

/// Descriptions of sessions that a running dsctl keeps alive.
const BY_RUN: &str = SELF_RENEWING_LABELS[0];
const BY_KEEPALIVE: &str = SELF_RENEWING_LABELS[1];
/// Description of the session of a `lock run` that has ended.
const BY_HOLD: &str = "dsctl lock run --hold-at-least";

/// Runs a subcommand.
pub(super) async fn run(verb: Lock, ctx: &Ctx) -> Result<Exit> {
    match verb {
        Lock::Acquire(args) => acquire::run(args, ctx).await,
        Lock::Release(args) => release::run(args, ctx).await,
        Lock::Renew(args) => renew::run(args, ctx).await,
        Lock::Run(args) => run::run(args, ctx).await,
        Lock::Convert(args) => convert::run(args, ctx).await,
        Lock::List(args) => list::run(args, ctx).await,
        Lock::Show(args) => show::run(args, ctx).await,
        Lock::Validate(args) => validate::run(args, ctx).await,
        Lock::ForceRelease(args) => force_release::run(args, ctx).await,
        Lock::Deadlocks => waits::run(ctx).await,
        Lock::RaiseToken(args) => raise_token::run(args, ctx).await,
    }
}

/// Has something changed under the request id of this run.
async fn change(ctx: &Ctx, command: Command) -> Result<Outcome> {
    let (outcome, _) =
        oneshot_acquire::change(ctx, RequestKey::Detached(ctx.request_id), command).await?;
    Ok(outcome)
}

/// The outcome of a request that was decided before.
async fn known(ctx: &Ctx, key: RequestKey) -> Result<Option<Outcome>> {
    let reply = ctx.lock(LockRequest::Await { key, wait_ms: 0 }).await?.result;
    let Ok(LockReply::Lookup(Lookup::Done(outcome))) = reply else { return Ok(None) };
    Ok(Some(outcome))
}

/// One lock; `None` if nobody holds it or waits for it.
async fn get(ctx: &Ctx, name: &Name) -> Result<Option<LockView>> {
    let answer = ctx.lock(LockRequest::Get { lock: name.clone() }).await?;
    match answer.result {
        Ok(LockReply::Lock(lock)) => Ok(lock),
        _ => Err(unexpected(&answer.served_by)),
    }
}
