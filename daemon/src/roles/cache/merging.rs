//! Holds back changes of a key while another one of this node is under way, and then sends them as one.
//! [`dsync_core::cache::merge`] decides which.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use dsync::api::Changed;
use dsync_core::cache::merge::Group;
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

impl Writing {
    /// Takes the first changes that can share a write, with the last of their deadlines. `None` ends the turn.
    fn next(&self, key: &Key) -> Option<(Group, Vec<Caller>, Instant)> {
        let mut keys = self.0.lock();
        let waiting = keys.get_mut(key)?;
        let (mut next, mut callers) = (None::<(Group, Instant)>, Vec::new());
        while let Some((held, _)) = waiting.front() {
            let held = held.upgrade();
            if let Some(held) = &held {
                match &mut next {
                    None => next = Some((Group::new(held.op.clone()), held.until)),
                    Some((group, until)) => {
                        if !group.join(&held.op) {
                            break;
                        }
                        *until = held.until.max(*until);
                    }
                }
                held.is_sent.store(true, Ordering::Relaxed);
            }
            callers.extend(waiting.pop_front().filter(|_| held.is_some()).map(|(_, it)| it));
        }
        if next.is_none() {
            keys.remove(key);
        }
        next.map(|(group, until)| (group, callers, until))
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
        while let Some((group, mut callers, until)) = self.shared.writing.next(&key) {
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
