//! Hashes of the state, which the members compare; [`dsync_core::raft::replicas`] decides when.
//!
//! Applying an entry only freezes the state. It is hashed on a thread of its own, one state at a time,
//! and without a copy in memory.

use std::sync::Arc;
use std::time::Duration;

use dsync_core::raft::replicas::{Comparisons, StateHash, begins_period, period_ms};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::encode::{self, Encode};
use super::machine::{AnyMachine, lower_priority};

/// The state that is queued for hashing, and when to queue the next one.
#[derive(Default)]
struct Work {
    /// The next state to hash, with its log index. A newer state replaces it, so a node that is
    /// catching up hashes only the latest.
    next: Option<(u64, Encode)>,
    /// Index of the last frozen state.
    frozen: u64,
    /// The applied index at the last check; `None` while the node starts.
    seen: Option<u64>,
    /// When a state was last frozen because no more entries came.
    idle_at: Option<Instant>,
}

/// The hashes of one replica.
#[derive(Default)]
pub(crate) struct Hashes {
    work: Mutex<Work>,
    /// Held while a state is hashed.
    turn: Arc<tokio::sync::Mutex<()>>,
    pub(crate) compared: Arc<Mutex<Comparisons>>,
}

impl Hashes {
    /// Queues the state for hashing if the entry just applied starts a new hash period. `before_ms`
    /// is the cluster time before that entry.
    pub(crate) fn queue_if_period_started(
        &self,
        index: u64,
        before_ms: u64,
        machine: &dyn AnyMachine,
    ) {
        if begins_period(before_ms, machine.now_ms(), || machine.weight()) {
            let mut work = self.work.lock();
            // Do not freeze the state during startup. Nothing is hashed then, so the frozen copy
            // would stay in memory alongside the newer state built by the rest of the log.
            if work.seen.is_some() {
                (work.next, work.frozen) = (Some((index, machine.frozen())), index);
            }
        }
    }

    /// Queues the state for hashing if it has not changed since the last call. Called every few
    /// seconds.
    pub(crate) fn queue_if_idle(&self, index: u64, machine: &dyn AnyMachine) {
        let mut work = self.work.lock();
        let is_idle = work.seen.replace(index) == Some(index);
        if !is_idle || work.frozen == index || work.next.is_some() {
            return;
        }
        let period = Duration::from_millis(period_ms(machine.weight()));
        if work.idle_at.is_none_or(|at| at.elapsed() >= period) {
            (work.next, work.frozen) = (Some((index, machine.frozen())), index);
            work.idle_at = Some(Instant::now());
        }
    }

    /// Drops the state that is queued for hashing, and blocks until any running hash has finished,
    /// so that their memory is released.
    pub(crate) fn release_states_held_for_hashing(&self, in_place: bool) {
        let waiting = self.work.lock().next.take();
        drop(waiting);
        if !in_place {
            drop(self.turn.blocking_lock());
        }
    }

    /// Starts hashing the queued state, unless a hash is already running. With `in_place`, hashes
    /// on the calling thread, so that simulations are reproducible.
    pub(crate) fn start_hashing_queued_state(&self, in_place: bool) {
        let Ok(turn) = Arc::clone(&self.turn).try_lock_owned() else { return };
        let Some((index, state)) = self.work.lock().next.take() else { return };
        let compared = Arc::clone(&self.compared);
        let work = move || {
            match encode::hash(&state) {
                Ok(hash) => compared.lock().add(StateHash { index, hash }),
                Err(error) => tracing::warn!(%error, "cannot hash the state"),
            }
            drop(turn);
        };
        if in_place {
            return work();
        }
        let started = std::thread::Builder::new().name("raft-hash".to_owned()).spawn(|| {
            lower_priority();
            work();
        });
        if let Err(error) = started {
            tracing::warn!(%error, "cannot start a thread to hash the state");
        }
    }
}
