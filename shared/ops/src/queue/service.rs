//! The requests that the verbs of queues send.

use dsync::api::{Durability, Explain, Explained, QueueReply, QueueRequest};
use dsync_core::Code;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Command, Outcome, Query, QueryResult, QueueDetails, SettingsChange, Stats, check,
};
use dsync_core::work::{QueueReport, QueueSummary};

use crate::{Backend, Call, Error, Result, Served, human};

/// The reply to a command that the queue did not refuse.
#[derive(Debug)]
pub struct CommandReply {
    /// The outcome of the command.
    pub outcome: Outcome,
    /// The durability that the command reached.
    pub durability: Durability,
    /// NODE_ID of the node that answered.
    pub served_by: String,
}

impl CommandReply {
    /// Returns the error for an outcome that does not match the command.
    pub fn unexpected_outcome_error(&self) -> Error {
        Error::unexpected_reply(&self.served_by)
    }

    /// Checks that the outcome is `Set`, which confirms a change of a setting.
    pub fn set(&self) -> Result<()> {
        if self.outcome == Outcome::Set { Ok(()) } else { Err(self.unexpected_outcome_error()) }
    }

    /// Returns the number of jobs that the command moved or removed.
    pub fn moved_count(&self) -> Result<u64> {
        if let Outcome::Moved(jobs) = self.outcome {
            Ok(jobs)
        } else {
            Err(self.unexpected_outcome_error())
        }
    }
}

/// Sends a command under the request id of this run.
pub async fn execute(
    backend: &dyn Backend,
    queue: &Name,
    command: Command,
) -> Result<CommandReply> {
    execute_with_options(backend, queue, command, Call::for_backend(backend), None).await
}

/// Validates and sends a command. If the queue refuses the command, the refusal is returned as an
/// error.
pub async fn execute_with_options(
    backend: &dyn Backend,
    queue: &Name,
    command: Command,
    call: Call,
    durability: Option<Durability>,
) -> Result<CommandReply> {
    check(&command).map_err(Error::from_validation_fault)?;
    let wait_ms = human::millis(call.wait);
    let request = QueueRequest::Do { queue: queue.clone(), command, wait_ms, durability };
    let Served { reply, by } = backend.queue(request, call).await?;
    let QueueReply::Outcome { outcome, durability } = reply else {
        return Err(Error::unexpected_reply(&by));
    };
    let outcome =
        outcome.into_result().map_err(|fault| Error::from(fault).with_request_id(call.id))?;
    Ok(CommandReply { outcome, durability, served_by: by })
}

/// Applies `change` to the limits and settings of a queue.
pub async fn update_settings(
    backend: &dyn Backend,
    queue: &Name,
    change: SettingsChange,
) -> Result<()> {
    execute(backend, queue, Command::Adjust(Box::new(change))).await?.set()
}

/// The reply to a query.
#[derive(Debug, Clone)]
pub struct QueryReply<T> {
    /// The result of the query.
    pub found: T,
    /// The node in charge of the queried queue, or the node in charge of all queues if there is
    /// one.
    pub owner: Option<String>,
    /// The store that holds the queues: `raft` or `redis`.
    pub store: String,
}

/// Sends a query. `read` extracts the value from the expected result variant.
pub async fn query<T>(
    backend: &dyn Backend,
    query: Query,
    read: fn(QueryResult) -> Option<T>,
) -> Result<QueryReply<T>> {
    let Served { reply, by } =
        backend.queue(QueueRequest::Read(query), Call::for_backend(backend)).await?;
    let QueueReply::Seen { seen, owner, store } = reply else {
        return Err(Error::unexpected_reply(&by));
    };
    let found = read(seen).ok_or_else(|| Error::unexpected_reply(&by))?;
    Ok(QueryReply { found, owner, store })
}

/// Fetches the statistics of a queue. Returns `None` if the queue does not exist.
pub async fn find(backend: &dyn Backend, queue: &Name) -> Result<Option<QueryReply<Stats>>> {
    let read = |result| if let QueryResult::Stats(stats) = result { Some(stats) } else { None };
    let QueryReply { found, owner, store } =
        query(backend, Query::Stats { queue: queue.clone() }, read).await?;
    Ok(found.map(|found| QueryReply { found, owner, store }))
}

/// Fetches the statistics of a queue. Fails if the queue does not exist.
pub async fn get(backend: &dyn Backend, queue: &Name) -> Result<QueryReply<Stats>> {
    find(backend, queue).await?.ok_or_else(|| no_queue_error(queue))
}

/// Fetches the settings, fences and additional counts of a queue. Returns `None` if the queue does
/// not exist.
pub async fn fetch_details(backend: &dyn Backend, queue: &Name) -> Result<Option<QueueDetails>> {
    let read = |result| if let QueryResult::Details(all) = result { Some(all) } else { None };
    Ok(query(backend, Query::Details { queue: queue.clone() }, read).await?.found)
}

pub(crate) async fn explain(backend: &dyn Backend, what: Explain) -> Result<Served<Explained>> {
    let Served { reply, by } =
        backend.queue(QueueRequest::Explain(what), Call::for_backend(backend)).await?;
    let QueueReply::Explained(reply) = reply else { return Err(Error::unexpected_reply(&by)) };
    Ok(Served { reply, by })
}

/// Fetches the timings and workers of the queues, sorted by name.
pub async fn fetch_summaries(backend: &dyn Backend) -> Result<Vec<QueueSummary>> {
    let Served { reply, by } = explain(backend, Explain::Summaries { is_local: false }).await?;
    let Explained::Summaries(all) = reply else { return Err(Error::unexpected_reply(&by)) };
    Ok(all)
}

/// Fetches the diagnostic report of a queue, including `group` if given. Returns `None` if the
/// queue does not exist.
pub async fn fetch_report(
    backend: &dyn Backend,
    queue: &Name,
    group: Option<Name>,
) -> Result<Option<QueueReport>> {
    let Served { reply, by } =
        explain(backend, Explain::Queue { queue: queue.clone(), group }).await?;
    let Explained::Queue(report) = reply else { return Err(Error::unexpected_reply(&by)) };
    Ok(report.map(|report| *report))
}

pub(super) fn no_queue_error(queue: &Name) -> Error {
    Error::new(Code::NotFound, format!("there is no queue {queue}"))
        .hint("`dsctl queue list` lists the queues; a queue is created by its first job")
        .http_hint("a queue is created by its first job")
}
