//! The requests that the verbs of the cache send, and their errors.

use std::sync::atomic::{AtomicBool, Ordering};

use dsync::api::{CacheReply, CacheRequest, KEYS_MAX};
use dsync::cache::batch::{ChangeResult, change_all};
use dsync::cache::{CacheError, LongKey as Key};
use dsync_core::Code;
use dsync_core::cache::op::{Action, Condition, Outcome, cache_full_message, check};
use dsync_core::node::Role;
use futures::future::join_all;

use crate::node::{NodeRef, NodeReply};
use crate::{Backend, Call, Error, Reason, Result, Served};

/// Sends a cache request with the request id of this run. `read` extracts the result from the
/// expected reply variant.
pub(super) async fn send_request<T>(
    backend: &dyn Backend,
    request: impl Into<CacheRequest>,
    read: fn(CacheReply) -> Option<T>,
) -> Result<Served<T>> {
    let Served { reply, by } = backend.cache(request.into(), Call::for_backend(backend)).await?;
    let reply = read(reply).ok_or_else(|| Error::unexpected_reply(&by))?;
    Ok(Served { reply, by })
}

/// Extracts the flag from a `Found` reply.
#[expect(clippy::needless_pass_by_value, reason = "it is a reader for `request`")]
pub(super) fn extract_found(reply: CacheReply) -> Option<bool> {
    if let CacheReply::Found(is) = reply { Some(is) } else { None }
}

/// Rejects an HTTP request that has too many keys.
pub(super) fn check_key_count(backend: &dyn Backend, count: usize) -> Result<()> {
    if backend.is_paged() && count > KEYS_MAX {
        return Err(Error::usage(format!(
            "a request can have at most {KEYS_MAX} keys, but this one has {count}"
        )));
    }
    Ok(())
}

/// Changes the keys one by one, and returns a result for each. Fails as a whole only if no node
/// answered or nothing was sent.
pub(super) async fn change_keys(
    backend: &dyn Backend,
    changes: Vec<(Key, Action)>,
) -> Result<Vec<ChangeResult>> {
    check_key_count(backend, changes.len())?;
    changes
        .iter()
        .try_for_each(|(_, action)| check(action))
        .map_err(Error::from_validation_fault)?;
    backend.check_names(changes.iter().map(|(key, _)| key.as_str()).collect())?;
    let was_answered = &AtomicBool::new(false);
    let send = |id, request| async move {
        let served = backend.cache(request, Call::with_id(id)).await;
        let Served { reply, by } = served.map_err(|error| CacheError::Fault(error.into_fault()))?;
        was_answered.store(true, Ordering::Relaxed);
        Ok((reply, by))
    };
    let results = change_all(backend.request_id(), changes, send).await;
    match results.first() {
        Some(Err(first)) if !was_answered.load(Ordering::Relaxed) => {
            Err(convert_change_error(first.clone(), Condition::Always, backend.request_id()))
        }
        Some(_) | None => Ok(results),
    }
}

/// Changes one key, and returns the result and the key's version. `read` extracts the result from a
/// successful outcome.
pub(super) async fn change_one<T>(
    backend: &dyn Backend,
    key: &Key,
    action: Action,
    read: fn(&Outcome) -> Option<T>,
) -> Result<Served<(T, u64)>> {
    let condition = action.edit().condition;
    let failed = |why| convert_change_error(why, condition, backend.request_id());
    let result = change_keys(backend, vec![(key.clone(), action)]).await?.pop();
    let (changed, by) = result.ok_or_else(|| Error::unexpected_reply("a node"))?.map_err(failed)?;
    match read(&changed.outcome) {
        Some(value) => Ok(Served { reply: (value, changed.version), by }),
        None => Err(failed(CacheError::of(key, changed.outcome))),
    }
}

