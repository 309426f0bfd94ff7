//! The log position that is passed to a state machine with each entry.

/// Position and time of a log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogPosition {
    /// Log index of the entry.
    pub index: u64,
    /// Term of the leader that proposed it.
    pub term: u64,
    /// Cluster time, from the monotonic clock of the leader.
    pub t_ms: u64,
}
