//! `dsctl queue …`.

pub(crate) mod args;
mod audit;
mod dlq;
mod export;
mod import;
mod jsonl;
mod limit;
mod lines;
mod list;
mod pages;
mod pause;
mod peek;
mod pop;
mod purge;
mod push;
pub(super) mod ring;
mod settle;
mod show;
pub(super) mod stats;
pub(crate) mod stats_view;
pub(crate) mod view;
#[cfg(test)]
mod view_tests;
mod work;

use std::time::Duration;

use dsync::api::{Durability, QueueReply, QueueRequest};
use dsync_core::name::Name;
use dsync_core::queue::{Command, Outcome, Query, QueryResult, Stats, check};
use dsync_core::{Code, Fault};

use crate::ctx::{Ctx, unexpected};
use crate::error::{Failure, Result};
use crate::exit::Exit;
use crate::output::human;

use self::args::Queue;

/// Runs a subcommand.
pub(super) async fn run(verb: Queue, ctx: &Ctx) -> Result<Exit> {
    match verb {
        Queue::Push(args) => push::run(*args, ctx).await,
        Queue::Pop(args) => pop::run(args, ctx).await,
        Queue::Ack(args) => settle::ack(args, ctx).await,
        Queue::Nack(args) => settle::nack(args, ctx).await,
        Queue::Reject(args) => settle::reject(args, ctx).await,
        Queue::Release(args) => settle::release(args, ctx).await,
        Queue::Extend(args) => settle::extend(args, ctx).await,
        Queue::Work(args) => work::run(args, ctx).await,
        Queue::Export(args) => export::run(args, ctx).await,
        Queue::Import(args) => import::run(*args, ctx).await,
        other => steer(other, ctx).await,
    }
}

/// Runs a subcommand that neither pushes nor pops jobs.
async fn steer(verb: Queue, ctx: &Ctx) -> Result<Exit> {
    match verb {
        Queue::List(args) => list::run(args, ctx).await,
        Queue::Stats(args) => stats::run(args, ctx).await,
        Queue::Show(args) => show::run(args, ctx).await,
        Queue::Peek(args) => peek::run(args, ctx).await,
        Queue::Pause(args) => pause::pause(args, ctx).await,
        Queue::Resume(args) => pause::resume(args, ctx).await,
        Queue::Purge(args) => purge::run(args, Command::Purge, ctx).await,
        Queue::Delete(args) => purge::run(args, Command::Delete, ctx).await,
        Queue::Limit(args) => limit::run(args, ctx).await,
        Queue::Dlq(verb) => dlq::run(verb, ctx).await,
        Queue::Audit(args) => audit::run(args, ctx).await,
        Queue::Ring(args) => ring::run(args, ctx).await,
        _ => Err(Failure::new(Code::Internal, "a verb without a command")),
    }
}

/// An error offers its request id for a repetition only if the nodes know it for this long.
const BY_HAND: Duration = Duration::from_secs(60);

/// Options of a request.
#[derive(Debug, Clone, Copy)]
struct How {
    /// The request id.
    id: u128,
    /// Maximum wait of a pop.
    wait: Duration,
    durability: Option<Durability>,
}

/// The result of a command.
#[derive(Debug)]
struct Done {
    outcome: Outcome,
    durability: Durability,
    served_by: String,
}

/// Sends a change with this run's request id.
async fn change(ctx: &Ctx, queue: &Name, command: Command) -> Result<Done> {
    let how = How { id: ctx.request_id, wait: Duration::ZERO, durability: None };
    change_how(ctx, queue, command, how).await
}

/// Sends a change. Rules that can be checked without a node are checked first.
async fn change_how(ctx: &Ctx, queue: &Name, command: Command, how: How) -> Result<Done> {
    check(&command).map_err(too_much)?;
    let may_repeat = command.known_for() >= BY_HAND;
    let request = QueueRequest::Do {
        queue: queue.clone(),
        command,
        wait_ms: human::millis(how.wait),
        durability: how.durability,
    };
    let answer = ctx.queue(request, how.wait, how.id).await;
    let answer =
        answer.map_err(|failure| if may_repeat { failure } else { failure.once_only() })?;
    match answer.result {
        Ok(QueueReply::Outcome { outcome, durability }) => {
            Ok(Done { outcome, durability, served_by: answer.served_by })
        }
        _ => Err(unexpected(&answer.served_by)),
    }
}

