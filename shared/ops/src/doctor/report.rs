//! The report of the doctor, as JSON and as text.

use dsync_core::problem::CheckId;
use dsync_doctor::{Check, Report, RootCause, Status, Subject, Verdict};
use schemars::JsonSchema;
use serde::Serialize;

use crate::Answer;
use crate::view::{Cell, Severity, Table, View};

/// What is wrong, and how to fix it.
#[derive(Debug, Serialize, JsonSchema)]
pub struct DoctorReport {
    /// `healthy`; `degraded` if there are only warnings or checks that did not finish; else `failed`.
    #[schemars(with = "String")]
    verdict: Verdict,
    /// The finding to fix first.
    root_cause: Option<DoctorRootCause>,
    /// Every check, once for each node that it has found something at.
    checks: Vec<DoctorResult>,
    /// What needs no action yet, such as a few dead letters.
    notes: Vec<String>,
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
    /// What was observed.
    evidence: Vec<String>,
    /// The summaries of the findings that follow from it.
    effects: Vec<String>,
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
    /// The queue that the finding is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    queue: Option<String>,
    /// The lock that the finding is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    lock: Option<String>,
    #[serde(skip)]
    is_finding: bool,
}

impl DoctorReport {
    /// Builds the answer from the doctor's report.
    pub fn from_report(report: &Report) -> Self {
        let cause = |RootCause { id, node, summary, fix, evidence, effects }| DoctorRootCause {
            id: CheckId::as_str(id),
            node,
            summary,
            fix,
            evidence,
            effects,
        };
        let result = |check: Check| {
            let is_finding = check.is_finding();
            let Check { id, status, node, summary, evidence, fix, subject, .. } = check;
            let queue =
                if let Subject::Queue(name) = &subject { Some(name.to_string()) } else { None };
            let lock =
                if let Subject::Lock(name) = &subject { Some(name.to_string()) } else { None };
            let fix = fix.map(|fix| fix.to_string());
            let id = id.as_str();
            DoctorResult { id, status, node, summary, evidence, fix, queue, lock, is_finding }
        };
        let Report { verdict, root_cause, checks, notes } = report.clone();
        let checks = checks.into_iter().map(result).collect();
        Self { verdict, root_cause: root_cause.map(cause), checks, notes }
    }

    /// Returns the verdict and the numbers of failed and passed checks as one sentence.
    pub fn summary(&self) -> String {
        let count = |status: Status, what: &str| {
            let count = self.checks.iter().filter(|check| check.status == status).count();
            format!("{count} {what}{}", if count == 1 { "" } else { "s" })
        };
        let warned = count(Status::Warn, "warning");
        let passed = count(Status::Pass, "check");
        match self.verdict {
            Verdict::Healthy => format!("healthy: {passed} passed."),
            Verdict::Degraded if self.checks.iter().any(|it| it.status == Status::Unknown) => {
                let unknown = count(Status::Unknown, "unfinished check");
                format!("degraded: {warned}, {unknown}; {passed} passed.")
            }
            Verdict::Degraded => format!("degraded: {warned}; {passed} passed."),
            Verdict::Failed => {
                format!("failed: {}, {warned}; {passed} passed.", count(Status::Fail, "failure"))
            }
        }
    }

    /// Returns the short human-readable report, wrapped at `width` columns: the root cause and its
    /// fix, the other findings, and a summary line.
    pub fn brief_view(&self, width: usize) -> View {
        let mut lines = self.root_cause_lines(width);
        let root = self.root_cause.as_ref();
        let is_told = |check: &&DoctorResult| {
            root.is_some_and(|root| {
                (root.id, &root.node) == (check.id, &check.node)
                    && root.summary.starts_with(&check.summary)
                    || root.effects.contains(&check.summary)
                    // The root cause lists all nodes that are down.
                    || root.id == CheckId::NodesRun.as_str()
                        && check.id == root.id
                        && check.node.as_ref().is_some_and(|node| root.summary.contains(node))
            })
        };
        let others =
            self.checks.iter().filter(|check| check.is_finding || check.status == Status::Unknown);
        for check in others.filter(|check| !is_told(check)) {
            let text = format!("{}: {}", check.id, check.summary);
            lines.extend(wrap_with_label(check.status.as_str(), &text, width));
            let fix =
                check.fix.as_ref().filter(|fix| root.is_none_or(|root| !root.fix.contains(*fix)));
            lines.extend(
                fix.into_iter().flat_map(|fix| wrap_with_label("", &format!("fix: {fix}"), width)),
            );
        }
        lines.extend(self.notes.iter().flat_map(|note| wrap_with_label("note", note, width)));
        self.append_lines_and_summary(View::from(self.document()), lines)
    }

    /// Formats the root cause with its fix, evidence and effects.
    fn root_cause_lines(&self, width: usize) -> Vec<String> {
        let Some(root) = &self.root_cause else { return Vec::new() };
        let mut lines =
            wrap_with_label("ROOT CAUSE", &format!("{}: {}", root.id, root.summary), width);
        lines.extend(wrap_with_label("FIX", &root.fix, width));
        for (label, texts) in [("evidence", &root.evidence), ("effects", &root.effects)] {
            for (at, text) in texts.iter().enumerate() {
                lines.extend(wrap_with_label(
                    if at == 0 { label } else { "" },
                    &format!("- {text}"),
                    width,
                ));
            }
        }
        lines.push(String::new());
        lines
    }

    fn append_lines_and_summary(&self, view: View, lines: Vec<String>) -> View {
        let named = self.checks.iter().filter(|check| check.is_finding);
        let view = lines.into_iter().fold(view, View::note);
        view.note(self.summary()).names(named.map(|check| check.id.to_owned()))
    }

    /// Returns the full human-readable report: the root cause, a row for each check, and all
    /// findings with their evidence.
    pub fn full_view(&self, width: usize) -> View {
        let document = self.document();
        let table = Table::from_documents(
            document.array_field("checks"),
            "STATUS,ID:id,NODE:node,SUMMARY:summary",
        )
        .fill("STATUS", self.checks.iter().map(|check| status_cell(check.status)));
        let view = self
            .root_cause_lines(width)
            .into_iter()
            .fold(View::from(document), View::note)
            .table(table);
        let mut lines = Vec::new();
        for check in self.checks.iter().filter(|check| check.is_finding) {
            lines.extend([String::new(), format!("{}: {}", check.id, check.summary)]);
            lines.extend(check.evidence.iter().map(|line| format!("  {line}")));
            lines.extend(check.fix.iter().map(|fix| format!("  fix: {fix}")));
        }
        lines.extend(self.notes.iter().map(|note| format!("note: {note}")));
        self.append_lines_and_summary(view, lines)
    }
}

impl Answer for DoctorReport {
    const KIND: &'static str = "DoctorReport";

    fn view(&self) -> View {
        self.full_view(usize::MAX)
    }
}

/// Formats `text` next to its label, wrapped between words at `width` columns.
fn wrap_with_label(label: &str, text: &str, width: usize) -> Vec<String> {
    const MARGIN: usize = 11;
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let lines = crate::human::wrap(&text, width.saturating_sub(MARGIN + 1));
    let labels = std::iter::once(label).chain(std::iter::repeat(""));
    labels.zip(lines).map(|(label, line)| format!("{label:MARGIN$} {line}")).collect()
}

fn status_cell(status: Status) -> Cell {
    let severity = match status {
        Status::Pass => Severity::Good,
        Status::Skip | Status::Unknown => Severity::Plain,
        Status::Warn | Status::Fail => Severity::Bad,
    };
    Cell::State(status.as_str().to_owned(), severity)
}
