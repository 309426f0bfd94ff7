//! Hashes of the state, which the members compare; [`dsync_core::raft::replicas`] decides when.
//!
//! Applying an entry only freezes the state. It is hashed on a thread of its own, one state at a time,
//! and without a copy in memory.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::raft::replicas::{Comparisons, StateHash, begins_period, period_ms};
use parking_lot::Mutex;
use postcard::ser_flavors::Flavor;
use serde::Serialize;
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3Default;

use super::machine::{AnyMachine, lower_priority};

/// Returns xxh3 of the encoded state, as it was at the time this was created.
pub type Digest = Box<dyn FnOnce() -> io::Result<u64> + Send>;

/// Creates a function that hashes that state later.
pub fn hash_later(state: impl Serialize + Send + 'static) -> Digest {
    Box::new(move || {
        let hasher = Hasher { sum: Xxh3Default::new(), few: Vec::with_capacity(FEW) };
        postcard::serialize_with_flavor(&state, hasher).map_err(io::Error::other)
    })
}

/// Bytes that are collected before they are hashed, because most fields have only a few.
const FEW: usize = 16 << 10;

struct Hasher {
    sum: Xxh3Default,
    few: Vec<u8>,
}

impl Flavor for Hasher {
    type Output = u64;

    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.try_extend(&[byte])
    }

    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        self.few.extend_from_slice(bytes);
        if self.few.len() >= FEW {
            self.sum.update(&self.few);
            self.few.clear();
        }
        Ok(())
    }

    fn finalize(mut self) -> postcard::Result<u64> {
        self.sum.update(&self.few);
        Ok(self.sum.digest())
    }
}

/// What is to be hashed.
#[derive(Default)]
struct Work {
    /// The state that waits for its turn; a node that catches up skips all but the last.
    next: Option<(u64, Digest)>,
    /// Index of the last frozen state.
    frozen: u64,
    /// The applied index at the last check.
    seen: u64,
    /// When a state was last frozen because no more entries came.
    idle_at: Option<Instant>,
}

/// The hashes of one replica.
#[derive(Default)]
pub(super) struct Hashes {
    work: Mutex<Work>,
    /// Held while a state is hashed.
    turn: Arc<tokio::sync::Mutex<()>>,
    pub(super) compared: Arc<Mutex<Comparisons>>,
}

impl Hashes {
    /// Called after each entry, with the cluster time before it.
    pub(super) fn applied(&self, index: u64, before_ms: u64, machine: &dyn AnyMachine) {
        if begins_period(before_ms, machine.now_ms(), || machine.weight()) {
            let mut work = self.work.lock();
            (work.next, work.frozen) = (Some((index, machine.digest())), index);
        }
    }

    /// Called every few seconds: freezes a state that has not changed since the last call.
    pub(super) fn look(&self, index: u64, machine: &dyn AnyMachine) {
        let mut work = self.work.lock();
        let is_idle = std::mem::replace(&mut work.seen, index) == index;
        if !is_idle || work.frozen == index || work.next.is_some() {
            return;
        }
        let period = Duration::from_millis(period_ms(machine.weight()));
        if work.idle_at.is_none_or(|at| at.elapsed() >= period) {
            (work.next, work.frozen) = (Some((index, machine.digest())), index);
            work.idle_at = Some(Instant::now());
        }
    }

    /// Begins to hash the state that waits, unless another one is not finished. `in_place`: does it
    /// at once, so that a simulation is reproducible.
    pub(super) fn hash(&self, in_place: bool) {
        let Ok(turn) = Arc::clone(&self.turn).try_lock_owned() else { return };
        let Some((index, digest)) = self.work.lock().next.take() else { return };
        let compared = Arc::clone(&self.compared);
        let work = move || {
            match digest() {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_has_the_hash_of_its_encoding() {
        for count in [0, 1, 5_000, 100_000] {
            let state = ((0..count).collect::<Vec<_>>(), "x".repeat(count), 7_u8);
            let bytes = postcard::to_stdvec(&state).unwrap();
            assert_eq!(hash_later(state)().unwrap(), xxhash_rust::xxh3::xxh3_64(&bytes));
        }
    }
}
