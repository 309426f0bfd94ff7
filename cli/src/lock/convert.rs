//! `dsctl lock convert`.

use std::time::Duration;

use dsync::oneshot_acquire;
use dsync_core::lock::{Command, Lease, Outcome, RequestKey};

use crate::error::Result;
use crate::exit::Exit;
use crate::output::{human, progress};
use crate::signals::{Signals, interrupted};

use super::args::Convert;
use super::lease::renewer::LeaseRenewer;
use super::lease::take::await_decision;
use super::view::converted;
use super::{Ctx, change, get, known, refusal};

/// Converts a grant to another mode.
pub(super) async fn run(args: Convert, ctx: &Ctx) -> Result<Exit> {
    ctx.extend(args.wait);
    let key = RequestKey::Detached(ctx.request_id);
    let command = Command::Convert {
        lock: args.name.clone(),
        token: args.token,
        to: args.to.into(),
        wait_ms: human::millis(args.wait),
    };
    let outcome = match change(ctx, command).await? {
        Outcome::Queued { .. } => wait(ctx, &args, key).await?,
        decided => decided,
    };
    match outcome {
        Outcome::Converted(grant) if grant.lock == args.name => {
            ctx.out.show(&converted(&grant))?;
            Ok(Exit::Done)
        }
        other if refusal::still_held(&other, args.token).is_some() => {
            Err(refusal::level_is_over(&args.name, args.token, None))
        }
        other => Err(refusal::of(&other, args.name.as_str()).of_request(ctx.request_id)),
    }
}

/// Waits for the decision and keeps the grant's session alive. A signal withdraws the request.
async fn wait(ctx: &Ctx, args: &Convert, key: RequestKey) -> Result<Outcome> {
    let mut signals = Signals::ending()?;
    let sent = ctx.net().boot_time();
    let holders = get(ctx, &args.name).await?.map(|lock| lock.holders).unwrap_or_default();
    let Some(own) = holders.iter().find(|holder| holder.token == args.token) else {
        // It may have been decided meanwhile, which gives the lock another token.
        let decided = known(ctx, key).await?;
        return Ok(decided.unwrap_or(Outcome::NotHolder { current: holders }));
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
