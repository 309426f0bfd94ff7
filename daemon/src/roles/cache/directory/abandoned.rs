//! Finishes deletes and unconditional writes whose callers have disconnected or timed out. See
//! [`dsync_core::cache::abandoned`] for the rules.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dsync::api::Changed;
use dsync::peer::CacheCall;
use dsync_core::cache::abandoned::{
    WriteStep, next_write_step, outdated_value_removal, should_finish_without_caller,
};
use dsync_core::cache::command::{Query, QueryResult};
use dsync_core::cache::op::{Condition, Key, Op, Outcome};
use dsync_core::protocol::error::CausedFault;
use dsync_core::{Code, Effect};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::roles::cache::shared::{Cache, PAUSE_MAX};
use crate::roles::cache::{BUDGET, INVALIDATION_TIMEOUT, TOGETHER};
use crate::task::spawn;

/// Maximum number of abandoned changes in progress. Each uses about a kilobyte, plus its value.
const UNFINISHED_MAX: usize = 100_000;
/// Maximum total size of the values of abandoned writes. Further writes only evict the old value.
const VALUE_BYTES_MAX: usize = 16 << 20;
/// How often an abandoned write is attempted while other clients change the key. They may only
/// have renewed its time to live, or have stored the same value in a retry.
const REPLACE_ATTEMPTS: usize = 8;
/// How long a change may run before the node reads the store's version, which it needs if the
/// change is abandoned. The delay saves that read for fast changes.
const STALLED_AFTER: Duration = Duration::from_millis(200);

/// Receives a version number from the backing store when a pending request completes.
type PendingVersion = watch::Receiver<Option<u64>>;
/// The future that executes a delete, and retries it while the caller is waiting.
type Attempts = BoxFuture<'static, Result<Changed, CausedFault>>;

/// The state that all abandoned changes of a node share.
#[derive(Debug)]
pub(crate) struct Abandoned {
    /// The next read of the store's version, which changes can share until it is sent.
    next_bound: Mutex<Option<PendingVersion>>,
    last_version: AtomicU64,
    unfinished: AtomicUsize,
    /// Numbers the changes in the order in which they are accepted.
    accepted: AtomicU64,
    /// The sequence number of each key's latest abandoned write without a fencing token. That write
    /// supersedes earlier ones.
    last_writes: Mutex<HashMap<Key, u64>>,
    /// In-flight writes of cache lines, by id. Each channel reports the stored version to the
    /// abandoned changes that wait for that write.
    line_writes: Mutex<HashMap<u64, watch::Sender<Option<u64>>>>,
    value_bytes: Semaphore,
    concurrency: Semaphore,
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
            concurrency: Semaphore::new(4 * TOGETHER),
        }
    }
}

impl Abandoned {
    /// Records a version that the store has reached.
    pub(crate) fn observe_version(&self, version: u64) {
        self.last_version.fetch_max(version, Ordering::Relaxed);
    }

    /// Reports the version that the write of a cache line has stored, or 0 if that is unknown.
    pub(crate) fn notify_write_finished(&self, id: u64, version: u64) {
        if let Some(waiting) = self.line_writes.lock().remove(&id) {
            waiting.send_replace(Some(version));
        }
    }

    fn register_write(&self, key: &Key, number: u64) {
        let mut writes = self.last_writes.lock();
        let last = writes.entry(key.clone()).or_default();
        *last = number.max(*last);
    }

    /// Cancels the unfinished writes of `key`, unless one is newer than sequence number `number`.
    fn cancel_writes_up_to(&self, key: &Key, number: u64) {
        let mut writes = self.last_writes.lock();
        if writes.get(key).is_some_and(|last| *last <= number) {
            writes.remove(key);
        }
    }

    /// Returns whether any abandoned change is still in progress.
    pub(crate) fn has_unfinished_changes(&self) -> bool {
        self.unfinished.load(Ordering::Relaxed) > 0
    }
}

/// A change that this node has accepted. If it is dropped while unfinished, a task finishes it.
pub(crate) struct AcceptedChange<'a> {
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
    bound: Option<PendingVersion>,
    attempts: Option<Attempts>,
}

