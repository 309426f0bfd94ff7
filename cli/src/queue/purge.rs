//! `dsctl queue purge`, `dsctl queue delete`.

use dsync_core::queue::{Command, Outcome};

use crate::error::{Failure, Result};
use crate::exit::Exit;

use super::args::Purge;
use super::{Ctx, change, find, no_queue, refused, stats_view};

/// Removes all jobs except the dead letters, or the whole queue.
pub(super) async fn run(args: Purge, what: Command, ctx: &Ctx) -> Result<Exit> {
    if args.confirm != args.queue.as_str() {
        let said = format!("--confirm says {:?}, but the queue is {}", args.confirm, args.queue);
        return Err(Failure::usage(said).hint("nothing was removed; repeat the queue's name"));
    }
    let is_there = find(ctx, &args.queue).await?.is_some();
    // An earlier command with this id may have deleted it, and then its answer is due.
    if !is_there && ctx.settings.request_id.is_none() {
        return Err(no_queue(&args.queue));
    }
    let done_word = if what == Command::Delete { "deleted" } else { "purged" };
    let done = change(ctx, &args.queue, what).await?;
    match done.outcome {
        Outcome::Moved(0) if !is_there => return Err(no_queue(&args.queue)),
        Outcome::Moved(jobs) => {
            ctx.out.show(&stats_view::moved(&args.queue, done_word, jobs))?;
        }
        other => return Err(refused(&other, &done.served_by)),
    }
    Ok(Exit::Done)
}
