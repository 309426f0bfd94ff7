//! Batches of writes and their results. These types are stored in the log and in snapshots, so
//! their enums are append only.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::transaction::Transaction;
use crate::cache::edit::EditKind;
use crate::cache::item::Expiry;
use crate::cache::op::{Key, Op, Outcome};
use crate::cache::removal::Scope;
use crate::cache::{abandoned, cost};
use crate::node::RaftId;
use crate::protocol::name::Name;
use crate::resp::step_result::StepResult;

/// Maximum size of the results of one request, so that they fit into a reply to a client.
pub const REPLY_BYTES: usize = 900 * 1024;
/// The size that a write or a step counts for, besides its key and its value. It also limits the
/// number of writes in a batch.
pub(super) const WRITE_OVERHEAD: usize = 64;

/// One run of a node. A node whose data was replaced has a new Raft id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SenderId {
    /// The node's Raft id.
    pub node: RaftId,
    /// Increases with each start of the node.
    pub incarnation: u64,
}

/// The writes that a node sends to the leader at once.
///
/// All copies of a batch have the same writes in the same positions, but a later copy may mark
/// more requests as late.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WriteBatch {
    /// The node that sends the batch.
    pub sender: SenderId,
    /// Increases with each batch of the sender.
    pub number: u64,
    /// When the leader received this copy, by its own clock. The leader fills this in.
    pub received_ms: u64,
    /// The requests, in the order in which the sender accepted them.
    pub requests: Vec<Request>,
}

/// The writes that one caller has submitted together.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Request {
    /// How long before this copy was sent the node accepted the request.
    pub age_ms: u64,
    /// The position of the request, which is set only if its caller is no longer waiting for it.
    pub late: Option<Late>,
    /// How much of [`REPLY_BYTES`] the results of its writes in earlier batches have used.
    pub reply_bytes: usize,
    /// The writes, in order.
    pub writes: Vec<Write>,
}

/// What a node knows about the position of a request whose caller has gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Late {
    /// A version that the store had reached before the caller left.
    pub known: u64,
    /// Whether the node accepted the request before the caller left. Otherwise the request has
    /// waited in a stalled pipeline, and the node may have accepted newer writes before it.
    pub is_in_order: bool,
}

/// One atomic write.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Write {
    /// A change with a request id, from dsync's own protocol or from HTTP.
    Change(Key, Op),
    /// A Redis command or transaction.
    Transaction(Transaction),
    /// A flush or an invalidation.
    Remove {
        /// Identifies the removal. A repeated request has the same id.
        id: u64,
        /// The node that has accepted the request.
        by: Name,
        /// The keys to remove.
        scope: Scope,
        /// Whether the caller waits for the number of keys.
        is_counted: bool,
    },
    /// Takes the place of a write that the leader has no disk space or memory for. The machine
    /// evicts these keys, whose values the write has made outdated, and reports a full cache.
    Refused(Vec<Key>),
}

/// The result of a [`Write`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum WriteResult {
    /// The outcome of a change, and the version of the key after it. A write of any kind that does
    /// not fit into the cache also has this result.
    Changed(Outcome, u64),
    /// The result of each step of a transaction.
    Steps(Vec<StepResult>),
    /// The watched key has changed, so the transaction was not executed.
    WatchFailed,
    /// The transaction needs too much work or has too long a reply. Neither it nor the later writes
    /// of its request were executed.
    TooLarge,
    /// The keys of a removal are hidden. Contains their number if all are deleted already.
    Removed(Option<u64>),
    /// The caller had gone, so no result was kept.
    Late,
}

/// The result of a [`WriteBatch`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum BatchResult {
    /// The batch was executed, now or earlier.
    Done {
        /// For each request that was begun, the results of the writes that were executed.
        results: Arc<[Vec<WriteResult>]>,
        /// The version of the last change.
        versions: u64,
        /// How many more bytes fit before the machine has to evict, or `None` if it does not evict.
        room: Option<u64>,
        /// The index of its log entry. The results must wait until that is
        /// [stable](crate::cache::readers).
        index: u64,
    },
    /// The store is not open. No copy of the batch was or will be executed.
    Closed,
    /// The store has seen a later batch of the node, or no longer has the result of this one.
    Outdated,
}

impl WriteBatch {
    /// Returns the approximate size in a log entry.
    pub fn size(&self) -> usize {
        self.writes().map(Write::size).sum()
    }

    /// Returns whether a write depends on the wall clock, which the leader must then log first.
    pub fn uses_wall_clock(&self) -> bool {
        self.writes().any(|write| match write {
            Write::Change(_, op) => matches!(op.action.edit().expiry, Expiry::At(_)),
            Write::Transaction(transaction) => transaction.uses_wall_clock(),
            Write::Remove { .. } | Write::Refused(_) => false,
        })
    }

