//! Finds out what is wrong with a cluster, and how to fix it: turns observations into findings.
//!
//! `dsctl` collects [`Observations`] from its own machine and from each node; [`diagnose`]
//! evaluates them. Anything that could not be observed is unknown, not unhealthy.
//!
//! Observations of nodes have priority over those of `dsctl`, because container names do not
//! resolve on the host. A successful connection proves nothing, because the proxy of Docker accepts
//! any; only the greeting does. The finding that explains most of the others is the root cause
//! ([`Entry::rank`]).
//!
//! # Source
//! The staged checks of `linkerd check` and of `rabbitmq-diagnostics`.

mod catalog;
mod clusters;
mod config;
mod disks;
mod docker;
mod host;
mod members;
#[expect(clippy::wildcard_enum_match_arm, reason = "most ways to fail are told alike")]
mod network;
mod observations;
mod queues;
mod raft;
mod redis;
mod replicas;
mod security;
mod stores;
mod upgrade;
mod write;

#[cfg(test)]
mod tests;

use serde::Serialize;

pub use catalog::{Category, Entry, catalog, entry};
pub use config::{NodeFile, check_files};
pub use disks::ENDED;
pub use docker::{
    Build, Compose, ContainerObservation, Copy, DockerObservation, DockerfileObservation, Port,
    Service, Tool, check_docker, copies, expanded, is_ignored, locked,
};
pub use host::{HostObservation, Occupied, check_host};
pub use network::LookUp;
pub use observations::{
    AddressSource, Dial, DialClass, DialResult, ForwardedWrite, NodeObservation, Observations,
    ProbeObservation, QueuesObservation, RaftObservation, RedisClass, RedisObservation, Unanswered,
    WriteObservation, is_missed,
};
pub use redis::{UNSYNCED, VALKEY};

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
    pub fix: Option<String>,
}

impl Check {
    fn new(id: &'static str, status: Status, summary: impl Into<String>) -> Self {
        Self { id, status, node: None, summary: summary.into(), evidence: Vec::new(), fix: None }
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

    /// Sets the affected node.
    #[must_use]
    pub fn at(mut self, node: impl Into<String>) -> Self {
        self.node = Some(node.into());
        self
    }

    /// Sets the fix.
    #[must_use]
    pub fn fix(mut self, fix: impl Into<String>) -> Self {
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
    pub fn of(mut checks: Vec<Check>) -> Self {
        checks.sort_by_key(|check| (place(check.id), std::cmp::Reverse(check.status)));
        let worst = checks.iter().map(|check| check.status).max().unwrap_or(Status::Pass);
        let verdict = match worst {
            Status::Fail => Verdict::Failed,
            Status::Warn => Verdict::Degraded,
            Status::Pass | Status::Skip | Status::Unknown => Verdict::Healthy,
        };
        let root_cause = (verdict != Verdict::Healthy).then(|| root(&checks, worst)).flatten();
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

fn rank(check: &Check) -> u8 {
    entry(check.id).map_or(u8::MAX, |entry| entry.rank)
}

/// True if a warning explains a failure. Slow logs and disks explain writes that do not finish.
/// Slow disks also explain endless elections, and voters that do not answer in time.
fn explains(warning: &Check, failure: &Check) -> bool {
    let category = entry(warning.id).map(|entry| entry.category);
    let is_cause = match failure.id {
        "DS-WRITE-001" => matches!(category, Some(Category::Raft | Category::Write)),
        "DS-RAFT-001" | "DS-RAFT-002" | "DS-RAFT-005" | "DS-RAFT-011" => {
            warning.id == "DS-RAFT-008"
        }
        _ => false,
    };
    is_cause
        && warning.status == Status::Warn
        && (rank(warning) < rank(failure) || failure.id == "DS-RAFT-011")
}

/// The finding that explains most of the others: causes come before their consequences.
fn root(checks: &[Check], worst: Status) -> Option<RootCause> {
    let found = checks.iter().filter(|check| check.status == worst);
    let first = found.min_by_key(|check| rank(check))?;
    let causes = checks.iter().filter(|check| explains(check, first));
    let first = causes.min_by_key(|check| rank(check)).unwrap_or(first);
    let too: Vec<&str> = checks
        .iter()
        .filter(|check| {
            check.id == first.id && check.status == first.status && check.node != first.node
        })
        .filter_map(|check| check.node.as_deref())
        .collect();
    let summary = if too.is_empty() {
        first.summary.clone()
    } else {
        format!("{}; likewise {}", first.summary, too.join(", "))
    };
    let fix = first.fix.clone().unwrap_or_else(|| format!("dsctl doctor explain {}", first.id));
    Some(RootCause { id: first.id, node: first.node.clone(), summary, fix })
}

/// The group of checks to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// All checks of a cluster.
    Cluster,
    /// Connections between nodes.
    Network,
    /// Leaders and logs.
    Raft,
    /// Redis and the queues.
    Redis,
    /// Writes.
    Write,
}

impl Scope {
    /// True for the results of this group, and for failures elsewhere that it depends on: without
    /// connections and access, nothing works.
    fn shows(self, check: &Check) -> bool {
        let category = category(check);
        let is_base = matches!(category, Category::Network | Category::Security);
        self.has(category) || is_base && check.status == Status::Fail
    }

    fn has(self, category: Category) -> bool {
        match self {
            Self::Cluster => true,
            Self::Network => category == Category::Network,
            Self::Raft => category == Category::Raft,
            Self::Redis => matches!(category, Category::Redis | Category::Queue),
            Self::Write => category == Category::Write,
        }
    }
}

/// Derives the findings from the observations. If no node answers, only the network is checked.
pub fn diagnose(observed: &Observations, scope: Scope) -> Report {
    let mut checks = network::checks(observed);
    checks.extend(raft::checks(observed));
    checks.extend(redis::checks(observed));
    checks.extend(stores::checks(observed));
    checks.extend(write::checks(observed));
    checks.extend(queues::checks(observed));
    checks.extend(host::clocks(observed));
    checks.extend(security::checks(observed));
    checks.extend(upgrade::checks(observed));
    // A node that is copying its data does not serve meanwhile.
    let explained = |check: &Check| check.status == Status::Fail || check.id == "DS-RAFT-013";
    if !checks.iter().any(explained) {
        checks.extend(network::idle(observed));
    }
    let (mut shown, others): (Vec<Check>, Vec<Check>) =
        checks.into_iter().partition(|check| scope.shows(check));
    let failed: Vec<Check> =
        shown.iter().filter(|check| check.status == Status::Fail).cloned().collect();
    // Causes in another group are reported too: without a leader, no write succeeds.
    let is_cause = |check: &Check| {
        let stops_writes = scope == Scope::Write
            && category(check) == Category::Raft
            && check.status == Status::Fail;
        !failed.is_empty() && stops_writes || failed.iter().any(|failure| explains(check, failure))
    };
    shown.extend(others.into_iter().filter(is_cause));
    Report::of(shown)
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
