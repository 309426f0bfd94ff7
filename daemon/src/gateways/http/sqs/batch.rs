//! Parsing and responses shared by the three SQS batch actions.

use std::collections::BTreeSet;

use dsync_core::protocol::name::Name;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::Call;
use super::error::{Kind, Result};
use super::url::QueueUrl;

/// Maximum number of entries in a batch, and of messages returned by one poll.
pub(super) const ENTRIES_MAX: u32 = 10;

/// The parameters of a single-message action. `T` is the same type as for a batch entry.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Single<T> {
    queue_url: QueueUrl,
    #[serde(flatten)]
    entry: T,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Batch<T> {
    queue_url: QueueUrl,
    entries: Option<Vec<Entry<T>>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Entry<T> {
    id: String,
    #[serde(flatten)]
    entry: T,
}

/// Parses a single-message request into its queue and its parameters.
pub(super) fn parse_single_request<T: DeserializeOwned>(call: &Call<'_>) -> Result<(Name, T)> {
    let Single { queue_url, entry } = call.parameters()?;
    Ok((queue_url.queue()?, entry))
}

/// Extracts the result of a single-message action from a list of one result.
pub(super) fn single_result(mut results: Vec<Result<Value>>) -> Result<Value> {
    results
        .pop()
        .unwrap_or_else(|| Err(Kind::Internal.with_message("the queue returned no result")))
}

/// Parses a batch request into its queue, entry ids and entry parameters.
///
/// Consumers use message ids as entry ids, but a job id need not be a valid SQS id. An entry id is
/// therefore also valid if `is_message_id` accepts it.
pub(super) fn parse_batch_request<T: DeserializeOwned>(
    call: &Call<'_>,
    is_message_id: fn(&T, &str) -> bool,
) -> Result<(Name, Vec<String>, Vec<T>)> {
    let Batch { queue_url, entries } = call.parameters()?;
    let queue = queue_url.queue()?;
    let entries = entries.unwrap_or_default();
    let count = u32::try_from(entries.len()).unwrap_or(u32::MAX);
    if count == 0 {
        return Err(Kind::EmptyBatch.with_message("a batch needs at least one entry"));
    }
    if count > ENTRIES_MAX {
        let text = format!("the batch has {count} entries: at most {ENTRIES_MAX} are allowed");
        return Err(Kind::TooManyEntries.with_message(text));
    }
    let mut seen = BTreeSet::new();
    if let Some(Entry { id, .. }) = entries.iter().find(|entry| !seen.insert(&entry.id)) {
        return Err(Kind::RepeatedEntryId.with_message(format!("Id {id} repeated.")));
    }
    if !entries.iter().all(|Entry { id, entry }| is_valid_entry_id(id) || is_message_id(entry, id))
    {
        let text = "the Id of an entry must be 1 to 80 letters, digits, hyphens and underscores";
        return Err(Kind::InvalidEntryId.with_message(text));
    }
    let (ids, entries) = entries.into_iter().map(|Entry { id, entry }| (id, entry)).unzip();
    Ok((queue, ids, entries))
}

fn is_valid_entry_id(id: &str) -> bool {
    (1..=80).contains(&id.len())
        && id.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
}

/// Builds the response to a batch from the result of each entry. Successful results must be JSON
/// objects.
pub(super) fn batch_response(ids: Vec<String>, results: Vec<Result<Value>>) -> Value {
    let (mut successful, mut failed) = (Vec::new(), Vec::new());
    for (id, result) in ids.into_iter().zip(results) {
        match result {
            Ok(mut fields) => {
                fields.as_object_mut().map(|all| all.insert("Id".to_owned(), id.into()));
                successful.push(fields);
            }
            Err(error) => failed.push(error.to_batch_failure(&id)),
        }
    }
    json!({ "Successful": successful, "Failed": failed })
}
