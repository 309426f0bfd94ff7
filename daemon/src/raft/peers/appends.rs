//! Filters the appends that a leader sends, and limits the commit index that a follower accepts.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dsync_core::raft::{Believed, CatchingUp};
use futures::FutureExt as _;
use futures::stream::{self, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout_at};

use crate::raft::types::{LogId, TypeConfig};

/// Skips an append that only carries the commit index if another append follows within `delay`.
///
/// The later append carries the commit index too, and would be delayed while the follower handles
/// the first. A skipped append needs no reply, because openraft treats a reply as acknowledging all
/// appends up to that entry.
pub(crate) fn skip_redundant_appends<S>(
    appends: S,
    delay: Duration,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    // The stream may be polled once more after its end.
    stream::unfold(appends.fuse(), move |mut appends| async move {
        let mut append = appends.next().await?;
        let until = Instant::now() + delay;
        while append.entries.is_empty() {
            // A timer that is already due would still wait for the next millisecond.
            let next = if delay.is_zero() {
                appends.next().now_or_never()
            } else {
                timeout_at(until, appends.next()).await.ok()
            };
            let Some(Some(later)) = next else { break };
            append = later;
        }
        Some((append, appends))
    })
}

/// Prevents a follower from recording a commit index beyond the end of its log, until it has caught
/// up with the current leader once.
#[derive(Debug, Default)]
pub(crate) struct CommitGuard {
    caught_up_in: AtomicU64,
}

impl CommitGuard {
    /// Lowers the commit index of the append if necessary. `last` gives the end of this node's log.
    pub(crate) fn clamp_commit_index(
        &self,
        append: &mut AppendEntriesRequest<TypeConfig>,
        last: impl FnOnce() -> u64,
    ) {
        let term = append.vote.leader_id().term;
        if self.caught_up_in.load(Ordering::Relaxed) == term {
            return;
        }
        let Some(committed) = append.leader_commit.as_ref().map(LogId::index) else { return };
        let previous = append.prev_log_id.as_ref().map(LogId::index);
        match (CatchingUp { last: last(), previous, committed }).accepted_commit_index() {
            Believed::Nothing => append.leader_commit = None,
            Believed::Previous => append.leader_commit = append.prev_log_id,
            Believed::All => {}
            Believed::AllFromNowOn => self.caught_up_in.store(term, Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;
    use crate::raft::types::{Entry, EntryPayload, Vote};

    const DELAY: Duration = Duration::from_millis(1);

    fn append(index: Option<u64>, committed: u64) -> AppendEntriesRequest<TypeConfig> {
        let id = |index| LogId::new_term_index(1, index);
        let entry = |index| Entry { log_id: id(index), payload: EntryPayload::Blank };
        AppendEntriesRequest {
            vote: Vote::new(1, 1),
            prev_log_id: None,
            leader_commit: Some(id(committed)),
            entries: index.map(entry).into_iter().collect(),
        }
    }

    #[test]
    fn commit_index_beyond_the_log_is_accepted_only_after_catching_up() {
        let guard = CommitGuard::default();
        let noted = |term, prev: Option<u64>, committed| {
            let prev_log_id = prev.map(|index| LogId::new_term_index(1, index));
            let mut append = AppendEntriesRequest {
                vote: Vote::new(term, 1),
                prev_log_id,
                ..append(None, committed)
            };
            guard.clamp_commit_index(&mut append, || 12);
            append.leader_commit.as_ref().map(LogId::index)
        };
        assert_eq!(
            [None, Some(20), Some(12)].map(|prev| noted(2, prev, 26)),
            [None, None, Some(12)]
        );
        assert_eq!([noted(2, Some(12), 11), noted(2, Some(12), 26)], [Some(11), Some(26)]);
        assert_eq!(noted(3, None, 26), None);
    }

    #[tokio::test(start_paused = true)]
    async fn commit_index_is_sent_with_the_next_entry_or_after_a_delay() {
        let (sender, mut receiver) = mpsc::channel(4);
        let appends = stream::poll_fn(move |context| receiver.poll_recv(context));
        let mut sent = std::pin::pin!(skip_redundant_appends(appends, DELAY));
        for next in [append(Some(2), 1), append(None, 2), append(Some(3), 2), append(None, 3)] {
            sender.try_send(next).unwrap();
        }
        let begun = Instant::now();
        let mut next =
            async || sent.next().await.map(|sent| (sent.entries.len(), sent.leader_commit));
        let committed = |index| append(None, index).leader_commit;
        assert_eq!(next().await, Some((1, committed(1))));
        assert_eq!(next().await, Some((1, committed(2))), "without the one before");
        assert_eq!(begun.elapsed(), Duration::ZERO);
        assert_eq!(next().await, Some((0, committed(3))));
        assert_eq!(begun.elapsed(), DELAY);
        sender.try_send(append(None, 4)).unwrap();
        drop(sender);
        assert_eq!(next().await, Some((0, committed(4))), "the last one");
        assert_eq!(next().await, None);
    }
}
