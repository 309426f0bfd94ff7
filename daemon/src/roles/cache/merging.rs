//! Holds back changes of a key while another one of this node is under way, and then sends them as one.
//! [`dsync_core::cache::merge`] decides which.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use dsync::api::Changed;
use dsync_core::cache::merge::{Group, only_creates, outcome_of_creation};
use dsync_core::cache::op::{Key, Op};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::keys::Attempt;
use super::remote_calls::Cache;
use crate::task::spawn;

/// The keys that are being written, each with the changes that wait.
#[derive(Debug, Default)]
pub(super) struct Writing(Mutex<HashMap<Key, VecDeque<Waiter>>>);

/// A change that waits. Its caller owns it, so it is gone when the caller gives up.
#[derive(Debug)]
struct Held {
    op: Op,
    until: Instant,
    is_sent: AtomicBool,
}

/// `None`: nothing was done, and the change must try by itself.
type Caller = oneshot::Sender<Option<Attempt<Changed>>>;
type Waiter = (Weak<Held>, Caller);

/// The right to write a key. It passes to those that wait.
struct Turn<'a>(&'a Cache, &'a Key);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut keys = self.0.shared.writing.0.lock();
        if let Some((key, waiting)) = keys.remove_entry(self.1).filter(|it| !it.1.is_empty()) {
            keys.insert(key.clone(), waiting);
            drop(keys);
            // Without a runtime the node has ended.
            if tokio::runtime::Handle::try_current().is_ok() {
                spawn(self.0.clone().write_waiting(key));
            }
        }
    }
}

/// The changes that one write answers.
struct SharedWrite {
    group: Group,
    callers: Vec<Caller>,
    /// The callers that only create the key. Their changes are not sent.
    creators: Vec<Caller>,
    /// The last deadline in the group.
    until: Instant,
}

impl Writing {
    /// Takes the first changes that can share a write. `None` ends the turn.
    fn next(&self, key: &Key) -> Option<SharedWrite> {
        let mut keys = self.0.lock();
        let waiting = keys.get_mut(key)?;
        let (mut next, mut creators) = (None::<SharedWrite>, VecDeque::new());
        let begin = |held: &Held, caller| {
            held.is_sent.store(true, Ordering::Relaxed);
            let group = Group::new(held.op.clone());
            SharedWrite { group, callers: vec![caller], creators: Vec::new(), until: held.until }
        };
        while let Some((weak, caller)) = waiting.pop_front() {
            let Some(held) = weak.upgrade() else { continue };
            if only_creates(&held.op.action) {
                creators.push_back((held, caller));
            } else if let Some(write) = &mut next {
                if !write.group.join(&held.op) {
                    waiting.push_front((weak, caller));
                    break;
                }
                held.is_sent.store(true, Ordering::Relaxed);
                write.callers.push(caller);
                write.until = write.until.max(held.until);
            } else {
                next = Some(begin(&held, caller));
            }
        }
        if let Some(write) = &mut next {
            write.creators = creators.into_iter().map(|(_, caller)| caller).collect();
        } else if let Some((held, caller)) = creators.pop_front() {
            // The others keep waiting, because an increment may arrive that answers them all.
            next = Some(begin(&held, caller));
            waiting
                .extend(creators.into_iter().map(|(held, caller)| (Arc::downgrade(&held), caller)));
        } else {
            keys.remove(key);
        }
        next
    }
}

impl Cache {
    /// Tries a change once, together with others if the key is busy.
    ///
    /// # Cancel safety
    /// A change that still waits is not sent.
    pub(super) async fn attempt_with_others(
        &self,
        key: &Key,
        op: &Op,
        until: Instant,
    ) -> Attempt<Changed> {
        let writing = &self.shared.writing;
        let waits = match writing.0.lock().entry(key.clone()) {
            Entry::Vacant(free) => {
                free.insert(VecDeque::new());
                None
            }
            Entry::Occupied(mut busy) => {
                let held = Arc::new(Held { op: op.clone(), until, is_sent: false.into() });
                let (caller, told) = oneshot::channel();
                busy.get_mut().push_back((Arc::downgrade(&held), caller));
                Some((held, told))
            }
        };
        let Some((held, told)) = waits else {
            let _turn = Turn(self, key);
            return self.attempt(key, op.clone().into(), until).await;
        };
        match tokio::time::timeout_at(until, told).await {
            Ok(Ok(Some(attempt))) => attempt,
            Ok(Ok(None)) => self.attempt(key, op.clone().into(), until).await,
            Ok(Err(_)) | Err(_) => {
                // Under the lock, so that it is not sent after this look.
                let _keys = writing.0.lock();
                if Arc::into_inner(held).is_some_and(|held| !held.is_sent.into_inner()) {
                    Attempt::Again("an earlier change of the key is still under way".to_owned())
                } else {
                    Attempt::Unknown("its write was not answered in time".to_owned())
                }
            }
        }
    }

    async fn write_waiting(self, key: Key) {
        while let Some(SharedWrite { group, mut callers, creators, until }) =
            self.shared.writing.next(&key)
        {
            let deserted = async {
                for caller in &mut callers {
                    caller.closed().await;
                }
            };
            let attempt = tokio::select! {
                biased;
                attempt = self.attempt(&key, group.merged(), until) => attempt,
                () = deserted => continue,
            };
            let refusal = if let Attempt::Done(Changed { outcome, version }) = attempt {
                outcome_of_creation(outcome, version)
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
        }
    }
}
