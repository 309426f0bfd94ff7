//! Tracks the sequence numbers of a session's requests, without doing any I/O.

use std::collections::BTreeSet;

use dsync_core::limits::tunable_limit::TunableLimit;
use dsync_core::lock::AWAITED_MAX;

/// The number of replies that may accumulate behind an outstanding request before the cluster is
/// asked to delete them.
static UNACKNOWLEDGED_REPLIES_MAX: TunableLimit =
    TunableLimit::new("lock: answers not acknowledged", 4, 512);

/// Assigns sequence numbers, and tracks which requests are outstanding.
#[derive(Debug, Default)]
pub(super) struct Seqs {
    last: u64,
    outstanding: BTreeSet<u64>,
    /// The number of requests answered since the reply backlog was last checked.
    answered: usize,
}

impl Seqs {
    /// Allocates the next sequence number, and marks it as outstanding.
    pub(super) fn next_outstanding(&mut self) -> u64 {
        let seq = self.next_untracked();
        self.outstanding.insert(seq);
        seq
    }

    /// Allocates the next sequence number for a request whose reply is not needed.
    pub(super) fn next_untracked(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Returns the lowest outstanding sequence number. The cluster deletes outcomes below it.
    pub(super) fn first_outstanding(&self) -> u64 {
        self.outstanding.first().copied().unwrap_or(self.last + 1)
    }

    /// Marks the request with this sequence number as answered.
    pub(super) fn end(&mut self, seq: u64) {
        if self.outstanding.remove(&seq) {
            self.answered += 1;
        }
    }

    /// Returns the outstanding sequence numbers if enough replies have accumulated behind the
    /// lowest one that the cluster should delete them.
    ///
    /// The more requests are outstanding, the less often this is checked.
    pub(super) fn poll_reply_backlog(&mut self) -> Option<Vec<u64>> {
        let most = UNACKNOWLEDGED_REPLIES_MAX.get().max(self.outstanding.len());
        if self.answered < most {
            return None;
        }
        self.answered = 0;
        let behind = self.last.saturating_add(1).saturating_sub(self.first_outstanding());
        let behind = usize::try_from(behind).unwrap_or(usize::MAX) - self.outstanding.len();
        // With only a few replies behind the lowest outstanding request, `first_outstanding` is
        // sufficient.
        let fits = self.outstanding.len() <= AWAITED_MAX;
        (fits && behind >= most / 2).then(|| self.outstanding.iter().copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_outstanding_is_the_lowest_unanswered_sequence_number() {
        let mut seqs = Seqs::default();
        let (one, two) = (seqs.next_outstanding(), seqs.next_outstanding());
        assert_eq!((one, two, seqs.first_outstanding()), (1, 2, 1));
        seqs.end(two);
        assert_eq!(seqs.first_outstanding(), 1);
        seqs.end(one);
        assert_eq!(
            (seqs.first_outstanding(), seqs.next_outstanding(), seqs.first_outstanding()),
            (3, 3, 3)
        );
    }

    #[test]
    fn replies_behind_an_outstanding_request_are_acknowledged_periodically() {
        let mut seqs = Seqs::default();
        let mut told = Vec::new();
        let mut answer = |seqs: &mut Seqs| {
            let seq = seqs.next_outstanding();
            seqs.end(seq);
            told.extend(seqs.poll_reply_backlog());
        };
        (0..2_000).for_each(|_| answer(&mut seqs));
        let waits = seqs.next_outstanding();
        (0..2_000).for_each(|_| answer(&mut seqs));
        assert!((2..=4).contains(&told.len()), "{told:?}");
        assert!(told.iter().all(|awaited| *awaited == [waits]), "{told:?}");
    }
}
