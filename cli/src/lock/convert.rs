//! `dsctl lock convert`: keeps the grant alive while it waits.

use std::time::Duration;

use clap::Args;
use dsync::wait::{Waiter as _, drive};
use dsync_core::Effect;
use dsync_core::lock::wait::{End, Wait};
use dsync_core::lock::{Outcome, RequestKey};
use dsync_ops::lock;
use dsync_ops::lock::service::execute;

use crate::error::Result;
use crate::exit::Exit;
use crate::output::progress;
use crate::signals::{Signals, interrupted_error};

use super::Ctx;
use super::lease::service::CommandWaiter;
use super::lease::take::{CLEANUP_TIMEOUT, withdraw};
use crate::verbs::{Execute, print};

#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct Convert {
    #[command(flatten)]
    verb: lock::Convert,
}

impl Execute for Convert {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        let verb = self.verb;
        ctx.extend_deadline(verb.wait);
        let outcome = match execute(ctx, verb.command()).await? {
            Outcome::Queued { .. } => {
                wait(ctx, &verb, RequestKey::Detached(ctx.request_id)).await?
            }
            decided => decided,
        };
        print(ctx, &verb.answer_from_outcome(ctx, &outcome).await?)
    }
}

/// Waits for the outcome of the conversion while keeping the grant's session alive. After a
/// signal or a failure, tries to withdraw the request.
async fn wait(ctx: &Ctx, args: &lock::Convert, key: RequestKey) -> Result<Outcome> {
    let mut signals = Signals::listen_for_termination()?;
    let waiter = CommandWaiter::new(ctx);
    let own = args.lease(ctx, waiter.now()).await?;
    let mut wait = Wait::new(key, waiter.limits(own.map_or(Duration::ZERO, |(_, own)| own.ttl)));
    if let Some((session, lease)) = own {
        wait.keep_renewing(session, lease);
    }
    let spinner = progress::spinner(
        &ctx.out,
        format!("waiting for the other holders to release {}", args.name),
    );
    let mut end = tokio::select! {
        end = drive(&waiter, &mut wait) => end,
        signal = signals.next_ending() => Err(interrupted_error(signal)),
    };
    spinner.finish_and_clear();
    if let Some(withdrawal) = wait.withdrawal()
        && !withdraw(ctx, withdrawal, CLEANUP_TIMEOUT).await
    {
        ctx.out.note("the cancellation was not confirmed");
        // The request may still be queued, and convert the lock once the cluster recovers.
        if let Err(failure) = &mut end {
            failure.fault.effect = Effect::Unknown;
        }
    }
    Ok(if let End::Decided(outcome) = end? { outcome } else { Outcome::SessionExpired })
}
