//! `dsctl lock convert`: keeps the grant alive while it waits.

use std::time::Duration;

use clap::Args;
use dsync::oneshot_acquire;
use dsync_core::lock::{Command, Lease, Outcome, RequestKey};
use dsync_ops::lock;
use dsync_ops::lock::service::{decided, execute, find};

use crate::error::Result;
use crate::exit::Exit;
use crate::output::progress;
use crate::signals::{Signals, interrupted};

use super::Ctx;
use super::lease::renewer::LeaseRenewer;
use super::lease::take::await_decision;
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
        ctx.extend(verb.wait);
        let outcome = match execute(ctx, verb.command()).await? {
            Outcome::Queued { .. } => {
                wait(ctx, &verb, RequestKey::Detached(ctx.request_id)).await?
            }
            decided => decided,
        };
        print(ctx, &verb.answer(&outcome, ctx.request_id)?)
    }
}

/// Waits for the decision and keeps the grant's session alive. A signal withdraws the request.
async fn wait(ctx: &Ctx, args: &lock::Convert, key: RequestKey) -> Result<Outcome> {
    let mut signals = Signals::ending()?;
    let sent = ctx.net().boot_time();
    let holders = find(ctx, &args.name).await?.map(|lock| lock.holders).unwrap_or_default();
    let Some(own) = holders.iter().find(|holder| holder.token == args.token) else {
        // It may have been decided meanwhile, which gives the lock another token.
        return Ok(decided(ctx, key).await?.unwrap_or(Outcome::NotHolder { current: holders }));
    };
    let lease = Lease { confirmed: sent, ttl: Duration::from_millis(own.shortest_lease_ms()) };
    let mut renewer = LeaseRenewer::start(ctx.client(), ctx.net(), own.session, lease, &[]);
    let spinner = progress::spinner(
        &ctx.out,
        format!("waiting for the other holders to release {}", args.name),
    );
    let decided = tokio::select! {
        decided = await_decision(ctx, key, args.name.as_str(), &mut renewer) => decided,
        signal = signals.next_ending() => {
            withdraw(ctx, key).await;
            Err(interrupted(signal))
        }
    };
    spinner.finish_and_clear();
    decided.map(|(outcome, _)| outcome)
}

/// Withdraws a waiting request, within a second.
async fn withdraw(ctx: &Ctx, key: RequestKey) {
    let cancel =
        oneshot_acquire::change(ctx, oneshot_acquire::new_key(), Command::Cancel { target: key });
    if tokio::time::timeout(Duration::from_millis(900), cancel).await.is_err() {
        ctx.out.note("the cancellation was not confirmed");
    }
}
