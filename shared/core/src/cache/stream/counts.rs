//! Counts the keys of a transaction by outcome, for the request metrics.

use super::{Transaction, WriteResult};
use crate::resp::call::Call;
use crate::resp::reply::Reply;

/// What the metrics need to know about a transaction after it has been sent.
#[derive(Debug)]
pub struct KeyCounts {
    /// The number of keys that are only read.
    pub reads: u64,
    /// The number of keys that may change.
    pub changes: u64,
    calls: std::sync::Arc<[Call]>,
}

impl KeyCounts {
    /// Counts the keys of `transaction`. A command without keys counts as one.
    pub fn new(transaction: &Transaction) -> Self {
        let mut counts = Self { reads: 0, changes: 0, calls: transaction.calls.clone() };
        for call in transaction.calls.iter() {
            let count = if call.is_read() { &mut counts.reads } else { &mut counts.changes };
            *count += u64::try_from(call.key_count().max(1)).unwrap_or(0);
        }
        counts
    }

    /// Returns how many changes had no effect because of the state of their key, such as a
    /// `SET NX` of a key that exists.
    pub fn conflicts(&self, result: &WriteResult) -> u64 {
        let WriteResult::Replies(replies) = result else { return 0 };
        let is_conflict = |(call, reply): (&Call, &Reply)| {
            let name = call.command().name;
            !call.is_read()
                && (matches!(reply, Reply::Error(_))
                    || (*reply == Reply::Nil && name == "set")
                    || (*reply == Reply::Integer(0)
                        && (name.ends_with("setnx") || name.contains("expire"))))
        };
        self.calls.iter().zip(replies).map(|pair| u64::from(is_conflict(pair))).sum()
    }
}
