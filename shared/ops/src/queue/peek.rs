//! `queue peek`: shows jobs without popping them.

use std::collections::BTreeMap;

use clap::{Args, ValueEnum};
use dsync_core::Code;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    GROUP_HEADER, JobDetails, JobId, JobView, Query, QueryResult, Receipt, State,
};
use dsync_core::work::failure;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value};

use super::job::{Payload, headers_to_json};
use super::search::fetch_payload_for_kind;
use super::service::{get, query};
use crate::parameters::word_parameters;
use crate::view::{Cell, Look, Section, Table, View};
use crate::{Answer, Backend, Either, Error, Operation, Parameters, Result, Route, parse};

/// Number of jobs per request when fetching several pages.
pub(super) const PAGE: u32 = 100;

/// Show jobs without popping them
#[derive(Debug, Args, Parameters)]
#[command(before_help = "Example:\n  dsctl queue peek mails --state delayed -n 5")]
pub struct Peek {
    /// Name of the queue
    #[arg(value_parser = parse::name)]
    #[param(path)]
    pub queue: Name,
    /// Which jobs
    #[arg(long, value_enum, value_name = "STATE", default_value = "ready")]
    state: StateArg,
    /// Maximum number of jobs
    #[arg(short = 'n', long = "max", value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000), allow_negative_numbers = true)]
    #[param(about = "Maximum number of jobs; a page has at most 100")]
    max: u32,
    /// Number of jobs to skip
    #[arg(skip)]
    #[param(default = "0")]
    skip: u32,
    /// Only the job with this id, in any state
    #[arg(long, value_parser = parse::job_id, conflicts_with_all = ["state", "max"])]
    id: Option<JobId>,
}

/// States of jobs that can be shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum StateArg {
    /// Ready to be delivered
    Ready,
    /// Not due yet, or waiting for a retry or for its group
    Delayed,
    /// Delivered, and leased to a consumer
    Leased,
    /// In the dead letters
    Dead,
}

word_parameters!(StateArg);

impl From<StateArg> for State {
    fn from(state: StateArg) -> Self {
        match state {
            StateArg::Ready => Self::Ready,
            StateArg::Delayed => Self::Delayed,
            StateArg::Leased => Self::Leased,
            StateArg::Dead => Self::Dead,
        }
    }
}

impl Operation for Peek {
    const ROUTE: Route = Route::get("/v1/queue/peek/{name}");
    type Answer = Either<QueueJobViewList, QueueJobView>;

    async fn run(self, backend: &dyn Backend) -> Result<Self::Answer> {
        if let Some(id) = &self.id {
            let job = fetch_job(backend, &self.queue, id).await?;
            return Ok(Either::Second(QueueJobView::from_view(&self.queue, &job)));
        }
        let state = State::from(self.state);
        if state == State::Leased {
            return Ok(Either::First(self.list_leased_jobs(backend).await?));
        }
        Ok(Either::First(jobs(backend, &self.queue, state, self.skip, self.max).await?))
    }
}

impl Peek {
    /// Lists the leased jobs. It uses a scan instead of a peek, because only a scan returns the
    /// receipts.
    async fn list_leased_jobs(&self, backend: &dyn Backend) -> Result<QueueJobViewList> {
        let read = |result| {
            if let QueryResult::Scan { items, next } = result { Some((items, next)) } else { None }
        };
        let count = |number: u32| usize::try_from(number).unwrap_or(usize::MAX);
        let max = count(if backend.is_paged() { self.max.clamp(1, PAGE) } else { self.max });
        let mut items = Vec::new();
        let mut skip = count(self.skip);
        let mut next = Some(Vec::new());
        while let Some(cursor) = next.take_if(|_| items.len() <= max) {
            let queue = self.queue.clone();
            let scan = Query::Scan { queue, state: State::Leased, cursor, whole: false };
            let page;
            (page, next) = query(backend, scan, read).await?.found;
            let summary =
                |job: &JobDetails| JobSummary::with_facts(&job.view, JobFacts::from_details(job));
            items.extend(page.iter().skip(skip).map(summary));
            skip = skip.saturating_sub(page.len());
        }
        if items.is_empty() {
            get(backend, &self.queue).await?;
        }
        let more = items.len() > max;
        items.truncate(max);
        Ok(QueueJobViewList { items, queue: self.queue.to_string(), more })
    }

