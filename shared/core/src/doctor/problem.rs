//! The report of a node as released programs know it. These types are frozen; `node_report` has those that can grow.

use serde::{Deserialize, Serialize};

use crate::node::Role;

/// What a problem is about, seen from the node that has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum About {
    /// The node itself.
    Node,
    /// Its Redis.
    Store,
    /// The nodes of its role.
    Group,
}

/// A problem with which a node keeps running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeProblem {
    /// The check that it fails: `DS-RAFT-009`.
    pub check: String,
    /// Its subject.
    pub about: About,
    /// Something does not work; otherwise it is a warning.
    pub is_failure: bool,
    /// What is wrong, in the words of the part that has found it.
    pub cause: String,
    /// How to fix it; empty if the cause says so, or the fault is elsewhere.
    pub fix: String,
    /// For how long the node has had it.
    pub since_ms: u64,
}

/// Why a node has ended, or could not start, as it said itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// Its NODE_ID, or `unnamed`.
    pub node: String,
    /// Its role.
    pub role: Role,
    /// The address that it had, or would have had.
    pub address: String,
    /// The reason, usually followed by advice.
    pub why: String,
    /// The time since.
    pub ms_ago: u64,
}

/// All that a node reports.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SelfReport {
    /// Its present problems.
    pub problems: Vec<NodeProblem>,
    /// The last words of nodes that have not come back.
    pub departures: Vec<Departure>,
}
