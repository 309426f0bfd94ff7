//! Answers the requests of clients at this node.

use std::time::Duration;

use dsync::api::{
    CacheReply, CacheRequest, KEYS_MAX, KeyRequest, RequestHeader, ServiceRequest as _,
};
use dsync_core::cache::command::{
    Command, CommandResult, PAGE_MAX, Query, QueryResult, Selector, Task,
};
use dsync_core::cache::eviction::Policy;
use dsync_core::cache::marks::LOAD_LEASE_MAX_MS;
use dsync_core::cache::op::{Action, Key, Op, check_stored};
use dsync_core::cache::places::Places;
use dsync_core::cache::removal::Scope;
use dsync_core::cache::stream::Transaction;
use dsync_core::compat::format::Rule;
use dsync_core::protocol::error::CausedFault;
use dsync_core::{Code, Effect};
use tokio::time::Instant;

use super::Cache;
use super::loads::LoadRequest;
use crate::roles::cache::backing::unexpected_reply;
use crate::roles::leader::{node_stopping_fault, reply_deadline};

/// Maximum time for a request.
const BUDGET: Duration = Duration::from_secs(10);
/// Maximum time that a request waits for a loader, in addition to `BUDGET`.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// Maximum time for deleting all keys with a prefix or a tag.
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(600);
/// How long before its deadline a request stops waiting for a loader.
const LOAD_WAIT_MARGIN: Duration = Duration::from_millis(500);
/// Maximum total size of the prefixes in one flush. It is small because every read checks the
/// prefixes of all pending removals.
const PREFIXES_BYTES: usize = 4 * 1024;

impl Cache {
    /// Answers a request.
    pub(in crate::roles::cache) async fn serve(
        &self,
        head: &RequestHeader,
        request: CacheRequest,
        within: Duration,
    ) -> Result<CacheReply, CausedFault> {
        validate_request(&request)?;
        let is_bulk_removal = matches!(
            request,
            CacheRequest::Invalidate { .. } | CacheRequest::Key(KeyRequest::Flush { .. })
        );
        let budget = if is_bulk_removal {
            INVALIDATION_TIMEOUT
        } else {
            BUDGET + request.wait().min(WAIT_MAX)
        };
        let until = reply_deadline(Instant::now() + within.min(budget));
        match request {
            CacheRequest::Stats => {
                Ok(CacheReply::Stats(Box::new(Box::pin(self.stats(until)).await)))
            }
            CacheRequest::View => Ok(CacheReply::View(Box::pin(self.view(until)).await)),
            CacheRequest::Import => Ok(CacheReply::Import(self.importer.status())),
            CacheRequest::SkipImport => {
                Box::pin(self.importer.skip(until)).await.map(CacheReply::Found)
            }
            // An import can take minutes, so the caller should not wait for its deadline.
            _ if !matches!(request, CacheRequest::Key(KeyRequest::Line { .. }))
                && self.is_importing() =>
            {
                Err(self.importing_fault())
            }
            CacheRequest::Key(request) => self.serve_key_request(head, request, until).await,
            CacheRequest::Invalidate { of } => {
                let scope = Scope::new(vec![of], None);
                Box::pin(self.remove(head.request_id, &scope, false, until))
                    .await
                    .map(CacheReply::Invalidated)
            }
            CacheRequest::Statistics => Ok(CacheReply::Statistics(self.statistics()?.into())),
            CacheRequest::LastingPrefixes | CacheRequest::ExemptingCollections => {
                Err(CausedFault::new(Code::Incompatible, "this request needs a later dsctl"))
            }
            CacheRequest::Places => {
                let places = self.read_replica(|machine| machine.declared_places().clone())?;
                Ok(CacheReply::Places(places, self.backing.cached_limit()))
            }
            CacheRequest::Census(places) => {
                Ok(CacheReply::Census(Box::pin(self.census(places)).await?.into()))
            }
            CacheRequest::Declare(places) => {
                Box::pin(self.set_policy(Policy::Evict, places, until)).await
            }
            CacheRequest::Usage => self.evictor.query_usage(until).await.map(CacheReply::Usage),
            CacheRequest::SetPolicy(policy) => {
                Box::pin(self.set_policy(policy, Places::default(), until)).await
            }
        }
    }

