//! The SQS actions that operate on a whole queue instead of on its messages.

use dsync_core::access::Right;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Command, Query, QueryResult, Settings, SettingsChange, Stats};
use dsync_ops::queue::service::{execute, fetch_details, find, query, update_settings};
use serde::Deserialize;
use serde_json::{Value, json};

use super::attributes::{self, Attributes};
use super::error::{Kind, Result, check_in_range};
use super::url::{self, QueueUrl};
use super::{AttributeNames, Call};

/// Maximum number of queues in one answer.
const PAGE: u32 = 1_000;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ByName {
    queue_name: String,
    attributes: Option<Attributes>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ByUrl {
    queue_url: QueueUrl,
    attributes: Option<Attributes>,
    attribute_names: Option<AttributeNames>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct List {
    queue_name_prefix: Option<String>,
    next_token: Option<String>,
    max_results: Option<i64>,
}

pub(super) async fn require_queue(call: &Call<'_>, queue: &Name) -> Result<Stats> {
    let found = find(&call.backend, queue).await?;
    let none = || Kind::NoQueue.with_message(format!("there is no queue {queue}"));
    found.map(|reply| reply.found).ok_or_else(none)
}

/// Parses the parameters of an action, and fetches the counts of its queue. Fails if the queue does
/// not exist.
async fn parse_and_require_queue(call: &Call<'_>) -> Result<(ByUrl, Stats)> {
    let given: ByUrl = call.parameters()?;
    let stats = require_queue(call, &given.queue_url.queue()?).await?;
    Ok((given, stats))
}

async fn fetch_settings(call: &Call<'_>, queue: &Name) -> Result<Option<Settings>> {
    let found = fetch_details(&call.backend, queue).await?;
    Ok(found.and_then(|found| found.settings))
}

/// Stores the first settings of a queue.
///
/// A writer may do that for a queue that does not exist, which its send would create as well. Celery
/// creates each queue before it sends to it, and drops the rest of a chain if that is denied.
async fn store_first_settings(
    call: &Call<'_>,
    queue: &Name,
    change: SettingsChange,
    exists: bool,
) -> Result<()> {
    // In a standard queue of SQS, the messages of one `MessageGroupId` run in parallel.
    let max_per_group = (!exists).then_some(0);
    let creation = SettingsChange { creates: true, only_if_new: true, max_per_group, ..change };
    let mut backend = call.backend.clone();
    if !exists && backend.node.access.caller().admission.right == Right::Writer {
        backend.node.access = backend.node.access.with_admin_role();
    }
    call.forget_settings();
    Ok(update_settings(&backend, queue, creation).await?)
}

/// Handles `CreateQueue`. Nothing is written if the queue already exists with these attributes, so
/// applications that call this on every start need no admin token.
pub(super) async fn create(call: &Call<'_>) -> Result<Value> {
    let ByName { queue_name, attributes } = call.parameters()?;
    let queue = url::name(&queue_name)?;
    let found = fetch_details(&call.backend, &queue).await?;
    let exists = found.is_some();
    let mut current = found.and_then(|found| found.settings);
    let change = attributes::to_settings_change(&attributes.unwrap_or_default())?;
    if current.is_none() {
        store_first_settings(call, &queue, change.clone(), exists).await?;
        // Read the settings again, because another caller may have created the queue first.
        current = fetch_settings(call, &queue).await?;
    }
    if let Some((current, wanted)) = current.zip(change.settings(current)) {
        let has = attributes::from_settings(&current);
        let wants = attributes::from_settings(&wanted);
        if let Some(name) = has.keys().chain(wants.keys()).find(|at| has.get(*at) != wants.get(*at))
        {
            let text = format!("the queue {queue} already exists with a different {name}");
            return Err(Kind::QueueExists.with_message(text));
        }
    }
    Ok(json!({ "QueueUrl": call.url(&queue) }))
}

pub(super) async fn find_url(call: &Call<'_>) -> Result<Value> {
    let queue = url::name(&call.parameters::<ByName>()?.queue_name)?;
    require_queue(call, &queue).await?;
    Ok(json!({ "QueueUrl": call.url(&queue) }))
}

pub(super) async fn list(call: &Call<'_>) -> Result<Value> {
    let List { queue_name_prefix, next_token, max_results } = call.parameters()?;
    let most = max_results.map_or(Ok(PAGE), |most| check_in_range("MaxResults", most, 1..=PAGE))?;
    let mut after = next_token.map(|name| Name::parse("NextToken", &name)).transpose()?;
    let prefix = queue_name_prefix.unwrap_or_default();
    let mut urls = Vec::new();
    let mut limit = most;
    let mut more = true;
    while more && limit > 0 {
        let page = Query::Queues { prefix: prefix.clone(), after: after.clone(), limit };
        let read = |result| {
            if let QueryResult::Queues { items, more } = result {
                Some((items, more))
            } else {
                None
            }
        };
        let (items, follow) = query(&call.backend, page, read).await?.found;
        more = follow && !items.is_empty();
        for Stats { queue, .. } in items {
            urls.push(call.url(&queue));
            (after, limit) = (Some(queue), limit.saturating_sub(1));
        }
    }
    // As in SQS, return a `NextToken` only if the caller set `MaxResults`.
    Ok(match after.filter(|_| more && max_results.is_some()) {
        Some(last) => json!({ "QueueUrls": urls, "NextToken": last.as_str() }),
        None if urls.is_empty() => json!({}),
        None => json!({ "QueueUrls": urls }),
    })
}

pub(super) async fn get_attributes(call: &Call<'_>) -> Result<Value> {
    let (given, stats) = parse_and_require_queue(call).await?;
    let settings = fetch_settings(call, &stats.queue).await?.unwrap_or_default();
    let found = attributes::get(&stats, &settings, &given.attribute_names.unwrap_or_default())?;
    Ok(if found.is_empty() { json!({}) } else { json!({ "Attributes": found }) })
}

pub(super) async fn set_attributes(call: &Call<'_>) -> Result<Value> {
    let (given, Stats { queue, .. }) = parse_and_require_queue(call).await?;
    let current = fetch_settings(call, &queue).await?;
    let change = attributes::to_settings_change(&given.attributes.unwrap_or_default())?;
    if change.settings(current) != current {
        call.forget_settings();
        update_settings(&call.backend, &queue, change).await?;
    }
    Ok(json!({}))
}

pub(super) async fn purge(call: &Call<'_>) -> Result<Value> {
    remove(call, Command::Purge).await
}

pub(super) async fn delete(call: &Call<'_>) -> Result<Value> {
    call.forget_settings();
    remove(call, Command::Delete).await
}

async fn remove(call: &Call<'_>, command: Command) -> Result<Value> {
    let (_, stats) = parse_and_require_queue(call).await?;
    execute(&call.backend, &stats.queue, command).await?.moved_count()?;
    Ok(json!({}))
}

pub(super) async fn ignore_tags(call: &Call<'_>) -> Result<Value> {
    parse_and_require_queue(call).await.map(|_| json!({}))
}
