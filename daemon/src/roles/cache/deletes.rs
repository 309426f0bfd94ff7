//! Finishes a delete whose caller has gone, or has got an error: most cache adapters would never send it again.
//!
//! A late delete must not take a later value, which may be another client's lock. So the node first reads the store's
//! version, the *bound*, and the store spares what was set after it. Deletes that come together share that read.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use dsync::api::Changed;
use dsync_core::cache::edit::{Edit, EditKind};
use dsync_core::cache::op::{Condition, Key, Op, Outcome};
use dsync_core::cache::removal::WITH_REMOVALS;
use dsync_core::error::Fault;
use dsync_core::{Code, Effect};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout_at};

use super::remote_calls::{Cache, PAUSE_MAX};
use super::{BUDGET, INVALIDATE, TOGETHER};
use crate::task::spawn;

/// Maximum number of deletes without a caller. Each takes about a kilobyte.
const UNFINISHED_MAX: usize = 100_000;
/// A node that has not read a bound after so long takes the last version that it knows.
const BOUND_TIMEOUT: Duration = Duration::from_secs(2);

type Bound = watch::Receiver<Option<u64>>;

/// What the deletes of a node share.
#[derive(Debug)]
pub(super) struct Deletes {
    /// A read of the bound that was not sent yet.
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
    bound: Option<Bound>,
}

impl Cache {
    /// Accepts a change. A node that cannot serve may have got it long ago, and promises nothing.
    pub(super) fn accept(&self, key: Key, op: Op) -> Accepted<'_> {
        let is_promised = op.action.value().is_none()
            && op.action.edit().deletes()
            && self.shared.backing.format() >= WITH_REMOVALS
            && self.shared.active.read().cannot_serve(self.now()).is_none();
        let bound = is_promised.then(|| match op.action.edit().condition {
            Condition::Version(version) => watch::channel(Some(version)).1,
            Condition::Always | Condition::Absent | Condition::Present => self.next_bound(),
        });
        Accepted { cache: self, key, op, bound }
    }

    fn next_bound(&self) -> Bound {
        let mut next = self.shared.deletes.next_bound.lock();
        let begin = || {
            let (sender, bound) = watch::channel(None);
            let cache = self.clone();
            spawn(async move { sender.send_replace(Some(cache.read_bound().await)) });
            bound
        };
        next.get_or_insert_with(begin).clone()
    }

    async fn read_bound(&self) -> u64 {
        let deletes = &self.shared.deletes;
        tokio::task::yield_now().await;
        *deletes.next_bound.lock() = None;
        let known = deletes.last_version.load(Ordering::Relaxed);
        // The reply for any key has it.
        let (key, until) = (self.shared.me.node.clone().into(), Instant::now() + BOUND_TIMEOUT);
        self.read_memory(&key, until).await.map_or(known, |(_, _, versions)| versions)
    }

    async fn finish_delete(&self, key: &Key, op: &Op, bound: &mut Bound) -> Option<Changed> {
        let (op, end) = (bounded(op, bound).await?, Instant::now() + INVALIDATE);
        let _turn = self.shared.deletes.turns.acquire().await;
        while Instant::now() < end && !self.is_leaving() && !self.shared.stop.is_cancelled() {
            if let Ok(done) = Box::pin(self.change(key, op.clone(), Instant::now() + BUDGET)).await
            {
                return Some(done);
            }
            sleep(PAUSE_MAX).await;
        }
        None
    }
}

async fn bounded(op: &Op, bound: &mut Bound) -> Option<Op> {
    let (bound, edit) = ((*bound.wait_for(Option::is_some).await.ok()?)?, op.action.edit());
    let kind = if let EditKind::Remove { up_to, if_evictable } = edit.kind {
        EditKind::Remove { up_to: up_to.min(bound), if_evictable }
    } else {
        EditKind::Remove { up_to: bound, if_evictable: false }
    };
    Some(Op { request: op.request, action: Edit { kind, ..edit }.into() })
}

impl Accepted<'_> {
    /// Executes it: see [`Cache::change`].
    pub(super) async fn run(mut self, until: Instant) -> Result<Changed, Fault> {
        if self.bound.is_some() {
            let changed = Box::pin(self.run_bounded(until)).await?;
            // Otherwise the old value is gone. A caller who still waits is concurrent with the new one.
            if !matches!(changed.outcome, Outcome::Unmet(_)) {
                return Ok(changed);
            }
        }
        self.cache.change(&self.key, self.op.clone(), until).await
    }

    async fn run_bounded(&mut self, until: Instant) -> Result<Changed, Fault> {
        let op = match self.bound.as_mut().filter(|_| Instant::now() < until) {
            Some(bound) => timeout_at(until, bounded(&self.op, bound)).await.ok().flatten(),
            None => None,
        };
        let result = match op {
            Some(op) => self.cache.change(&self.key, op, until).await,
            None => Err(self.cache.unavailable("the time ran out")),
        };
        match result {
            Err(fault) if fault.code == Code::Unavailable && !self.cache.is_leaving() => {
                Err(Fault {
                    message: format!("{}; the node goes on deleting the key", fault.message),
                    effect: Effect::Unknown,
                    retryable: false,
                    ..fault
                })
            }
            result => {
                self.bound = None;
                result
            }
        }
    }
}

impl Drop for Accepted<'_> {
    fn drop(&mut self) {
        // Without a runtime the node has ended.
        let Some(mut bound) =
            self.bound.take().filter(|_| tokio::runtime::Handle::try_current().is_ok())
        else {
            return;
        };
        let (cache, key, op) = (self.cache.clone(), self.key.clone(), self.op.clone());
        let has_room =
            cache.shared.deletes.unfinished.fetch_add(1, Ordering::Relaxed) < UNFINISHED_MAX;
        spawn(async move {
            if !has_room || cache.finish_delete(&key, &op, &mut bound).await.is_none() {
                tracing::warn!(%key, "a delete was given up: the key may keep its old value");
            }
            cache.shared.deletes.unfinished.fetch_sub(1, Ordering::Relaxed);
        });
    }
}
