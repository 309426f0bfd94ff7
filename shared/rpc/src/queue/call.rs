//! Sends one command to a queue.

use std::time::Duration;

use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, JobId, JobLookup, Outcome, Query, QueryResult, Stats};
use dsync_core::time::millis;
use dsync_core::{Code, Fault};

use super::error::QueueError;
use crate::api::{Durability, QueueReply, QueueRequest};
use crate::client::{CallOptions, Client};

/// Options of a command.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CommandOptions {
    /// Maximum wait of a pop.
    pub(super) wait: Duration,
    /// The timeout in addition to the wait, or `None` for the client's timeout.
    pub(super) timeout: Option<Duration>,
    /// The request id, or 0 for a random id.
    pub(super) request_id: u128,
    pub(super) durability: Option<Durability>,
}

/// Sends a command, and retries it within its timeout if this is safe. Invalid commands are refused
/// here.
pub(super) async fn send_queue_command(
    client: &Client,
    queue: &Name,
    mut command: Command,
    opts: CommandOptions,
) -> Result<(Outcome, Durability), QueueError> {
    dsync_core::queue::check(&command)?;
    if super::follow_up::is_called_from_job() {
        command.mark_push_from_running_job();
    }
    let wait_ms = millis(opts.wait);
    let request =
        QueueRequest::Do { queue: queue.clone(), command, wait_ms, durability: opts.durability };
    match send(client, request, opts).await? {
        QueueReply::Outcome { outcome, durability } => Ok((outcome, durability)),
        other @ (QueueReply::Seen { .. }
        | QueueReply::Ring(_)
        | QueueReply::Explained(_)
        | QueueReply::Schedule(_)
        | QueueReply::Clock { .. }
        | QueueReply::AckedAndPopped(..)) => Err(unexpected_reply_error(&other)),
    }
}

/// Sends a request, and retries it within its timeout if this is safe.
pub(super) async fn send(
    client: &Client,
    request: QueueRequest,
    opts: CommandOptions,
) -> Result<QueueReply, QueueError> {
    let timeout = opts.timeout.unwrap_or(client.call_timeout()) + opts.wait;
    let options = CallOptions { timeout, request_id: opts.request_id, target: None };
    Ok(client.queue(request, options).await?.result?)
}

/// Sends a query.
pub(super) async fn send_query(client: &Client, query: Query) -> Result<QueryResult, QueueError> {
    let options = CallOptions { timeout: client.call_timeout(), ..CallOptions::default() };
    let reply = client.queue(QueueRequest::Read(query), options).await?.result?;
    let QueueReply::Seen { seen, .. } = reply else { return Err(unexpected_reply_error(&reply)) };
    Ok(seen)
}

/// Returns the job counts of a queue, or `None` if the queue does not exist.
pub(super) async fn stats(client: &Client, queue: &Name) -> Result<Option<Stats>, QueueError> {
    let seen = send_query(client, Query::Stats { queue: queue.clone() }).await?;
    let QueryResult::Stats(stats) = seen else { return Err(unexpected_reply_error(&seen)) };
    Ok(stats)
}

/// Looks up a job by its id. If `whole` is set, the result includes the full payload.
pub(super) async fn lookup(
    client: &Client,
    queue: &Name,
    id: &JobId,
    whole: bool,
) -> Result<JobLookup, QueueError> {
    find(client, Query::Lookup { queue: queue.clone(), id: id.clone(), whole }).await
}

/// Sends a query for one job.
pub(super) async fn find(client: &Client, query: Query) -> Result<JobLookup, QueueError> {
    let seen = send_query(client, query).await?;
    let QueryResult::Lookup(found) = seen else { return Err(unexpected_reply_error(&seen)) };
    Ok(found)
}

pub(super) fn unexpected_reply_error(reply: &impl std::fmt::Debug) -> QueueError {
    Fault::new(Code::Incompatible, format!("unexpected reply: {reply:?}")).into()
}
