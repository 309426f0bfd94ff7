//! Deletes all keys with a prefix or a tag, once for each request.
//!
//! A repetition would not find the keys that were already deleted. So a request that is repeated
//! because its answer was lost is forwarded to the same node, wherever it arrives. That node knows
//! the first answer, or waits for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dsync::api::{CacheReply, CacheRequest, INVALIDATION_KNOWN, NodeAnswer, RequestHeader};
use dsync_core::Effect;
use dsync_core::cache::command::{Command, KeyView, Query, Selector};
use dsync_core::cache::op::{Action, Condition, Key, Op, Outcome};
use dsync_core::cache::removal::Scope;
use dsync_core::cache::view::Member;
use dsync_core::protocol::error::{Cause, CausedFault};
use futures::StreamExt as _;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::roles::cache::shared::Cache;
use crate::roles::cache::{BUDGET, CacheRole, INVALIDATION_TIMEOUT, can_retry_on_another_node};
use crate::task::spawn;

/// Maximum number of keys that are deleted in parallel, because other requests need the backing
/// store too.
const DELETE_CONCURRENCY: usize = 64;
/// Maximum number of attempts to conditionally delete a key that keeps changing while its tag is
/// invalidated.
const TAG_CHECKS_MAX: usize = 8;
/// Maximum number of invalidation results that are kept to answer retries.
const RESULTS_MAX: usize = 256;

/// The completion time and result of an invalidation, or `None` while it is running.
type InvalidationResult = Option<(Instant, Result<u64, CausedFault>)>;

/// A request to delete many keys.
#[derive(Debug)]
pub(crate) struct Invalidation {
    request: u128,
    of: Selector,
    told: watch::Receiver<InvalidationResult>,
    /// Number of keys deleted so far.
    deleted: Arc<AtomicU64>,
}

/// Returns the error of an invalidation that may have deleted some keys.
fn partial_failure(deleted: &AtomicU64, fault: CausedFault) -> CausedFault {
    let cause = Cause::PartlyInvalidated { deleted: deleted.load(Ordering::Relaxed) };
    CausedFault { message: format!("{cause}: {fault}"), effect: Effect::Unknown, ..fault }
        .because(cause)
}

impl CacheRole {
    /// Forwards an invalidation to the node that deduplicates its retries. Returns `None` if that
    /// is this node, or if that node cannot be reached.
    pub(crate) async fn forward_invalidation(
        &self,
        head: &RequestHeader,
        request: &CacheRequest,
        until: Instant,
    ) -> Option<NodeAnswer<CacheReply>> {
        let shared = &*self.cache.shared;
        if head.hops > 0 {
            return None;
        }
        let member: Member = {
            let view = &shared.active.read().view;
            let count = u128::try_from(view.members.len()).ok()?;
            let place = usize::try_from(head.request_id.checked_rem(count)?).ok()?;
            view.members.get(place)?.clone()
        };
        if member == shared.me {
            return None;
        }
        let sent = self.forwarder.forward_request(&member.address, head, request.clone(), until);
        let answer = tokio::select! {
            answer = sent => answer,
            // The node may be frozen. Keys that it has already deleted stay deleted.
            () = self.cache.wait_for_departure(&member) => return None,
        };
        match answer {
            Ok(answer) if can_retry_on_another_node(answer.result.as_ref().err()) => None,
            Ok(answer) => Some(answer),
            Err(fault) if can_retry_on_another_node(Some(&fault)) => None,
            Err(fault) => Some(self.forwarder.wrap_local_result(Err(fault))),
        }
    }

    /// Deletes the keys, or waits for the first attempt's result if this request is a retry.
    pub(crate) async fn invalidate_once(
        &self,
        request: u128,
        of: Selector,
        until: Instant,
    ) -> Result<u64, CausedFault> {
        let (mut told, deleted) = self.begin_or_join(request, of);
        let late = || partial_failure(&deleted, CausedFault::unknown("the request timed out"));
        let done = tokio::time::timeout_at(until, told.wait_for(Option::is_some)).await;
        let done = done.map_err(|_| late())?.map_err(|_| late())?;
        done.clone().map_or_else(|| Err(late()), |(_, result)| result)
    }

    /// Joins an earlier attempt with the same request id, or starts a new attempt if there was none
    /// or it failed. Returns the result channel and the count of deleted keys.
    fn begin_or_join(
        &self,
        request: u128,
        of: Selector,
    ) -> (watch::Receiver<InvalidationResult>, Arc<AtomicU64>) {
        let mut known = self.cache.shared.invalidations.lock();
        let is_over = |told: &InvalidationResult| {
            told.as_ref().is_some_and(|(at, _)| at.elapsed() >= INVALIDATION_KNOWN)
        };
        known.retain(|one| !is_over(&one.told.borrow()));
        let before = known.iter().position(|one| one.request == request && one.of == of);
        let before = before.and_then(|at| known.remove(at));
        let has_failed = |told: &InvalidationResult| matches!(told, Some((_, Err(_))));
        let (told, deleted) = match before {
            Some(one) if !has_failed(&one.told.borrow()) => (one.told.clone(), one.deleted),
            other => {
                let deleted = other.map(|one| one.deleted).unwrap_or_default();
                let (sender, told) = watch::channel(None);
                let role = self.clone();
                let of = of.clone();
                let deleted_now = Arc::clone(&deleted);
                // The deletion continues even if all callers have gone.
                let deleting = async move {
                    let scope = Scope::new(vec![of], None);
                    let result = role.cache.invalidate(request, &scope, &deleted_now, None).await;
                    sender.send_replace(Some((Instant::now(), result)));
                };
                spawn(deleting);
                (told, deleted)
            }
        };
        if known.len() >= RESULTS_MAX {
            known.pop_front();
        }
        let both = (told.clone(), Arc::clone(&deleted));
        known.push_back(Invalidation { request, of, told, deleted });
        both
    }

