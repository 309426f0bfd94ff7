//! Deletes all keys with a prefix or a tag, once for each request.
//!
//! A repetition would not find the keys that were already deleted. So a request that is repeated
//! because its answer was lost is forwarded to the same node, wherever it arrives. That node knows
//! the first answer, or waits for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dsync::api::{CacheReply, CacheRequest, INVALIDATION_KNOWN, NodeAnswer, RequestHeader};
use dsync_core::Effect;
use dsync_core::cache::command::{Command, KeyView, PAGE_MAX, Query, Selector};
use dsync_core::cache::edit::WITH_EDITS;
use dsync_core::cache::op::{Action, Condition, KEY_MAX, Key, Op, Outcome};
use dsync_core::cache::view::Member;
use dsync_core::config::Store;
use dsync_core::error::{Cause, Fault};
use futures::StreamExt as _;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{BUDGET, CacheRole, INVALIDATE, may_ask_another};
use crate::task::spawn;

/// Maximum number of keys that are deleted in parallel, because others need the backing store too.
const TOGETHER: usize = 64;
/// How often a key is checked if it changes while its tag is invalidated.
const TAG_CHECKS_MAX: usize = 8;
/// Maximum number of stored answers.
const KNOWN: usize = 256;

/// The result of a request and its time, once it is known.
type InvalidationResult = Option<(Instant, Result<u64, Fault>)>;

/// A request to delete many keys.
#[derive(Debug)]
pub(super) struct Invalidation {
    request: u128,
    of: Selector,
    told: watch::Receiver<InvalidationResult>,
    /// Number of keys deleted so far.
    deleted: Arc<AtomicU64>,
}

/// The error of an invalidation that may have deleted some keys.
fn unfinished(deleted: &AtomicU64, fault: Fault) -> Fault {
    let cause = Cause::PartlyInvalidated { deleted: deleted.load(Ordering::Relaxed) };
    Fault { message: format!("{cause}: {fault}"), effect: Effect::Unknown, ..fault }.because(cause)
}

impl CacheRole {
    /// Forwards an invalidation to the node that recognises repetitions; `None`: that is this node,
    /// or the other one cannot be reached.
    pub(super) async fn where_it_is_known(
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
            () = self.cache.gone(&member) => return None,
        };
        match answer {
            Ok(answer) if may_ask_another(answer.result.as_ref().err()) => None,
            Ok(answer) => Some(answer),
            Err(fault) if may_ask_another(Some(&fault)) => None,
            Err(fault) => Some(self.forwarder.answer(Err(fault))),
        }
    }

    /// Deletes the keys, or waits for the result of the same earlier request.
    pub(super) async fn invalidate_once(
        &self,
        request: u128,
        of: Selector,
        until: Instant,
    ) -> Result<u64, Fault> {
        let (mut told, deleted) = self.begin_or_join(request, of, until);
        let late = || unfinished(&deleted, Fault::unknown("the time ran out"));
        let done = tokio::time::timeout_at(until, told.wait_for(Option::is_some)).await;
        let done = done.map_err(|_| late())?.map_err(|_| late())?;
        done.clone().map_or_else(|| Err(late()), |(_, result)| result)
    }

    /// The result of the same earlier request, or a new attempt, which continues where an earlier
    /// one stopped.
    fn begin_or_join(
        &self,
        request: u128,
        of: Selector,
        until: Instant,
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
                let (role, of, deleted_now) = (self.clone(), of.clone(), Arc::clone(&deleted));
                // It continues even if nobody waits any more.
                let deleting = async move {
                    let result = role.invalidate((of, None), &deleted_now, until).await;
                    sender.send_replace(Some((Instant::now(), result)));
                };
                spawn(deleting);
                (told, deleted)
            }
        };
        if known.len() >= KNOWN {
            known.pop_front();
        }
        let both = (told.clone(), Arc::clone(&deleted));
        known.push_back(Invalidation { request, of, told, deleted });
        both
    }

    /// Deletes all keys that do not have this prefix.
    pub(super) async fn invalidate_except(
        &self,
        prefix: &str,
        until: Instant,
    ) -> Result<u64, Fault> {
        let all = Selector::Prefix(String::new());
        Box::pin(self.invalidate((all, Some(prefix)), &AtomicU64::new(0), until)).await
    }

    async fn invalidate(
        &self,
        (of, except): (Selector, Option<&str>),
        deleted: &AtomicU64,
        until: Instant,
    ) -> Result<u64, Fault> {
        let backing = &self.cache.shared.backing;
        // A node learns the format of Redis late, and its scripts follow the store.
        let has_loads = backing.format() >= WITH_EDITS || backing.store() == Store::Redis;
        if matches!(&of, Selector::Prefix(prefix) if prefix.len() > KEY_MAX) {
            return Ok(0);
        }
        if has_loads {
            // First, so that a value is either refused or listed, whenever its load ends.
            self.cache.run(Command::Invalidating(of.clone()), until).await?;
        }
        let (mut after, end) = (None, Instant::now() + INVALIDATE);
        loop {
            // Not the caller's time: deletions that it cuts short would take effect, and not be counted.
            let until = end.min(Instant::now() + BUDGET);
            let query = if has_loads {
                Query::KeysAndExpired { of: of.clone(), after }
            } else {
                Query::Keys { of: of.clone(), after, limit: PAGE_MAX }
            };
            let listed = self.page(query, until).await;
            let (mut page, more) = listed.map_err(|fault| unfinished(deleted, fault))?;
            after = page.last().map(|view| view.key.clone());
            page.retain(|view| except.is_none_or(|prefix| !view.key.as_str().starts_with(prefix)));
            let deletions = page.into_iter().map(|view| self.delete(&of, view, until));
            let mut deletions = futures::stream::iter(deletions).buffer_unordered(TOGETHER);
            while let Some(done) = deletions.next().await {
                let done = done.map_err(|fault| unfinished(deleted, fault))?;
                deleted.fetch_add(u64::from(done), Ordering::Relaxed);
            }
            if !more || after.is_none() {
                return Ok(deleted.load(Ordering::Relaxed));
            }
        }
    }

    /// Deletes a key from the listing. If the key was changed since and does not have the tag any
    /// more, it stays.
    async fn delete(&self, of: &Selector, view: KeyView, until: Instant) -> Result<bool, Fault> {
        let KeyView { key, mut version, .. } = view;
        if let Selector::Tag(tag) = of {
            for _ in 0..TAG_CHECKS_MAX {
                let outcome = self.delete_if(&key, Condition::Version(version), until).await?;
                if !matches!(outcome, Outcome::Unmet(Some(_))) {
                    return Ok(outcome == Outcome::Deleted(true));
                }
                let now = self.cache.get(&key, None, until).await?;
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

    async fn delete_if(
        &self,
        key: &Key,
        condition: Condition,
        until: Instant,
    ) -> Result<Outcome, Fault> {
        let op = Op { request: rand::random(), action: Action::Delete { condition } };
        self.cache.change(key, op, until).await.map(|changed| changed.outcome)
    }
}
