//! Finds out what is wrong with a cluster, and how to fix it: turns observations into findings.
//!
//! `dsctl` collects [`Observations`] from its own machine and from each node; [`diagnose`]
//! evaluates them. A check that does not finish is unknown, and the cluster then is not healthy.
//!
//! Observations made by nodes take priority over those of `dsctl`, because container names do not
//! resolve on the host. Only a completed handshake proves that a node is up, because Docker's proxy
//! accepts every connection.
//!
//! Four general mechanisms find problems that have no specific rule: nodes report their problems
//! and exit reasons (`node_report`), probes send the same requests as clients (`reported`),
//! settings are compared to find outliers (`settings`), and the subject that explains the most
//! findings becomes the root cause (`root_cause`). The other modules add specific rules.
//!
//! # Source
//! The staged checks of `linkerd check` and of `rabbitmq-diagnostics`.

mod all_roles;
mod cache;
mod catalog;
mod clusters;
mod config;
mod diagnosis;
mod dial;
mod disks;
mod docker;
mod exit_message;
mod fixes;
mod host;
mod installed_file;
mod members;
#[expect(clippy::wildcard_enum_match_arm, reason = "most ways to fail are told alike")]
mod network;
mod observations;
mod queues;
mod raft;
mod redis;
mod replicas;
mod reported;
mod restore;
mod root_cause;
mod security;
mod settings;
mod speed;
mod stores;
mod upgrade;
mod users;
mod work;
mod write;

#[cfg(test)]
mod tests;

use dsync_core::problem::{CheckId, Fix};
use serde::Serialize;

pub use catalog::{Category, Entry, catalog, entry, parse_check_or_family};
pub use config::{NodeFile, check_files};
pub use diagnosis::{Scope, diagnose, diagnose_for_terminal};
pub use dial::{AddressSource, Dial, DialResult, Unanswered};
pub use docker::{
    Build, Compose, ContainerObservation, Copy, DockerObservation, DockerfileObservation, Port,
    Service, Tool, check_containers, check_docker, expand_variables, is_ignored,
    parse_copy_sources, parse_locked_packages,
};
pub use exit_message::parse_exit_reason;
pub use host::{HostObservation, Occupied, check_host};
pub use installed_file::check_installed_file;
pub use observations::{
    ClientProbe, ForwardedWrite, NodeObservation, Observations, ProbeObservation,
    QueuesObservation, RaftObservation, SLOW_PROBE_MS, StartableNode, WorkObservation,
    WriteObservation, is_any_node_unreachable,
};
pub use root_cause::Subject;

/// The outcome of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// No problem.
    Pass,
    /// The check was skipped; the summary has the reason.
    Skip,
    /// The check did not finish, usually because an answer came too late.
    Unknown,
    /// The checked part works, but is at risk or does not work for everyone.
    Warn,
    /// The checked part does not work.
    Fail,
}

impl Status {
    /// Returns the name of the status, as used in JSON.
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

/// The result of a check. A check yields a separate result for each node that it finds a problem
/// with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Check {
    /// The stable id of the check, such as `DS-NET-002`.
    pub id: CheckId,
    /// Whether the check passed, failed or had another outcome.
    pub status: Status,
    /// The affected node, by NODE_ID or address.
    pub node: Option<String>,
    /// A one-sentence summary of the result.
    pub summary: String,
    /// The observations that support the result.
    pub evidence: Vec<String>,
    /// The suggested fix, if any.
    #[serde(serialize_with = "serialize_fix_as_text")]
    pub fix: Option<Fix>,
    /// The node, store or group that the result is about.
    #[serde(skip)]
    pub subject: Subject,
    /// Whether this finding shows only a symptom, although its check usually identifies a cause.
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
    fn new(id: CheckId, status: Status, summary: impl Into<String>) -> Self {
        let summary = summary.into();
        let evidence = Vec::new();
        let subject = Subject::Whole;
        Self { id, status, node: None, summary, evidence, fix: None, subject, is_vague: false }
    }

    /// Creates a passed check.
    pub fn pass(id: CheckId, summary: impl Into<String>) -> Self {
        Self::new(id, Status::Pass, summary)
    }

    /// Creates a skipped check.
    pub fn skip(id: CheckId, why: impl Into<String>) -> Self {
        Self::new(id, Status::Skip, why)
    }

    /// Creates a check that did not finish.
    pub fn unknown(id: CheckId, why: impl Into<String>) -> Self {
        Self::new(id, Status::Unknown, why).with_fix(
            "run the doctor again; if the check still does not finish, look at the CPU load, disks \
             and network of the nodes",
        )
    }

    /// Creates a warning.
    pub fn warn(id: CheckId, summary: impl Into<String>) -> Self {
        Self::new(id, Status::Warn, summary)
    }

    /// Creates a failure.
    pub fn fail(id: CheckId, summary: impl Into<String>) -> Self {
        Self::new(id, Status::Fail, summary)
    }

    /// Downgrades a failure to a warning, because it is not certain.
    #[must_use]
    pub fn downgrade_to_warning(mut self) -> Self {
        self.status = self.status.min(Status::Warn);
        self
    }

