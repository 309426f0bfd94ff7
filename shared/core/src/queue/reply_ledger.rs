//! Attributes the memory of the reply cache, which all queues share, to the queues.

use std::collections::BTreeMap;

use super::reply_cache::first_kept_slice;
use crate::protocol::name::Name;

/// The bytes of cached replies by time slice and queue.
///
/// A snapshot does not say which queue a reply belongs to, so the replies that it holds are not
/// attributed during the seconds that they have left.
#[derive(Debug, Clone, Default)]
pub(super) struct ReplyLedger(BTreeMap<u64, BTreeMap<Name, u64>>);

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
        self.0.retain(|slice, _| *slice >= first_kept_slice(now));
    }

    pub(super) fn add(&mut self, slice: u64, queue: &Name, bytes: u64) {
        let queues = self.0.entry(slice).or_default();
        if let Some(total) = queues.get_mut(queue) {
            *total += bytes;
        } else {
            queues.insert(queue.clone(), bytes);
        }
    }

    pub(super) fn bytes_of(&self, queue: &Name) -> u64 {
        self.0.values().filter_map(|queues| queues.get(queue)).sum()
    }
}
