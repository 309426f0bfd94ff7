//! Executes the per-key steps of Redis commands by sending requests to the cache.

use std::sync::OnceLock;
use std::time::Duration;

use dsync::api::{CacheReply, CacheRequest, Changed, KeyRequest, RequestHeader};
use dsync_core::cache::abandoned;
use dsync_core::cache::edit::Edit;
use dsync_core::cache::eviction::Usage;
use dsync_core::cache::op::{Condition, Key, Outcome};
use dsync_core::resp::batch::{Batch, KeySteps};
use dsync_core::resp::plan::{self, Held, Plan};
use dsync_core::resp::reply::{Failure, Reply};
use dsync_core::resp::step::Step;
use futures::StreamExt as _;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::common::Common;
use super::now_us;
use crate::gateways::node::{ANSWER_TIMEOUT, ScopedClient};
use crate::inbound::memory::{PATIENCE, REPLIES_MAX, Share};
use crate::roles::cache::CacheState;

/// Maximum number of read-modify-write attempts on a contended key.
const ATTEMPTS_MAX: u64 = 64;
/// Timeout for queries about the cache's state. It is short because clients send them while they
/// connect.
pub(super) const QUICK_TIMEOUT: Duration = Duration::from_millis(500);
/// A batch with more steps than this yields to other tasks while it checks for local hits.
const LONG_BATCH: usize = 1_024;
/// Replies of at most this many bytes skip the memory reservation.
const UNTRACKED_BYTES_MAX: usize = 128;

/// Whether a client is waiting for the results of an operation.
#[derive(Clone, Copy)]
pub(super) enum Caller<'a> {
    /// The client waits for the results until the cancellation token fires.
    Waits(&'a CancellationToken),
    /// No client is waiting. Deletes are passed to the cache, which finishes them, and
    /// unconditional writes evict their keys. Other steps fail.
    Gone,
    /// The operation runs to completion even if the client disconnects.
    Ignored,
}

impl Caller<'_> {
    pub(super) fn is_gone(self) -> bool {
        match self {
            Self::Waits(gone) => gone.is_cancelled(),
            Self::Gone => true,
            Self::Ignored => false,
        }
    }

    /// Awaits `work`, but fails as soon as the caller is gone. Otherwise the deletes queued behind
    /// `work` would run late and remove newer values.
    pub(super) async fn wait_for<T>(self, work: impl Future<Output = T>) -> Result<T, Failure> {
        let done = match self {
            Self::Waits(gone) => tokio::select! {
                biased;
                () = gone.cancelled() => None,
                done = work => Some(done),
            },
            Self::Gone => None,
            Self::Ignored => Some(work.await),
        };
        done.ok_or_else(abandoned_failure)
    }
}

/// A handle to the cache with the rights of one client.
#[derive(Clone, Copy)]
pub(super) struct Store<'a> {
    pub(super) node: &'a ScopedClient,
    pub(super) common: &'a Common,
    /// The memory reserved for the replies produced so far.
    pub(super) reply_memory: &'a Share,
    /// Maximum number of keys that are processed concurrently.
    pub(super) together: usize,
    pub(super) caller: Caller<'a>,
    /// A cache version that was observed while the client was still connected.
    pub(super) known_version: u64,
}

pub(super) fn abandoned_failure() -> Failure {
    Failure::Unknown("the command was abandoned".to_owned())
}

pub(super) fn unexpected_reply_failure() -> Failure {
    Failure::Unknown("the cache sent an unexpected reply".to_owned())
}

/// Tries to reserve `bytes` for replies without waiting. Returns whether it succeeded.
pub(super) fn try_grow(share: &Share, bytes: usize) -> bool {
    bytes <= UNTRACKED_BYTES_MAX
        || (share.account().reserved_bytes() + bytes <= REPLIES_MAX && share.try_grow(bytes))
}

/// Reserves `bytes` for replies, waiting for memory to become available if necessary.
async fn grow(share: &Share, bytes: usize, caller: Caller<'_>) -> Result<(), Failure> {
    if try_grow(share, bytes) || caller.wait_for(share.grow(bytes, REPLIES_MAX, PATIENCE)).await? {
        return Ok(());
    }
    let is_too_long = share.account().reserved_bytes() + bytes > REPLIES_MAX;
    Err(if is_too_long { Failure::TooLong(REPLIES_MAX) } else { Failure::OutOfMemory })
}

