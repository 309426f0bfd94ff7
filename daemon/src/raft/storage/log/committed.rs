//! Compares the log positions and entries that a leader sends with this node's committed entries.

use dsync::peer::{Entry, Landmark, LogId, Payload, Vote};
use dsync_core::raft::replicas::can_be_in_same_log;

use super::memory::Memory;
use super::watch::LogWatch;
use crate::raft::types::{entry_to_peer, log_id_to_peer, vote_to_peer};

impl LogWatch {
    /// Describes how the log of `leader` conflicts with the entries committed here, if it does.
    ///
    /// `committed` is a position that the leader has committed, and `other` is any other position
    /// in its log. `applied` is an additional position known to be committed on this node.
    pub(crate) fn describe_log_conflict(
        &self,
        applied: Option<LogId>,
        leader: &Vote,
        committed: Option<LogId>,
        other: Option<LogId>,
        entries: &[Entry],
    ) -> Option<String> {
        self.0.memory.read().describe_log_conflict(applied, leader, committed, other, entries)
    }

    /// Returns the id of an entry, with its timestamp and nonce if the entry is still in memory,
    /// for another node to compare with its own log.
    pub(crate) fn entry_fingerprint(&self, id: LogId) -> Landmark {
        let own = self.0.memory.read().range(&(id.index..=id.index)).next().map(entry_to_peer);
        let stamp = |own: Entry| match own.payload {
            Payload::Normal { t_ms, nonce, .. } => (t_ms, nonce),
            Payload::Blank | Payload::Membership(_) => (0, 0),
        };
        Landmark { id, stamp: own.filter(|own| own.id == id).map(stamp) }
    }
}

impl Memory {
    fn describe_log_conflict(
        &self,
        applied: Option<LogId>,
        leader: &Vote,
        committed: Option<LogId>,
        other: Option<LogId>,
        entries: &[Entry],
    ) -> Option<String> {
        // This node saves its vote for a term before it commits entries of that term. So a leader
        // of the saved term or a later one must have every entry committed here. For a leader of an
        // earlier term, only its committed entries must match.
        let own = self.vote.as_ref().map(vote_to_peer)?;
        let (other, entries) =
            if own.term <= leader.term { (other, entries) } else { (None, &[][..]) };
        if own.term == leader.term && own.committed && leader.committed && own.node != leader.node {
            return Some(format!("leads in term {}, in which another node has led", own.term));
        }
        let mut ids =
            committed.into_iter().chain(other).chain(entries.iter().map(|entry| entry.id));
        let by_id = ids.find_map(|theirs| {
            let mut known = self.committed_near(theirs.index).into_iter().chain(applied);
            let own = known.find(|own| {
                !can_be_in_same_log((own.term, own.index), (theirs.term, theirs.index))
            })?;
            Some(format!(
                "has entry {} of term {}, but entry {} of term {} is committed here",
                theirs.index, theirs.term, own.index, own.term
            ))
        });
        // A node restored from an older image can lead twice in one term. The entry ids then match,
        // and only the contents differ.
        by_id.or_else(|| {
            let committed = self.committed?.index();
            let mut sent_again = entries.iter().take_while(|entry| entry.id.index <= committed);
            let Entry { id, .. } = sent_again.find(|theirs| {
                let own = self.range(&(theirs.id.index..)).next().map(entry_to_peer);
                own.is_some_and(|own| own.id == theirs.id && own != **theirs)
            })?;
            Some(format!("has different contents in log entry {} of term {}", id.index, id.term))
        })
    }

    /// Returns the committed entry with that index, or the nearest one that is known.
    fn committed_near(&self, index: u64) -> Option<LogId> {
        let index = self.committed.map(|committed| index.min(committed.index()));
        let held = index.and_then(|index| self.range(&(index..=index)).next());
        held.map(|entry| entry.log_id).or(self.purged).as_ref().map(log_id_to_peer)
    }
}

#[cfg(test)]
mod tests {
    use dsync::peer::Payload;

    use super::*;
    use crate::raft::types::{entry_from_peer, log_id_from_peer, vote_from_peer};

