//! Finds out what is wrong with a cluster, and how to fix it: turns observations into findings.
//!
//! `dsctl` collects [`Observations`] from its own machine and from each node; [`diagnose`]
//! evaluates them. Anything that could not be observed is unknown, not unhealthy.
//!
//! Observations of nodes have priority over those of `dsctl`, because container names do not
//! resolve on the host. A successful connection proves nothing, because the proxy of Docker accepts
//! any; only the greeting does.
//!
//! Four general mechanisms find problems that have no specific rule: nodes report their problems
//! and exit reasons (`node_report`), probes send the same requests as clients (`reported`),
//! settings are compared to find outliers (`settings`), and the subject that explains the most
//! findings becomes the root cause (`root_cause`). The other modules add specific rules.
//!
//! # Source
//! The staged checks of `linkerd check` and of `rabbitmq-diagnostics`.

mod advice;
mod all_roles;
mod cache;
mod catalog;
mod clusters;
mod config;
mod diagnosis;
mod dial;
mod disks;
mod docker;
mod fixes;
mod host;
mod installed_file;
mod legacy_report;
mod members;
#[expect(clippy::wildcard_enum_match_arm, reason = "most ways to fail are told alike")]
mod network;
mod node_report;
mod observations;
mod queues;
mod raft;
mod redis;
mod replicas;
mod reported;
pub mod restarts;
mod root_cause;
mod security;
mod settings;
mod stores;
mod upgrade;
mod work;
mod write;

#[cfg(test)]
mod tests;

use serde::Serialize;

use crate::problem::Fix;

pub use advice::Absence;
pub use all_roles::eq_ignoring_roles_and_numbers;
pub use catalog::{Category, Entry, catalog, entry, parse_check_or_family};
pub use config::{NodeFile, check_files};
pub use diagnosis::{Scope, diagnose, diagnose_for_terminal};
pub use dial::{AddressSource, Dial, DialClass, DialResult, Unanswered};
pub use docker::{
    Build, Compose, ContainerObservation, Copy, DockerObservation, DockerfileObservation, Port,
    Service, Tool, check_containers, check_docker, copies, expanded, is_ignored, locked,
};
pub use host::{HostObservation, Occupied, check_host};
pub use installed_file::check_installed_file;
pub use legacy_report::{Departure, NodeProblem, SelfReport};
pub use network::LookUp;
pub use network::is_loopback;
pub use node_report::{
    ExitReport, NodeLoad, NodeReport, PeerReport, ProbeReport, ProbeRequest, Supervisor, UNNAMED,
};
pub use observations::{
    ClientProbe, ForwardedWrite, NodeObservation, Observations, PEERS_IN_FORCE, ProbeObservation,
    QueuesObservation, RaftObservation, RedisClass, RedisObservation, WorkObservation,
    WriteObservation, is_missed,
};
pub use root_cause::Subject;

/// The name of the lock, its owner and the queue that probes use. Their keys add `/NODE_ID`.
pub const PROBE_NAME: &str = "dsync:doctor";

/// True for these names: listings and events leave them out.
pub fn is_probe(name: &str) -> bool {
    name.strip_prefix(PROBE_NAME).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// What became of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// No problem.
    Pass,
    /// The check was skipped; the summary has the reason.
    Skip,
    /// The state could not be determined.
    Unknown,
    /// It works, but not for long or not for everyone.
    Warn,
    /// It does not work.
    Fail,
}

impl Status {
    /// The word in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Skip => "skip",
            Self::Unknown => "unknown",
            Self::Warn => "warn",
            Self::Fail => "fail",
        }
    }
}

/// One check and what came of it. A check has one line for each node that it finds something of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Check {
    /// Stable name: `DS-NET-002`.
    pub id: &'static str,
    /// The result.
    pub status: Status,
    /// The affected node, by NODE_ID or address.
    pub node: Option<String>,
    /// One sentence.
    pub summary: String,
    /// The evidence.
    pub evidence: Vec<String>,
    /// How to fix it.
    #[serde(serialize_with = "serialize_fix_as_text")]
    pub fix: Option<Fix>,
    /// What it is about.
    #[serde(skip)]
    pub subject: Subject,
    /// It has seen only a consequence, although its check usually finds a cause.
    #[serde(skip)]
    pub is_vague: bool,
}

#[expect(clippy::ref_option, reason = "serde passes the field by reference")]
fn serialize_fix_as_text<S: serde::Serializer>(
    fix: &Option<Fix>,
    to: S,
) -> Result<S::Ok, S::Error> {
    fix.as_ref().map(Fix::to_string).serialize(to)
}

impl Check {
    fn new(id: &'static str, status: Status, summary: impl Into<String>) -> Self {
        let summary = summary.into();
        let evidence = Vec::new();
        let subject = Subject::Whole;
        Self { id, status, node: None, summary, evidence, fix: None, subject, is_vague: false }
    }

    /// Creates a passed check.
    pub fn pass(id: &'static str, summary: impl Into<String>) -> Self {
        Self::new(id, Status::Pass, summary)
    }

    /// Creates a skipped check.
    pub fn skip(id: &'static str, why: impl Into<String>) -> Self {
        Self::new(id, Status::Skip, why)
    }