/// The failure for a request that breaks a rule; if it is too large, the data is bad, not the
/// usage.
fn too_much(fault: Fault) -> Failure {
    let large = fault.code == Code::LimitReached;
    let failure = Failure::from(fault);
    if large { failure.exit(Exit::Data) } else { failure }
}

/// The result of a query.
#[derive(Debug)]
struct Looked {
    seen: QueryResult,
    owner: Option<String>,
    store: String,
    served_by: String,
}

/// Sends a query.
async fn look(ctx: &Ctx, query: Query) -> Result<Looked> {
    let answer = ctx.queue(QueueRequest::Read(query), Duration::ZERO, ctx.request_id).await?;
    match answer.result {
        Ok(QueueReply::Seen { seen, owner, store }) => {
            Ok(Looked { seen, owner, store, served_by: answer.served_by })
        }
        _ => Err(unexpected(&answer.served_by)),
    }
}

/// The counts of a queue; `None` if it does not exist.
async fn find(ctx: &Ctx, queue: &Name) -> Result<Option<stats_view::Seen>> {
    let looked = look(ctx, Query::Stats { queue: queue.clone() }).await?;
    match looked.seen {
        QueryResult::Stats(stats) => Ok(stats.map(|stats| stats_view::Seen {
            stats,
            owner: looked.owner,
            store: looked.store,
        })),
        _ => Err(unexpected(&looked.served_by)),
    }
}

/// The counts of a queue; an error if it does not exist.
async fn get(ctx: &Ctx, queue: &Name) -> Result<stats_view::Seen> {
    find(ctx, queue).await?.ok_or_else(|| no_queue(queue))
}

/// All queues with this prefix.
async fn all(ctx: &Ctx, prefix: &str) -> Result<Vec<Stats>> {
    let mut found: Vec<Stats> = Vec::new();
    loop {
        let after = found.last().map(|stats| stats.queue.clone());
        let Page { items, more, .. } = page(ctx, prefix, after).await?;
        let done = !more || items.is_empty();
        found.extend(items);
        if done {
            return Ok(found);
        }
    }
}

/// One page of queues, sorted by name.
#[derive(Debug)]
pub(super) struct Page {
    pub(super) items: Vec<Stats>,
    /// More queues follow.
    pub(super) more: bool,
    /// The node that is in charge of all queues, if there is one.
    pub(super) owner: Option<String>,
    pub(super) store: String,
}

/// One page.
pub(super) async fn page(ctx: &Ctx, prefix: &str, after: Option<Name>) -> Result<Page> {
    let query = Query::Queues { prefix: prefix.to_owned(), after, limit: 1_000 };
    let Looked { seen, owner, store, served_by } = look(ctx, query).await?;
    match seen {
        QueryResult::Queues { items, more } => Ok(Page { items, more, owner, store }),
        _ => Err(unexpected(&served_by)),
    }
}

fn no_queue(queue: &Name) -> Failure {
    Failure::new(Code::NotFound, format!("there is no queue {queue}"))
        .hint("`dsctl queue list` lists the queues; a queue is created by its first job")
}

/// The failure for an unsuccessful outcome.
fn refused(outcome: &Outcome, served_by: &str) -> Failure {
    match outcome {
        Outcome::Invalid(why) => Failure::new(Code::InvalidArgument, why.clone()),
        Outcome::LimitReached(why) => Failure::new(Code::LimitReached, why.clone()),
        Outcome::Pushed(_)
        | Outcome::Popped(_)
        | Outcome::Settled(_)
        | Outcome::Set
        | Outcome::Moved(_) => unexpected(served_by),
    }
}

/// The failure for a full queue. Exit code 69, "a limit of the service is reached", and not 75,
/// which is for a timeout that the caller set.
fn full(queue: &Name, limit: &str) -> Failure {
    let mut failure =
        Failure::new(Code::LimitReached, format!("{queue}: {limit}")).named("queue_full").hint(
            "push again when there is room, or raise the limit: `dsctl queue limit QUEUE \
             --max-jobs N`",
        );
    failure.fault.retryable = true;
    failure
}
