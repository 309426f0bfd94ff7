//! Finishes deletes and unconditional writes without their callers. [`dsync_core::cache::abandoned`] has the rule.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dsync::api::Changed;
use dsync::peer::CacheCall;
use dsync_core::cache::abandoned::{WriteStep, is_finished, removal, write_step};
use dsync_core::cache::op::{Condition, Key, Op, Outcome};
use dsync_core::error::Fault;
use dsync_core::format::Rule;
use dsync_core::{Code, Effect};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use super::remote_calls::{Cache, PAUSE_MAX};
use super::{BUDGET, INVALIDATE, TOGETHER};
use crate::task::spawn;

/// Maximum number of changes without a caller. Each takes about a kilobyte, plus its value.
const UNFINISHED_MAX: usize = 100_000;
/// Maximum total size of their values. Further writes only evict the old value.
const VALUE_BYTES_MAX: usize = 16 << 20;
/// The bound of a change is read once it has taken this long, so that a fast change costs no read.
const STALLED_AFTER: Duration = Duration::from_millis(200);

/// A version of the store that is being read.
type Bound = watch::Receiver<Option<u64>>;
/// The attempts to execute a delete for its caller.
type Attempts = BoxFuture<'static, Result<Changed, Fault>>;

/// The state that all abandoned changes of a node share.
#[derive(Debug)]
pub(super) struct Abandoned {
    /// A read that has not been sent yet.
    next_bound: Mutex<Option<Bound>>,
    last_version: AtomicU64,
    unfinished: AtomicUsize,
    /// Numbers the changes in the order in which they are accepted.
    accepted: AtomicU64,
    /// The number of the last unfinished write of each key. Earlier ones need not be finished.
    last_writes: Mutex<HashMap<Key, u64>>,
    /// The writes of cache lines whose versions abandoned changes wait for, by id.
    line_writes: Mutex<HashMap<u64, watch::Sender<Option<u64>>>>,
    value_bytes: Semaphore,
    turns: Semaphore,
}

impl Default for Abandoned {
    fn default() -> Self {
        Self {
            next_bound: Mutex::default(),
            last_version: 0.into(),
            unfinished: 0.into(),
            accepted: 0.into(),
            last_writes: Mutex::default(),
            line_writes: Mutex::default(),
            value_bytes: Semaphore::new(VALUE_BYTES_MAX),
            turns: Semaphore::new(4 * TOGETHER),
        }
    }
}

impl Abandoned {
    /// Records a version that the store has reached.
    pub(super) fn saw(&self, version: u64) {
        self.last_version.fetch_max(version, Ordering::Relaxed);
    }

    /// Reports the version that the write of a cache line has stored, or 0 if that is unknown.
    pub(super) fn write_ended(&self, id: u64, version: u64) {
        if let Some(waiting) = self.line_writes.lock().remove(&id) {
            waiting.send_replace(Some(version));
        }
    }

    fn add_write(&self, key: &Key, number: u64) {
        let mut writes = self.last_writes.lock();
        let last = writes.entry(key.clone()).or_default();
        *last = number.max(*last);
    }

    /// Cancels the unfinished writes of a key up to this number.
    fn end_writes(&self, key: &Key, number: u64) {
        let mut writes = self.last_writes.lock();
        if writes.get(key).is_some_and(|last| *last <= number) {
            writes.remove(key);
        }
    }

    /// Whether any change is still being finished.
    pub(super) fn are_unfinished(&self) -> bool {
        self.unfinished.load(Ordering::Relaxed) > 0
    }
}

/// A change that this node has accepted. If it is dropped while unfinished, a task finishes it.
pub(super) struct Accepted<'a> {
    cache: &'a Cache,
    key: Key,
    op: Op,
    unfinished: Option<Unfinished>,
}

struct Unfinished {
    number: u64,
    /// The write that the key's cache line had in progress when the change was accepted.
    earlier_write: Option<u64>,
    known: u64,
    bound: Option<Bound>,
    attempts: Option<Attempts>,
}

