//! The doctor's report in formats for monitoring.

use dsync_doctor::{Check, Report, Status, Verdict};
use dsync_ops::doctor::DoctorReport;

/// Formats the report as a JUnit test suite, with one test case per check.
pub(crate) fn format_junit(report: &Report) -> String {
    let count =
        |status: Status| report.checks.iter().filter(|check| check.status == status).count();
    let mut lines = vec![
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>".to_owned(),
        format!(
            "<testsuite name=\"dsctl doctor\" tests=\"{}\" failures=\"{}\" skipped=\"{}\">",
            report.checks.len(),
            count(Status::Fail) + count(Status::Warn),
            count(Status::Skip) + count(Status::Unknown),
        ),
    ];
    lines.extend(report.checks.iter().map(junit_test_case));
    lines.push("</testsuite>\n".to_owned());
    lines.join("\n")
}

fn junit_test_case(check: &Check) -> String {
    let node = check.node.as_deref().unwrap_or("cluster");
    let head = format!("  <testcase classname=\"{}\" name=\"{}\"", check.id, escape_xml(node));
    let summary = escape_xml(&check.summary);
    let fix = check.fix.as_ref().map(ToString::to_string);
    let body = check.evidence.iter().chain(&fix).map(String::as_str).collect::<Vec<_>>();
    let body = escape_xml(&body.join("\n"));
    match check.status {
        Status::Pass => format!("{head}/>"),
        Status::Skip | Status::Unknown => {
            format!("{head}>\n    <skipped message=\"{summary}\"/>\n  </testcase>")
        }
        Status::Warn | Status::Fail => {
            let kind = check.status.as_str();
            format!(
                "{head}>\n    <failure type=\"{kind}\" message=\"{summary}\">{body}</failure>\n  </testcase>"
            )
        }
    }
}

fn escape_xml(text: &str) -> String {
    let mut safe = String::new();
    for c in text.chars() {
        match c {
            '&' => safe.push_str("&amp;"),
            '<' => safe.push_str("&lt;"),
            '>' => safe.push_str("&gt;"),
            '"' => safe.push_str("&quot;"),
            '\n' => safe.push('\n'),
            // XML cannot represent these characters.
            c if c.is_control() => safe.push(' '),
            c => safe.push(c),
        }
    }
    safe
}

/// Formats the report as one line with performance data, for Nagios and Icinga.
pub(crate) fn format_nagios(report: &Report) -> String {
    let word = match report.verdict {
        Verdict::Healthy => "OK",
        Verdict::Degraded => "WARNING",
        Verdict::Failed => "CRITICAL",
    };
    let why = report.root_cause.as_ref().map_or_else(
        || DoctorReport::from_report(report).summary(),
        |root| {
            let node = root.node.as_deref().unwrap_or("cluster");
            format!("{} {node}: {}", root.id, root.summary)
        },
    );
    let count =
        |status: Status| report.checks.iter().filter(|check| check.status == status).count();
    let pass = count(Status::Pass);
    let warn = count(Status::Warn);
    let fail = count(Status::Fail);
    let line = format!("DSYNC {word} - {why}").replace(['|', '\n'], " ");
    format!("{line} | pass={pass} warn={warn} fail={fail}\n")
}

/// Formats the report as one metric per check, for the textfile collector of the node exporter.
pub(crate) fn format_prometheus(report: &Report) -> String {
    let mut lines = vec![
        "# HELP dsync_doctor_check 1 if the check has that status.".to_owned(),
        "# TYPE dsync_doctor_check gauge".to_owned(),
    ];
    let label = |value: &str| value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', " ");
    for check in &report.checks {
        let node = label(check.node.as_deref().unwrap_or_default());
        let line = format!(
            "dsync_doctor_check{{id=\"{}\",node=\"{node}\",status=\"{}\"}} 1",
            check.id,
            check.status.as_str()
        );
        // The same check of the same node must appear only once.
        if !lines.contains(&line) {
            lines.push(line);
        }
    }
    lines.push("# HELP dsync_doctor_healthy 1 if nothing is wrong.".to_owned());
    lines.push("# TYPE dsync_doctor_healthy gauge".to_owned());
    lines.push(format!("dsync_doctor_healthy {}\n", u8::from(report.is_healthy())));
    lines.join("\n")
}
