//! What the doctor has found.

use dsync_core::doctor::{Check, Report, RootCause, Status, Verdict};
use schemars::JsonSchema;
use serde::Serialize;

use crate::Answer;
use crate::view::{Cell, Severity, Table, View};

/// What is wrong, and how to fix it.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DoctorReport {
    /// `healthy`; `degraded` if there are only warnings; else `failed`.
    #[schemars(with = "String")]
    verdict: Verdict,
    /// The finding to fix first.
    root_cause: Option<DoctorRootCause>,
    /// Every check, once for each node that it has found something at.
    checks: Vec<DoctorResult>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct DoctorRootCause {
    /// The check that found it.
    id: &'static str,
    /// The affected node.
    node: Option<String>,
    /// One sentence.
    summary: String,
    /// How to fix it.
    fix: String,
}

#[derive(Debug, Serialize, JsonSchema)]
struct DoctorResult {
    /// The check: `DS-NET-002`.
    id: &'static str,
    /// `pass`, `skip`, `unknown`, `warn` or `fail`.
    #[schemars(with = "String")]
    status: Status,
    /// The affected node, by NODE_ID or address.
    node: Option<String>,
    /// One sentence.
    summary: String,
    /// What was observed.
    evidence: Vec<String>,
    /// How to fix it.
    fix: Option<String>,
    #[serde(skip)]
    is_finding: bool,
}

impl DoctorReport {
    /// The document of a report.
    pub fn of(report: &Report) -> Self {
        let cause =
            |RootCause { id, node, summary, fix }| DoctorRootCause { id, node, summary, fix };
        let result = |check: Check| {
            let is_finding = check.is_finding();
            let Check { id, status, node, summary, evidence, fix } = check;
            DoctorResult { id, status, node, summary, evidence, fix, is_finding }
        };
        let Report { verdict, root_cause, checks } = report.clone();
        let checks = checks.into_iter().map(result).collect();
        Self { verdict, root_cause: root_cause.map(cause), checks }
    }

    /// The verdict as a sentence.
    pub fn summary(&self) -> String {
        let count = |status: Status, what: &str| {
            let count = self.checks.iter().filter(|check| check.status == status).count();
            format!("{count} {what}{}", if count == 1 { "" } else { "s" })
        };
        let warned = count(Status::Warn, "warning");
        match self.verdict {
            Verdict::Healthy => format!("healthy: {} passed.", count(Status::Pass, "check")),
            Verdict::Degraded => format!("degraded: {warned}."),
            Verdict::Failed => format!("failed: {}, {warned}.", count(Status::Fail, "failure")),
        }
    }
}

impl Answer for DoctorReport {
    const KIND: &'static str = "DoctorReport";

    /// Every check in one line, the findings with their evidence, and the verdict at the end.
    fn view(&self) -> View {
        let document = self.document();
        let table = Table::of(document.each("checks"), "STATUS,ID:id,NODE:node,SUMMARY:summary")
            .fill("STATUS", self.checks.iter().map(|check| status(check.status)));
        let mut view = View::from(document).table(table);
        for check in self.checks.iter().filter(|check| check.is_finding) {
            view = view.note("").note(format!("{}: {}", check.id, check.summary));
            for line in &check.evidence {
                view = view.note(format!("  {line}"));
            }
            if let Some(fix) = &check.fix {
                view = view.note(format!("  fix: {fix}"));
            }
        }
        if let Some(root) = &self.root_cause {
            // A problem of Redis is shown with the address of Redis, not with the node that reported
            // it.
            let node = root.node.as_ref().filter(|_| !root.id.starts_with("DS-REDIS"));
            let node = node.map_or(String::new(), |node| format!(" at {node}"));
            let cause = format!("ROOT CAUSE  {}{node}: {}", root.id, root.summary);
            view = view.note("").note(cause).note(format!("FIX         {}", root.fix)).note("");
        }
        let named = self.checks.iter().filter(|check| check.is_finding);
        let named: Vec<String> = named.map(|check| check.id.to_owned()).collect();
        view.note(self.summary()).names(named)
    }
}

fn status(status: Status) -> Cell {
    let severity = match status {
        Status::Pass => Severity::Good,
        Status::Skip | Status::Unknown => Severity::Plain,
        Status::Warn | Status::Fail => Severity::Bad,
    };
    Cell::State(status.as_str().to_owned(), severity)
}
