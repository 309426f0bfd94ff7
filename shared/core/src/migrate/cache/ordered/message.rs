//! Batches of writes and their results, as logs and snapshots store them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::step::Step;
use super::step_result::StepResult;
use crate::cache::op::{Condition, Key, Op, Outcome};
use crate::cache::removal::Scope;
use crate::cache::stream::SenderId;
use crate::protocol::name::Name;

/// Maximum size of the results of one request.
pub(super) const REPLY_BYTES: usize = 900 * 1024;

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
    /// How much of `REPLY_BYTES` the results of its writes in earlier batches have used.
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

impl BatchResult {
    /// Returns the result as the machine keeps it. Error messages are left out, because replicas
    /// compare their states, and a later release may reword a message.
    pub(super) fn without_messages(&self) -> Self {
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

/// A Redis command, or the commands between `MULTI` and `EXEC`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Transaction {
    /// The steps, in order.
    pub steps: Vec<(Key, Step)>,
    /// The key under `WATCH`, with the condition that it is unchanged.
    pub watched: Option<(Key, Condition)>,
}

impl Transaction {
    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.steps.iter().map(|(key, _)| key).chain(self.watched.iter().map(|(key, _)| key))
    }
}
