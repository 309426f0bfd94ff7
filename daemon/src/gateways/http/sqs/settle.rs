//! `DeleteMessage` and `ChangeMessageVisibility`, with their batches.

use dsync_core::name::Name;
use dsync_core::queue::{Command, JobChange, Outcome, Receipt, Settled};
use dsync_ops::queue::service::{execute, if_supported};
use futures::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};

use super::attributes::{VISIBILITY, lease_ms};
use super::error::{Kind, Result, within};
use super::send::is_uuid;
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
            .map_err(|fault| Kind::InvalidReceipt.because(fault.message))
    }
}

pub(super) async fn delete(call: &Call<'_>) -> Result<Value> {
    let (queue, handle) = batch::single(call)?;
    batch::only(acknowledge(call, &queue, &[handle]).await?)
}

pub(super) async fn delete_batch(call: &Call<'_>) -> Result<Value> {
    let (queue, ids, handles) = batch::read(call)?;
    Ok(batch::answer(ids, acknowledge(call, &queue, &handles).await?))
}

/// As in SQS, a handle that is too old is no error, and still removes its message: else one that always takes longer
/// than its visibility timeout would be delivered for ever. But an id that a producer chose may be another job's by now.
async fn acknowledge(
    call: &Call<'_>,
    queue: &Name,
    handles: &[Handle],
) -> Result<Vec<Result<Value>>> {
    let parsed: Vec<_> = handles.iter().map(Handle::receipt).collect();
    let receipts: Vec<_> = parsed.iter().flatten().cloned().collect();
    if !receipts.is_empty() {
        let settled = settle(call, queue, Command::ack(receipts.clone())).await?;
        for (Receipt { id, .. }, settled) in receipts.into_iter().zip(settled) {
            if settled == Settled::Stale && is_uuid(&id) {
                let cancel = Command::ChangeJob { id, change: JobChange::Cancel };
                if_supported(execute(&call.backend, queue, cancel).await)?;
            }
        }
    }
    Ok(parsed.into_iter().map(|receipt| receipt.map(|_| json!({}))).collect())
}

pub(super) async fn change(call: &Call<'_>) -> Result<Value> {
    let (queue, handle) = batch::single(call)?;
    set_visibility(call, &queue, &handle).await
}

pub(super) async fn change_batch(call: &Call<'_>) -> Result<Value> {
    let (queue, ids, handles) = batch::read(call)?;
    let results = join_all(handles.iter().map(|handle| set_visibility(call, &queue, handle))).await;
    // SDKs retry a request, but not an entry.
    let mut errors = results.iter().filter_map(|result| result.as_ref().err());
    match errors.find(|error| matches!(error.kind, Kind::Unavailable | Kind::Denied)) {
        Some(error) => Err(error.clone()),
        None => Ok(batch::answer(ids, results)),
    }
}

async fn set_visibility(call: &Call<'_>, queue: &Name, handle: &Handle) -> Result<Value> {
    let receipts = vec![handle.receipt()?];
    let missing = || Kind::MissingParameter.because("VisibilityTimeout is missing");
    let seconds = handle.visibility_timeout.ok_or_else(missing)?;
    let command = match within("VisibilityTimeout", seconds, VISIBILITY)? {
        0 => visible_again(receipts),
        seconds => Command::Extend { receipts, lease_ms: lease_ms(seconds) },
    };
    if settle(call, queue, command).await?.contains(&Settled::Stale) {
        let text = "the message is not in flight with this receipt handle: it was deleted, or its \
                    visibility timeout is over";
        return Err(Kind::NotInFlight.because(text));
    }
    Ok(json!({}))
}

/// The deliveries count as attempts, as in SQS.
pub(super) fn visible_again(receipts: Vec<Receipt>) -> Command {
    let error = "its visibility timeout was 0".to_owned();
    Command::Nack { receipts, delay_ms: Some(0), error }
}

async fn settle(call: &Call<'_>, queue: &Name, command: Command) -> Result<Vec<Settled>> {
    let reply = execute(&call.backend, queue, command).await?;
    let Outcome::Settled(all) = &reply.outcome else { return Err(reply.unexpected().into()) };
    Ok(all.clone())
}
