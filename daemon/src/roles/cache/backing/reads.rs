//! Runs Redis commands that only read, on this node's replica.

use dsync_core::cache::executor::{self, Pace, Read, TooSlow};
use dsync_core::cache::machine::BackingMachine;
use dsync_core::cache::readers::Time;
use dsync_core::cache::stream::Transaction;

use super::state::BackingState;
use crate::raft::Engine;

/// A read that has begun under the machine's lock.
#[derive(Debug)]
pub(crate) enum Reading {
    /// The results, and the log index that they depend on.
    Done(Read, u64),
    /// The read takes long, and continues on this copy of the state.
    Slow(Box<BackingMachine>, Time),
}

impl Reading {
    pub(crate) fn begin(state: &BackingState, time: Time, transactions: &[Transaction]) -> Self {
        Self::try_quickly(state, time, transactions).map_or_else(
            || Self::Slow(Box::new(state.machine.clone_for_reads()), time),
            |(read, index)| Self::Done(read, index),
        )
    }

    /// Returns the results of a read that is quick, and the log index that they depend on.
    pub(crate) fn try_quickly(
        state: &BackingState,
        time: Time,
        transactions: &[Transaction],
    ) -> Option<(Read, u64)> {
        let read =
            executor::read(&state.machine, time, transactions, rand::random(), Pace::Quick).ok()?;
        let index = state.changes().dependency_of_read(&state.machine, &read);
        Some((read, index))
    }

    /// Returns the results and the log index that they depend on, or `None` if the node is stopping.
    pub(crate) async fn finish(
        self,
        engine: &Engine<BackingState>,
        transactions: &[Transaction],
    ) -> Option<(Read, u64)> {
        match self {
            Self::Done(read, index) => Some((read, index)),
            Self::Slow(machine, time) => {
                let (first, seed) = (transactions.get(..1)?.to_vec(), rand::random());
                let read = engine.run_blocking(move || {
                    Ok::<_, TooSlow>((
                        executor::read(&machine, time, &first, seed, Pace::Slow)?,
                        machine.index(),
                    ))
                });
                read.await.ok()?.ok()
            }
        }
    }
}