/// Converts the failure of a change into an error with hints. `condition` is the condition that the
/// change had.
pub fn convert_change_error(error: CacheError, condition: Condition, request_id: u128) -> Error {
    let unchanged = |text: String, reason| {
        Error::new(Code::Conflict, format!("{text}; nothing was changed")).with_reason(reason)
    };
    match error {
        CacheError::Unmet { key, version } => {
            unchanged(unmet_condition_message(key.as_str(), version, condition), Reason::ConditionUnmet)
                .with_field("version", version.map(|version| version.to_string()).into())
                .hint("`dsctl cache get KEY` shows the value and its version")
                .http_hint("GET /v1/cache/get/KEY shows the value and its version")
        }
        CacheError::NotANumber { .. } => unchanged(error.to_string(), Reason::NotANumber)
            .hint("`dsctl cache get KEY` shows the value; `dsctl cache set KEY 0` resets it")
            .http_hint("GET /v1/cache/get/KEY shows the value"),
        CacheError::Overflow { .. } => unchanged(error.to_string(), Reason::Overflow)
            .hint("`dsctl cache get KEY` shows the number")
            .http_hint("GET /v1/cache/get/KEY shows the number"),
        CacheError::Full { key, used, limit } => {
            Error::new(Code::LimitReached, format!("{key}: {}", cache_full_message(used, limit)))
                .with_reason(Reason::MemoryFull)
                .hint("delete keys, or give them a --ttl; `dsctl cache policy` shows the usage, and whether keys are evicted")
                .http_hint("delete keys, or give them a ttl")
                .retryable()
        }
        CacheError::NoRoom(fault) => Error::from(fault).with_reason(Reason::MemoryFull),
        CacheError::StaleFence { largest, .. } => unchanged(error.to_string(), Reason::StaleFence)
            .with_field("largest_token", largest.to_string().into())
            .hint("the lock has passed to somebody else: stop, or acquire it again"),
        CacheError::Superseded { .. } => unchanged(error.to_string(), Reason::Superseded)
            .hint("the loaded value may be outdated: use it for this request, but do not cache it"),
        CacheError::TooLarge(fault) => Error::from(fault).with_reason(Reason::TooLarge),
        // The automatic retries may have used up the time for which every id is remembered. After
        // that, a node recognises only the last change of each key.
        CacheError::Unknown { fault, .. } => Error::from(fault)
            .hint(
                "this is safe only if nobody else has changed the key since; if someone may have, \
                 check first: `dsctl cache get KEY`",
            )
            .http_hint(
                "a retry with the same Idempotency-Key is safe if nobody else has changed the key \
                 since; otherwise read the key first",
            )
            .with_request_id(request_id),
        CacheError::NotTried { .. } => Error::new(Code::Unavailable, error.to_string()),
        CacheError::Unavailable(fault) | CacheError::Fault(fault) => {
            Error::from(fault).with_request_id(request_id)
        }
    }
}

fn unmet_condition_message(key: &str, version: Option<u64>, condition: Condition) -> String {
    match (condition, version) {
        (Condition::Absent, Some(now)) => format!("{key} already exists (version {now})"),
        (Condition::Version(asked), Some(now)) => format!("{key} has version {now}, not {asked}"),
        (Condition::Version(asked), None) => {
            format!("there is no key {key}, so it has no version {asked}")
        }
        (Condition::Always | Condition::Absent | Condition::Present, None) => {
            format!("there is no key {key}")
        }
        (Condition::Always | Condition::Present, Some(now)) => format!("{key} has version {now}"),
    }
}

/// Sends a request to all cache nodes concurrently. The result is sorted by node name, and includes
/// the nodes that did not answer.
pub(super) async fn query_all_nodes<T>(
    backend: &dyn Backend,
    request: CacheRequest,
    read: fn(CacheReply) -> Option<T>,
) -> Result<Vec<NodeReply<T>>> {
    let mut nodes = backend.nodes().await?;
    nodes.retain(|node| node.role == Some(Role::Cache));
    nodes.sort_by(|a, b| a.label().cmp(b.label()));
    let ask = |known: NodeRef| async {
        let answer = send_request_to_node(backend, &known, request.clone(), read).await;
        NodeReply { known, answer: answer.map_err(Error::into_fault) }
    };
    Ok(join_all(nodes.into_iter().map(ask)).await)
}

/// Returns the error that `dsctl` reports if there are no cache nodes. HTTP callers, which may
/// poll, get an empty list instead.
pub(super) fn no_cache_node_error() -> Error {
    Error::new(Code::Unavailable, "no cache node is known")
        .hint("`dsctl cluster status` lists all nodes")
}

/// Sends a request to one node.
async fn send_request_to_node<T>(
    backend: &dyn Backend,
    node: &NodeRef,
    request: CacheRequest,
    read: fn(CacheReply) -> Option<T>,
) -> Result<T> {
    let Served { reply, by } = backend.cache_at(node, request).await?;
    read(reply).ok_or_else(|| Error::unexpected_reply(&by))
}

/// Returns the name and error message of each node that did not answer.
pub(super) fn unreachable_nodes<T>(
    replies: &[NodeReply<T>],
) -> impl Iterator<Item = (&str, String)> {
    replies.iter().filter_map(|one| Some((one.known.label(), one.error()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unmet_condition_error_includes_the_version() {
        let key = Key::parse("key", "user/17").unwrap().shortened();
        for (condition, version, text) in [
            (Condition::Absent, Some(3), "user/17 already exists (version 3)"),
            (Condition::Present, None, "there is no key user/17"),
            (Condition::Version(2), Some(3), "user/17 has version 3, not 2"),
            (Condition::Version(2), None, "there is no key user/17, so it has no version 2"),
        ] {
            let error =
                convert_change_error(CacheError::Unmet { key: key.clone(), version }, condition, 1);
            assert_eq!(error.fault.message, format!("{text}; nothing was changed"));
            assert_eq!(error.fault.code, Code::Conflict);
        }
    }
}
