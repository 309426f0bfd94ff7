//! The output of the doctor.

use dsync_core::doctor::{Entry, Report, Status, Verdict};
use dsync_ops::documents::doctor as document;

use crate::error::Result;
use crate::output::style::Format;
use crate::output::view::Severity;
use crate::output::{Cell, Output, Table, View};

use super::monitoring;

/// Prints a report in the requested format.
pub(crate) fn show(report: &Report, out: &Output) -> Result<()> {
    match out.format() {
        Format::Junit => out.raw(&monitoring::junit(report)),
        Format::Nagios => out.raw(&monitoring::nagios(report)),
        Format::Prometheus => out.raw(&monitoring::prometheus(report)),
        Format::Table
        | Format::Json
        | Format::Jsonl
        | Format::Yaml
        | Format::Plain
        | Format::Name
        | Format::Token => out.show(&view(report)),
    }
}

/// The table: findings with their evidence, the other checks in one line each, and the verdict at
/// the end.
pub(crate) fn view(report: &Report) -> View {
    let document = document::report(report);
    let table = Table::of(document.each("checks"), "STATUS,ID:id,NODE:node,SUMMARY:summary")
        .fill("STATUS", report.checks.iter().map(|check| status(check.status)));
    let mut view = View::from(document).table(table);
    for check in report.checks.iter().filter(|check| check.is_finding()) {
        view = view.note("").note(format!("{}: {}", check.id, check.summary));
        for line in &check.evidence {
            view = view.note(format!("  {line}"));
        }
        if let Some(fix) = &check.fix {
            view = view.note(format!("  fix: {fix}"));
        }
    }
    if let Some(root) = &report.root_cause {
        // A problem of Redis is shown with the address of Redis, not with the node that reported
        // it.
        let node = root.node.as_ref().filter(|_| !root.id.starts_with("DS-REDIS"));
        let node = node.map_or(String::new(), |node| format!(" at {node}"));
        let cause = format!("ROOT CAUSE  {}{node}: {}", root.id, root.summary);
        view = view.note("").note(cause).note(format!("FIX         {}", root.fix)).note("");
    }
    let named = report.checks.iter().filter(|check| check.is_finding());
    let named: Vec<String> = named.map(|check| check.id.to_owned()).collect();
    view.note(verdict(report)).names(named)
}

/// The last line, with the verdict.
pub(crate) fn verdict(report: &Report) -> String {
    let count = |status: Status, what: &str| {
        let count = report.checks.iter().filter(|check| check.status == status).count();
        format!("{count} {what}{}", if count == 1 { "" } else { "s" })
    };
    let warned = count(Status::Warn, "warning");
    match report.verdict {
        Verdict::Healthy => format!("healthy: {} passed.", count(Status::Pass, "check")),
        Verdict::Degraded => format!("degraded: {warned}."),
        Verdict::Failed => format!("failed: {}, {warned}.", count(Status::Fail, "failure")),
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

/// The result of `doctor list`.
pub(crate) fn list() -> View {
    View::from(document::checks()).columns("ID:id,ABOUT:category,CHECKS THAT:title").named("id")
}

/// The result of `doctor explain`.
pub(crate) fn page(entry: &Entry) -> View {
    View::from(document::check(entry))
        .note(format!("{}: {}", entry.id, entry.title))
        .note(String::new())
        .note(entry.page)
        .named("id")
}
