//! Finishes a delete whose caller has gone, or has got an error: most cache adapters would never send it again.
//!
//! A late delete must not take a later value, which may be another client's lock. So the node first reads the store's
//! version, the *bound*, and the store spares what was set after it. Deletes that come together share that read.
//!
//! It is unknown what came first if the store is slow to tell, or if another write waited at the key's home. Then a
//! miss is better than an old value, and both are better than a lost lock: the value goes only if it could be evicted.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dsync::api::Changed;
use dsync::peer::CacheCall;
use dsync_core::cache::op::{Condition, Key, Op, Outcome};
use dsync_core::cache::removal::late_deletes;
use dsync_core::error::Fault;
use dsync_core::format::Rule;
use dsync_core::{Code, Effect};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::remote_calls::{Cache, PAUSE_MAX};
use super::{BUDGET, INVALIDATE, TOGETHER};
use crate::task::spawn;

/// Maximum number of deletes without a caller. Each takes about a kilobyte.
const UNFINISHED_MAX: usize = 100_000;
/// A delete waits so long for its bound. One that comes later is late.
const BOUND_WAIT: Duration = Duration::from_millis(200);

/// A version of the store that is being read.
#[derive(Debug, Clone)]
struct Bound {
    /// The last one that the node knew before.
    known: u64,
    late_from: Instant,
    /// The one that was read, and whether that was late.
    read: watch::Receiver<Option<(u64, bool)>>,
}

impl Bound {
    /// The last version that surely came before the delete.
    fn sure(&self) -> u64 {
        if let Some((version, false)) = *self.read.borrow() { version } else { self.known }
    }

    /// The version that was read, however late.
    async fn wait(&mut self) -> Option<u64> {
        self.read.wait_for(Option::is_some).await.ok()?.map(|(version, _)| version)
    }
}

/// What the deletes of a node share.
#[derive(Debug)]
pub(super) struct Deletes {
    /// A read that was not sent yet.
    next_bound: Mutex<Option<Bound>>,
    last_version: AtomicU64,
    unfinished: AtomicUsize,
    turns: Semaphore,
}

impl Default for Deletes {
    fn default() -> Self {
        Self {
            next_bound: Mutex::default(),
            last_version: 0.into(),
            unfinished: 0.into(),
            turns: Semaphore::new(4 * TOGETHER),
        }
    }
}

impl Deletes {
    /// Takes note of a version that the store has reached.
    pub(super) fn saw(&self, version: u64) {
        self.last_version.fetch_max(version, Ordering::Relaxed);
    }

    /// Whether some go on without their callers.
    pub(super) fn are_unfinished(&self) -> bool {
        self.unfinished.load(Ordering::Relaxed) > 0
    }
}

/// A change that this node has accepted. A delete that is dropped before it is done goes on by itself.
pub(super) struct Accepted<'a> {
    cache: &'a Cache,
    key: Key,
    op: Op,
    unfinished: Option<Unfinished>,
}

struct Unfinished {
    bound: Bound,
    /// The attempts for its caller, of which one is under way.
    first: Option<BoxFuture<'static, Result<Changed, Fault>>>,
}

