//! `queue dlq list`.

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{JobView, PEEK_BYTES, State};
use schemars::JsonSchema;
use serde::Serialize;

use super::filter::Filter;
use crate::queue::peek::{PAGE, QueueJobViewList, jobs};
use crate::view::{Table, View};
use crate::{Answer, Backend, Operation, Parameters, Result, Route, parse};

/// List the dead letters with their causes, oldest first
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue dlq list mails -n 20")]
pub struct List {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    pub queue: Name,
    /// Maximum number of dead letters
    #[arg(short = 'n', long = "max", value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000), allow_negative_numbers = true)]
    #[param(default = "10")]
    #[param(about = "Maximum number of dead letters; a page has at most 100")]
    max: u32,
    /// Number of dead letters to skip
    #[arg(skip)]
    #[param(default = "0")]
    skip: u32,
    #[command(flatten)]
    filter: Filter,
}

impl Operation for List {
    const ROUTE: Route = Route::get("/v1/queue/dlq-list/{name}").alias("/v1/queue/dlq/list/{name}");
    type Answer = QueueDeadLetterList;

    async fn run(self, backend: &dyn Backend) -> Result<QueueDeadLetterList> {
        if !self.filter.is_set() {
            let jobs = jobs(backend, &self.queue, State::Dead, self.skip, self.max).await?;
            return Ok(QueueDeadLetterList { jobs, next: None });
        }
        let max = if backend.is_paged() { self.max.clamp(1, PAGE) } else { self.max };
        let mut matches = Vec::new();
        let accept = |job: &JobView| {
            let fits = u32::try_from(matches.len()).is_ok_and(|count| count < max);
            if fits {
                let payload = job.payload.iter().copied().take(PEEK_BYTES).collect();
                matches.push(JobView { payload, ..job.clone() });
            }
            fits
        };
        let next = self.filter.scan(backend, &self.queue, self.skip, accept).await?;
        let mut jobs = QueueJobViewList::from_jobs(&self.queue, &matches, next.is_some());
        jobs.add_missing_kinds(backend, &self.queue, matches).await?;
        Ok(QueueDeadLetterList { jobs, next })
    }
}

/// Dead letters, oldest first.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueDeadLetterList {
    /// The same fields as those of `queue peek`.
    #[serde(flatten)]
    pub jobs: QueueJobViewList,
    /// With `kind` or `error`, if dead letters remain to be examined: the `skip` for the next request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<u32>,
}

impl Answer for QueueDeadLetterList {
    const KIND: &'static str = "QueueDeadLetterList";
    const ITEM_KIND: Option<&'static str> = Some("QueueDeadLetter");

    fn view(&self) -> View {
        let document = self.document();
        let columns = "ID:id,DEAD FOR,ATTEMPTS,CAUSE:cause,PAYLOAD";
        let table = self
            .jobs
            .fill_computed_columns(Table::from_documents(document.records(), columns), "DEAD FOR");
        // Print the kinds and errors below the table, so that `-o plain` keeps its columns.
        let why = |job: &serde_json::Value| {
            let parts: Vec<&str> = ["id", "job_kind", "error_summary"]
                .iter()
                .filter_map(|it| job.get(it)?.as_str())
                .collect();
            (parts.len() > 1).then(|| parts.join(": "))
        };
        let lines: Vec<String> = document.records().iter().filter_map(why).collect();
        let blank = lines.first().map(|_| String::new());
        blank
            .into_iter()
            .chain(lines)
            .chain(self.jobs.more.then(|| "There are more dead letters: raise --max.".to_owned()))
            .fold(View::from(document).table(table).with_name_field("id"), View::note)
    }
}
