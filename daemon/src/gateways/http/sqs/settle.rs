//! `DeleteMessage` and `ChangeMessageVisibility`, with their batches.

use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    Command, JobChange, JobId, JobLookup, Outcome, Query, QueryResult, Receipt, Settled, State,
};
use dsync_ops::queue::service::{execute, query};
use futures::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};

use super::attributes::{VISIBILITY, lease_ms};
use super::error::{Kind, Result, check_in_range};
use super::follow_ups::keep_unfinished_tasks;
use super::queues::require_queue;
use super::send::is_generated_uuid;
use super::{Call, batch};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Handle {
    receipt_handle: String,
    visibility_timeout: Option<i64>,
}

impl Handle {
    fn receipt(&self) -> Result<Receipt> {
        Receipt::parse(&self.receipt_handle)
            .map_err(|fault| Kind::InvalidReceipt.with_message(fault.message))
    }

    fn has_message_id(&self, id: &str) -> bool {
        self.receipt().is_ok_and(|receipt| receipt.id.as_str() == id)
    }
}

pub(super) async fn delete(call: &Call<'_>) -> Result<Value> {
    let (queue, handle) = batch::parse_single_request(call)?;
    batch::single_result(acknowledge(call, &queue, &[handle]).await?)
}

pub(super) async fn delete_batch(call: &Call<'_>) -> Result<Value> {
    let (queue, ids, handles) = batch::parse_batch_request(call, Handle::has_message_id)?;
    Ok(batch::batch_response(ids, acknowledge(call, &queue, &handles).await?))
}

/// Deletes the messages with these receipt handles.
///
/// As in SQS, an expired handle is not an error, and still deletes its message. Otherwise a
/// message that always takes longer than its visibility timeout would be redelivered forever.
async fn acknowledge(
    call: &Call<'_>,
    queue: &Name,
    handles: &[Handle],
) -> Result<Vec<Result<Value>>> {
    let parsed: Vec<_> = handles.iter().map(Handle::receipt).collect();
    let receipts = parsed.iter().flatten().cloned().collect();
    let receipts = keep_unfinished_tasks(call, queue, receipts).await?;
    if !receipts.is_empty() {
        let settled = settle(call, queue, Command::ack(receipts.clone())).await?;
        if settled.contains(&Settled::Stale) {
            require_queue(call, queue).await?;
        }
        for (receipt, _) in
            receipts.into_iter().zip(settled).filter(|(_, how)| *how == Settled::Stale)
        {
            // A generated UUID is never reused, so the job can be cancelled by id. Other ids need a
            // late ack, which verifies that it is the same job.
            let command = if is_generated_uuid(&receipt.id) {
                Command::ChangeJob { id: receipt.id, change: JobChange::Cancel }
            } else {
                Command::late_ack(receipt)
            };
            execute(&call.backend, queue, command).await?;
        }
    }
    Ok(parsed.into_iter().map(|receipt| receipt.map(|_| json!({}))).collect())
}

pub(super) async fn change_visibility(call: &Call<'_>) -> Result<Value> {
    let (queue, handle) = batch::parse_single_request(call)?;
    set_visibility(call, &queue, &handle).await
}

pub(super) async fn change_visibility_batch(call: &Call<'_>) -> Result<Value> {
    let (queue, ids, handles) = batch::parse_batch_request(call, Handle::has_message_id)?;
    let results = join_all(handles.iter().map(|handle| set_visibility(call, &queue, handle))).await;
    // Fail the whole request on these errors, because SDKs retry requests but not single entries.
    let mut errors = results.iter().filter_map(|result| result.as_ref().err());
    match errors
        .find(|error| matches!(error.kind, Kind::Unavailable | Kind::Denied | Kind::NoQueue))
    {
        Some(error) => Err(error.clone()),
        None => Ok(batch::batch_response(ids, results)),
    }
}

async fn set_visibility(call: &Call<'_>, queue: &Name, handle: &Handle) -> Result<Value> {
    let receipt = handle.receipt()?;
    let missing = || Kind::MissingParameter.with_message("VisibilityTimeout is missing");
    let seconds = handle.visibility_timeout.ok_or_else(missing)?;
    let seconds = check_in_range("VisibilityTimeout", seconds, VISIBILITY)?;
    let receipts = vec![receipt.clone()];
    let command = match seconds {
        0 => make_visible_command(receipts),
        seconds => Command::Extend { receipts, lease_ms: lease_ms(seconds) },
    };
    let is_stale = settle(call, queue, command).await?.contains(&Settled::Stale);
    // A repeated nack gets the same reply as the first, even if the client has since used the
    // handle to make the message invisible again. So with a timeout of 0, the handle is always
    // treated as possibly stale.
    if is_stale || seconds == 0 {
        set_visibility_without_lease(call, queue, receipt, u64::from(seconds) * 1_000).await?;
    }
    Ok(json!({}))
}

/// Changes the visibility of a message whose receipt handle no longer has a lease.
///
/// As in SQS, a stale handle is not an error unless it has deleted the message. Any error here
/// would terminate a Celery worker. A message that is waiting for redelivery is rescheduled, unless
/// that could reorder its group. A message leased to another consumer is left unchanged.
async fn set_visibility_without_lease(
    call: &Call<'_>,
    queue: &Name,
    receipt: Receipt,
    delay_ms: u64,
) -> Result<()> {
    match look_up(call, queue, &receipt.id, false).await? {
        JobLookup::Unknown => drop(require_queue(call, queue).await?),
        JobLookup::Ended(_) => {
            // The job has ended, so this ack only reveals whether the same receipt acked it before.
            if settle(call, queue, Command::ack(vec![receipt])).await? == [Settled::Done] {
                let text = "the message was deleted with this ReceiptHandle";
                return Err(Kind::InvalidParameter.with_message(text));
            }
        }
        JobLookup::Present(job) => {
            let state = job.view.state;
            let changes = state == State::Delayed || (state == State::Ready && delay_ms > 0);
            // A job that was never delivered must be a newer job that reuses the id.
            let was_delivered = job.view.consumer.is_some();
            // Delaying the job would let the next job in its group overtake it.
            let keeps_order = job.group.is_some() && call.settings(queue).await?.max_per_group > 0;
            if changes && was_delivered && !keeps_order {
                let change = JobChange::Reschedule { delay_ms, at_ms: None };
                execute(&call.backend, queue, Command::ChangeJob { id: receipt.id, change })
                    .await?;
            }
        }
    }
    Ok(())
}

/// Looks up a job. Its payload is truncated unless `whole` is set.
pub(super) async fn look_up(
    call: &Call<'_>,
    queue: &Name,
    id: &JobId,
    whole: bool,
) -> Result<JobLookup> {
    let lookup = Query::Lookup { queue: queue.clone(), id: id.clone(), whole };
    let read = |result| if let QueryResult::Lookup(found) = result { Some(found) } else { None };
    Ok(query(&call.backend, lookup, read).await?.found)
}

/// Returns the command that makes these messages visible again immediately. Their deliveries count
/// as attempts, as in SQS.
pub(super) fn make_visible_command(receipts: Vec<Receipt>) -> Command {
    let error = "its visibility timeout was 0".to_owned();
    Command::Nack { receipts, delay_ms: Some(0), error }
}

async fn settle(call: &Call<'_>, queue: &Name, command: Command) -> Result<Vec<Settled>> {
    let reply = execute(&call.backend, queue, command).await?;
    let Outcome::Settled(all) = &reply.outcome else {
        return Err(reply.unexpected_outcome_error().into());
    };
    Ok(all.clone())
}
