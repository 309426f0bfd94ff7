//! What `dsctl doctor` says.

use serde_json::Value;

use super::dsctl::{self, Run};

/// Warnings about how fast flushes and writes are.
const SPEED: [&str; 5] =
    ["DS-RAFT-008", "DS-WRITE-002", "DS-WRITE-003", "DS-WRITE-005", "DS-WRITE-006"];

/// A report, and how the command ended.
#[derive(Debug)]
pub struct Diagnosis {
    /// As it was printed.
    pub run: Run,
    /// `healthy`, `degraded`, `failed`.
    pub verdict: String,
    /// The whole document.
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
    pub async fn finding(cluster: &super::Cluster, text: &str) -> (String, String) {
        let found = async || {
            let report = Self::of(&cluster.endpoints()).await.document;
            report.get("checks")?.as_array()?.iter().find_map(|check| {
                let field = |name| Some(check.get(name)?.as_str()?.to_owned());
                field("summary").filter(|summary| summary.contains(text)).zip(field("fix"))
            })
        };
        cluster.wait_until(&format!("the finding {text:?}"), found).await
    }

    /// Of `dsctl doctor cluster health` with these endpoints.
    pub async fn of(endpoints: &str) -> Self {
        Self::with(endpoints, &["doctor", "cluster", "health"]).await
    }

    /// Of that command.
    pub async fn with(endpoints: &str, arguments: &[&str]) -> Self {
        let mut arguments = arguments.to_vec();
        arguments.extend(["-o", "json"]);
        Self::from(dsctl::run(endpoints, &arguments).await)
    }

    /// Id and node of the root cause.
    pub fn root(&self) -> (String, String) {
        (text(&self.document, "/root_cause/id"), text(&self.document, "/root_cause/node"))
    }

    /// Id, status and node of everything that is to be mended.
    pub fn findings(&self) -> Vec<(String, String, String)> {
        let checks = self.document.pointer("/checks").and_then(Value::as_array).cloned();
        let checks = checks.unwrap_or_default();
        let all = checks.iter().map(|c| (text(c, "/id"), text(c, "/status"), text(c, "/node")));
        all.filter(|(_, status, _)| status == "fail" || status == "warn").collect()
    }

    /// That is the root cause, it is evidence and a fix, and the exit code tells.
    ///
    /// # Panics
    /// If it is not.
    #[track_caller]
    pub fn expect(&self, verdict: &str, id: &str, node: &str) -> &Self {
        let root = (id.to_owned(), node.to_owned());
        assert_eq!((self.verdict.as_str(), self.root()), (verdict, root), "{}", self.run);
        let code = i32::from(verdict == "failed");
        assert_eq!(self.run.code, code, "{}", self.run);
        let fix = text(&self.document, "/root_cause/fix");
        assert!(!fix.is_empty(), "{}", self.run);
        self
    }

    /// Nothing is to be mended but, perhaps, the speed of the machine that runs the tests: that a disk
    /// under load is slow is true.
    ///
    /// # Panics
    /// If something is.
    #[track_caller]
    pub fn expect_healthy(&self) {
        let (slow, others): (Vec<_>, Vec<_>) = self
            .findings()
            .into_iter()
            .partition(|(id, status, _)| status == "warn" && SPEED.contains(&id.as_str()));
        assert_eq!(others, Vec::new(), "{}", self.run);
        assert_eq!(self.run.code, 0, "{}", self.run);
        if slow.is_empty() {
            assert_eq!(self.verdict, "healthy", "{}", self.run);
            assert_eq!(self.document.get("root_cause"), Some(&Value::Null), "{}", self.run);
        }
    }
}

/// A text in a document; empty if there is none.
fn text(document: &Value, pointer: &str) -> String {
    document.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned()
}
