//! `dsctl cluster add` and `cluster remove`, which wait until the membership change is complete.

use std::time::Duration;

use clap::Args;
use dsync_core::{Code, Effect};
use dsync_ops::cluster::ClusterMembers;
use dsync_ops::{Answer as _, Error, Operation};
use tokio::time::Instant;

use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::{self, progress};
use crate::settings::Settings;
use crate::verbs::Execute;

/// Time between two requests.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a newly started node may take to be discovered by the others.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
const IN_PROGRESS_HINT: &str = "the membership change is in the Raft log, and continues automatically: see \
                       `dsctl cluster members`";

/// Add nodes to a Raft group, and wait until they vote
///
/// Start each with an empty DATA_DIR, and JOIN or a member in PEER_ADDRESSES. They get the data
/// first, and then become voters together. The change goes on if this command is interrupted; the exit
/// code is 75 if it makes no progress for --timeout.
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl cluster add 10.0.0.2:8001 10.0.0.3:8001")]
#[group(skip)]
pub(crate) struct Add {
    #[command(flatten)]
    verb: dsync_ops::cluster::Add,
}

impl Execute for Add {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        wait_for_membership_change(
            request_membership_change(self.verb, DISCOVERY_TIMEOUT, ctx).await?,
            ctx,
        )
        .await
    }
}

/// Remove members from a Raft group for good: one comes back only with an empty DATA_DIR
///
/// At a terminal, it asks for confirmation. A leader hands over its lead first. Removed nodes stop,
/// and their data can never be a member again. Exit code 73 if a majority of the remaining voters
/// has not caught up. The change goes on if this command is interrupted.
#[derive(Debug, Args)]
#[command(before_help = "Example:\n  dsctl cluster remove node-lock-4 node-lock-5")]
#[group(skip)]
pub(crate) struct Remove {
    #[command(flatten)]
    verb: dsync_ops::cluster::Remove,
}

impl Execute for Remove {
    async fn execute(self, ctx: &Ctx) -> Result<Exit> {
        if output::is_interactive() {
            let question = format!(
                "Remove {} for good? A removed node can return only with an empty DATA_DIR.",
                self.verb.nodes.join(", ")
            );
            output::confirm(&question, ctx.settings.yes)?;
            ctx.renew_time();
        }
        wait_for_membership_change(
            request_membership_change(self.verb, Duration::ZERO, ctx).await?,
            ctx,
        )
        .await
    }
}

/// Retries the membership request, which is idempotent, until a leader accepts it. If a node is not
/// found, keeps retrying for up to `unknown_for`.
async fn request_membership_change<V>(
    verb: V,
    unknown_for: Duration,
    ctx: &Ctx,
) -> Result<ClusterMembers>
where
    V: Operation<Answer = ClusterMembers> + Clone,
{
    let begun = Instant::now();
    let mut is_in_doubt = false;
    loop {
        let mut error = match verb.clone().run(ctx).await {
            Ok(members) => return Ok(members),
            Err(error) => error,
        };
        is_in_doubt |= error.fault.effect == Effect::Unknown;
        let is_early = error.fault.code == Code::NotFound && begun.elapsed() < unknown_for;
        if !(is_transient(&error) || is_early) || ctx.time_left() <= POLL_INTERVAL * 5 {
            if is_in_doubt {
                error.fault.effect = Effect::Unknown;
            }
            return Err(error.into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn is_transient(error: &Error) -> bool {
    matches!(error.fault.code, Code::Unavailable | Code::Timeout)
}

/// Waits for the membership change to complete. Progress restarts the timeout, because copying a
/// large state takes a long time.
async fn wait_for_membership_change(mut members: ClusterMembers, ctx: &Ctx) -> Result<Exit> {
    let advice = std::mem::take(&mut members.advice);
    let mut said = String::new();
    let bar = progress::step_progress_bar(&ctx.out, members.last_index, String::new());
    // The endpoints may all be nodes that are leaving.
    let others = Ctx::new(
        Settings { endpoints: members.remaining_addresses(), ..ctx.settings.clone() },
        ctx.out.clone(),
    );
    ctx.renew_time();
    while let Some(what) = members.pending.clone() {
        bar.set_length(members.last_index);
        bar.set_position(members.last_index.saturating_sub(members.max_joining_lag()));
        if what != said {
            ctx.out.print_verbose(&what);
            bar.set_message(what.clone());
            said = what;
        }
        if ctx.time_left() <= POLL_INTERVAL * 5 {
            bar.finish_and_clear();
            let hint = members.stuck.map_or_else(
                || IN_PROGRESS_HINT.to_owned(),
                |fix| format!("{fix}; {IN_PROGRESS_HINT}"),
            );
            let mut failure = Failure::new(
                Code::Timeout,
                format!("the membership change is not finished: {said}"),
            )
            .hint(hint);
            failure.fault.effect = Effect::Done;
            return Err(failure);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        // An error is expected during an election, or from a node that has just left.
        let mut now = ClusterMembers::fetch(members.role, ctx).await;
        if now.is_err() {
            others.renew_time();
            now = ClusterMembers::fetch(members.role, &others).await;
        }
        if let Ok(now) = now {
            if now.stuck.is_none() {
                ctx.renew_time();
            }
            members = now;
        }
    }
    bar.finish_and_clear();
    members.advice = advice;
    ctx.out.show(&members.view())?;
    Ok(Exit::Done)
}
