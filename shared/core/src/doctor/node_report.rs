//! What nodes report: their problems, their peers, and why other nodes have ended.

use super::explanation::{Condition, Explanation, Fix};
use super::network::LookUp;
use super::problem::{About, Departure, NodeProblem, SelfReport};
use crate::error::{Cause, Fault};
use crate::node::Role;
use crate::record::Record;
use crate::redis::errors::{KnownError, RedisFailure};
use crate::released_texts::doctor::UNIQUE_NODE_ID;

/// The check of a node that does not serve for a reason that has no check of its own.
pub const NOT_SERVING: &str = "DS-NET-014";
/// The name of a node whose NODE_ID is missing or not valid.
pub const UNNAMED: &str = "unnamed";

/// A problem with which a node keeps running.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct Problem {
    /// The check that it fails: `DS-RAFT-009`.
    pub check: String,
    /// Its subject.
    pub about: About,
    /// Something does not work; otherwise it is a warning.
    pub is_failure: bool,
    /// For how long the node has had it.
    pub since_ms: u64,
    /// What is wrong.
    #[record(nested)]
    pub what: Explanation,
}

impl Problem {
    /// A failure of the node itself.
    pub fn failure(check: &str, what: impl Into<Explanation>) -> Self {
        let (check, what) = (check.to_owned(), what.into());
        Self { check, about: About::Node, is_failure: true, since_ms: 0, what }
    }

    /// A warning about the node itself.
    pub fn warning(check: &str, what: impl Into<Explanation>) -> Self {
        Self { is_failure: false, ..Self::failure(check, what) }
    }

    /// Why the node waits for the other nodes of its role.
    pub fn waiting(what: impl Into<Explanation>) -> Self {
        Self::failure(NOT_SERVING, what).about(About::Group)
    }

    /// The node cannot use its Redis as it should.
    pub fn of_redis(failure: &RedisFailure, what: impl Into<Explanation>) -> Self {
        let RedisFailure { kind, server } = failure;
        let is_silent = *kind == KnownError::Silent;
        let what =
            what.into().of(if is_silent { Condition::StoreSilent } else { Condition::Other });
        let problem = Self::failure(kind.check(), what.fix(super::redis::fix(*kind, server)));
        // Without one of its Sentinels the node still serves.
        Self { is_failure: *kind != KnownError::SentinelRefuses, ..problem.about(About::Store) }
    }

    /// The node's requests to its store fail with this error.
    pub fn of_fault(fault: &Fault) -> Self {
        let message = fault.message.as_str();
        fault.redis().map_or_else(|| Self::waiting(message), |redis| Self::of_redis(redis, message))
    }

    /// The node does not use the store of other nodes of its role.
    pub fn other_store(what: Explanation) -> Self {
        Self::failure("DS-REDIS-013", what).about(About::Group)
    }

    /// Another node that uses the same store has the node's name.
    pub fn name_taken(node: &str, address: &str) -> Self {
        let what =
            Explanation::new(format!("NODE_ID {node} is in use by a running node at {address}"));
        Self::of_twin(what.advise(format!("give each node a {UNIQUE_NODE_ID}")))
    }

    /// Two running nodes have one name.
    pub fn of_twin(what: Explanation) -> Self {
        Self::failure("DS-NET-006", what).about(About::Group)
    }

    /// A certificate has expired, or soon will, at that date. Times are in seconds.
    pub fn of_certificate(
        which: &str,
        date: &str,
        (from, until): (u64, u64),
        now: u64,
    ) -> Option<Self> {
        // Those that live for days are renewed by a program, usually when a third is left.
        let notice = (until.saturating_sub(from) / 4).clamp(600, 14 * 86_400);
        let is_failure = now > until;
        let verb = if is_failure { "expired" } else { "expires" };
        let what = format!("{which} {verb} at {date}");
        let fix = format!("renew {which}; the node reads it again by itself");
        (now + notice > until)
            .then(|| Self { is_failure, ..Self::failure("DS-SEC-004", what).fix(fix) })
    }

    /// The same about another subject.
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

/// Why a node has ended, or could not start, as it said itself.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct ExitReport {
    /// Its NODE_ID, or [`UNNAMED`].
    pub node: String,
    /// Its role.
    pub role: Role,
    /// The address that it had, or would have had.
    pub address: String,
    /// The time since.
    pub ms_ago: u64,
    /// The reason.
    #[record(nested)]
    pub reason: Explanation,
}

/// How a node reaches one of its peers.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct PeerReport {
    /// The address of the peer.
    pub address: String,
    /// The name of the [`DialClass`](super::DialClass) with which the last greeting has failed.
    #[record(tag = 1, since = 4)]
    pub failure: Option<String>,
    /// The lookup of its host name.
    #[record(tag = 2, since = 4)]
    pub look_up: Option<LookUp>,
}

/// All that a node reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct NodeReport {
    /// The problems of its group and its store, which its status lists too.
    #[record(nested)]
    pub problems: Vec<Problem>,
    /// Those of its settings, files and limits, which only the doctor shows.
    #[record(nested)]
    pub local_problems: Vec<Problem>,
    /// The nodes that have ended, and have not come back.
    #[record(nested)]
    pub exits: Vec<ExitReport>,
    /// The nodes that it greets.
    #[record(nested)]
    pub peers: Vec<PeerReport>,
    /// What has started it, if it knows.
    #[record(tag = 1, since = 4)]
    pub supervisor: Option<Supervisor>,
    /// Its position in the log, and the resources of its process.
    #[record(tag = 2, since = 5)]
    pub load: NodeLoad,
}

/// The figures of one role of a node for `cluster status`. What is unknown is `None`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct NodeLoad {
    /// It is the Raft leader of its role.
    pub leads: bool,
    /// The index of the last entry that is both applied and on its disk.
    pub position: Option<u64>,
    /// The resident memory of the process.
    pub memory_bytes: Option<u64>,
    /// The memory budget of the process.
    pub budget_bytes: Option<u64>,
    /// The free space on the disk of DATA_DIR.
    pub disk_free_bytes: Option<u64>,
}

/// What starts and stops a node. Compose leaves no sign in a container: `dsctl` asks Docker. Append only: these are sent.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Supervisor {
    /// A service of systemd.
    Systemd {
        /// Its name.
        unit: String,
    },
    /// A pod of Kubernetes.
    Kubernetes {
        /// Its name.
        pod: String,
    },
}

/// Asks a node to do what a client does.
#[derive(Debug, Clone, PartialEq, Eq, Record)]
pub struct ProbeRequest {
    /// The role to use.
    pub role: Role,
    /// Time limit (up to 5 s).
    pub within_ms: u64,
}

/// What a client would have got.
#[derive(Debug, Clone, Default, PartialEq, Eq, Record)]
#[record(reply)]
pub struct ProbeReport {
    fault: Option<crate::Fault>,
    #[record(tag = 1, since = 4)]
    cause: Option<Cause>,
}

impl ProbeReport {
    /// Creates the report of a probe that has failed with this error, if any.
    pub fn new(fault: Option<Fault>) -> Self {
        let cause = fault.as_ref().and_then(Fault::cause).cloned();
        Self { fault: fault.map(Into::into), cause }
    }

    /// The error, if any.
    pub fn into_fault(self) -> Option<Fault> {
        Some(Fault { cause: self.cause.map(Box::new), ..self.fault?.into() })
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
