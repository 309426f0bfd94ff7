//! Answers the requests of clients at this node.

use std::time::Duration;

use dsync::api::{
    CacheReply, CacheRequest, Changed, GetResult, KEYS_MAX, KeyRequest, RequestHeader,
    ServiceRequest as _,
};
use dsync_core::Code;
use dsync_core::cache::command::{
    Command, CommandResult, KeyView, PAGE_MAX, Query, QueryResult, Selector,
};
use dsync_core::cache::eviction::Policy;
use dsync_core::cache::marks::LOAD_LEASE_MAX_MS;
use dsync_core::cache::op::{Action, Key, Op, check_stored};
use dsync_core::cache::removal::{Scope, covers};
use dsync_core::cache::stream::{REPLY_BYTES, Transaction};
use dsync_core::protocol::error::CausedFault;
use tokio::time::Instant;

use super::loads::LoadRequest;
use crate::roles::cache::shared::{Cache, unexpected_reply};
use crate::roles::cache::{CacheRole, can_retry_on_another_node};
use crate::roles::leader::node_stopping_fault;

/// Bytes allowed for the metadata of each value in a reply.
const VALUE_OVERHEAD: usize = 64;
/// How long before its deadline a request stops waiting for a loader.
const LOAD_WAIT_MARGIN: Duration = Duration::from_millis(500);
/// Maximum total size of the prefixes in one flush. It is small because every heartbeat reply
/// includes the prefixes of all pending removals.
const PREFIXES_BYTES: usize = 4 * 1024;

impl CacheRole {
    /// Answers a request at this node.
    pub(crate) async fn serve_locally(
        &self,
        head: &RequestHeader,
        request: CacheRequest,
        until: Instant,
    ) -> Result<CacheReply, CausedFault> {
        self.cache.check_format(request.spec().since)?;
        match request {
            CacheRequest::Key(request) => {
                self.handle_key_request(head.request_id, request, until).await
            }
            CacheRequest::Invalidate { of } => {
                let id = head.request_id;
                let scope = Scope::new(vec![of.clone()], None);
                let deleted =
                    match Box::pin(self.cache.remove_ordered(id, &scope, false, until)).await? {
                        Some(deleted) => deleted,
                        None => self.invalidate_once(id, of, until).await?,
                    };
                Ok(CacheReply::Invalidated(deleted))
            }
            CacheRequest::Stats => {
                Ok(CacheReply::Stats(Box::new(Box::pin(self.stats(until)).await)))
            }
            CacheRequest::Lost { from } => {
                let from = usize::try_from(from).unwrap_or(usize::MAX);
                let (items, more) = self.cache.shared.journal.page(from, REPLY_BYTES / 2);
                Ok(CacheReply::Lost { items, more })
            }
            CacheRequest::View => Ok(CacheReply::View(self.view())),
            CacheRequest::Usage => self.cache.query_store_usage(until).await.map(CacheReply::Usage),
            CacheRequest::SetPolicy(policy) => Box::pin(self.set_policy(policy, until)).await,
        }
    }