    /// Fetches one page of the jobs in `state`, and returns whether more follow.
    pub(super) async fn fetch_page(
        backend: &dyn Backend,
        queue: &Name,
        state: State,
        skip: u32,
        limit: u32,
    ) -> Result<(Vec<JobView>, bool)> {
        let read = |result| {
            if let QueryResult::Jobs { items, more } = result { Some((items, more)) } else { None }
        };
        let page = Query::Peek { queue: queue.clone(), state, skip, limit };
        Ok(query(backend, page, read).await?.found)
    }
}

/// Fetches one job. Fails if it does not exist.
pub(super) async fn fetch_job(backend: &dyn Backend, queue: &Name, id: &JobId) -> Result<JobView> {
    let id = super::django_id::resolve(backend, queue, id).await?;
    let read = |result| if let QueryResult::Job(job) = result { Some(job) } else { None };
    let reply = query(backend, Query::Job { queue: queue.clone(), id: id.clone() }, read).await?;
    reply.found.ok_or_else(|| {
        Error::new(Code::NotFound, format!("{queue} has no job {id}"))
            .hint("the job was acknowledged or removed, or never pushed")
    })
}

/// Fetches up to `max` jobs in `state`, after skipping `skip`. Fails if the queue does not exist.
pub(super) async fn jobs(
    backend: &dyn Backend,
    queue: &Name,
    state: State,
    skip: u32,
    max: u32,
) -> Result<QueueJobViewList> {
    let size = if backend.is_paged() { max } else { PAGE };
    let mut all = Vec::new();
    let mut count = 0;
    let more = loop {
        let skip = skip.saturating_add(count);
        let limit = size.min(max - count);
        let (items, more) = Peek::fetch_page(backend, queue, state, skip, limit).await?;
        let is_last = !more || items.is_empty() || backend.is_paged();
        all.extend(items);
        count = u32::try_from(all.len()).unwrap_or(u32::MAX);
        if is_last || count >= max {
            break more;
        }
    };
    if all.is_empty() {
        // No jobs were found. Report an error if that is because the queue does not exist.
        get(backend, queue).await?;
    }
    let mut list = QueueJobViewList::from_jobs(queue, &all, more);
    if state == State::Dead {
        list.add_missing_kinds(backend, queue, all).await?;
    }
    Ok(list)
}

/// Returns true if the view contains only the beginning of the payload.
pub(super) fn is_truncated(job: &JobView) -> bool {
    usize::try_from(job.payload_bytes).is_ok_and(|all| all > job.payload.len())
}

/// A job in its queue.
#[derive(Debug, Serialize, JsonSchema)]
pub struct JobSummary {
    /// Id of the job.
    id: String,
    /// `ready`, `delayed`, `leased` or `dead`.
    state: &'static str,
    #[serde(flatten)]
    facts: JobFacts,
}

impl JobSummary {
    pub(super) fn from_view(job: &JobView) -> Self {
        Self::with_facts(job, JobFacts::from_view(job))
    }

    fn with_facts(job: &JobView, facts: JobFacts) -> Self {
        Self { id: job.id.to_string(), state: job.state.as_str(), facts }
    }
}

/// What is known of a job while it is in its queue.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct JobFacts {
    /// The priority of the job, from 0 to 9.
    priority: u8,
    /// Number of deliveries so far.
    attempts: u32,
    /// Maximum number of deliveries; 0: no limit.
    max_attempts: u32,
    /// Time since the job was pushed.
    age_ms: u64,
    /// For a delayed job: time until it is due.
    #[serde(skip_serializing_if = "Option::is_none")]
    due_ms: Option<u64>,
    /// For a delayed job: `time` if it waits for its due time, or `group` for a slot in its group.
    #[serde(skip_serializing_if = "Option::is_none")]
    waits_for: Option<&'static str>,
    /// For a leased job: time until the lease ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_in_ms: Option<u64>,
    /// For a dead letter: time since it moved to the dead letters.
    #[serde(skip_serializing_if = "Option::is_none")]
    died_ms_ago: Option<u64>,
    /// The receipt of the current delivery. Returned by `job show` and in the list of leased jobs.
    #[serde(skip_serializing_if = "Option::is_none")]
    receipt: Option<String>,
    /// Time since the current delivery. Returned together with `receipt`.
    #[serde(skip_serializing_if = "Option::is_none")]
    leased_for_ms: Option<u64>,
    /// The consumer of its latest delivery.
    consumer: Option<String>,
    /// Why its latest deliveries failed.
    errors: Vec<String>,
    /// A one-line summary of the last error.
    #[serde(skip_serializing_if = "Option::is_none")]
    error_summary: Option<String>,
    /// The job's `kind` header, or else its Celery or Django task name.
    #[serde(skip_serializing_if = "Option::is_none")]
    job_kind: Option<String>,
    /// Why the job became a dead letter, if it is one.
    cause: Option<String>,
    #[schemars(with = "BTreeMap<String, String>")]
    headers: Map<String, Value>,
    /// Size of the whole payload.
    payload_bytes: u32,
    /// Only the beginning of the payload is given.
    truncated: bool,
    #[serde(flatten)]
    payload: Payload,
}

