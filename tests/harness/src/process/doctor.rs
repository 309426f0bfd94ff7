//! Runs `dsctl doctor`, and makes assertions about its report.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::dsctl::{self, Run};

/// The ids of warnings about speed.
const SPEED: [&str; 10] = [
    "DS-NET-020",
    "DS-RAFT-008",
    "DS-REDIS-018",
    "DS-WRITE-002",
    "DS-WRITE-003",
    "DS-WRITE-005",
    "DS-WRITE-006",
    "DS-WRITE-007",
    "DS-HOST-008",
    "DS-HOST-009",
];

/// The report and exit status of one `dsctl doctor` run.
#[derive(Debug)]
pub struct Diagnosis {
    /// The raw output and exit code.
    pub run: Run,
    /// The verdict: `healthy`, `degraded` or `failed`.
    pub verdict: String,
    /// The complete JSON report.
    pub document: Value,
}

impl From<Run> for Diagnosis {
    fn from(run: Run) -> Self {
        let document = run.json();
        let verdict = text(&document, "/verdict");
        Self { run, verdict, document }
    }
}

impl Diagnosis {
    /// Waits for a finding whose summary has that text, and returns its summary and its fix.
    pub async fn wait_for_finding(cluster: &super::Cluster, text: &str) -> (String, String) {
        let found = async || {
            let report = Self::of(&cluster.endpoints()).await.document;
            report.get("checks")?.as_array()?.iter().find_map(|check| {
                let field = |name| Some(check.get(name)?.as_str()?.to_owned());
                field("summary").filter(|summary| summary.contains(text)).zip(field("fix"))
            })
        };
        cluster.wait_until(&format!("the finding {text:?}"), found).await
    }

    /// Waits until the summary of the root cause has that text, and returns the report.
    pub async fn wait_for_root_cause(endpoints: &str, summary: &str, within: Duration) -> Self {
        let until = Instant::now() + within;
        loop {
            let found = Self::of(endpoints).await;
            if found.root_text("summary").contains(summary) {
                return found;
            }
            assert!(Instant::now() < until, "no root cause {summary:?}: {}", found.run);
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// Returns the `summary`, `fix` or `evidence` of the root cause as text.
    pub fn root_text(&self, field: &str) -> String {
        match self.document.pointer(&format!("/root_cause/{field}")) {
            Some(Value::Array(lines)) => {
                lines.iter().filter_map(Value::as_str).collect::<Vec<_>>().join("\n")
            }
            other => other.and_then(Value::as_str).unwrap_or_default().to_owned(),
        }
    }

    /// Waits for a finding whose summary has that text, and returns its evidence and its fix.
    pub async fn wait_for_evidence(
        endpoints: &str,
        summary: &str,
        within: Duration,
    ) -> (String, String) {
        let until = Instant::now() + within;
        loop {
            let found = Self::of(endpoints).await;
            let checks = found.document.get("checks").and_then(Value::as_array);
            if let Some(check) =
                checks.into_iter().flatten().find(|it| text(it, "/summary").contains(summary))
            {
                let lines = check.get("evidence").and_then(Value::as_array).into_iter().flatten();
                let evidence: Vec<&str> = lines.filter_map(Value::as_str).collect();
                return (evidence.join("\n"), text(check, "/fix"));
            }
            assert!(Instant::now() < until, "no finding {summary:?}: {}", found.run);
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// Runs `dsctl doctor cluster health` against these endpoints.
    pub async fn of(endpoints: &str) -> Self {
        Self::run_command(endpoints, &["doctor", "cluster", "health"]).await
    }

    /// Runs the given `dsctl` command, and parses its report.
    pub async fn run_command(endpoints: &str, arguments: &[&str]) -> Self {
        let mut arguments = arguments.to_vec();
        arguments.extend(["-o", "json"]);
        Self::from(dsctl::run(endpoints, &arguments).await)
    }

    /// Returns the id and node of the root cause.
    pub fn root_cause(&self) -> (String, String) {
        (text(&self.document, "/root_cause/id"), text(&self.document, "/root_cause/node"))
    }

    /// Returns the id, status and node of every failure and warning.
    pub fn findings(&self) -> Vec<(String, String, String)> {
        let checks = self.document.pointer("/checks").and_then(Value::as_array).cloned();
        let checks = checks.unwrap_or_default();
        let all = checks.iter().map(|c| (text(c, "/id"), text(c, "/status"), text(c, "/node")));
        all.filter(|(_, status, _)| status == "fail" || status == "warn").collect()
    }

    /// Asserts the verdict and the root cause, that a fix is suggested, and that the exit code
    /// matches the verdict.
    ///
    /// # Panics
    /// If the report differs.
    #[track_caller]
    pub fn expect(&self, verdict: &str, id: &str, node: &str) -> &Self {
        let root = (id.to_owned(), node.to_owned());
        assert_eq!((self.verdict.as_str(), self.root_cause()), (verdict, root), "{}", self.run);
        let code = i32::from(verdict == "failed");
        assert_eq!(self.run.code, code, "{}", self.run);
        let fix = text(&self.document, "/root_cause/fix");
        assert!(!fix.is_empty(), "{}", self.run);
        self
    }

    /// Asserts that there are no findings except warnings about speed and unfinished checks, which are legitimate on a
    /// loaded test machine.
    ///
    /// # Panics
    /// If there are other findings.
    #[track_caller]
    pub fn expect_healthy(&self) {
        let (slow, others): (Vec<_>, Vec<_>) = self
            .findings()
            .into_iter()
            .partition(|(id, status, _)| status == "warn" && SPEED.contains(&id.as_str()));
        assert_eq!(others, Vec::new(), "{}", self.run);
        assert_eq!(self.run.code, 0, "{}", self.run);
        let checks = self.document.get("checks").and_then(Value::as_array);
        let is_unfinished = checks.into_iter().flatten().any(|it| text(it, "/status") == "unknown");
        if slow.is_empty() && !is_unfinished {
            assert_eq!(self.verdict, "healthy", "{}", self.run);
            assert_eq!(self.document.get("root_cause"), Some(&Value::Null), "{}", self.run);
        }
    }
}

/// Returns the string at a JSON pointer, or an empty string if there is none.
fn text(document: &Value, pointer: &str) -> String {
    document.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned()
}