    /// Deletes the keys in `scope` and returns their number. Retries are not deduplicated. With
    /// `is_async`, returns 0 early if the store has recorded the removal and all nodes with a lease
    /// know of it.
    pub(crate) async fn flush(
        &self,
        scope: Scope,
        is_async: bool,
        until: Instant,
    ) -> Result<u64, CausedFault> {
        let cache = self.cache.clone();
        let (tell, recorded) = oneshot::channel();
        let deleting = spawn(async move {
            cache.invalidate(rand::random(), &scope, &AtomicU64::new(0), Some(tell)).await
        });
        let hidden = async {
            recorded.await.ok()?;
            self.cache.announce_removals().await;
            Some(0)
        };
        tokio::select! {
        Ok(result) = deleting => result,
        Some(none) = hidden, if is_async => Ok(none),
        () = tokio::time::sleep_until(until) => Err(CausedFault::unknown("the request timed out")),
        }
    }
}

impl Cache {
    /// Deletes the keys in `scope` and returns their number. Signals `recorded` if the store has
    /// recorded the invalidation as a [removal](super::removals).
    async fn invalidate(
        &self,
        request: u128,
        scope: &Scope,
        deleted: &AtomicU64,
        recorded: Option<oneshot::Sender<()>>,
    ) -> Result<u64, CausedFault> {
        if let Some(running) = self.begin_removal(request, scope).await? {
            recorded.and_then(|tell| tell.send(()).ok());
            running.finish(deleted).await?;
            return Ok(deleted.load(Ordering::Relaxed));
        }
        let listings = scope.covering_selectors();
        // Notify the store before listing keys, so that a concurrently loaded value is either
        // refused or listed.
        for of in &listings {
            self.run(Command::Invalidating(of.clone()), Instant::now() + BUDGET).await?;
        }
        for of in &listings {
            let delete = |view: KeyView, until| async move {
                Ok(scope.contains(view.key.as_str(), &view.tags)
                    && self.delete(of, view, until).await?)
            };
            self.delete_matching(of, deleted, delete).await?;
        }
        Ok(deleted.load(Ordering::Relaxed))
    }

    /// Calls `delete` for each key that matches `of`, and counts the deletions in `deleted`.
    pub(crate) async fn delete_matching<F: Future<Output = Result<bool, CausedFault>>>(
        &self,
        of: &Selector,
        deleted: &AtomicU64,
        delete: impl Fn(KeyView, Instant) -> F,
    ) -> Result<(), CausedFault> {
        let mut after = None;
        let end = Instant::now() + INVALIDATION_TIMEOUT;
        loop {
            let _turn = self.shared.removals.pages.acquire().await;
            // Ignore the caller's deadline: deletions that it interrupted would take effect without
            // being counted.
            let until = end.min(Instant::now() + BUDGET);
            let query = Query::KeysAndExpired { of: of.clone(), after };
            let listed = self.query_key_page(query, until).await;
            let (page, more) = listed.map_err(|fault| partial_failure(deleted, fault))?;
            after = page.last().map(|view| view.key.clone());
            let deletions = page.into_iter().map(|view| delete(view, until));
            let mut deletions =
                futures::stream::iter(deletions).buffer_unordered(DELETE_CONCURRENCY);
            while let Some(done) = deletions.next().await {
                let done = done.map_err(|fault| partial_failure(deleted, fault))?;
                deleted.fetch_add(u64::from(done), Ordering::Relaxed);
            }
            if !more || after.is_none() {
                return Ok(());
            }
        }
    }

    /// Deletes a key from the listing. If the key was changed since and does not have the tag any
    /// more, it stays.
    async fn delete(
        &self,
        of: &Selector,
        view: KeyView,
        until: Instant,
    ) -> Result<bool, CausedFault> {
        let KeyView { key, mut version, .. } = view;
        if let Selector::Tag(tag) = of {
            for _ in 0..TAG_CHECKS_MAX {
                let outcome = self.delete_if(&key, Condition::Version(version), until).await?;
                if !matches!(outcome, Outcome::Unmet(Some(_))) {
                    return Ok(outcome == Outcome::Deleted(true));
                }
                let now = self.get(&key, None, until).await?;
                if !now.value.is_some_and(|value| value.tags.contains(tag)) {
                    return Ok(false);
                }
                version = now.version;
            }
            // The key changed at every check, and always had the tag.
        }
        let outcome = self.delete_if(&key, Condition::Always, until).await?;
        Ok(outcome == Outcome::Deleted(true))
    }

    pub(crate) async fn delete_if(
        &self,
        key: &Key,
        condition: Condition,
        until: Instant,
    ) -> Result<Outcome, CausedFault> {
        let op = Op { request: rand::random(), action: Action::Delete { condition } };
        self.change(key, op, until).await.map(|changed| changed.outcome)
    }
}