fn delay_reason(job: &JobView, waits_for_group: bool) -> Option<&'static str> {
    (job.state == State::Delayed).then_some(if waits_for_group { "group" } else { "time" })
}

impl JobFacts {
    pub(super) fn from_details(job: &JobDetails) -> Self {
        let receipt = job.token.map(|token| Receipt { id: job.view.id.clone(), token }.to_string());
        let waits_for = delay_reason(&job.view, job.waits_for_group);
        Self { receipt, leased_for_ms: job.leased_for_ms, waits_for, ..Self::from_view(&job.view) }
    }

    /// Returns the cause of a dead letter, followed by its last error.
    pub(super) fn cause_and_last_error(&self) -> String {
        let last = self.errors.last().filter(|error| !error.is_empty());
        self.cause.iter().chain(last).map(String::as_str).collect::<Vec<_>>().join(": ")
    }

    /// Returns the fields for human-readable output. `more` is inserted before the cause, errors,
    /// headers and payload.
    pub(super) fn fields(&self, more: Vec<(&'static str, Cell)>) -> Vec<(&'static str, Cell)> {
        let mut fields = vec![
            ("priority", Cell::Number(u64::from(self.priority))),
            ("attempts", self.attempts_cell()),
            ("age", Cell::Ms(self.age_ms)),
        ];
        let times = [
            ("due in", self.due_ms),
            ("leased for", self.leased_for_ms),
            ("lease ends in", self.expires_in_ms),
            ("dead for", self.died_ms_ago),
        ];
        fields.extend(times.into_iter().filter_map(|(name, ms)| Some((name, Cell::Ms(ms?)))));
        fields.push(("consumer", Cell::from_option(self.consumer.as_ref(), Cell::text)));
        fields.extend(self.receipt.iter().map(|receipt| ("receipt", Cell::text(receipt))));
        fields.extend(more);
        fields.push(("cause", Cell::from_option(self.cause.as_ref(), Cell::text)));
        fields.extend(self.errors.iter().map(|error| ("error", Cell::text(error))));
        let header = |(name, value): (&String, &Value)| {
            ("header", Cell::text(format!("{name}={}", value.as_str().unwrap_or_default())))
        };
        fields.extend(self.headers.iter().map(header));
        fields.push(("bytes", Cell::Number(u64::from(self.payload_bytes))));
        fields.push(("payload", self.payload.cell()));
        fields
    }

    fn from_view(job: &JobView) -> Self {
        let time_if = |state| (job.state == state).then_some(job.time_ms);
        Self {
            priority: job.priority,
            attempts: job.attempts,
            max_attempts: job.max_attempts,
            age_ms: job.age_ms,
            // `JobView` does not record why a job is delayed. Assume that a job that has a group
            // and is already due is waiting for that group.
            waits_for: delay_reason(
                job,
                job.time_ms == 0 && job.headers.iter().any(|(name, _)| name == GROUP_HEADER),
            ),
            due_ms: time_if(State::Delayed),
            expires_in_ms: time_if(State::Leased),
            died_ms_ago: time_if(State::Dead),
            receipt: None,
            leased_for_ms: None,
            consumer: job.consumer.as_ref().map(Name::to_string),
            errors: job.errors.clone(),
            error_summary: failure::last_error_summary(job),
            job_kind: super::kind::job_kind(job),
            cause: job.cause.clone(),
            headers: headers_to_json(&job.headers),
            payload_bytes: job.payload_bytes,
            truncated: is_truncated(job),
            payload: Payload::from_bytes(&job.payload, is_truncated(job)),
        }
    }

    fn attempts_cell(&self) -> Cell {
        match self.max_attempts {
            0 => Cell::text(self.attempts.to_string()),
            most => Cell::text(format!("{}/{most}", self.attempts)),
        }
    }

    fn payload_cell(&self) -> Cell {
        match &self.payload.payload {
            Some(text) => Cell::shortened(text, self.truncated),
            None => Cell::text(format!("({} bytes)", self.payload_bytes)),
        }
    }
}

/// Jobs in one state, in the order in which they leave it.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueJobViewList {
    items: Vec<JobSummary>,
    /// Name of the queue.
    queue: String,
    /// More jobs follow: ask again with `skip`.
    pub(super) more: bool,
}

