//! What the machine keeps so that [ordered writes](crate::cache::stream) take effect once.

use serde::{Deserialize, Serialize};

use super::BackingMachine;
use super::hidden::Sweeps;
use crate::cache::command::WriteId;
use crate::cache::effect::Guard;
use crate::cache::op::{Bytes, Key};
use crate::cache::readers::LeaseLengths;
use crate::cache::remembered::{Remembered, id_for_key};
use crate::cache::stream::{Seen, late};
use crate::collections::vec_map::VecMap;
use crate::migrate::cache::ordered;
use crate::node::RaftId;

/// How long the results of a node's last batch are kept. It is longer than a node resends a batch.
const RESULTS_KEPT_MS: u64 = 6 * late::AGE_MAX_MS;

/// The state of the terms, removals and leases.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Streams {
    /// Whether the store accepts batches.
    pub(crate) is_open: bool,
    /// The last batch of each node in format 6.
    pub(crate) old_senders: VecMap<RaftId, ordered::LastBatch>,
    /// The term of the last write.
    pub(crate) term: u64,
    /// The version before the first write of that term.
    pub(crate) term_start: u64,
    pub(super) sweeps: Sweeps,
    /// Set from the first time that the store was open.
    pub(super) leases: Option<LeaseLengths>,
}

impl Streams {
    /// Returns the state to continue with after a restore, which has raised the versions to
    /// `versions`.
    pub(in crate::cache) fn after_restore(&self, versions: u64) -> Self {
        // Before the first write nothing is set, because older formats do not store this state.
        let term_start = if self.term == 0 && self.old_senders.is_empty() { 0 } else { versions };
        Self { term_start, sweeps: Sweeps::default(), ..self.clone() }
    }
}

/// The results of recent writes, and the effects that are still arriving. Since format 7.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Writes {
    pub(in crate::cache) senders: VecMap<RaftId, LastBatch>,
    pub(in crate::cache) remembered: Remembered,
    pub(in crate::cache) pieces: Option<(Guard, Vec<Bytes>)>,
}

/// The last batch of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::cache) struct LastBatch {
    /// The incarnation of the node, and the number of the batch.
    pub(in crate::cache) id: (u64, u64),
    /// The encoded results, unless they are too old to be asked for.
    pub(in crate::cache) results: Option<Bytes>,
    /// The term and the cluster time of its execution.
    pub(in crate::cache) executed: (u64, u64),
    /// The latest acceptance time of any of the node's requests in that term.
    pub(in crate::cache) accepted_ms: u64,
}

impl Writes {
    pub(super) fn forget_old(&mut self, now: u64) {
        self.remembered.forget_old(now);
        for last in self.senders.values_mut() {
            last.results.take_if(|_| now.saturating_sub(last.executed.1) > RESULTS_KEPT_MS);
        }
    }
}

impl BackingMachine {
    /// Returns the version before the first write of `term`, which is the current one.
    pub(in crate::cache) fn term_start(&self, term: u64) -> u64 {
        if self.streams.term == term { self.streams.term_start } else { self.version }
    }

    /// Returns the latest state of this replica in which no copy of a change had been executed.
    pub fn state_before_change(&self, key: &Key, id: WriteId) -> Seen {
        if self.writes.remembered.get(id_for_key(key, id)).is_some() {
            return Seen::default();
        }
        Seen { index: self.index, version: self.version }
    }
}