    async fn handle_key_request(
        &self,
        id: u128,
        request: KeyRequest,
        until: Instant,
    ) -> Result<CacheReply, CausedFault> {
        let command = match request {
            KeyRequest::Get { keys, max_stale_ms } => {
                return self.read(&keys, max_stale_ms, until).await;
            }
            KeyRequest::Do { changes } => {
                let made = self.change(id, changes, until).await;
                if self.cache.is_leaving()
                    && made.iter().all(|one| can_retry_on_another_node(one.as_ref().err()))
                {
                    // No change had an effect, so the client can retry the whole request at another
                    // node.
                    return Err(node_stopping_fault());
                }
                let made = made.into_iter().map(|one| one.map_err(Into::into));
                return Ok(CacheReply::Done(made.collect()));
            }
            KeyRequest::Inspect { key } => {
                return Box::pin(self.inspect(&key, until)).await.map(CacheReply::Inspected);
            }
            KeyRequest::Line { key } => return Ok(CacheReply::Line(self.cache_line_view(&key))),
            KeyRequest::Lookups => return Ok(CacheReply::Lookups(self.hit_and_miss_counts())),
            KeyRequest::Keys { of, after, limit } => {
                let (items, more) = self
                    .list_keys_excluding_removed(&of, after, limit.clamp(1, PAGE_MAX), until)
                    .await?;
                return Ok(CacheReply::Keys { items, more });
            }
            KeyRequest::Load { key, lease_ms, wait_ms, stale_ms } => {
                let left = until.saturating_duration_since(Instant::now());
                let wait =
                    Duration::from_millis(wait_ms).min(left.saturating_sub(LOAD_WAIT_MARGIN));
                let load =
                    LoadRequest { id, key, lease_ms, stale_ms, waits_until: Instant::now() + wait };
                return Box::pin(self.cache.load(&load, until)).await.map(CacheReply::Load);
            }
            KeyRequest::RenewLoad { key, ticket, lease_ms } => {
                Command::RenewLoad { key, ticket, lease_ms }
            }
            KeyRequest::Flush { prefixes, outside, is_async } => {
                let scope =
                    Scope::new(prefixes.into_iter().map(Selector::Prefix).collect(), outside);
                return Box::pin(self.remove_all(scope, is_async, until)).await;
            }
            KeyRequest::Run { transactions, late } => {
                let running = self.cache.run_transactions(transactions, late, until);
                return running.await.map(CacheReply::Ran);
            }
            KeyRequest::ClearFence { key } => Command::ClearFence(key),
        };
        Ok(CacheReply::Found(self.cache.run(command, until).await? == CommandResult::Is(true)))
    }

    async fn remove_all(
        &self,
        scope: Scope,
        is_async: bool,
        until: Instant,
    ) -> Result<CacheReply, CausedFault> {
        let deleted =
            match self.cache.remove_ordered(rand::random(), &scope, is_async, until).await? {
                Some(deleted) => deleted,
                None => self.flush(scope, is_async, until).await?,
            };
        Ok(CacheReply::Invalidated(deleted))
    }

    async fn set_policy(&self, policy: Policy, until: Instant) -> Result<CacheReply, CausedFault> {
        self.cache.run(Command::SetPolicy { policy, if_none: false }, until).await?;
        tracing::info!(policy = policy.as_str(), "the policy of the cache was set");
        self.cache.query_store_usage(until).await.map(CacheReply::Usage)
    }

    async fn read(
        &self,
        keys: &[Key],
        max_stale_ms: Option<u64>,
        until: Instant,
    ) -> Result<CacheReply, CausedFault> {
        if let Some(read) = self.cache.read_ordered(keys, max_stale_ms, until).await? {
            return Ok(CacheReply::Read(read));
        }
        if let [only] = keys {
            return Ok(CacheReply::Read(vec![self.cache.get(only, max_stale_ms, until).await?]));
        }
        Box::pin(self.read_many(keys, max_stale_ms, until)).await
    }

    /// Executes changes, and returns a result for each.
    async fn change(
        &self,
        request: u128,
        changes: Vec<(Key, Action)>,
        until: Instant,
    ) -> Vec<Result<Changed, CausedFault>> {
        let with_id = |((key, action), place)| {
            (key, Op::with_derived_id(request.wrapping_add(place), action))
        };
        let mut changes: Vec<_> = changes.into_iter().zip(0..).map(with_id).collect();
        let mut results = self.cache.change_ordered(&changes, until).await;
        changes.drain(..results.len());
        if !changes.is_empty() {
            results.extend(self.change_many(changes, until).await);
        }
        results
    }

