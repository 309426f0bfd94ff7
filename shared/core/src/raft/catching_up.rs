//! Decides how much of a leader's commit index a follower believes.
//!
//! openraft keeps that index, also beyond the end of the log, and passes it on if the follower leads next. A former
//! only voter that was put back to an old image commits by itself, and stops at once: its index would make the others
//! apply entries that nobody has. So a follower believes it only once it has caught up with that leader.

/// An append from a leader whose log this follower has not caught up with yet. All are log indexes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CatchingUp {
    /// The end of the follower's log.
    pub last: u64,
    /// The entry before those of the append.
    pub previous: Option<u64>,
    /// What the leader has committed.
    pub committed: u64,
}

/// What a follower notes as committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Believed {
    /// Nothing new.
    Nothing,
    /// The entry before those of the append.
    Previous,
    /// What this append says.
    All,
    /// What this append says, and every later one of this term.
    AllFromNowOn,
}

impl CatchingUp {
    /// Decides it.
    pub fn believed(self) -> Believed {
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
    fn nothing_beyond_the_log_is_believed() {
        let believed = |committed| {
            [None, Some(20), Some(5), Some(12)]
                .map(|previous| CatchingUp { last: 12, previous, committed }.believed())
        };
        assert_eq!(believed(13), [Nothing, Nothing, Previous, Previous]);
        assert_eq!(believed(12), [All, All, All, AllFromNowOn]);
    }
}