    /// Replaces the writes that add data by refusals. A leader whose disk or memory is full must
    /// not refuse the batch itself, because an earlier copy may have been executed.
    pub fn refuse_new_data(&mut self) {
        for write in self.requests.iter_mut().flat_map(|request| &mut request.writes) {
            match write {
                Write::Change(_, op) if adds_data(op) => *write = Write::Refused(Vec::new()),
                Write::Transaction(transaction) if transaction.may_add_data() => {
                    // The watch may have failed, and the values may then be another client's.
                    let is_certain = transaction.watched.is_none();
                    let outdated = transaction.outdated_keys().filter(|_| is_certain);
                    *write = Write::Refused(outdated.cloned().collect());
                }
                Write::Change(..)
                | Write::Transaction(_)
                | Write::Remove { .. }
                | Write::Refused(_) => {}
            }
        }
    }

    fn writes(&self) -> impl Iterator<Item = &Write> {
        self.requests.iter().flat_map(|request| &request.writes)
    }
}

fn adds_data(op: &Op) -> bool {
    let edit = op.action.edit();
    !edit.deletes() && edit.kind != EditKind::Touch
}

impl Write {
    /// Returns the approximate size in a log entry.
    pub fn size(&self) -> usize {
        match self {
            Self::Change(key, op) => {
                let value = op.action.value().map_or(0, |value| {
                    let tags: usize = value.tags.iter().map(|tag| tag.as_str().len()).sum();
                    value.bytes.as_slice().len() + tags
                });
                WRITE_OVERHEAD + key.as_str().len() + value
            }
            Self::Transaction(transaction) => transaction.size(),
            Self::Remove { scope, .. } => WRITE_OVERHEAD + scope.size(),
            Self::Refused(keys) => {
                WRITE_OVERHEAD + keys.iter().map(|key| key.as_str().len()).sum::<usize>()
            }
        }
    }

    /// Returns an estimate of the memory that the write needs if all of its keys are new.
    pub(super) fn estimated_memory_growth(&self) -> u64 {
        let of_value = |bytes: usize| cost::ENTRY_OVERHEAD + u64::try_from(bytes).unwrap_or(0);
        match self {
            Self::Change(_, op) if adds_data(op) => of_value(self.size()),
            Self::Transaction(transaction) => {
                let steps = transaction.steps.iter().filter(|(_, step)| step.may_store_value());
                steps.map(Transaction::step_size).map(of_value).sum()
            }
            Self::Change(..) | Self::Remove { .. } | Self::Refused(_) => 0,
        }
    }

    /// Returns whether the write removes a value. Such a write is finished even if its caller gets
    /// an error, because frameworks ignore errors and would then read the old value.
    pub fn removes_value(&self) -> bool {
        match self {
            Self::Change(_, op) => op.action.edit().deletes(),
            Self::Transaction(transaction) => transaction.removes_value(),
            Self::Remove { .. } | Self::Refused(_) => true,
        }
    }

    /// Frees the values of a late write. The write then only evicts the values that it outdates.
    pub(super) fn discard_values(&mut self) {
        match self {
            Self::Change(_, op) if super::late::outdates_value(&op.action.edit()) => {
                *op = abandoned::outdated_value_removal(op, u64::MAX);
            }
            Self::Change(..) => *self = Self::Refused(Vec::new()),
            Self::Transaction(transaction) => transaction.discard_values(),
            Self::Remove { .. } | Self::Refused(_) => {}
        }
    }
}

impl WriteResult {
    /// Returns the size that the result counts for towards [`REPLY_BYTES`].
    pub fn size(&self) -> usize {
        if let Self::Steps(steps) = self { steps.iter().map(StepResult::size).sum() } else { 0 }
    }
}

impl BatchResult {
    /// Returns the result as the machine keeps it. Error messages are left out, because replicas
    /// compare their states, and a later release may reword a message.
    pub(in crate::cache) fn without_messages(&self) -> Self {
        let Self::Done { results, versions, room, index } = self else { return self.clone() };
        let has_error = |result: &WriteResult| matches!(result, WriteResult::Steps(steps) if steps.iter().any(StepResult::is_error));
        if !results.iter().flatten().any(has_error) {
            return self.clone();
        }
        let mut results = results.to_vec();
        for result in results.iter_mut().flatten() {
            if let WriteResult::Steps(steps) = result {
                steps.iter_mut().for_each(StepResult::clear_message);
            }
        }
        Self::Done { results: results.into(), versions: *versions, room: *room, index: *index }
    }
}