    /// Sets the affected node, which is also the subject.
    #[must_use]
    pub fn at(self, node: impl Into<String>) -> Self {
        let node = node.into();
        Self { subject: Subject::Node(node.clone()), node: Some(node), ..self }
    }

    /// Sets the subject, for a finding whose node only observed the problem.
    #[must_use]
    pub fn with_subject(self, subject: Subject) -> Self {
        Self { subject, ..self }
    }

    /// Sets the fix.
    #[must_use]
    pub fn with_fix(mut self, fix: impl Into<Fix>) -> Self {
        self.fix = Some(fix.into());
        self
    }

    /// Adds evidence.
    #[must_use]
    pub fn with_evidence(mut self, evidence: impl Into<String>) -> Self {
        self.evidence.push(evidence.into());
        self
    }

    /// Adds several lines of evidence.
    #[must_use]
    pub fn with_evidence_lines(mut self, lines: impl IntoIterator<Item = String>) -> Self {
        self.evidence.extend(lines);
        self
    }

    /// Adds the lines of evidence that the check does not have yet.
    fn add_new_evidence(&mut self, mut lines: Vec<String>) {
        lines.retain(|line| !self.evidence.contains(line));
        self.evidence.extend(lines);
    }

    /// True for warnings and failures.
    pub const fn is_finding(&self) -> bool {
        matches!(self.status, Status::Warn | Status::Fail)
    }
}

/// The overall health that a report concludes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Every check that applies has passed.
    Healthy,
    /// There are warnings, or checks that did not finish.
    Degraded,
    /// At least one failure.
    Failed,
}

/// The finding that should be fixed first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RootCause {
    /// The id of the check that found the root cause.
    pub id: CheckId,
    /// The affected node.
    pub node: Option<String>,
    /// A one-sentence summary of the root cause.
    pub summary: String,
    /// The suggested fix.
    pub fix: String,
    /// The first lines of the root cause's evidence.
    pub evidence: Vec<String>,
    /// The summaries of the findings that the root cause explains.
    pub effects: Vec<String>,
}

/// The result of a doctor run: all checks, the verdict and the root cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The overall result.
    pub verdict: Verdict,
    /// The finding to fix first, if any.
    pub root_cause: Option<RootCause>,
    /// All checks, in the order of the catalogue.
    pub checks: Vec<Check>,
    /// What an operator would want to know, although it needs no action yet.
    pub notes: Vec<String>,
}

impl Report {
    /// Creates a report: sorts the checks, and determines the verdict and the root cause.
    pub fn from_checks(checks: Vec<Check>) -> Self {
        Self::from_cluster_checks(&Observations::default(), checks)
    }

    /// Creates a report for a cluster, using the dependencies in `observed` to find the root cause.
    fn from_cluster_checks(observed: &Observations, mut checks: Vec<Check>) -> Self {
        checks.sort_by_key(|check| (check.id, std::cmp::Reverse(check.status)));
        let worst = checks.iter().map(|check| check.status).max().unwrap_or(Status::Pass);
        let verdict = match worst {
            Status::Fail => Verdict::Failed,
            Status::Warn | Status::Unknown => Verdict::Degraded,
            Status::Pass | Status::Skip => Verdict::Healthy,
        };
        let root_cause = (verdict != Verdict::Healthy)
            .then(|| root_cause::find(observed, &checks, worst))
            .flatten();
        Self { verdict, root_cause, checks, notes: work::notes(observed) }
    }

    /// True if there are no findings.
    pub fn is_healthy(&self) -> bool {
        self.verdict == Verdict::Healthy
    }
}

fn category(check: &Check) -> Category {
    entry(check.id).category
}

/// Adds a check. If `found` already has the same finding for the same subject, keeps the more
/// severe or more specific one and combines their evidence.
fn add_or_merge_check(found: &mut Vec<Check>, mut check: Check) {
    let is_the_same = |old: &&mut Check| {
        old.is_finding() && old.id == check.id && old.subject.is_same_as(&check.subject)
    };
    let Some(old) = found.iter_mut().find(is_the_same).filter(|_| check.is_finding()) else {
        found.push(check);
        return;
    };
    if (check.status, !check.is_vague) > (old.status, !old.is_vague) {
        std::mem::swap(old, &mut check);
    }
    old.add_new_evidence(check.evidence);
}

/// Formats a clock offset, such as "2500 ms ahead of" or "3600 s behind".
fn format_clock_offset(ahead_ms: i64) -> String {
    let ms = ahead_ms.unsigned_abs();
    let way = if ahead_ms < 0 { "behind" } else { "ahead of" };
    if ms < 10_000 { format!("{ms} ms {way}") } else { format!("{} s {way}", (ms + 500) / 1_000) }
}

/// Joins items as an English list: "a", "a and b", or "a, b and c".
fn format_list(all: &[String]) -> String {
    match all {
        [] => String::new(),
        [one] => one.clone(),
        [some @ .., last] => format!("{} and {last}", some.join(", ")),
    }
}