    /// Returns a page of keys, excluding those that are being removed, and whether more follow.
    /// Only the last page can be empty.
    async fn list_keys_excluding_removed(
        &self,
        of: &Selector,
        mut after: Option<Key>,
        most: u32,
        until: Instant,
    ) -> Result<(Vec<KeyView>, bool), CausedFault> {
        let news = self.cache.last_store_state();
        let mut limit = most;
        loop {
            let (mut page, more) = self
                .cache
                .query_key_page(Query::Keys { of: of.clone(), after, limit }, until)
                .await?;
            after = page.last().map(|view| view.key.clone());
            page.retain(|it| !covers(&news.removals, it.key.as_str(), &it.tags, it.version));
            if !page.is_empty() || !more || after.is_none() {
                let rest =
                    page.split_off(page.len().min(usize::try_from(most).unwrap_or(usize::MAX)));
                return Ok((page, more || !rest.is_empty()));
            }
            limit = PAGE_MAX;
        }
    }
}

impl Cache {
    /// Returns a page of keys, and whether more follow.
    pub(crate) async fn query_key_page(
        &self,
        query: Query,
        until: Instant,
    ) -> Result<(Vec<KeyView>, bool), CausedFault> {
        let QueryResult::Keys { keys, more } = self.query_store(query, until).await? else {
            return Err(unexpected_reply());
        };
        Ok((keys, more))
    }
}

/// Returns the approximate size of a value in a reply, in bytes.
pub(crate) fn reply_size(got: &GetResult) -> usize {
    let value = got.value.as_ref().map_or(0, |value| {
        let tags: usize = value.tags.iter().map(|tag| tag.as_str().len() + 4).sum();
        value.bytes.as_slice().len() + tags
    });
    value + VALUE_OVERHEAD
}

/// Refuses invalid requests.
pub(crate) fn validate_request(request: &CacheRequest) -> Result<(), CausedFault> {
    let CacheRequest::Key(request) = request else { return Ok(()) };
    let count = match request {
        KeyRequest::Get { keys, .. } => keys.len(),
        KeyRequest::Flush { prefixes, .. }
            if prefixes.iter().map(String::len).sum::<usize>() > PREFIXES_BYTES =>
        {
            let text = format!("the prefixes to flush exceed {PREFIXES_BYTES} bytes in total");
            return Err(CausedFault::new(Code::InvalidArgument, text)
                .hint("invalidate the prefixes one at a time"));
        }
        KeyRequest::Flush { prefixes, .. } => prefixes.len().max(1),
        KeyRequest::Do { changes } => {
            changes.iter().try_for_each(|(_, action)| check_stored(action))?;
            changes.len()
        }
        KeyRequest::Run { transactions, .. } => return Ok(Transaction::check_all(transactions)?),
        KeyRequest::Load { lease_ms: 0, .. } => {
            return Err(CausedFault::new(
                Code::InvalidArgument,
                "the lease for loading a key must be at least 1 ms",
            ));
        }
        KeyRequest::Load { lease_ms, .. } | KeyRequest::RenewLoad { lease_ms, .. }
            if *lease_ms > LOAD_LEASE_MAX_MS =>
        {
            let text = "the lease for loading a key must not be longer than an hour";
            return Err(CausedFault::new(Code::InvalidArgument, text)
                .hint("use a shorter lease and renew it"));
        }
        KeyRequest::Inspect { .. }
        | KeyRequest::Line { .. }
        | KeyRequest::Lookups
        | KeyRequest::Keys { .. }
        | KeyRequest::Load { .. }
        | KeyRequest::RenewLoad { .. }
        | KeyRequest::ClearFence { .. } => 1,
    };
    if count == 0 || count > KEYS_MAX {
        let text = format!("the request has {count} keys, but must have 1 to {KEYS_MAX}");
        return Err(CausedFault::new(Code::InvalidArgument, text)
            .hint("split the keys into several requests"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flush_is_rejected_if_its_prefixes_exceed_the_total_size_limit() {
        let refusal = |count: usize, bytes: usize| {
            let prefixes = vec!["x".repeat(bytes); count];
            let flush = KeyRequest::Flush { prefixes, outside: None, is_async: false };
            validate_request(&CacheRequest::Key(flush)).err().map(|fault| fault.code)
        };
        assert_eq!([refusal(KEYS_MAX, 16), refusal(2, 1_024)], [None, None]);
        assert_eq!(refusal(KEYS_MAX, 1_024), Some(Code::InvalidArgument));
    }
}
