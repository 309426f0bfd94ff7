//! `dsctl queue audit`.

use dsync_core::queue::{Query, QueryResult};

use crate::error::Result;
use crate::exit::Exit;

use super::args::QueueName;
use super::{Ctx, get, look, stats_view, unexpected};

/// Checks that the counts match the jobs. Exit code 1 if they do not.
pub(super) async fn run(args: QueueName, ctx: &Ctx) -> Result<Exit> {
    get(ctx, &args.queue).await?;
    let looked = look(ctx, Query::Audit { queue: args.queue.clone() }).await?;
    let QueryResult::Audit(findings) = looked.seen else {
        return Err(unexpected(&looked.served_by));
    };
    ctx.out.show(&stats_view::audit(&args.queue, &findings))?;
    Ok(if findings.is_empty() { Exit::Done } else { Exit::Findings })
}
