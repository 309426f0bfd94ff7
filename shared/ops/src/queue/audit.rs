//! `queue audit`.

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{Query, QueryResult};
use schemars::JsonSchema;
use serde::Serialize;

use super::service::{get, query};
use crate::view::{Cell, Severity, Table, View};
use crate::{Answer, Backend, Operation, Parameters, Result, Route, Verdict, parse};

/// Check that the counts match the jobs
///
/// Exit code 1 if they do not.
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue audit mails")]
pub struct Audit {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    pub queue: Name,
}

impl Operation for Audit {
    const ROUTE: Route = Route::get("/v1/queue/audit/{name}");
    type Answer = QueueAudit;

    async fn run(self, backend: &dyn Backend) -> Result<QueueAudit> {
        get(backend, &self.queue).await?;
        let read =
            |result| if let QueryResult::Audit(findings) = result { Some(findings) } else { None };
        let reply = query(backend, Query::Audit { queue: self.queue.clone() }, read).await?;
        Ok(QueueAudit::from_findings(&self.queue, reply.found))
    }
}

/// Whether the counts of a queue match its jobs.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueAudit {
    /// Name of the queue.
    queue: String,
    /// `healthy` or `failed`.
    verdict: &'static str,
    /// The inconsistencies that were found.
    findings: Vec<String>,
}

impl QueueAudit {
    /// Builds the answer from the inconsistencies that the audit found.
    pub fn from_findings(queue: &Name, findings: Vec<String>) -> Self {
        let verdict = if findings.is_empty() { "healthy" } else { "failed" };
        Self { queue: queue.to_string(), verdict, findings }
    }
}

impl Answer for QueueAudit {
    const KIND: &'static str = "QueueAudit";

    fn view(&self) -> View {
        let severity = if self.findings.is_empty() { Severity::Good } else { Severity::Bad };
        let count = u64::try_from(self.findings.len()).unwrap_or(u64::MAX);
        let document = self.document();
        let table = Table::from_documents(document.records(), "QUEUE:queue,VERDICT,FINDINGS")
            .fill("VERDICT", [Cell::State(self.verdict.to_owned(), severity)])
            .fill("FINDINGS", [Cell::Number(count)]);
        let view = View::from(document).table(table).names(self.findings.iter().cloned());
        self.findings.iter().fold(view, |view, finding| view.note(format!("- {finding}")))
    }

    fn verdict(&self) -> Verdict {
        if self.findings.is_empty() { Verdict::Done } else { Verdict::Findings }
    }
}