impl Cache {
    /// Accepts a change. A node that cannot serve may have got it long ago, and promises nothing.
    pub(super) fn accept(&self, key: Key, op: Op) -> Accepted<'_> {
        let is_promised = op.action.value().is_none()
            && op.action.edit().deletes()
            && self.shared.backing.format().has(Rule::DurableRemovals)
            && self.shared.active.read().cannot_serve(self.now()).is_none();
        let bound = is_promised.then(|| match op.action.edit().condition {
            Condition::Version(known) => Bound {
                known,
                late_from: Instant::now(),
                read: watch::channel(Some((known, false))).1,
            },
            Condition::Always | Condition::Absent | Condition::Present => self.next_bound(),
        });
        Accepted {
            cache: self,
            key,
            op,
            unfinished: bound.map(|bound| Unfinished { bound, first: None }),
        }
    }

    fn next_bound(&self) -> Bound {
        let deletes = &self.shared.deletes;
        let begin = || {
            let (sender, read) = watch::channel(None);
            let (cache, late_from) = (self.clone(), Instant::now() + BOUND_WAIT);
            spawn(async move {
                tokio::task::yield_now().await;
                *cache.shared.deletes.next_bound.lock() = None;
                // The reply for any key has it.
                let key = cache.shared.me.node.clone().into();
                let found = cache.persist(|until| cache.read_memory(&key, until)).await;
                sender.send_replace(
                    found.map(|(_, _, version)| (version, Instant::now() >= late_from)),
                );
            });
            Bound { known: deletes.last_version.load(Ordering::Relaxed), late_from, read }
        };
        deletes.next_bound.lock().get_or_insert_with(begin).clone()
    }

    /// Repeats a request through an outage; `None`: that has lasted too long, or the node stops.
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

    async fn finish_delete(
        &self,
        key: &Key,
        op: &Op,
        Unfinished { mut bound, first }: Unfinished,
    ) -> Option<()> {
        let first = first.map(spawn);
        let has_arrived = first.is_some() && Box::pin(self.home_answers(key)).await;
        let outcome = async { Some(first?.await.ok()?.ok()?.outcome) };
        let version = bound.wait().await?;
        let perhaps = match if has_arrived { outcome.await } else { None } {
            Some(Outcome::Unmet(Some(ahead))) => ahead,
            Some(_) => return Some(()),
            None => version,
        };
        let _turn = self.shared.deletes.turns.acquire().await;
        for op in late_deletes(op, bound.sure(), perhaps) {
            self.persist(|until| self.change(key, op.clone(), until)).await?;
        }
        Some(())
    }

    /// If it does, it has got what was sent to it before.
    async fn home_answers(&self, key: &Key) -> bool {
        let Some((home, _)) = self.home_of(key) else { return false };
        home == self.shared.me
            || self.ask_briefly(&home, CacheCall::Directory { key: key.clone() }).await.is_some()
    }

    /// Deletes a key while the caller waits. A value beyond the bound is concurrent with that, and goes too.
    async fn delete_for(
        self,
        caller: Weak<()>,
        (key, op): (Key, Op),
        bound: u64,
        until: Instant,
    ) -> Result<Changed, Fault> {
        let waits = || caller.strong_count() > 0;
        if let Some(bounded) = late_deletes(&op, bound, bound).pop() {
            let changed = self.change_while(&key, bounded, until, &waits).await?;
            if !(matches!(changed.outcome, Outcome::Unmet(_)) && waits()) {
                return Ok(changed);
            }
        }
        self.change_while(&key, op, until, &waits).await
    }
}

impl Accepted<'_> {
    /// Executes it: see [`Cache::change`].
    pub(super) async fn run(mut self, until: Instant) -> Result<Changed, Fault> {
        let Some(Unfinished { bound, first }) = &mut self.unfinished else {
            return self.cache.change(&self.key, self.op.clone(), until).await;
        };
        if Instant::now() < until {
            drop(timeout_at(until.min(bound.late_from), bound.wait()).await);
        }
        if Instant::now() >= until {
            return Err(goes_on(self.cache.unavailable("the time ran out")));
        }
        let (caller, change) = (Arc::new(()), (self.key.clone(), self.op.clone()));
        let bound = bound.sure();
        let attempts = self.cache.clone().delete_for(Arc::downgrade(&caller), change, bound, until);
        let result = first.insert(Box::pin(attempts)).await;
        *first = None;
        match result {
            Err(fault) if fault.code == Code::Unavailable && !self.cache.is_leaving() => {
                Err(goes_on(fault))
            }
            result => {
                self.unfinished = None;
                result
            }
        }
    }
}

fn goes_on(fault: Fault) -> Fault {
    let message = format!("{}; the node goes on deleting the key", fault.message);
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
            cache.shared.deletes.unfinished.fetch_add(1, Ordering::Relaxed) < UNFINISHED_MAX;
        spawn(async move {
            if !has_room || cache.finish_delete(&key, &op, rest).await.is_none() {
                tracing::warn!(%key, "a delete was given up: the key may keep its old value");
            }
            cache.shared.deletes.unfinished.fetch_sub(1, Ordering::Relaxed);
        });
    }
}
