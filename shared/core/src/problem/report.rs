//! The reports in which nodes describe their problems, their peers, and why other nodes exited.

use super::LookUp;
use crate::compat::record::Record;
use crate::node::Role;
use crate::problem::{About, Condition, Explanation, Problem};
use crate::protocol::error::CausedFault;
use crate::redis::errors::{KnownError, RedisFailure};

/// The name of a node whose NODE_ID is missing or not valid.
pub const UNNAMED: &str = "unnamed";

/// Name of a reported setting: the other members of the node's Raft group. Only present once a
/// member was added or removed.
pub const PEERS_IN_FORCE: &str = "PEER_ADDRESSES in force";

impl Problem {
    /// Creates a problem from a Redis failure, with the matching check id and fix.
    pub fn from_redis_failure(failure: &RedisFailure, what: impl Into<Explanation>) -> Self {
        let RedisFailure { kind, server } = failure;
        let is_silent = *kind == KnownError::Silent;
        let what = what.into().with_condition(if is_silent {
            Condition::StoreSilent
        } else {
            Condition::Other
        });
        let problem = Self::failure(
            kind.check_id(),
            what.fix(super::redis::suggest_fix_for_redis_error(*kind, server)),
        );
        // Losing one Sentinel is only a warning, because the node can still serve requests.
        Self { is_failure: *kind != KnownError::SentinelRefuses, ..problem.about(About::Store) }
    }

    /// Creates a problem from an error that the node's store requests fail with.
    pub fn from_store_fault(fault: &CausedFault) -> Self {
        let message = fault.message.as_str();
        fault.redis().map_or_else(
            || Self::waiting(message),
            |redis| Self::from_redis_failure(redis, message),
        )
    }
}

/// A node's own report of why it exited or failed to start.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct ExitReport {
    /// The node's NODE_ID, or [`UNNAMED`].
    pub node: String,
    /// The node's role.
    pub role: Role,
    /// The address that the node used, or would have used had it started.
    pub address: String,
    /// Milliseconds since the node exited.
    pub ms_ago: u64,
    /// Why the node exited.
    #[record(nested)]
    pub reason: Explanation,
}

/// The state of a node's connection to one of its peers.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct PeerReport {
    /// The address of the peer.
    pub address: String,
    /// If the last hello failed, the name of its [`DialClass`](super::DialClass).
    #[record(tag = 1, since = 4)]
    pub failure: Option<String>,
    /// The result of the DNS lookup of the peer's host name.
    #[record(tag = 2, since = 4)]
    pub look_up: Option<LookUp>,
}

/// A node's full diagnostic report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct NodeReport {
    /// Problems with the node's group or store. The node's status also lists these.
    #[record(nested)]
    pub problems: Vec<Problem>,
    /// Problems with the node's settings, files or limits. Only the doctor shows these.
    #[record(nested)]
    pub local_problems: Vec<Problem>,
    /// The exit reports of nodes that have not come back.
    #[record(nested)]
    pub exits: Vec<ExitReport>,
    /// The connection state of each peer that the node sends hellos to.
    #[record(nested)]
    pub peers: Vec<PeerReport>,
    /// The supervisor that started the node, if known.
    #[record(tag = 1, since = 4)]
    pub supervisor: Option<Supervisor>,
    /// The node's log position and resource usage.
    #[record(tag = 2, since = 5)]
    pub load: NodeLoad,
}

/// The statistics that `cluster status` shows for one role of a node. Unknown values are `None`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct NodeLoad {
    /// Whether the node is the Raft leader of this role.
    pub leads: bool,
    /// The index of the last log entry that the node has both applied and written to disk.
    pub position: Option<u64>,
    /// The resident memory of the process.
    pub memory_bytes: Option<u64>,
    /// The memory budget of the process.
    pub budget_bytes: Option<u64>,
    /// The free space on the disk of DATA_DIR.
    pub disk_free_bytes: Option<u64>,
}

/// The service manager that starts and stops a node.
///
/// Compose cannot be detected from inside a container, so `dsctl` asks Docker instead. This enum is
/// sent over the wire, so only append variants.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Supervisor {
    /// The node runs as a systemd service.
    Systemd {
        /// The name of the unit.
        unit: String,
    },
    /// The node runs in a Kubernetes pod.
    Kubernetes {
        /// The name of the pod.
        pod: String,
    },
}
