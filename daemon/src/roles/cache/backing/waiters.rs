//! The registry of this node's blocked pops. [`dsync_core::cache::waiters`] decides whom to wake.
//!
//! The registry shares the machine's lock, so no entry is applied between a waiter's look at its
//! keys and its sleep.

use std::collections::BTreeMap;

use dsync_core::cache::machine::BackingMachine;
use dsync_core::cache::waiters::{Demand, WaiterId, Waiters};
use tokio::sync::oneshot;

use super::RaftBacking;

/// The blocked pops, and the channels that wake them.
#[derive(Debug, Default)]
pub(super) struct Registry {
    waiters: Waiters,
    alarms: BTreeMap<WaiterId, oneshot::Sender<Turn>>,
}

impl Registry {
    pub(super) fn record_entry(&mut self, machine: &BackingMachine) {
        let woken = self.waiters.wake_after_entry(machine);
        self.wake(&woken);
    }

    pub(super) fn record_replacement(&mut self, machine: &BackingMachine) {
        let woken = self.waiters.wake_for_all_keys(machine);
        self.wake(&woken);
    }

    fn wake(&mut self, woken: &[WaiterId]) {
        let mut previous = None;
        for alarm in woken.iter().filter_map(|id| self.alarms.remove(id)) {
            let (end, ended) = oneshot::channel();
            drop(alarm.send(Turn { previous: previous.replace(ended), _end: Some(end) }));
        }
    }
}

/// Orders the pops of waiters that were woken together, whose tasks run in any order. A turn ends
/// when it is dropped.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    previous: Option<oneshot::Receiver<()>>,
    _end: Option<oneshot::Sender<()>>,
}

impl Turn {
    /// Waits until the turn of the next older waiter has ended.
    pub(crate) async fn begin(&mut self) {
        if let Some(previous) = self.previous.take() {
            previous.await.unwrap_or_default();
        }
    }
}

/// A place in the queues of some keys. Dropping it passes a wake-up on to the next waiter.
#[derive(Debug)]
pub(crate) struct Waiter<'a> {
    backing: &'a RaftBacking,
    id: WaiterId,
}

impl RaftBacking {
    /// Adds a waiter behind all others.
    pub(crate) fn add_waiter(&self, demand: &Demand) -> Waiter<'_> {
        Waiter { backing: self, id: self.engine().peek(|state| state.blocked.waiters.add(demand)) }
    }

    /// Returns the number of blocked pops.
    pub(crate) fn waiter_count(&self) -> usize {
        self.engine().peek(|state| state.blocked.waiters.count())
    }
}

impl Waiter<'_> {
    /// Begins to sleep. The channel receives a turn once a key has an element for this waiter.
    pub(crate) fn sleep(&self) -> oneshot::Receiver<Turn> {
        let (alarm, turn) = oneshot::channel();
        self.backing.engine().peek(|state| {
            state.blocked.alarms.insert(self.id, alarm);
            let woken = state.blocked.waiters.sleep(self.id, &state.machine);
            state.blocked.wake(&woken);
        });
        turn
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.backing.engine().peek(|state| {
            state.blocked.alarms.remove(&self.id);
            let woken = state.blocked.waiters.remove(self.id, &state.machine);
            state.blocked.wake(&woken);
        });
    }
}
