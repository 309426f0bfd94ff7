//! Reads and changes of single keys, retried until there is an answer.
//!
//! - If this node has no write access to a key, the key's home node executes the change, with one
//!   message and one write. So a key that many nodes write does not move between them. With
//!   write-back, the node gets write access first, and changes the key by itself.
//! - If that access is revoked before it arrives, the home node executes the change: it serves all
//!   nodes in turn.
//! - If a read gets no cache line, because the home node is down or does not serve yet, and all
//!   members use write-through, the read is answered from the backing store. It never returns "does
//!   not exist" then, because a value that has expired there may still be readable at a node with
//!   another clock. Nor does it return a [short-lived value](dsync_core::cache::resend).
//! - A change with an unknown outcome is not repeated at another node, because the key may have
//!   changed since.

use std::time::Duration;

use dsync::api::{Changed, GetResult, Source};
use dsync::peer::{CacheAnswer, HomeCall};
use dsync_core::cache::item::Item;
use dsync_core::cache::line_events::{LineState, WaitError, WritePolicy};
use dsync_core::cache::merge::{Merged, can_merge};
use dsync_core::cache::op::{Key, Op, Outcome, Value};
use dsync_core::cache::view::News;
use dsync_core::protocol::error::CausedFault;
use dsync_core::{Code, Effect};
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::roles::cache::api::loads::check_ticket;
use crate::roles::cache::api::ordered::to_get_result;
use crate::roles::cache::directory::home_batches::VIEW_CHANGED;
use crate::roles::cache::directory::invalidation::removals::is_removed;
use crate::roles::cache::directory::local::table::{KeyLine, ReadResult, WaiterReply, Waiting};
use crate::roles::cache::eviction::pinned_limit_error;
use crate::roles::cache::shared::{Cache, increment_counter};
use crate::roles::leader::node_stopping_fault;

/// The initial and the maximum pause between attempts.
const PAUSE: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// How long to wait for a cache line before reading the backing store.
const LINE_TIMEOUT: Duration = Duration::from_millis(300);
/// Timeout of a read from the backing store.
const DIRECT_READ_TIMEOUT: Duration = Duration::from_millis(500);
const CONTENDED: &str = "the key is contended by other nodes";

/// The result of an attempt.
#[derive(Debug, Clone)]
pub(crate) enum Attempt<T> {
    Done(T),
    /// The attempt had no effect and can be retried. Holds the reason.
    Again(String),
    /// Nothing was done, because other nodes take the key away as soon as this one gets it.
    Contended,
    /// The operation may have taken effect.
    Unknown(String),
}

impl Cache {
    /// Reads a key from this node's cache line, if that needs no remote call.
    pub(crate) fn hit(&self, key: &str) -> Option<GetResult> {
        let (item, state, until) = self.hit_with(key, |item, line| {
            (item.clone(), line.state(), line.kept().and_then(|(_, _, _, until)| until))
        })?;
        Some(self.build_result(item, read_source(state), until))
    }

    /// Like `hit`, but returns only what `take` extracts, which avoids cloning the item.
    pub(crate) fn hit_with<T>(
        &self,
        key: &str,
        take: impl FnOnce(&Item<Value>, &KeyLine) -> T,
    ) -> Option<T> {
        let active = self.shared.active.read();
        self.shared.table.hit(key, &active, self.now(), take)
    }

