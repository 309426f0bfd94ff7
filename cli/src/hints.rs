//! Adds hints about likely mistakes, such as a mistyped name or no running cluster, by making extra
//! lookups after a command. The lookups do not change the exit code.

use std::io;
use std::time::Duration;

use dsync_core::did_you_mean::closest_name;
use dsync_core::protocol::name::Name;
use dsync_core::{Code, Effect};
use dsync_ops::policy::Unknown;
use dsync_ops::queue::service::find;
use dsync_ops::{lock, queue};

use crate::args::policy::Subject;
use crate::ctx::Ctx;
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::settings::local_endpoints;

/// Timeout for the lookups that produce a hint.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a command, and adds a hint if the queue or lock name looks mistyped or no local node is
/// running.
pub(crate) async fn run_with_hints(
    ctx: &Ctx,
    subject: &Subject,
    verb: impl Future<Output = Result<Exit>>,
) -> Result<Exit> {
    match verb.await {
        Ok(exit) => {
            if let Subject::Queue(queue, unknown) = subject {
                warn_if_queue_mistyped(ctx, queue, *unknown).await;
            }
            Ok(exit)
        }
        Err(failure) if failure.fault.effect != Effect::None => Err(failure),
        Err(failure) if failure.exit == Exit::Unavailable && is_local_cluster_down(ctx).await => {
            let here = Failure::new(
                failure.fault.code,
                "no node runs on this machine, and no other cluster is configured",
            );
            let hint = "start a node with `dsd dev`, or specify one with -e HOST:PORT";
            let fault =
                dsync_core::Fault { retryable: failure.fault.retryable, ..here.hint(hint).fault };
            Err(Failure { fault, ..failure })
        }
        Err(failure) if matches!(failure.fault.code, Code::NotFound | Code::Conflict) => {
            Err(match with_lookup_timeout(ctx, did_you_mean_hint(ctx, subject)).await {
                Some(hint) => failure.hint(hint),
                None => failure,
            })
        }
        Err(failure) => Err(failure),
    }
}

/// Prints a note to stderr if the name of `queue` may be a typo, for commands that also succeed on
/// an unknown queue.
pub(crate) async fn warn_if_queue_mistyped(ctx: &Ctx, queue: &Name, unknown: Unknown) {
    let warning = async {
        let pushed = find(ctx, queue).await.ok()?.map(|reply| reply.found.totals.pushed);
        let said = match (unknown, pushed) {
            (Unknown::New, Some(0 | 1)) => format!("{queue} is a new queue"),
            (Unknown::Remark, None) => format!("there is no queue {queue}"),
            (Unknown::Remark, Some(0)) => format!("queue {queue} has never had a job"),
            _ => return None,
        };
        let near = find_similar_queue(ctx, queue)
            .await
            .map(|name| format!("{said}; did you mean {name}?"));
        near.or((unknown == Unknown::Remark).then_some(said))
    };
    if matches!(unknown, Unknown::New | Unknown::Remark)
        && !ctx.out.is_quiet()
        && let Some(warning) = with_lookup_timeout(ctx, warning).await
    {
        ctx.out.note(&warning);
    }
}

/// Returns a "did you mean" hint if the queue or lock does not exist, but one with a similar name
/// does.
async fn did_you_mean_hint(ctx: &Ctx, subject: &Subject) -> Option<String> {
    match subject {
        Subject::Queue(queue, Unknown::Fails) if find(ctx, queue).await.ok()?.is_none() => {
            Some(format!("did you mean the queue {}?", find_similar_queue(ctx, queue).await?))
        }
        Subject::Lock(name, Unknown::Fails)
            if lock::service::find(ctx, name).await.ok()?.is_none() =>
        {
            let (held, _) = lock::List::default().fetch_page(ctx).await.ok()?;
            let near = closest_name(name.as_str(), held.iter().map(|lock| lock.name.as_str()))?;
            Some(format!("did you mean the lock {near}?"))
        }
        Subject::Queue(..) | Subject::Lock(..) | Subject::Other => None,
    }
}

async fn find_similar_queue(ctx: &Ctx, queue: &Name) -> Option<String> {
    let (all, _) = queue::List::default().fetch(ctx).await.ok()?;
    closest_name(queue.as_str(), all.iter().map(|stats| stats.queue.as_str())).map(str::to_owned)
}

async fn with_lookup_timeout(
    ctx: &Ctx,
    lookup: impl Future<Output = Option<String>>,
) -> Option<String> {
    ctx.renew_time();
    tokio::time::timeout(LOOKUP_TIMEOUT, Box::pin(lookup)).await.ok()?
}

async fn is_local_cluster_down(ctx: &Ctx) -> bool {
    let refuses = async |address: &String| {
        let connected = ctx.net().connect(address, LOOKUP_TIMEOUT).await;
        connected.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    };
    let endpoints = &ctx.settings.endpoints;
    *endpoints == local_endpoints()
        && !futures::future::join_all(endpoints.iter().map(refuses)).await.contains(&false)
}