    /// Creates a check with an unknown result.
    pub fn unknown(id: &'static str, why: impl Into<String>) -> Self {
        Self::new(id, Status::Unknown, why)
    }

    /// Creates a warning.
    pub fn warn(id: &'static str, summary: impl Into<String>) -> Self {
        Self::new(id, Status::Warn, summary)
    }

    /// Creates a failure.
    pub fn fail(id: &'static str, summary: impl Into<String>) -> Self {
        Self::new(id, Status::Fail, summary)
    }

    /// Downgrades a failure to a warning, because it is not certain.
    #[must_use]
    pub fn only_warns(mut self) -> Self {
        self.status = self.status.min(Status::Warn);
        self
    }

    /// Sets the affected node, which is also the subject.
    #[must_use]
    pub fn at(self, node: impl Into<String>) -> Self {
        let node = node.into();
        Self { subject: Subject::Node(node.clone()), node: Some(node), ..self }
    }

    /// Sets the subject, if the node is only a witness.
    #[must_use]
    pub fn about(self, subject: Subject) -> Self {
        Self { subject, ..self }
    }

    /// Sets the fix.
    #[must_use]
    pub fn fix(mut self, fix: impl Into<Fix>) -> Self {
        self.fix = Some(fix.into());
        self
    }

    /// Adds evidence.
    #[must_use]
    pub fn because(mut self, evidence: impl Into<String>) -> Self {
        self.evidence.push(evidence.into());
        self
    }

    /// Adds several lines of evidence.
    #[must_use]
    pub fn evidence(mut self, lines: impl IntoIterator<Item = String>) -> Self {
        self.evidence.extend(lines);
        self
    }

    /// True for warnings and failures.
    pub const fn is_finding(&self) -> bool {
        matches!(self.status, Status::Warn | Status::Fail)
    }
}

/// How it is, in one word.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// No findings.
    Healthy,
    /// Only warnings.
    Degraded,
    /// At least one failure.
    Failed,
}

/// The one thing to mend first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RootCause {
    /// The check that found it.
    pub id: &'static str,
    /// The affected node.
    pub node: Option<String>,
    /// One sentence.
    pub summary: String,
    /// How to fix it.
    pub fix: String,
    /// The first lines of its evidence.
    pub evidence: Vec<String>,
    /// The summaries of the findings that follow from it.
    pub effects: Vec<String>,
}

/// Everything that was found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The overall result.
    pub verdict: Verdict,
    /// The finding to fix first, if any.
    pub root_cause: Option<RootCause>,
    /// All checks, in the order of the catalogue.
    pub checks: Vec<Check>,
}

impl Report {
    /// Creates a report: sorts the checks, and determines the verdict and the root cause.
    pub fn of(checks: Vec<Check>) -> Self {
        Self::of_cluster(&Observations::default(), checks)
    }

    /// The same for a cluster, whose parts depend on each other.
    fn of_cluster(observed: &Observations, mut checks: Vec<Check>) -> Self {
        checks.sort_by_key(|check| (place(check.id), std::cmp::Reverse(check.status)));
        let worst = checks.iter().map(|check| check.status).max().unwrap_or(Status::Pass);
        let verdict = match worst {
            Status::Fail => Verdict::Failed,
            Status::Warn => Verdict::Degraded,
            Status::Pass | Status::Skip | Status::Unknown => Verdict::Healthy,
        };
        let root_cause = (verdict != Verdict::Healthy)
            .then(|| root_cause::find(observed, &checks, worst))
            .flatten();
        Self { verdict, root_cause, checks }
    }

    /// True if there are no findings.
    pub fn is_healthy(&self) -> bool {
        self.verdict == Verdict::Healthy
    }
}

/// Position of a check in the catalogue.
fn place(id: &str) -> usize {
    catalog().position(|entry| entry.id == id).unwrap_or(usize::MAX)
}

fn category(check: &Check) -> Category {
    entry(check.id).map_or(Category::Network, |entry| entry.category)
}

/// Adds a check. If there is the same finding about its subject already, only its evidence is new.
fn merge(found: &mut Vec<Check>, mut check: Check) {
    let is_the_same =
        |old: &&mut Check| old.is_finding() && old.id == check.id && old.subject.is(&check.subject);
    let Some(old) = found.iter_mut().find(is_the_same).filter(|_| check.is_finding()) else {
        found.push(check);
        return;
    };
    if (check.status, !check.is_vague) > (old.status, !old.is_vague) {
        std::mem::swap(old, &mut check);
    }
    check.evidence.retain(|line| !old.evidence.contains(line));
    old.evidence.extend(check.evidence);
}

/// The difference of a clock: "2500 ms ahead of", "3600 s behind".
fn off(ahead_ms: i64) -> String {
    let ms = ahead_ms.unsigned_abs();
    let way = if ahead_ms < 0 { "behind" } else { "ahead of" };
    if ms < 10_000 { format!("{ms} ms {way}") } else { format!("{} s {way}", (ms + 500) / 1_000) }
}

/// "a", "a and b", "a, b and c".
fn list(all: &[String]) -> String {
    match all {
        [] => String::new(),
        [one] => one.clone(),
        [some @ .., last] => format!("{} and {last}", some.join(", ")),
    }
}