impl Cache {
    /// Wraps a change in a guard that can finish it if the caller goes away. The guard does nothing
    /// if this node cannot serve at the moment, because the change may have been delayed for a long
    /// time.
    pub(crate) fn accept_change(&self, key: Key, op: Op) -> AcceptedChange<'_> {
        let edit = op.action.edit();
        if !edit.deletes() {
            self.shared.table.record_key_access(key.as_str());
        }
        let will_finish = should_finish_without_caller(&edit)
            && self.shared.active.read().unavailable_reason(self.now()).is_none();
        let known = if let Condition::Version(version) = edit.condition {
            version
        } else {
            self.shared.abandoned.last_version.load(Ordering::Relaxed)
        };
        let number = self.shared.abandoned.accepted.fetch_add(1, Ordering::Relaxed);
        let unfinished = will_finish.then(|| Unfinished {
            number,
            earlier_write: self.shared.table.pending_write_id(&key),
            known,
            bound: None,
            attempts: None,
        });
        AcceptedChange { cache: self, key, op, unfinished }
    }

    /// Starts a read of the store's current version. Concurrent changes share one read.
    fn read_store_version(&self) -> PendingVersion {
        let begin = || {
            let cache = self.clone();
            let (sender, bound) = watch::channel(None);
            spawn(async move {
                tokio::task::yield_now().await;
                *cache.shared.abandoned.next_bound.lock() = None;
                // Any key will do, because every reply includes the store's version.
                let key = cache.shared.me.node.clone().into();
                let found = cache.retry_during_outage(|until| cache.read_store(&key, until)).await;
                sender.send_replace(found.map(|(_, _, version)| version));
            });
            bound
        };
        self.shared.abandoned.next_bound.lock().get_or_insert_with(begin).clone()
    }

    /// Subscribes to the version that write `id` of the key's cache line will store, or returns
    /// `None` if that write has completed. The write may reach the store after a later change has
    /// read its version bound.
    fn subscribe_to_write_version(&self, key: &Key, id: u64) -> Option<PendingVersion> {
        let mut writes = self.shared.abandoned.line_writes.lock();
        self.shared.table.awaits_write(key, id).then(|| writes.entry(id).or_default().subscribe())
    }

    /// Retries a request during an outage. Returns `None` if that lasts too long, or if the node
    /// stops.
    async fn retry_during_outage<T, F: Future<Output = Result<T, CausedFault>>>(
        &self,
        request: impl Fn(Instant) -> F,
    ) -> Option<T> {
        let end = Instant::now() + INVALIDATION_TIMEOUT;
        while Instant::now() < end && !self.is_leaving() && !self.shared.stop.is_cancelled() {
            if let Ok(done) = Box::pin(request(Instant::now() + BUDGET)).await {
                return Some(done);
            }
            sleep(PAUSE_MAX).await;
        }
        None
    }

    /// Finishes a change without its caller. Returns `None` if the node has given up.
    async fn finish_abandoned_change(
        &self,
        key: &Key,
        mut op: Op,
        unfinished: Unfinished,
    ) -> Option<()> {
        let Unfinished { number, earlier_write, known, bound, attempts } = unfinished;
        let state = &self.shared.abandoned;
        let mut bound = bound.unwrap_or_else(|| self.read_store_version());
        // While the caller was waiting, the delete may have found a value newer than `bound`. That
        // value must be deleted too.
        let seen = if attempts.is_some() { state.last_version.load(Ordering::Relaxed) } else { 0 };
        let in_flight = earlier_write.and_then(|id| self.subscribe_to_write_version(key, id));
        let is_plain = is_unfenced_write(&op);
        let is_superseded = || is_plain && state.last_writes.lock().get(key) != Some(&number);
        let memory = op.action.value().and_then(|value| {
            let bytes = u32::try_from(value.bytes.as_slice().len()).ok()?;
            state.value_bytes.try_acquire_many(bytes).ok()
        });
        if memory.is_none() {
            op = outdated_value_removal(&op, u64::MAX);
        }
        let mut bound = match Box::pin(self.wait_for_delete_outcome(key, attempts)).await {
            // The write of this version reached the home before the delete did.
            Some(Outcome::Unmet(Some(earlier))) => earlier,
            Some(_) => return Some(()),
            None => (*bound.wait_for(Option::is_some).await.ok()?)?.max(seen),
        };
        if let Some(mut version) = in_flight
            && let Ok(Ok(version)) =
                timeout(INVALIDATION_TIMEOUT, version.wait_for(Option::is_some)).await
        {
            bound = bound.max(version.unwrap_or(0));
        }
        let _permit = state.concurrency.acquire().await;
        let is_replaced = memory.is_some()
            && !is_superseded()
            && self
                .retry_during_outage(|until| self.replace_if_older(key, &op, known, until))
                .await?;
        if is_replaced || is_superseded() {
            return Some(());
        }
        self.retry_during_outage(|until| {
            self.change(key, outdated_value_removal(&op, bound), until)
        })
        .await
        .map(drop)
    }

    /// Waits for the outcome of a delete that has already reached the key's home.
    async fn wait_for_delete_outcome(
        &self,
        key: &Key,
        attempts: Option<Attempts>,
    ) -> Option<Outcome> {
        let attempts = spawn(attempts?);
        let (home, _) = self.home_of(key)?;
        if home != self.shared.me {
            // A home that answers has received everything that was sent to it before.
            self.call_with_short_timeout(&home, CacheCall::Directory { key: key.clone() }).await?;
        }
        Some(attempts.await.ok()?.ok()?.outcome)
    }

    /// Replaces the value of a key if it is older than `write`. Returns whether the key has the new
    /// value.
    async fn replace_if_older(
        &self,
        key: &Key,
        write: &Op,
        known: u64,
        until: Instant,
    ) -> Result<bool, CausedFault> {
        for _ in 0..REPLACE_ATTEMPTS {
            let (stored, ..) = self.read_store(key, until).await?;
            let mut value_version = stored.version;
            // If the key changes between the two reads, the conditional write below fails.
            if value_version > known
                && let QueryResult::ValueVersion(Some(version)) =
                    self.query_store(Query::ValueVersion(key.clone()), until).await?
            {
                value_version = version;
            }
            match next_write_step(write, &stored, value_version, known) {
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

    /// Deletes a key, retrying while `caller` is alive. The first attempt only deletes versions up
    /// to `known`, because it may reach the store after the caller has gone.
    async fn delete_while_caller_waits(
        self,
        caller: Weak<()>,
        key: Key,
        op: Op,
        known: u64,
        until: Instant,
    ) -> Result<Changed, CausedFault> {
        let waits = || caller.strong_count() > 0;
        let changed = self
            .change_key_until_cancelled(&key, outdated_value_removal(&op, known), until, &waits)
            .await?;
        if !(matches!(changed.outcome, Outcome::Unmet(_)) && waits()) {
            return Ok(changed);
        }
        self.change_key_until_cancelled(&key, op, until, &waits).await
    }

    /// Awaits `change`. If it stalls, also starts to read the store's version into `bound`.
    async fn read_store_version_if_slow<T>(
        &self,
        bound: &mut Option<PendingVersion>,
        change: impl Future<Output = T>,
    ) -> T {
        let mut change = pin!(change);
        if let Ok(result) = timeout(STALLED_AFTER, change.as_mut()).await {
            return result;
        }
        *bound = Some(self.read_store_version());
        change.await
    }
}

impl AcceptedChange<'_> {
    /// Executes the change: see [`Cache::change`].
    pub(crate) async fn run(mut self, until: Instant) -> Result<Changed, CausedFault> {
        let cache = self.cache;
        let op = self.op.clone();
        let is_write = op.action.value().is_some();
        let timed_out =
            (Instant::now() >= until).then(|| cache.unavailable("the request timed out"));
        let Some(Unfinished { number, known, bound, attempts, .. }) = &mut self.unfinished else {
            return match timed_out {
                Some(fault) if is_write => Err(fault),
                Some(_) | None => cache.change(&self.key, op, until).await,
            };
        };
        if let Some(fault) = timed_out {
            return Err(add_background_retry_notice(fault, is_write));
        }
        let result = if is_write {
            cache.read_store_version_if_slow(bound, pin!(cache.change(&self.key, op, until))).await
        } else {
            let caller = Arc::new(());
            let key = self.key.clone();
            let deleting = cache.clone().delete_while_caller_waits(
                Arc::downgrade(&caller),
                key,
                op,
                *known,
                until,
            );
            cache.read_store_version_if_slow(bound, attempts.insert(Box::pin(deleting))).await
        };
        *attempts = None;
        if cache.shared.abandoned.has_unfinished_changes()
            && matches!(result, Ok(Changed { outcome: Outcome::Set, .. }))
        {
            cache.shared.abandoned.cancel_writes_up_to(&self.key, *number);
        }
        match result {
            // Clients retry a write that had no effect, so it must not take effect later.
            Err(fault)
                if fault.code == Code::Unavailable
                    && !cache.is_leaving()
                    && !(is_write && fault.effect == Effect::None) =>
            {
                Err(add_background_retry_notice(fault, is_write))
            }
            result => {
                self.unfinished = None;
                result
            }
        }
    }
}

/// Returns whether `op` makes earlier writes of its key unnecessary. A write with a fencing token
/// does not, because it may be refused.
fn is_unfenced_write(op: &Op) -> bool {
    op.action.value().is_some() && op.action.edit().fence.is_none()
}

/// Extends `fault` to say that the node will finish the change in the background.
fn add_background_retry_notice(fault: CausedFault, is_write: bool) -> CausedFault {
    let work = if is_write { "replacing the old value" } else { "deleting the key" };
    let message = format!("{}; the node continues {work} in the background", fault.message);
    CausedFault { message, effect: Effect::Unknown, retryable: false, ..fault }
}

impl Drop for AcceptedChange<'_> {
    fn drop(&mut self) {
        // If there is no runtime, the node has shut down and cannot spawn a task.
        let Some(rest) =
            self.unfinished.take().filter(|_| tokio::runtime::Handle::try_current().is_ok())
        else {
            return;
        };
        let cache = self.cache.clone();
        let key = self.key.clone();
        let op = self.op.clone();
        let has_capacity =
            cache.shared.abandoned.unfinished.fetch_add(1, Ordering::Relaxed) < UNFINISHED_MAX;
        let write = (has_capacity && is_unfenced_write(&op)).then_some(rest.number);
        if let Some(number) = write {
            cache.shared.abandoned.register_write(&key, number);
        }
        spawn(async move {
            if !has_capacity || cache.finish_abandoned_change(&key, op, rest).await.is_none() {
                tracing::warn!(
                    %key,
                    "could not finish an interrupted write or delete: the key may keep its old value"
                );
            }
            if let Some(number) = write {
                cache.shared.abandoned.cancel_writes_up_to(&key, number);
            }
            cache.shared.abandoned.unfinished.fetch_sub(1, Ordering::Relaxed);
        });
    }
}