impl Store<'_> {
    /// Reserves `bytes` of additional memory for this client's replies.
    pub(super) async fn reserve_reply_memory(self, bytes: usize) -> Result<(), Failure> {
        grow(self.reply_memory, bytes, self.caller).await
    }

    pub(super) async fn send_cache_request(
        self,
        request: impl Into<CacheRequest>,
        within: Duration,
    ) -> Result<CacheReply, Failure> {
        let head = RequestHeader { request_id: rand::random(), ..RequestHeader::default() };
        let asking = std::pin::pin!(self.node.ask(request.into(), &head, Instant::now() + within));
        Ok(self.caller.wait_for(asking).await??.reply)
    }

    /// Returns the memory usage of the backing store, if it is `wanted` and the store answers
    /// quickly.
    pub(super) async fn fetch_usage_if_wanted(self, wanted: bool) -> Option<Usage> {
        let reply =
            self.send_cache_request(wanted.then_some(CacheRequest::Usage)?, QUICK_TIMEOUT).await;
        if let Ok(CacheReply::Usage(usage)) = reply { Some(usage) } else { None }
    }

    /// Returns the address and incarnation of each cache node. Fails if this node cannot serve.
    pub(super) async fn members(self) -> Result<Vec<(String, u64)>, Failure> {
        let reply = self
            .send_cache_request(CacheRequest::View, QUICK_TIMEOUT)
            .await
            .map_err(Failure::for_read_command)?;
        let CacheReply::View(view) = reply else { return Err(unexpected_reply_failure()) };
        if self.local_cache_state()?.is_none() && view.lease_ms.is_none() {
            // The cache node that answered has no lease, but may only be stopping. Check with a
            // request that a stopping node forwards, as it would forward a command.
            self.send_cache_request(CacheRequest::Usage, 2 * QUICK_TIMEOUT)
                .await
                .map_err(Failure::for_read_command)?;
        }
        Ok(view.members.into_iter().map(|member| (member.address, member.incarnation)).collect())
    }

    fn local_cache_state(self) -> Result<Option<CacheState>, Failure> {
        let state = self.node.access.local_cache().state();
        let why = state.and_then(|state| state.cannot_serve);
        why.map_or(Ok(state), |why| Err(Failure::Unavailable(why.to_owned())))
    }

    /// Fails if this node cannot serve cache requests. Used for health checks, so a cluster that
    /// has no cache passes.
    pub(super) async fn check_serving(self) -> Result<Option<CacheState>, Failure> {
        let state = self.local_cache_state()?;
        if state.is_none()
            && let Err(failure @ Failure::Unavailable(_)) = self.members().await
        {
            return Err(failure);
        }
        Ok(state)
    }

    pub(super) async fn read(self, key: &Key) -> Result<Held, Failure> {
        let request = KeyRequest::Get { keys: vec![key.clone()], max_stale_ms: None };
        let reply = self
            .send_cache_request(request, ANSWER_TIMEOUT)
            .await
            .map_err(Failure::for_read_command)?;
        let CacheReply::Read(mut all) = reply else { return Err(unexpected_reply_failure()) };
        let got = all.pop().ok_or_else(unexpected_reply_failure)?;
        let moment = got.ttl_ms.and_then(|_| self.common.recorded_expiry_time(key, got.version));
        Ok(Held { value: got.value, version: got.version, ttl_ms: got.ttl_ms, moment })
    }

    pub(super) async fn change(mut self, key: &Key, mut edit: Edit) -> Result<Changed, Failure> {
        let mut within = ANSWER_TIMEOUT;
        let mut is_write_dropped = false;
        if abandoned::should_finish_without_caller(&edit) && self.caller.is_gone() {
            // The cache finishes this change without its caller, so only allow time for forwarding
            // it to a cache node.
            let is_cache = self.node.access.local_cache().state().is_some();
            within = if is_cache { Duration::ZERO } else { QUICK_TIMEOUT };
            self.caller = Caller::Ignored;
            is_write_dropped = !edit.deletes();
            edit = abandoned::replacement_for_abandoned_edit(edit);
        }
        let request = KeyRequest::Do { changes: vec![(key.clone(), edit.into())] };
        let CacheReply::Done(mut all) = self.send_cache_request(request, within).await? else {
            return Err(unexpected_reply_failure());
        };
        if is_write_dropped {
            return Err(abandoned_failure());
        }
        Ok(all.pop().ok_or_else(unexpected_reply_failure)??)
    }

    /// Executes a plan, and returns the replies to its steps. Returns `None` if nothing was done
    /// and the key must be read first.
    async fn execute_plan(self, key: &Key, mut plan: Plan) -> Result<Option<Vec<Reply>>, Failure> {
        let Some(edit) = plan.edit.take() else { return plan.replies(None) };
        let changed = if let Some(moment) = plan.moment {
            Some(Box::pin(self.apply_edit_expiring_at(key, edit, moment)).await)
        } else if plan::is_full_overwrite(&edit) && !self.caller.is_gone() {
            let took_effect =
                |it: &Result<Changed, _>| matches!(it, Ok(it) if it.outcome == Outcome::Set);
            self.common.overwrites.set(key, Box::pin(self.change(key, edit)), took_effect).await
        } else {
            Some(Box::pin(self.change(key, edit)).await)
        };
        plan.replies(Some(changed.transpose()?.map_or(Outcome::Set, |changed| changed.outcome)))
    }

    /// Applies `edit` so that the key expires at `moment`, in milliseconds since the Unix epoch.
    async fn apply_edit_expiring_at(
        self,
        key: &Key,
        edit: Edit,
        moment: i64,
    ) -> Result<Changed, Failure> {
        let edit = plan::with_absolute_expiry(&edit, moment).unwrap_or(edit);
        let changed = self.change(key, edit).await?;
        if changed.outcome == Outcome::Set {
            self.common.record_expiry_time(key, changed.version, moment);
        }
        Ok(changed)
    }

    /// Executes the steps on a key as one change. Returns `None` if the key does not meet the
    /// condition of a `WATCH`.
    pub(super) async fn apply_steps_atomically(
        self,
        key: &Key,
        steps: &[Step],
        watched: Condition,
    ) -> Result<Option<Vec<Reply>>, Failure> {
        let memory = self.reply_memory.account().new_reservation();
        let replies = self.apply_steps_with_retries(key, steps, watched, &memory).await;
        if let Some(edit) = plan::stale_value_cleanup(steps, replies.as_ref().err())
            && (watched == Condition::Always || matches!(replies, Ok(Some(_))))
        {
            // The client gets an error whether or not the cleanup succeeds, so during an outage do
            // not make it wait for a second timeout.
            let caller = if replies.as_ref().is_err_and(Failure::is_outage) {
                Caller::Gone
            } else {
                self.caller
            };
            let cleaned = Box::pin(Self { caller, ..self }.change(key, edit)).await;
            if let (Err(Failure::Unavailable(_)), Err(unknown @ Failure::Unknown(_))) =
                (&replies, cleaned)
            {
                // The delete continues, so the client must not be told that nothing was done.
                return Err(unknown);
            }
        }
        let replies = replies?;
        steps
            .iter()
            .zip(replies.iter().flatten())
            .for_each(|(step, reply)| self.record_step_stats(step, reply));
        memory.shrink_to(Reply::deduplicated_bytes(replies.as_deref().unwrap_or_default()));
        self.reply_memory.join(&memory);
        Ok(replies)
    }

    pub(super) fn record_step_stats(self, step: &Step, reply: &Reply) {
        if matches!(step, Step::Get | Step::GetAndExpire(_) | Step::Take) {
            self.common.lookups.add([*reply != Reply::Nil, *reply == Reply::Nil]);
        } else if matches!(step, Step::TooLong(_)) {
            self.node.access.local_cache().count_refusal();
            let Reply::Error(why) = reply else { return };
            super::refusals::record_refusal(
                &*self.node.authenticator,
                Some(self.node),
                dsync_core::Code::LimitReached,
                "a Redis write",
                why,
                super::refusals::VALUE_SIZE_FIX,
            );
        }
    }

    /// Reads a key, plans the steps, and reserves the plan's memory in `memory`. If it must wait
    /// for memory, it drops the value and reads the key again afterwards.
    async fn read_key_and_plan_steps(
        self,
        key: &Key,
        steps: &[Step],
        watched: Condition,
        memory: &Share,
    ) -> Result<Option<Plan>, Failure> {
        loop {
            let held = self.read(key).await?;
            if watched != Condition::Always && held.unchanged_condition() != watched {
                return Ok(None);
            }
            let planner = if watched == Condition::Always {
                plan::plan_for_unwatched_key
            } else {
                plan::plan_after_read
            };
            let plan = planner(steps, held, now_us() / 1_000);
            let bytes = plan.bytes();
            if try_grow(memory, bytes.saturating_sub(memory.bytes())) {
                return Ok(Some(plan));
            }
            drop(plan);
            memory.shrink_to(0);
            Box::pin(grow(memory, bytes, self.caller)).await?;
        }
    }

    async fn apply_steps_with_retries(
        self,
        key: &Key,
        steps: &[Step],
        watched: Condition,
        memory: &Share,
    ) -> Result<Option<Vec<Reply>>, Failure> {
        if watched == Condition::Always
            && let Some(plan) = plan::plan_without_read(steps, now_us() / 1_000)
            && try_grow(memory, plan.bytes())
            && let Some(replies) = self.execute_plan(key, plan).await?
        {
            return Ok(Some(replies));
        }
        let mut turn = None;
        for attempt in 0..ATTEMPTS_MAX {
            if attempt > 0 && turn.is_none() {
                let waiting =
                    tokio::time::timeout(ANSWER_TIMEOUT, self.common.lock_contended_key(key));
                turn = self.caller.wait_for(waiting).await?.map_err(|_| Failure::Contended)?;
            } else if attempt > 2 {
                // The competing writers are on other nodes, so back off for a random time.
                tokio::time::sleep(Duration::from_micros(rand::random_range(0..attempt * 500)))
                    .await;
            }
            let Some(plan) = self.read_key_and_plan_steps(key, steps, watched, memory).await?
            else {
                return Ok(None);
            };
            if let Some(replies) = self.execute_plan(key, plan).await? {
                return Ok(Some(replies));
            }
        }
        Err(Failure::Contended)
    }

    /// Executes a batch, and returns the result of each command. If `is_atomic` is set, all steps
    /// on one key form one change.
    pub(super) async fn run(self, batch: Batch, is_atomic: bool) -> Vec<Result<Reply, Failure>> {
        let mut results = vec![Ok(Reply::Nil); batch.step_count()];
        let is_long = batch.step_count() > LONG_BATCH;
        let (keys, pending) = batch.split();
        let mut enter = |done: Vec<(usize, Result<Reply, Failure>)>| {
            for (place, result) in done {
                if let Some(entry) = results.get_mut(place) {
                    *entry = result;
                }
            }
        };
        let down = OnceLock::new();
        let mut work = Vec::new();
        for (key, steps) in keys {
            match self.try_read_locally(&key, &steps) {
                Some(done) => enter(done),
                None => work.push((key, steps)),
            }
            if is_long {
                tokio::task::coop::consume_budget().await;
            }
        }
        // Most commands have one key, so skip the overhead of running keys concurrently.
        if let [_] = work[..]
            && let Some((key, steps)) = work.pop()
        {
            enter(self.run_steps_on_key(key, steps, is_atomic, &down).await);
            return pending.results(results);
        }
        let mut work = futures::stream::iter(work)
            .map(|(key, steps)| self.run_steps_on_key(key, steps, is_atomic, &down))
            .buffer_unordered(self.together);
        while let Some(done) = work.next().await {
            enter(done);
        }
        pending.results(results)
    }

    /// Answers the reads of an `MGET` from a copy at this node. The prefixes of the token were checked with the command.
    fn try_read_locally(
        self,
        key: &Key,
        of_key: &KeySteps,
    ) -> Option<Vec<(usize, Result<Reply, Failure>)>> {
        if !of_key.steps.iter().all(|step| *step == Step::Get) {
            return None;
        }
        let reply = Reply::value(self.node.access.local_cache().hit(key.as_str())?.0);
        try_grow(self.reply_memory, reply.bytes()).then_some(())?;
        self.node.access.count_hits(1);
        self.record_step_stats(&Step::Get, &reply);
        Some(of_key.places.iter().map(|place| (*place, Ok(reply.clone()))).collect())
    }

    /// Executes the steps on one key. Once `down` records an outage or a lack of memory, further
    /// steps fail early instead of each waiting for its full timeout. Deletes, and the
    /// unconditional writes of a disconnected client, are still passed to the cache.
    async fn run_steps_on_key(
        self,
        key: Key,
        of_key: KeySteps,
        is_atomic: bool,
        down: &OnceLock<Failure>,
    ) -> Vec<(usize, Result<Reply, Failure>)> {
        let each =
            if is_atomic || of_key.should_merge_into_one_change() { of_key.steps.len() } else { 1 };
        let mut results = Vec::with_capacity(of_key.steps.len());
        for steps in of_key.steps.chunks(each.max(1)) {
            let store = match down.get() {
                None => Ok(self),
                Some(_) if self.caller.is_gone() || steps.iter().any(Step::is_removal) => {
                    Ok(Self { caller: Caller::Gone, ..self })
                }
                Some(failure) => Err(failure.clone()),
            };
            let done =
                async { store?.apply_steps_atomically(&key, steps, Condition::Always).await }.await;
            match done.and_then(|replies| replies.ok_or_else(unexpected_reply_failure)) {
                Ok(replies) => results.extend(replies.into_iter().map(Ok)),
                Err(failure) => {
                    if failure.is_outage() {
                        let why = "skipped because the cache was unavailable for another key";
                        down.get_or_init(|| Failure::Unavailable(why.to_owned()));
                    } else if matches!(failure, Failure::OutOfMemory | Failure::TooLong(_)) {
                        down.get_or_init(|| failure.clone());
                    }
                    results.extend(steps.iter().map(|_| Err(failure.clone())));
                }
            }
        }
        of_key.places.into_iter().zip(results).collect()
    }
}
