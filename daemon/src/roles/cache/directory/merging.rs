//! Queues changes of a key while this node has a write of that key in flight, and then sends them
//! as one write. [`dsync_core::cache::merge`] decides which changes can be merged.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use dsync::api::Changed;
use dsync_core::cache::merge::{Group, is_set_if_absent, outcome_of_set_if_absent};
use dsync_core::cache::op::{Key, Op};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::keys::Attempt;
use crate::roles::cache::shared::Cache;
use crate::task::spawn;

/// The keys with a write in flight, each with the changes queued behind that write.
#[derive(Debug, Default)]
pub(crate) struct WriteQueues(Mutex<HashMap<Key, VecDeque<Waiter>>>);

/// A queued change. The caller owns it, so it is dropped when the caller stops waiting.
#[derive(Debug)]
struct QueuedChange {
    op: Op,
    until: Instant,
    is_sent: AtomicBool,
}

/// Sends the result to the caller of a queued change. `None` means that the change was not executed
/// and must be sent individually.
type Caller = oneshot::Sender<Option<Attempt<Changed>>>;
type Waiter = (Weak<QueuedChange>, Caller);

/// Marks a key as having a write in flight. Dropping the guard starts writing the changes that were
/// queued in the meantime.
struct WriteGuard<'a>(&'a Cache, &'a Key);

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        let mut keys = self.0.shared.write_queues.0.lock();
        if let Some((key, waiting)) = keys.remove_entry(self.1).filter(|it| !it.1.is_empty()) {
            keys.insert(key.clone(), waiting);
            drop(keys);
            // If there is no runtime, the node has shut down and cannot spawn a task.
            if tokio::runtime::Handle::try_current().is_ok() {
                spawn(self.0.clone().write_queued_changes(key));
            }
        }
    }
}

/// A group of changes that are sent as one write, and the callers that wait for its result.
struct SharedWrite {
    group: Group,
    callers: Vec<Caller>,
    /// The callers of set-if-absent changes. If the write stores a value, these changes fail
    /// without being sent. Otherwise each is sent individually.
    creators: Vec<Caller>,
    /// The latest deadline of any change in the group.
    until: Instant,
}

impl WriteQueues {
    /// Dequeues the next changes of `key` that can share a write. If there are none, marks the key
    /// as idle and returns `None`.
    fn take_next_write(&self, key: &Key) -> Option<SharedWrite> {
        let mut keys = self.0.lock();
        let waiting = keys.get_mut(key)?;
        let mut next = None::<SharedWrite>;
        let mut creators = VecDeque::new();
        let begin = |queued: &QueuedChange, caller| {
            queued.is_sent.store(true, Ordering::Relaxed);
            let group = Group::new(queued.op.clone());
            SharedWrite { group, callers: vec![caller], creators: Vec::new(), until: queued.until }
        };
        while let Some((weak, caller)) = waiting.pop_front() {
            let Some(queued) = weak.upgrade() else { continue };
            if is_set_if_absent(&queued.op.action) {
                creators.push_back((queued, caller));
            } else if let Some(write) = &mut next {
                if !write.group.join(&queued.op) {
                    waiting.push_front((weak, caller));
                    break;
                }
                queued.is_sent.store(true, Ordering::Relaxed);
                write.callers.push(caller);
                write.until = write.until.max(queued.until);
            } else {
                next = Some(begin(&queued, caller));
            }
        }
        if let Some(write) = &mut next {
            write.creators = creators.into_iter().map(|(_, caller)| caller).collect();
        } else if let Some((queued, caller)) = creators.pop_front() {
            // Keep the other set-if-absent changes queued: if a later write stores a value, they
            // all fail without a request to the store.
            next = Some(begin(&queued, caller));
            waiting.extend(
                creators.into_iter().map(|(queued, caller)| (Arc::downgrade(&queued), caller)),
            );
        } else {
            keys.remove(key);
        }
        next
    }
}

impl Cache {
    /// Makes one attempt at a change. If the key has a write in flight, the change is queued and
    /// may be merged with others.
    ///
    /// # Cancel safety
    /// A change that is still queued when the future is dropped is never sent.
    pub(crate) async fn attempt_change_with_merging(
        &self,
        key: &Key,
        op: &Op,
        until: Instant,
    ) -> Attempt<Changed> {
        let write_queues = &self.shared.write_queues;
        let waits = match write_queues.0.lock().entry(key.clone()) {
            Entry::Vacant(free) => {
                free.insert(VecDeque::new());
                None
            }
            Entry::Occupied(mut busy) => {
                let queued =
                    Arc::new(QueuedChange { op: op.clone(), until, is_sent: false.into() });
                let (caller, reply) = oneshot::channel();
                busy.get_mut().push_back((Arc::downgrade(&queued), caller));
                Some((queued, reply))
            }
        };
        let Some((queued, reply)) = waits else {
            let _guard = WriteGuard(self, key);
            return self.attempt_change(key, op.clone().into(), until).await;
        };
        match tokio::time::timeout_at(until, reply).await {
            Ok(Ok(Some(attempt))) => attempt,
            Ok(Ok(None)) => self.attempt_change(key, op.clone().into(), until).await,
            Ok(Err(_)) | Err(_) => {
                // Hold the lock, so that the change cannot be sent after this check.
                let _keys = write_queues.0.lock();
                if Arc::into_inner(queued).is_some_and(|queued| !queued.is_sent.into_inner()) {
                    Attempt::Again("an earlier change of the key is still in progress".to_owned())
                } else {
                    Attempt::Unknown("the write was not confirmed in time".to_owned())
                }
            }
        }
    }

    async fn write_queued_changes(self, key: Key) {
        while let Some(SharedWrite { group, mut callers, creators, until }) =
            self.shared.write_queues.take_next_write(&key)
        {
            let all_callers_gone = async {
                for caller in &mut callers {
                    caller.closed().await;
                }
            };
            let attempt = tokio::select! {
                biased;
                attempt = self.attempt_change(&key, group.merged(), until) => attempt,
                () = all_callers_gone => continue,
            };
            let refusal = if let Attempt::Done(Changed { outcome, version }) = attempt {
                outcome_of_set_if_absent(outcome, version)
                    .map(|outcome| Attempt::Done(Changed { outcome, version }))
            } else {
                None
            };
            for creator in creators {
                drop(creator.send(refusal.clone()));
            }
            let mut each = match attempt {
                Attempt::Done(Changed { outcome, version }) => {
                    Ok(group.split(outcome, version).unwrap_or_default().into_iter())
                }
                Attempt::Again(_) | Attempt::Contended | Attempt::Unknown(_) => Err(attempt),
            };
            for caller in callers {
                let done = |(outcome, version)| Attempt::Done(Changed { outcome, version });
                drop(caller.send(match &mut each {
                    Ok(own) => own.next().map(done),
                    Err(common) => Some(common.clone()),
                }));
            }
            // The callers reply on this thread. Yield to them, so that their clients' next changes
            // can join the next write instead of waiting for the one after it.
            tokio::task::yield_now().await;
        }
    }
}
