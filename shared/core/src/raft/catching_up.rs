//! Decides how far a follower trusts a leader's commit index.
//!
//! openraft stores that index even if it is beyond the end of the log, and passes it on if the
//! follower becomes the next leader. A former sole voter that was restored from an old disk image
//! commits on its own, and then stops immediately. Its commit index would make the others apply
//! entries that no node has. So a follower trusts the index only after it has caught up with that
//! leader.

/// An append request from a leader that this follower has not caught up with yet. All fields are
/// log indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CatchingUp {
    /// The end of the follower's log.
    pub last: u64,
    /// The entry that precedes the entries of the append request.
    pub previous: Option<u64>,
    /// The leader's commit index.
    pub committed: u64,
}

/// The commit index that a follower accepts from an append request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Believed {
    /// The follower's commit index does not change.
    Nothing,
    /// The entry that precedes the entries of the append request.
    Previous,
    /// The commit index of this append request.
    All,
    /// The follower accepts the commit index of this append request, and of all later ones in this
    /// term.
    AllFromNowOn,
}

impl CatchingUp {
    /// Returns which commit index the follower accepts.
    pub fn accepted_commit_index(self) -> Believed {
        let previous = self.previous.filter(|previous| *previous <= self.last);
        match previous {
            None if self.committed > self.last => Believed::Nothing,
            Some(_) if self.committed > self.last => Believed::Previous,
            Some(previous) if previous == self.last => Believed::AllFromNowOn,
            Some(_) | None => Believed::All,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Believed::{All, AllFromNowOn, Nothing, Previous};
    use super::*;

    #[test]
    fn commit_index_beyond_the_log_is_not_trusted() {
        let believed = |committed| {
            [None, Some(20), Some(5), Some(12)].map(|previous| {
                CatchingUp { last: 12, previous, committed }.accepted_commit_index()
            })
        };
        assert_eq!(believed(13), [Nothing, Nothing, Previous, Previous]);
        assert_eq!(believed(12), [All, All, All, AllFromNowOn]);
    }
}