impl Cache {
    /// Accepts a change. A node that cannot serve may have received it long ago, so it does not finish it later.
    pub(super) fn accept(&self, key: Key, op: Op) -> Accepted<'_> {
        let edit = op.action.edit();
        if !edit.deletes() {
            self.shared.table.count_use(&key);
        }
        let will_finish = is_finished(&edit)
            && self.shared.backing.format().has(Rule::DurableRemovals)
            && self.shared.active.read().cannot_serve(self.now()).is_none();
        let known = if let Condition::Version(version) = edit.condition {
            version
        } else {
            self.shared.abandoned.last_version.load(Ordering::Relaxed)
        };
        let number = self.shared.abandoned.accepted.fetch_add(1, Ordering::Relaxed);
        let unfinished = will_finish.then(|| Unfinished {
            number,
            earlier_write: self.shared.table.pending_write(&key),
            known,
            bound: None,
            attempts: None,
        });
        Accepted { cache: self, key, op, unfinished }
    }

    /// Reads the version of the store. Changes that need it at the same time share the read.
    fn next_bound(&self) -> Bound {
        let begin = || {
            let (cache, (sender, bound)) = (self.clone(), watch::channel(None));
            spawn(async move {
                tokio::task::yield_now().await;
                *cache.shared.abandoned.next_bound.lock() = None;
                // The reply for any key includes the version.
                let key = cache.shared.me.node.clone().into();
                let found = cache.persist(|until| cache.read_memory(&key, until)).await;
                sender.send_replace(found.map(|(_, _, version)| version));
            });
            bound
        };
        self.shared.abandoned.next_bound.lock().get_or_insert_with(begin).clone()
    }

    /// The version that a write of the key's cache line will store, if it is still in progress. It may reach the
    /// store after a later change has read its bound.
    fn version_in_flight(&self, key: &Key, id: u64) -> Option<Bound> {
        let mut writes = self.shared.abandoned.line_writes.lock();
        self.shared.table.awaits_write(key, id).then(|| writes.entry(id).or_default().subscribe())
    }

    /// Retries a request during an outage. Returns `None` if that lasts too long, or if the node stops.
    async fn persist<T, F: Future<Output = Result<T, Fault>>>(
        &self,
        request: impl Fn(Instant) -> F,
    ) -> Option<T> {
        let end = Instant::now() + INVALIDATE;
        while Instant::now() < end && !self.is_leaving() && !self.shared.stop.is_cancelled() {
            if let Ok(done) = Box::pin(request(Instant::now() + BUDGET)).await {
                return Some(done);
            }
            sleep(PAUSE_MAX).await;
        }
        None
    }

    /// Finishes a change without its caller. Returns `None` if the node has given up.
    async fn finish(&self, key: &Key, mut op: Op, unfinished: Unfinished) -> Option<()> {
        let Unfinished { number, earlier_write, known, bound, attempts } = unfinished;
        let (state, mut bound) =
            (&self.shared.abandoned, bound.unwrap_or_else(|| self.next_bound()));
        // While its caller waited, a delete may have found a value that is newer than its bound.
        let seen = if attempts.is_some() { state.last_version.load(Ordering::Relaxed) } else { 0 };
        let in_flight = earlier_write.and_then(|id| self.version_in_flight(key, id));
        let is_plain = is_plain_write(&op);
        let is_superseded = || is_plain && state.last_writes.lock().get(key) != Some(&number);
        let memory = op.action.value().and_then(|value| {
            let bytes = u32::try_from(value.bytes.as_slice().len()).ok()?;
            state.value_bytes.try_acquire_many(bytes).ok()
        });
        if memory.is_none() {
            op = removal(&op, u64::MAX);
        }
        let mut bound = match Box::pin(self.outcome_at_home(key, attempts)).await {
            // The write of this version reached the home before the delete did.
            Some(Outcome::Unmet(Some(earlier))) => earlier,
            Some(_) => return Some(()),
            None => (*bound.wait_for(Option::is_some).await.ok()?)?.max(seen),
        };
        if let Some(mut version) = in_flight
            && let Ok(Ok(version)) = timeout(INVALIDATE, version.wait_for(Option::is_some)).await
        {
            bound = bound.max(version.unwrap_or(0));
        }
        let _turn = state.turns.acquire().await;
        let is_replaced = memory.is_some()
            && !is_superseded()
            && self.persist(|until| self.replace(key, &op, known, until)).await?;
        if is_replaced || is_superseded() {
            return Some(());
        }
        self.persist(|until| self.change(key, removal(&op, bound), until)).await.map(drop)
    }

    /// Waits for the outcome of a delete that has already reached the key's home.
    async fn outcome_at_home(&self, key: &Key, attempts: Option<Attempts>) -> Option<Outcome> {
        let attempts = spawn(attempts?);
        let (home, _) = self.home_of(key)?;
        if home != self.shared.me {
            // A home that answers has received everything that was sent to it before.
            self.ask_briefly(&home, CacheCall::Directory { key: key.clone() }).await?;
        }
        Some(attempts.await.ok()?.ok()?.outcome)
    }

    /// Replaces the value of a key if it is older than `write`. Returns whether the key has the new value.
    async fn replace(
        &self,
        key: &Key,
        write: &Op,
        known: u64,
        until: Instant,
    ) -> Result<bool, Fault> {
        // If the key changes after the first read, a retry by the client may have stored the same value.
        for _ in 0..2 {
            let (stored, ..) = self.read_memory(key, until).await?;
            match write_step(write, &stored, known) {
                WriteStep::Done => return Ok(true),
                WriteStep::Evict => break,
                WriteStep::Replace(op) => match self.change(key, op, until).await {
                    Ok(Changed { outcome: Outcome::Set, .. }) => return Ok(true),
                    Err(fault) if fault.code != Code::LimitReached => return Err(fault),
                    Ok(_) | Err(_) => {}
                },
            }
        }
        Ok(false)
    }

    /// Deletes a key. The first attempt is bounded, because it may arrive after the caller has gone.
    async fn delete_for(
        self,
        caller: Weak<()>,
        (key, op): (Key, Op),
        known: u64,
        until: Instant,
    ) -> Result<Changed, Fault> {
        let waits = || caller.strong_count() > 0;
        let changed = self.change_while(&key, removal(&op, known), until, &waits).await?;
        if !(matches!(changed.outcome, Outcome::Unmet(_)) && waits()) {
            return Ok(changed);
        }
        self.change_while(&key, op, until, &waits).await
    }

    /// Waits for a change, and starts to read its bound if it stalls.
    async fn with_bound<T>(&self, bound: &mut Option<Bound>, change: impl Future<Output = T>) -> T {
        let mut change = pin!(change);
        if let Ok(result) = timeout(STALLED_AFTER, change.as_mut()).await {
            return result;
        }
        *bound = Some(self.next_bound());
        change.await
    }
}