    /// Reads a key.
    ///
    /// # Errors
    /// `Unavailable`: neither the current value nor a copy that is recent enough can be read.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn get(
        &self,
        key: &Key,
        max_stale_ms: Option<u64>,
        until: Instant,
    ) -> Result<GetResult, CausedFault> {
        // Check the pending bulk removals both before and after the read, because a node without a
        // lease only learns of them while the read is waiting.
        let before = self.last_store_state();
        loop {
            let got = self.get_possibly_invalidated(key, max_stale_ms, until).await?;
            let is_covered =
                |news: &News| is_removed(news, key.as_str(), got.value.as_ref(), got.version);
            if matches!(got.from, Source::Stale(_))
                || !(is_covered(&before) || is_covered(&self.last_store_state()))
            {
                return Ok(got);
            }
            self.delete_invalidated_value(key, got.version, until).await?;
        }
    }

    /// Reads a key without checking whether a pending removal covers its value.
    async fn get_possibly_invalidated(
        &self,
        key: &Key,
        max_stale_ms: Option<u64>,
        until: Instant,
    ) -> Result<GetResult, CausedFault> {
        let mut pause = PAUSE;
        let mut first = true;
        loop {
            if let Some(got) = self.read_if_ordered(key, max_stale_ms, until).await? {
                return Ok(got);
            }
            let found = self.with_context(false, |ctx| self.shared.table.read(key, ctx));
            let why = match found {
                ReadResult::Here { item, state, until } => {
                    return Ok(self.build_result(item, read_source(state), until));
                }
                ReadResult::Waits(waiting) => match self.wait_for_line(key, waiting, until).await {
                    Attempt::Done(got) => return Ok(got),
                    Attempt::Again(why) | Attempt::Unknown(why) => why,
                    Attempt::Contended => CONTENDED.to_owned(),
                },
            };
            if let Some(got) = self.read_directly(key, first, until).await {
                return Ok(got);
            }
            first = false;
            if let Some(got) = max_stale_ms.and_then(|most| self.read_stale_copy(key, most)) {
                return Ok(got);
            }
            if self.is_leaving() {
                return Err(node_stopping_fault());
            }
            if Instant::now() + pause >= until {
                return Err(self.unavailable(&why));
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Reads a key if the cache is in the ordered mode, to which it may have switched while the
    /// request was waiting.
    async fn read_if_ordered(
        &self,
        key: &Key,
        max_stale_ms: Option<u64>,
        until: Instant,
    ) -> Result<Option<GetResult>, CausedFault> {
        if self.replica_if_ordered().is_none() {
            return Ok(None);
        }
        let read = Box::pin(self.read_ordered(std::slice::from_ref(key), max_stale_ms, until));
        Ok(read.await?.and_then(|mut all| all.pop()))
    }

    fn build_result(&self, item: Item<Value>, from: Source, until: Option<u64>) -> GetResult {
        let ttl_ms = until.map(|until| until.saturating_sub(self.now()));
        GetResult { value: item.value, version: item.version, from, ttl_ms }
    }

    async fn wait_for_line(
        &self,
        key: &Key,
        mut waiting: Waiting,
        until: Instant,
    ) -> Attempt<GetResult> {
        let early = until.min(Instant::now() + LINE_TIMEOUT);
        let mut reply = tokio::time::timeout_at(early, waiting.recv_reply()).await;
        if reply.is_err() {
            // The home node waits for a lease to expire, or does not answer. The backing store has
            // the value.
            if let Some(got) = self.read_directly(key, false, until).await {
                return Attempt::Done(got);
            }
            reply = tokio::time::timeout_at(until, waiting.recv_reply()).await;
        }
        match reply {
            Ok(WaiterReply::Read(item, until)) => {
                Attempt::Done(self.build_result(item, Source::Fetched, until))
            }
            Ok(WaiterReply::Failed(why)) => self.handle_wait_error(key, why).await,
            Ok(WaiterReply::Changed(..)) => {
                Attempt::Again("the cache line sent an unexpected reply".to_owned())
            }
            Err(_) => Attempt::Again("the key's home node did not answer in time".to_owned()),
        }
    }

    async fn handle_wait_error<T>(&self, key: &Key, why: WaitError) -> Attempt<T> {
        match why {
            WaitError::NoLease => {
                let opened = Box::pin(self.open_session(key)).await;
                Attempt::Again(opened.err().unwrap_or_else(|| {
                    "this node first had to open a new session with the key's home node".to_owned()
                }))
            }
            WaitError::NoGrant => {
                Attempt::Again("the key's home node did not grant access".to_owned())
            }
            WaitError::Contended => Attempt::Contended,
            WaitError::Fenced => Attempt::Again("the backing store rejected the change".to_owned()),
            WaitError::Unknown => {
                Attempt::Unknown("the backing store did not confirm the change".to_owned())
            }
        }
    }

    /// Reads a key directly from the backing store, bypassing the cache lines. This is only allowed
    /// if the node knows that every change is written there before it is acknowledged.
    async fn read_directly(&self, key: &Key, first: bool, until: Instant) -> Option<GetResult> {
        let (may, covered) = {
            let active = self.shared.active.read();
            let now = self.now();
            let may = now < active.until && active.writes_through() && !active.closing;
            (may, active.session(key, now).is_some())
        };
        // With a session, request a cache line first. Read directly only after that has failed.
        if !may || (covered && first) {
            return None;
        }
        let until = until.min(Instant::now() + DIRECT_READ_TIMEOUT);
        let sent = self.now();
        let (item, ttl_ms, _) = self.read_store(key, until).await.ok()?;
        // The value may have expired in the backing store while a node still has it. Only the home
        // node knows.
        item.value.as_ref()?;
        if !self.shared.version_history.lock().may_read_directly(sent, item.version, ttl_ms) {
            return None;
        }
        // The conditions must still hold when the answer arrives.
        let active = self.shared.active.read();
        if self.now() >= active.until || !active.writes_through() {
            return None;
        }
        drop(active);
        increment_counter(&self.shared.counters.past);
        Some(self.build_result(item, Source::Memory, ttl_ms.map(|ttl| sent + ttl)))
    }

    /// Reads a copy that was current at most `most` milliseconds ago, and counts the stale read.
    pub(crate) fn read_stale_copy(&self, key: &Key, most: u64) -> Option<GetResult> {
        self.peek_stale_copy(key, most).inspect(|_| increment_counter(&self.shared.counters.stale))
    }

    /// Returns a copy that was current at most `most` milliseconds ago, without counting a read.
    pub(crate) fn peek_stale_copy(&self, key: &Key, most: u64) -> Option<GetResult> {
        if let Some(replica) = self.replica_if_ordered() {
            let (held, age) = replica.read_stale(key, most)?;
            return Some(to_get_result(held, Source::Stale(age)));
        }
        let (item, session, until) = self.shared.table.local_copy(key)?;
        let now = self.now();
        if until.is_some_and(|until| now >= until) {
            return None;
        }
        let age = self.shared.active.read().copy_age_ms(session, now).filter(|age| *age <= most)?;
        Some(self.build_result(item, Source::Stale(age), until))
    }

    /// Changes a key: here, if this node has write access, or else at its home node.
    ///
    /// # Errors
    /// `Unavailable`, with effect `Unknown` if the change may have been executed. `LimitReached`: no
    /// eviction can make room for it.
    ///
    /// # Cancel safety
    /// The change may still be executed.
    pub(crate) fn change(
        &self,
        key: &Key,
        op: Op,
        until: Instant,
    ) -> impl Future<Output = Result<Changed, CausedFault>> {
        self.change_key_until_cancelled(key, op, until, &|| true)
    }

    /// Like [`Self::change`], but starts no further attempt once `is_wanted` returns false.
    pub(crate) async fn change_key_until_cancelled(
        &self,
        key: &Key,
        op: Op,
        until: Instant,
        is_wanted: &(dyn Fn() -> bool + Sync),
    ) -> Result<Changed, CausedFault> {
        check_ticket(&op)?;
        increment_counter(&self.shared.counters.writes);
        self.record_write_size(
            key,
            op.action.value().map_or(0, |value| value.bytes.as_slice().len()),
        );
        let mut pause = PAUSE;
        let mut is_contended = false;
        loop {
            if !is_wanted() {
                return Err(self.unavailable("the change was cancelled"));
            }
            if self.replica_if_ordered().is_some()
                && let Some(result) =
                    Box::pin(self.change_ordered(&[(key.clone(), op.clone())], until)).await.pop()
            {
                return result;
            }
            let attempt = if is_contended {
                Box::pin(self.change_at_home(key, op.clone().into(), until)).await
            } else if can_merge(&op.action) && self.is_merging_enabled() {
                self.attempt_change_with_merging(key, &op, until).await
            } else {
                self.attempt_change(key, op.clone().into(), until).await
            };
            let why = match attempt {
                Attempt::Done(Changed { outcome: Outcome::NoRoom(bytes), .. }) => {
                    self.wait_for_room(bytes, until).await?;
                    if Instant::now() + PAUSE_MAX < until {
                        continue;
                    }
                    "the cache is full, and other writes used the space freed by eviction"
                        .to_owned()
                }
                Attempt::Done(Changed { outcome: Outcome::PinsFull, .. }) => {
                    return Err(pinned_limit_error());
                }
                Attempt::Done(Changed { outcome: Outcome::BeingRemoved, version }) => {
                    self.delete_invalidated_value(key, version, until).await?;
                    continue;
                }
                Attempt::Done(changed) => {
                    self.shared.abandoned.observe_version(changed.version);
                    self.count_unpinned_lock_write(key, &op.action, changed.outcome);
                    return Ok(changed);
                }
                Attempt::Contended if Instant::now() + PAUSE_MAX < until => {
                    is_contended = true;
                    continue;
                }
                Attempt::Contended => CONTENDED.to_owned(),
                Attempt::Again(why) => why,
                Attempt::Unknown(why) => return Err(unknown_outcome_fault(key, &why)),
            };
            if self.is_leaving() {
                return Err(node_stopping_fault());
            }
            if Instant::now() + pause >= until {
                return Err(self.unavailable(&why));
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }

    /// Returns whether concurrent changes of a key may be merged. With write-back they are not,
    /// because the node can apply single changes locally but must send merged ones to the store.
    fn is_merging_enabled(&self) -> bool {
        self.shared.config.write == WritePolicy::Through
    }

    /// Makes one attempt at a change, either through this node's cache line or at the key's home.
    pub(crate) fn attempt_change<'a>(
        &'a self,
        key: &'a Key,
        change: Merged,
        until: Instant,
    ) -> BoxFuture<'a, Attempt<Changed>> {
        let has = self
            .with_context(false, |ctx| (self.shared.table.access_right(key, ctx), Vec::new()))
            .is_some();
        if has || self.shared.config.write == WritePolicy::Back {
            Box::pin(self.change_here(key, change, until))
        } else {
            Box::pin(self.change_at_home(key, change, until))
        }
    }

    async fn change_here(&self, key: &Key, op: Merged, until: Instant) -> Attempt<Changed> {
        let table = &self.shared.table;
        let mut waiting = self.with_context(false, |ctx| table.change(key, op, ctx));
        match tokio::time::timeout_at(until, waiting.recv_reply()).await {
            Ok(WaiterReply::Changed(outcome, version)) => {
                Attempt::Done(Changed { outcome, version })
            }
            Ok(WaiterReply::Failed(why)) => self.handle_wait_error(key, why).await,
            Ok(WaiterReply::Read(..)) => {
                Attempt::Unknown("the cache line sent an unexpected reply".to_owned())
            }
            Err(_) => match (waiting.cancel_wait(), waiting.try_recv_reply()) {
                (_, Some(WaiterReply::Changed(outcome, version))) => {
                    Attempt::Done(Changed { outcome, version })
                }
                (true, _) => {
                    Attempt::Again("write access to the key was not granted in time".to_owned())
                }
                (false, _) => {
                    Attempt::Unknown("the backing store did not answer in time".to_owned())
                }
            },
        }
    }

    async fn change_at_home(&self, key: &Key, change: Merged, until: Instant) -> Attempt<Changed> {
        let shared = &*self.shared;
        let Some((home, epoch)) = self.home_of(key) else {
            return Attempt::Again("this node does not know the other cache nodes yet".to_owned());
        };
        let answer = if home == shared.me {
            let executing = self.handle_single_request(
                &home.node,
                epoch,
                HomeCall::Execute(key.clone(), change),
            );
            let late = Ok(CacheAnswer::Unknown);
            tokio::time::timeout_at(until, executing).await.map_or(late, Ok)
        } else {
            // Nothing is sent before there is a connection, so the change cannot have been executed
            // yet.
            tokio::select! {
                biased;
                reached = shared.peers.ensure_connected(&home.address, until) => {
                    if let Err(fault) = reached {
                        return Attempt::Again(fault.message);
                    }
                }
                () = self.wait_for_later_epoch(epoch) => {
                    return Attempt::Again(VIEW_CHANGED.to_owned());
                }
            }
            let told = self.send_change(epoch, key.clone(), change, until);
            let Ok(Ok(answer)) = tokio::time::timeout_at(until, told).await else {
                return Attempt::Unknown(format!(
                    "the key's home node {} did not answer",
                    home.node
                ));
            };
            answer
        };
        match answer {
            Ok(CacheAnswer::Executed { outcome, version }) => {
                Attempt::Done(Changed { outcome, version })
            }
            Ok(CacheAnswer::View(view)) => {
                shared.notifier.report_view(view);
                Attempt::Again(VIEW_CHANGED.to_owned())
            }
            Ok(CacheAnswer::NotNow(why)) => Attempt::Again(why),
            Ok(CacheAnswer::Unknown) => Attempt::Unknown(format!(
                "the key's home node {} timed out waiting for {} or for a node with a copy",
                home.node,
                shared.backing.name()
            )),
            Ok(_) => Attempt::Unknown(format!("{} sent an unexpected reply", home.node)),
            Err(fault) if fault.effect == Effect::None => Attempt::Again(fault.message),
            Err(fault) => Attempt::Unknown(format!(
                "the key's home node {} did not answer: {fault}",
                home.node
            )),
        }
    }
}

fn unknown_outcome_fault(key: &Key, why: &str) -> CausedFault {
    CausedFault {
        code: Code::Unavailable,
        retryable: false,
        ..CausedFault::unknown(format!("{key}: {why}; the change may have taken effect"))
    }
    .hint(
        "read the key to check whether it changed; if nobody else changes it, you can also repeat \
         the request with the same request id",
    )
}

fn read_source(state: LineState) -> Source {
    match state {
        LineState::E => Source::Exclusive,
        LineState::M | LineState::Mf => Source::Modified,
        LineState::I
        | LineState::S
        | LineState::IsD
        | LineState::ImD
        | LineState::SmD
        | LineState::Ew => Source::Shared,
    }
}