impl QueueJobViewList {
    /// Builds the answer from a list of jobs.
    pub fn from_jobs(queue: &Name, jobs: &[JobView], more: bool) -> Self {
        Self {
            items: jobs.iter().map(JobSummary::from_view).collect(),
            queue: queue.to_string(),
            more,
        }
    }

    /// Fills in the kind of each job whose payload was truncated before its task name.
    pub(super) async fn add_missing_kinds(
        &mut self,
        backend: &dyn Backend,
        queue: &Name,
        jobs: Vec<JobView>,
    ) -> Result<()> {
        for (item, mut job) in self.items.iter_mut().zip(jobs) {
            if item.facts.job_kind.is_none() {
                fetch_payload_for_kind(backend, queue, &mut job).await?;
                item.facts.job_kind = super::kind::job_kind(&job);
            }
        }
        Ok(())
    }

    /// Fills the time, `ATTEMPTS` and `PAYLOAD` columns, which are computed instead of being copied
    /// from a field.
    pub(super) fn fill_computed_columns(&self, table: Table, time_column: &str) -> Table {
        let jobs = || self.items.iter().map(|job| &job.facts);
        let time = |job: &JobFacts| {
            Cell::from_option(job.due_ms.or(job.expires_in_ms).or(job.died_ms_ago), Cell::Ms)
        };
        table
            .fill(time_column, jobs().map(time))
            .fill("ATTEMPTS", jobs().map(JobFacts::attempts_cell))
            .fill("PAYLOAD", jobs().map(JobFacts::payload_cell))
    }
}

impl Answer for QueueJobViewList {
    const KIND: &'static str = "QueueJobViewList";
    const ITEM_KIND: Option<&'static str> = Some(QueueJobView::KIND);

    fn view(&self) -> View {
        let document = self.document();
        let columns = "ID:id,STATE:state,PRIORITY:priority,ATTEMPTS,AGE:age_ms,TIME,\
                       BYTES:payload_bytes,PAYLOAD";
        let table =
            self.fill_computed_columns(Table::from_documents(document.records(), columns), "TIME");
        // The delivery columns come last, so that the other columns of `-o plain` keep their
        // positions.
        let delivery = "RECEIPT:receipt,CONSUMER:consumer,LEASED FOR:leased_for_ms";
        let has_receipts = self.items.iter().any(|job| job.facts.receipt.is_some());
        let table = if has_receipts {
            table.with_columns_from(Table::from_documents(document.records(), delivery))
        } else {
            table
        };
        let time = match self.items.first().map(|job| &job.facts) {
            Some(job) if job.expires_in_ms.is_some() => "LEASE LEFT",
            Some(job) if job.died_ms_ago.is_some() => "DEAD FOR",
            Some(_) | None => "DUE IN",
        };
        let table =
            table.style_columns("TIME", Look::IfAny).style_columns("TIME", Look::Headed(time));
        let spare = if has_receipts {
            "ID,STATE,BYTES,PRIORITY,AGE,LEASED FOR"
        } else {
            "BYTES,STATE,PRIORITY"
        };
        let table = table.style_columns(spare, Look::Spare);
        let wider = table.clone().with_columns_from(Table::from_documents(
            document.records(),
            "LAST ERROR:error_summary",
        ));
        let wider = vec![Section::Table(wider.style_columns("LAST ERROR", Look::IfAny))];
        View::from(document).table(table).with_terminal_sections(wider).with_name_field("id")
    }
}

/// One job with its history.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueJobView {
    #[serde(flatten)]
    job: JobSummary,
    /// Name of the queue.
    queue: String,
}

impl QueueJobView {
    /// Builds the answer for a single job.
    pub fn from_view(queue: &Name, job: &JobView) -> Self {
        Self { job: JobSummary::from_view(job), queue: queue.to_string() }
    }
}

impl Answer for QueueJobView {
    const KIND: &'static str = "QueueJobView";

    fn view(&self) -> View {
        let job = &self.job;
        let mut fields = vec![
            ("id", Cell::text(&job.id)),
            ("queue", Cell::text(&self.queue)),
            ("state", Cell::text(job.state)),
        ];
        fields.extend(job.facts.fields(Vec::new()));
        View::from(self.document()).fields(fields).with_name_field("id")
    }
}