    async fn serve_key_request(
        &self,
        head: &RequestHeader,
        request: KeyRequest,
        until: Instant,
    ) -> Result<CacheReply, CausedFault> {
        let task = match request {
            KeyRequest::Get { keys, max_stale_ms } => {
                return self.read(&keys, max_stale_ms, until).await.map(CacheReply::Read);
            }
            KeyRequest::Do { changes } => return self.serve_changes(head, changes, until).await,
            KeyRequest::Inspect { key } => {
                return Box::pin(self.inspect(&key, until)).await.map(CacheReply::Inspected);
            }
            KeyRequest::Elements { key, cursor } => {
                return Box::pin(self.elements(key, cursor, until)).await.map(CacheReply::Elements);
            }
            KeyRequest::Line { key } => return Ok(CacheReply::Line(self.cache_line_view(&key))),
            KeyRequest::Lookups => return Ok(CacheReply::Lookups(self.hit_and_miss_counts())),
            KeyRequest::Keys { of, after, limit } => {
                let page = Query::Keys { of, after, limit: limit.clamp(1, PAGE_MAX) };
                let QueryResult::Keys { keys, more } = self.backing.query(page, until).await?
                else {
                    return Err(unexpected_reply());
                };
                return Ok(CacheReply::Keys { items: keys, more });
            }
            KeyRequest::Load { key, lease_ms, wait_ms, stale_ms } => {
                let left = until.saturating_duration_since(Instant::now());
                let wait =
                    Duration::from_millis(wait_ms).min(left.saturating_sub(LOAD_WAIT_MARGIN));
                let load = LoadRequest {
                    id: head.request_id,
                    key,
                    lease_ms,
                    stale_ms,
                    waits_until: Instant::now() + wait,
                };
                return Box::pin(self.load(&load, until)).await.map(CacheReply::Load);
            }
            KeyRequest::RenewLoad { key, ticket, lease_ms } => {
                Task::RenewLoad { key, ticket, lease_ms }
            }
            KeyRequest::Flush { prefixes, outside, is_async } => {
                let scope =
                    Scope::new(prefixes.into_iter().map(Selector::Prefix).collect(), outside);
                let removing = Box::pin(self.remove(rand::random(), &scope, is_async, until));
                return removing.await.map(CacheReply::Invalidated);
            }
            KeyRequest::Run { transactions, late } => {
                let running = self.run_transactions(head.request_id, transactions, late, until);
                return running.await.map(CacheReply::Ran);
            }
            KeyRequest::ClearFence { key } => Task::ClearFence(key),
        };
        Ok(CacheReply::Found(self.backing.execute(task, until).await? == CommandResult::Is(true)))
    }

    /// Sets the policy. With `Evict`, `places` replace the declared ones.
    async fn set_policy(
        &self,
        policy: Policy,
        places: Places,
        until: Instant,
    ) -> Result<CacheReply, CausedFault> {
        places.check().map_err(|why| CausedFault::new(Code::InvalidArgument, why))?;
        let (list, may_declare) =
            (places.to_string(), self.backing.engine().format().has(Rule::DeclaredPlaces));
        let command = if policy == Policy::Evict && may_declare {
            Command::Declare(places)
        } else if places.is_empty() {
            Command::SetPolicy { policy, if_none: false }
        } else {
            let text = "databases and prefixes can be declared only after the upgrade is finished";
            return Err(CausedFault::new(Code::Incompatible, text)
                .hint("run `dsctl cluster upgrade --finish`, or set CACHE_EVICT on the nodes"));
        };
        self.backing.execute(Task::Log(command), until).await?;
        tracing::info!(policy = policy.as_str(), places = list, "the policy of the cache was set");
        self.evictor.query_usage(until).await.map(CacheReply::Usage)
    }

    async fn serve_changes(
        &self,
        head: &RequestHeader,
        changes: Vec<(Key, Action)>,
        until: Instant,
    ) -> Result<CacheReply, CausedFault> {
        let with_id = |((key, action), place)| {
            (key, Op::with_derived_id(head.request_id.wrapping_add(place), action))
        };
        let changes: Vec<_> = changes.into_iter().zip(0..).map(with_id).collect();
        let made = self.change(&changes, head, until).await?;
        let is_undone =
            |fault: &CausedFault| fault.effect == Effect::None && fault.code == Code::Unavailable;
        if self.leaving.is_cancelled() && made.iter().all(|one| one.as_ref().is_err_and(is_undone))
        {
            // No change had an effect, so the client can retry the whole request at another node.
            return Err(node_stopping_fault());
        }
        Ok(CacheReply::Done(made.into_iter().map(|one| one.map_err(Into::into)).collect()))
    }
}

/// Refuses invalid requests.
fn validate_request(request: &CacheRequest) -> Result<(), CausedFault> {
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
        | KeyRequest::Elements { .. }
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
