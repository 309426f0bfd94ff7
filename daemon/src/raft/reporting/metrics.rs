//! The state of the engine for metrics.

use std::time::Duration;

use dsync_core::limits::memory::Usage;
use openraft::ServerState;

use crate::raft::engine::Core;
use crate::raft::types::{LogId, RaftNode};
use crate::telemetry::RaftState;

/// The engine statistics that are exported as metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EngineStats {
    /// The current term.
    pub term: u64,
    /// Committed index as known here; 0 if there is none.
    pub committed: u64,
    /// Applied index; 0 if there is none.
    pub applied: u64,
    /// The last index at which the state was compared with a member's; 0 if there is none.
    pub compared: u64,
    /// Number of members whose state or log differs from this node's.
    pub differing: usize,
    /// Number of voters.
    pub voters: usize,
    /// This node leads, and is adding or removing members.
    pub is_changing: bool,
    /// How long the current write to the log has been running.
    pub pending_write: Duration,
    /// Memory usage and limits of the replicated state, or `None` if there is no limit.
    pub memory: Option<Usage>,
    /// The state of this node.
    pub state: RaftState,
}

impl EngineStats {
    /// The values reported by a node that does not run Raft.
    pub const NONE: Self = Self {
        term: 0,
        committed: 0,
        applied: 0,
        compared: 0,
        differing: 0,
        voters: 0,
        is_changing: false,
        pending_write: Duration::ZERO,
        memory: None,
        state: RaftState::None,
    };
}

/// A member counts as live for this long after its last answer.
const LIVE: Duration = Duration::from_secs(3);

impl Core {
    /// Returns the members, and whether each has answered recently. Only the leader knows the
    /// latter.
    pub fn members(&self) -> Vec<(RaftNode, bool)> {
        let metrics = self.metrics();
        let membership = metrics.membership_config.membership();
        let live = |id| {
            let contact = self.transport().contact(id);
            let success = contact.and_then(|contact| contact.last_success);
            success.is_some_and(|at| at.elapsed() < LIVE)
        };
        membership.nodes().map(|(id, node)| (node.clone(), live(*id))).collect()
    }

    /// Returns the index covered by the latest snapshot, and the applied index, or 0 if there is
    /// none.
    pub(crate) fn snapshot_and_applied_index(&self) -> (u64, u64) {
        let raft = self.metrics();
        let index = |id: Option<&LogId>| id.map_or(0, LogId::index);
        (index(raft.snapshot.as_ref()), index(raft.last_applied.as_ref()))
    }

    /// Returns the current statistics. `initialized` is whether the log contains a membership.
    pub fn engine_stats(&self, initialized: bool) -> EngineStats {
        let raft = self.metrics();
        let index = |id: Option<&LogId>| id.map_or(0, LogId::index);
        let stopped = raft.running_state.is_err();
        let state = match (initialized, raft.state) {
            _ if stopped => RaftState::Stopped,
            (false, _) => RaftState::Forming,
            (true, ServerState::Leader) if self.quorum_lost_for().is_some() => RaftState::NoQuorum,
            (true, ServerState::Leader) => RaftState::Leader,
            (true, ServerState::Candidate) => RaftState::Candidate,
            (true, ServerState::Follower) => RaftState::Follower,
            (true, ServerState::Learner | ServerState::Shutdown) => RaftState::Learner,
        };
        EngineStats {
            term: raft.current_term,
            committed: index(raft.local_committed.as_ref()),
            applied: index(raft.last_applied.as_ref()),
            compared: self.compared_index(),
            differing: self.divergence_problems().len(),
            voters: raft.membership_config.membership().voter_ids().count(),
            is_changing: false,
            pending_write: self.log().current_write_duration(),
            memory: Some(self.memory()).filter(|usage| usage.own < u64::MAX),
            state,
        }
    }
}
