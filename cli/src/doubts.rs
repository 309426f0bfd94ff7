//! What is looked up after a command, to say what may have gone wrong: a mistyped name, or no cluster at all. It changes
//! neither the result nor the exit code.

use std::io;
use std::time::Duration;

use dsync_core::name::Name;
use dsync_core::{Code, Effect};
use dsync_ops::policy::Unknown;
use dsync_ops::queue::service::find;
use dsync_ops::{lock, queue};

use crate::args::policy::Subject;
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::near::nearest;
use crate::settings::local_endpoints;

/// The look-ups of one command may take so long.
const PATIENCE: Duration = Duration::from_secs(1);

/// Runs a verb, and adds what the policy of its subject says.
pub(crate) async fn explained(
    ctx: &Ctx,
    subject: &Subject,
    verb: impl Future<Output = Result<Exit>>,
) -> Result<Exit> {
    match verb.await {
        Ok(exit) => {
            if let Subject::Queue(queue, unknown) = subject {
                remark(ctx, queue, *unknown).await;
            }
            Ok(exit)
        }
        Err(failure) if failure.fault.effect != Effect::None => Err(failure),
        Err(failure) if failure.exit == Exit::Unavailable && is_nothing_here(ctx).await => {
            let here = Failure::new(
                failure.fault.code,
                "no node runs on this machine, and no other cluster is named",
            );
            let hint = "start one with `dsd dev`, or name a node with -e HOST:PORT";
            let fault =
                dsync_core::Fault { retryable: failure.fault.retryable, ..here.hint(hint).fault };
            Err(Failure { fault, ..failure })
        }
        Err(failure) if matches!(failure.fault.code, Code::NotFound | Code::Conflict) => {
            Err(match briefly(ctx, meant(ctx, subject)).await {
                Some(hint) => failure.hint(hint),
                None => failure,
            })
        }
        Err(failure) => Err(failure),
    }
}

/// Says on stderr if a queue that was used without an error may be the wrong one.
pub(crate) async fn remark(ctx: &Ctx, queue: &Name, unknown: Unknown) {
    let doubt = async {
        let pushed = find(ctx, queue).await.ok()?.map(|reply| reply.found.totals.pushed);
        let said = match (unknown, pushed) {
            (Unknown::New, Some(0 | 1)) => format!("{queue} is a new queue"),
            (Unknown::Remark, None) => format!("there is no queue {queue}"),
            (Unknown::Remark, Some(0)) => format!("queue {queue} has never had a job"),
            _ => return None,
        };
        let near = near_queue(ctx, queue).await.map(|name| format!("{said}; did you mean {name}?"));
        near.or((unknown == Unknown::Remark).then_some(said))
    };
    if matches!(unknown, Unknown::New | Unknown::Remark)
        && !ctx.out.is_quiet()
        && let Some(doubt) = briefly(ctx, doubt).await
    {
        ctx.out.note(&doubt);
    }
}

/// The hint for a failure, if its subject does not exist and nearly the same name does.
async fn meant(ctx: &Ctx, subject: &Subject) -> Option<String> {
    match subject {
        Subject::Queue(queue, Unknown::Fails) if find(ctx, queue).await.ok()?.is_none() => {
            Some(format!("did you mean the queue {}?", near_queue(ctx, queue).await?))
        }
        Subject::Lock(name, Unknown::Fails)
            if lock::service::find(ctx, name).await.ok()?.is_none() =>
        {
            let (held, _) = lock::List::default().page(ctx).await.ok()?;
            let near = nearest(name.as_str(), held.iter().map(|lock| lock.name.as_str()))?;
            Some(format!("did you mean the lock {near}?"))
        }
        Subject::Queue(..) | Subject::Lock(..) | Subject::Other => None,
    }
}

async fn near_queue(ctx: &Ctx, queue: &Name) -> Option<String> {
    let (all, _) = queue::List::default().fetch(ctx).await.ok()?;
    nearest(queue.as_str(), all.iter().map(|stats| stats.queue.as_str())).map(str::to_owned)
}

async fn briefly(ctx: &Ctx, look: impl Future<Output = Option<String>>) -> Option<String> {
    ctx.renew_time();
    tokio::time::timeout(PATIENCE, Box::pin(look)).await.ok()?
}

async fn is_nothing_here(ctx: &Ctx) -> bool {
    let refuses = async |address: &String| {
        let connected = ctx.net().connect(address, PATIENCE).await;
        connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    };
    let endpoints = &ctx.settings.endpoints;
    *endpoints == local_endpoints()
        && !futures::future::join_all(endpoints.iter().map(refuses)).await.contains(&false)
}
