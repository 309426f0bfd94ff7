//! Batches: verbs with several items, each of which may fail.
//!
//! The answer has a result for each item, and counts those that `failed`. If none was done, HTTP
//! answers with the error of [`Answer::batch_error`](crate::Answer::batch_error) instead, so that a
//! status of 200 always means that something was done.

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

/// Adds the items of a batch, all of which failed, to its error.
pub(crate) fn with_items(error: Error, items: &[impl Serialize]) -> Error {
    error.with("failed", items.len().into()).with("items", json!(items))
}
