//! Attributes the memory of the reply cache, which all queues share, to the queues.

use std::collections::BTreeMap;

use super::reply_cache::SLICE_MS;
use crate::protocol::name::Name;

/// The bytes of cached replies by queue, for the current and the previous time slice.
///
/// A snapshot does not say which queue a reply belongs to, so the replies that it holds are not
/// attributed during the seconds that they have left.
#[derive(Debug, Clone, Default)]
pub(super) struct ReplyLedger {
    slice: u64,
    current: BTreeMap<Name, u64>,
    previous: BTreeMap<Name, u64>,
}

/// The ledger is not part of the replicated state, so it does not distinguish two machines.
impl PartialEq for ReplyLedger {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ReplyLedger {}

impl ReplyLedger {
    /// Forgets the replies that have expired by `now`.
    pub(super) fn advance(&mut self, now: u64) {
        let slice = now / SLICE_MS;
        for _ in 0..slice.saturating_sub(self.slice).min(2) {
            self.previous = std::mem::take(&mut self.current);
        }
        self.slice = slice;
    }

    pub(super) fn add(&mut self, queue: &Name, bytes: u64) {
        if let Some(total) = self.current.get_mut(queue) {
            *total += bytes;
        } else if bytes > 0 {
            self.current.insert(queue.clone(), bytes);
        }
    }

    pub(super) fn bytes_of(&self, queue: &Name) -> u64 {
        [&self.current, &self.previous].into_iter().filter_map(|slice| slice.get(queue)).sum()
    }
}