    fn id(term: u64, index: u64) -> LogId {
        LogId { term, index }
    }

    fn leader(term: u64, node: u64) -> Vote {
        Vote { term, node: Some(node), committed: true }
    }

    fn blank(id: LogId) -> Entry {
        Entry { id, payload: Payload::Blank }
    }

    /// Returns a log with entries 0 to 4 in term 1 and 5 to 9 in term 3, committed up to 7. Node 1
    /// leads in term 5.
    fn log() -> Memory {
        let mut memory = Memory::default();
        for index in 0..10 {
            let entry = blank(id(if index < 5 { 1 } else { 3 }, index));
            memory.append(entry_from_peer(entry).unwrap()).unwrap();
        }
        memory.committed = Some(log_id_from_peer(id(3, 7)));
        memory.vote = vote_from_peer(&leader(5, 1)).ok();
        memory
    }

    fn contradicts(memory: &Memory, term: u64, index: u64) -> bool {
        let found = |(committed, other), entries: &[_]| {
            memory.describe_log_conflict(None, &leader(6, 2), committed, other, entries).is_some()
        };
        let named = found((None, Some(id(term, index))), &[]);
        assert_eq!(named, found((None, None), &[blank(id(term, index))]));
        named
    }

    #[test]
    fn only_committed_entries_cause_conflicts() {
        let memory = log();
        for (term, index) in [(1, 0), (1, 4), (3, 5), (3, 7), (6, 8), (3, 9), (4, 100)] {
            assert!(!contradicts(&memory, term, index), "{term} {index}");
        }
        for (term, index) in [(2, 4), (1, 5), (6, 7), (2, 7), (2, 8), (1, 100)] {
            assert!(contradicts(&memory, term, index), "{term} {index}");
        }
    }

    #[test]
    fn purged_entries_are_checked_against_the_last_purged_id() {
        let mut memory = log();
        memory.purge(log_id_from_peer(id(3, 6)));
        assert!(!contradicts(&memory, 1, 2) && !contradicts(&memory, 3, 6));
        assert!(contradicts(&memory, 4, 2) && contradicts(&memory, 1, 6));
        // A snapshot from a leader covers more than was committed.
        memory.purge(log_id_from_peer(id(4, 20)));
        assert!(!contradicts(&memory, 4, 8) && !contradicts(&memory, 6, 21));
        assert!(contradicts(&memory, 6, 20) && contradicts(&memory, 3, 21));
    }

    #[test]
    fn applied_position_is_used_if_the_committed_position_is_lost() {
        let mut memory = log();
        memory.committed = None;
        let found = |applied| {
            memory.describe_log_conflict(applied, &leader(6, 2), None, Some(id(6, 6)), &[])
        };
        assert!(found(None).is_none() && found(Some(id(3, 5))).is_none());
        assert!(found(Some(id(3, 6))).is_some());
    }

    #[test]
    fn leader_of_an_earlier_term_conflicts_only_through_committed_entries() {
        let found = |vote, (committed, other)| {
            log().describe_log_conflict(None, &vote, committed, other, &[]).is_some()
        };
        let other = Some(id(2, 6));
        assert!(!found(leader(4, 2), (None, other)) && found(leader(5, 1), (None, other)));
        assert!(found(leader(4, 2), (other, None)) && !found(leader(4, 2), (Some(id(3, 6)), None)));
    }

    #[test]
    fn reused_term_is_detected_as_a_conflict() {
        let mut memory = log();
        let other = |index| {
            let payload = Payload::Normal { t_ms: 1, nonce: 1, data: "x".into() };
            let entries = [Entry { id: id(3, index), payload }];
            memory.describe_log_conflict(None, &leader(5, 1), None, None, &entries)
        };
        assert!(other(7).is_some() && other(8).is_none());
        assert!(memory.describe_log_conflict(None, &leader(5, 2), None, None, &[]).is_some());
        memory.vote = vote_from_peer(&Vote { committed: false, ..leader(5, 1) }).ok();
        assert!(
            memory.describe_log_conflict(None, &leader(5, 2), None, None, &[]).is_none(),
            "it only voted"
        );
    }
}
