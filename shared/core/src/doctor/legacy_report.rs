//! The node report in the form that earlier releases understand.
//!
//! These types are frozen. The extensible equivalents are in `node_report`.

use serde::{Deserialize, Serialize};

use crate::node::Role;
use crate::problem::About;

/// A problem that a running node reports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeProblem {
    /// The id of the failing check, such as `DS-RAFT-009`.
    pub check: String,
    /// Whether the problem concerns the node, its store or its group.
    pub about: About,
    /// `true` for a failure, `false` for a warning.
    pub is_failure: bool,
    /// The message from the component that detected the problem.
    pub cause: String,
    /// The suggested fix, or an empty string if there is no separate one.
    pub fix: String,
    /// How long the node has had the problem.
    pub since_ms: u64,
}

/// A node's own report of why it exited or failed to start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// The node's NODE_ID, or `unnamed`.
    pub node: String,
    /// The node's role.
    pub role: Role,
    /// The address that the node used, or would have used had it started.
    pub address: String,
    /// The reason, usually followed by advice.
    pub why: String,
    /// Milliseconds since the node exited.
    pub ms_ago: u64,
}

/// A node's diagnostic report.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SelfReport {
    /// The node's current problems.
    pub problems: Vec<NodeProblem>,
    /// The exit reports of nodes that have not come back.
    pub departures: Vec<Departure>,
}
