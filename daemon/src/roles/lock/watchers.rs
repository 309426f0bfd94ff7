//! Watchers that are notified when a grant is taken away.
//!
//! A holder knows by its own clock when its lease expires. It does not know when its lock is taken
//! away by force, by an older request or by a restore. So holders use a long poll, and learn of it
//! within a round trip. Watchers are stored by token: an applied entry costs one lookup for each
//! affected token, however many watchers there are. A node that is cut off cannot notify anybody;
//! then the lease and the fencing token protect the resource.

use std::collections::HashMap;

use dsync_core::lock::{EventKind, Mode, Token};
use dsync_core::protocol::name::Name;
use tokio::sync::oneshot;

/// The channels of all watchers, by lock and token. Dropping a sender notifies its watcher.
#[derive(Debug, Default)]
pub(super) struct Watchers {
    locks: HashMap<Name, HashMap<Token, Vec<oneshot::Sender<()>>>>,
}

impl Watchers {
    /// Registers a watcher, which is notified when the grant changes.
    pub(super) fn add(&mut self, lock: &Name, token: Token, watcher: oneshot::Sender<()>) {
        self.remove_closed(lock, token);
        self.locks.entry(lock.clone()).or_default().entry(token).or_default().push(watcher);
    }

    /// Removes watchers of the grant that have given up.
    pub(super) fn remove_closed(&mut self, lock: &Name, token: Token) {
        self.update_watchers_of_lock(lock, |grants| {
            if let Some(watchers) = grants.get_mut(&token) {
                watchers.retain(|one| !one.is_closed());
                if watchers.is_empty() {
                    grants.remove(&token);
                }
            }
        });
    }

    /// Notifies the watchers that an event concerns.
    pub(super) fn wake(&mut self, event: &EventKind) {
        match event {
            EventKind::Released { lock, token, .. } | EventKind::Revoke { lock, token, .. } => {
                self.update_watchers_of_lock(lock, |grants| drop(grants.remove(token)));
            }
            // A conversion to exclusive ends the token of the shared grant without an event of its
            // own. There are no other holders.
            EventKind::Granted { grant, .. } if grant.mode == Mode::Exclusive => {
                self.update_watchers_of_lock(&grant.lock, |grants| {
                    grants.retain(|token, _| *token == grant.token);
                });
            }
            EventKind::Granted { .. }
            | EventKind::SessionExpired { .. }
            | EventKind::Deadlock(_) => {}
        }
    }

    fn update_watchers_of_lock(
        &mut self,
        lock: &Name,
        change: impl FnOnce(&mut HashMap<Token, Vec<oneshot::Sender<()>>>),
    ) {
        if let Some(grants) = self.locks.get_mut(lock) {
            change(grants);
            if grants.is_empty() {
                self.locks.remove(lock);
            }
        }
    }

    /// Returns whether there are no watchers.
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.locks.is_empty()
    }
}