impl Accepted<'_> {
    /// Executes the change: see [`Cache::change`].
    pub(super) async fn run(mut self, until: Instant) -> Result<Changed, Fault> {
        let (cache, op) = (self.cache, self.op.clone());
        let is_write = op.action.value().is_some();
        let timed_out = (Instant::now() >= until).then(|| cache.unavailable("the time ran out"));
        let Some(Unfinished { number, known, bound, attempts, .. }) = &mut self.unfinished else {
            return match timed_out {
                Some(fault) if is_write => Err(fault),
                Some(_) | None => cache.change(&self.key, op, until).await,
            };
        };
        if let Some(fault) = timed_out {
            return Err(continues(fault, is_write));
        }
        let result = if is_write {
            cache.with_bound(bound, pin!(cache.change(&self.key, op, until))).await
        } else {
            let (caller, delete) = (Arc::new(()), (self.key.clone(), op));
            let deleting = cache.clone().delete_for(Arc::downgrade(&caller), delete, *known, until);
            cache.with_bound(bound, attempts.insert(Box::pin(deleting))).await
        };
        *attempts = None;
        if cache.shared.abandoned.are_unfinished()
            && matches!(result, Ok(Changed { outcome: Outcome::Set, .. }))
        {
            cache.shared.abandoned.end_writes(&self.key, *number);
        }
        match result {
            // Clients retry a write that had no effect, so it must not take effect later.
            Err(fault)
                if fault.code == Code::Unavailable
                    && !cache.is_leaving()
                    && !(is_write && fault.effect == Effect::None) =>
            {
                Err(continues(fault, is_write))
            }
            result => {
                self.unfinished = None;
                result
            }
        }
    }
}

/// Whether a change makes earlier writes unnecessary. One with a fence does not, because it may be refused.
fn is_plain_write(op: &Op) -> bool {
    op.action.value().is_some() && op.action.edit().fence.is_none()
}

/// Returns the error for a change that the node continues by itself.
fn continues(fault: Fault, is_write: bool) -> Fault {
    let work = if is_write { "replacing the old value" } else { "deleting the key" };
    let message = format!("{}; the node goes on {work}", fault.message);
    Fault { message, effect: Effect::Unknown, retryable: false, ..fault }
}

impl Drop for Accepted<'_> {
    fn drop(&mut self) {
        // Without a runtime the node has ended.
        let Some(rest) =
            self.unfinished.take().filter(|_| tokio::runtime::Handle::try_current().is_ok())
        else {
            return;
        };
        let (cache, key, op) = (self.cache.clone(), self.key.clone(), self.op.clone());
        let has_room =
            cache.shared.abandoned.unfinished.fetch_add(1, Ordering::Relaxed) < UNFINISHED_MAX;
        let write = (has_room && is_plain_write(&op)).then_some(rest.number);
        if let Some(number) = write {
            cache.shared.abandoned.add_write(&key, number);
        }
        spawn(async move {
            if !has_room || cache.finish(&key, op, rest).await.is_none() {
                tracing::warn!(%key, "a change was given up: the key may keep its old value");
            }
            if let Some(number) = write {
                cache.shared.abandoned.end_writes(&key, number);
            }
            cache.shared.abandoned.unfinished.fetch_sub(1, Ordering::Relaxed);
        });
    }
}
