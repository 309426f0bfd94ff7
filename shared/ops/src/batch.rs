//! Batches: verbs with several items, each of which may fail.
//!
//! The answer has a result for each item, and counts the failures in `failed`. If a job or a change
//! of a key was refused, the HTTP gateway responds with the error from
//! [`Answer::batch_error`](crate::Answer::batch_error) instead, because a caller that checks only the
//! status would lose it. A stale receipt loses nothing, so receipts fail only if all of them do.

use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;

use crate::Error;
use crate::cache::KeyResult;
use crate::queue::{QueuePushItem, QueueReceipt};

/// The result for one item of a batch.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum BatchItem {
    /// The result for one job of `push-batch`.
    Job(QueuePushItem),
    /// The result for one receipt of `ack`, `nack`, `reject`, `release` or `extend`.
    Receipt(QueueReceipt),
    /// The result for one key of `mset` or `del`.
    Key(KeyResult),
}

/// Attaches the per-item results to the error of a batch in which `failed` items have failed.
pub(crate) fn with_items(error: Error, failed: usize, items: &[impl Serialize]) -> Error {
    let error = if failed < items.len() { error.with_effect_done() } else { error };
    error.with_field("failed", failed.into()).with_field("items", json!(items))
}
