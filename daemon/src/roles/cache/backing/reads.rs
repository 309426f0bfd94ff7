//! Runs Redis commands that only read, on this node's replica.

use std::sync::Arc;

use dsync_core::cache::executor::{Pace, Read, TooSlow, read_with_scripts};
use dsync_core::cache::machine::BackingMachine;
use dsync_core::cache::readers::Time;
use dsync_core::cache::stream::Transaction;
use tokio::sync::Mutex;

use super::state::BackingState;
use crate::lua::Pool;
use crate::raft::Engine;

/// What the scripts of `EVAL_RO` need.
#[derive(Debug, Default)]
pub(crate) struct ReadingScripts {
    pub(super) interpreters: Pool,
    /// Held while a slow script runs, so that such scripts use one core and the memory of one.
    turn: Arc<Mutex<()>>,
}

/// A read that has begun under the machine's lock.
#[derive(Debug)]
pub(crate) enum Reading {
    /// The results, and the log index that they depend on.
    Done(Read, u64),
    /// The read takes long, and continues on this copy of the state.
    Slow(Box<BackingMachine>, Time, Arc<ReadingScripts>),
}

impl Reading {
    pub(crate) fn begin(state: &BackingState, time: Time, transactions: &[Transaction]) -> Self {
        Self::try_quickly(state, time, transactions).map_or_else(
            || {
                Self::Slow(
                    Box::new(state.machine.clone_for_reads()),
                    time,
                    Arc::clone(&state.scripts),
                )
            },
            |(read, index)| Self::Done(read, index),
        )
    }

    /// Returns the results of a read that is quick, and the log index that they depend on.
    pub(crate) fn try_quickly(
        state: &BackingState,
        time: Time,
        transactions: &[Transaction],
    ) -> Option<(Read, u64)> {
        let (seed, pool) = (rand::random(), &state.scripts.interpreters);
        let read =
            read_with_scripts(&state.machine, time, transactions, seed, Pace::Quick, Some(pool))
                .ok()?;
        let index = state.changes().dependency_of_read(&state.machine, &read);
        Some((read, index))
    }

    /// Returns the results and the log index that they depend on, or `None` if the node is stopping.
    pub(crate) async fn finish(
        self,
        engine: &Engine<BackingState>,
        transactions: &[Transaction],
    ) -> Option<(Read, u64)> {
        if transactions.iter().any(Transaction::runs_script) {
            // Even quick scripts take milliseconds, and a pipeline may have thousands.
            tokio::task::yield_now().await;
        }
        match self {
            Self::Done(read, index) => Some((read, index)),
            Self::Slow(machine, time, scripts) => {
                let (first, seed) = (transactions.get(..1)?.to_vec(), rand::random());
                let has_script = first.iter().any(Transaction::runs_script);
                let turn = if has_script {
                    Some(Arc::clone(&scripts.turn).lock_owned().await)
                } else {
                    None
                };
                let read = engine.run_blocking(move || {
                    let pool = &scripts.interpreters;
                    let read =
                        read_with_scripts(&machine, time, &first, seed, Pace::Slow, Some(pool));
                    drop(turn);
                    Ok::<_, TooSlow>((read?, machine.index()))
                });
                read.await.ok()?.ok()
            }
        }
    }
}
