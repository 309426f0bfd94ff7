//! The reports in which nodes describe their problems, their peers, and why other nodes exited.

use super::explanation::{Condition, Explanation, Fix};
use super::legacy_report::{About, Departure, NodeProblem, SelfReport};
use super::network::LookUp;
use crate::error::{Cause, CausedFault};
use crate::node::Role;
use crate::record::Record;
use crate::redis::errors::{KnownError, RedisFailure};
use crate::released_texts::doctor::UNIQUE_NODE_ID;

/// The fallback check id for a node that is not serving, used if no specific check applies.
pub const NOT_SERVING: &str = "DS-NET-014";
/// The name of a node whose NODE_ID is missing or not valid.
pub const UNNAMED: &str = "unnamed";

/// A problem that a running node reports.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct Problem {
    /// The id of the failing check, such as `DS-RAFT-009`.
    pub check: String,
    /// Whether the problem concerns the node, its store or its group.
    pub about: About,
    /// `true` for a failure, `false` for a warning.
    pub is_failure: bool,
    /// How long the node has had the problem.
    pub since_ms: u64,
    /// The description of the problem and its fix.
    #[record(nested)]
    pub what: Explanation,
}

impl Problem {
    /// Creates a failure that concerns the node itself.
    pub fn failure(check: &str, what: impl Into<Explanation>) -> Self {
        let (check, what) = (check.to_owned(), what.into());
        Self { check, about: About::Node, is_failure: true, since_ms: 0, what }
    }

    /// Creates a warning that concerns the node itself.
    pub fn warning(check: &str, what: impl Into<Explanation>) -> Self {
        Self { is_failure: false, ..Self::failure(check, what) }
    }

    /// Creates the problem of a node that is waiting for the other nodes of its role.
    pub fn waiting(what: impl Into<Explanation>) -> Self {
        Self::failure(NOT_SERVING, what).about(About::Group)
    }

    /// Creates a problem from a Redis failure, with the matching check id and fix.
    pub fn from_redis_failure(failure: &RedisFailure, what: impl Into<Explanation>) -> Self {
        let RedisFailure { kind, server } = failure;
        let is_silent = *kind == KnownError::Silent;
        let what =
            what.into().of(if is_silent { Condition::StoreSilent } else { Condition::Other });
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

    /// Creates the problem of a node that uses a different store than other nodes of its role.
    pub fn other_store(what: Explanation) -> Self {
        Self::failure("DS-REDIS-013", what).about(About::Group)
    }

    /// Creates the problem of a node whose NODE_ID is taken by another node on the same store.
    pub fn name_taken(node: &str, address: &str) -> Self {
        let what =
            Explanation::new(format!("NODE_ID {node} is in use by a running node at {address}"));
        Self::duplicate_node_id(what.advise(format!("give each node a {UNIQUE_NODE_ID}")))
    }

    /// Creates the problem reported when two running nodes have the same NODE_ID.
    pub fn duplicate_node_id(what: Explanation) -> Self {
        Self::failure("DS-NET-006", what).about(About::Group)
    }

    /// Returns a problem if a certificate has expired or expires soon.
    ///
    /// The certificate is valid between `from` and `until`. These and `now` are in seconds; `date`
    /// is the expiry date to display.
    pub fn certificate_expiry(
        which: &str,
        date: &str,
        from: u64,
        until: u64,
        now: u64,
    ) -> Option<Self> {
        // Warn only in the last quarter of the lifetime: short-lived certificates are renewed
        // automatically, usually when a third is left.
        let notice = (until.saturating_sub(from) / 4).clamp(600, 14 * 86_400);
        let is_failure = now > until;
        let verb = if is_failure { "expired" } else { "expires" };
        let what = format!("{which} {verb} at {date}");
        let fix = format!("renew {which}; the node reloads it automatically");
        (now + notice > until)
            .then(|| Self { is_failure, ..Self::failure("DS-SEC-004", what).fix(fix) })
    }

    /// Sets the subject of the problem.
    #[must_use]
    pub fn about(self, about: About) -> Self {
        Self { about, ..self }
    }

    /// Sets the fix.
    #[must_use]
    pub fn fix(self, fix: impl Into<Fix>) -> Self {
        Self { what: self.what.fix(fix), ..self }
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
    /// If the last greeting failed, the name of its [`DialClass`](super::DialClass).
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
    /// The connection state of each peer that the node greets.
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

/// Asks a node to test a role by sending the same requests as a client.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct ProbeRequest {
    /// The role to test.
    pub role: Role,
    /// The timeout of the probe, at most 5 s.
    pub within_ms: u64,
}

/// The result of a probe: the error that a client would have received, if any.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct ProbeReport {
    fault: Option<crate::Fault>,
    #[record(tag = 1, since = 4)]
    cause: Option<Cause>,
}

impl ProbeReport {
    /// Creates a report from the probe's error, or from `None` if the probe succeeded.
    pub fn new(fault: Option<CausedFault>) -> Self {
        let cause = fault.as_ref().and_then(CausedFault::cause).cloned();
        Self { fault: fault.map(Into::into), cause }
    }

    /// Returns the probe's error, or `None` if the probe succeeded.
    pub fn into_fault(self) -> Option<CausedFault> {
        Some(CausedFault { cause: self.cause.map(Box::new), ..self.fault?.into() })
    }
}

impl From<Problem> for NodeProblem {
    fn from(Problem { check, about, is_failure, since_ms, what }: Problem) -> Self {
        let fix = what.fix.map(|fix| fix.to_string()).unwrap_or_default();
        Self { check, about, is_failure, cause: what.message, fix, since_ms }
    }
}

impl From<ExitReport> for Departure {
    fn from(ExitReport { node, role, address, ms_ago, reason }: ExitReport) -> Self {
        Self { node, role, address, why: reason.message, ms_ago }
    }
}

impl From<NodeReport> for SelfReport {
    fn from(report: NodeReport) -> Self {
        let problems = report.problems.into_iter().chain(report.local_problems);
        Self {
            problems: problems.map(Into::into).collect(),
            departures: report.exits.into_iter().map(Into::into).collect(),
        }
    }
}
