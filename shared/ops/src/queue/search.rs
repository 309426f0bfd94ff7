//! Searches jobs for a text. There is no index, so each request scans a bounded number of jobs.

use dsync_core::protocol::name::Name;
use dsync_core::queue::{JobLookup, JobView, Query, State};
use schemars::JsonSchema;
use serde::Serialize;

use super::jobs::send_lookup;
use super::kind::needs_whole_payload;
use super::peek::{JobSummary, Peek, StateArg};
use super::service::get;
use crate::view::View;
use crate::{Answer, Backend, Operation, Parameters, Result, Route};

/// Maximum number of jobs that one search request scans.
const SCANNED_MAX: u32 = 1_000;
/// Number of jobs fetched from the queue at a time.
const PAGE: u32 = 100;
/// Maximum number of matches in an answer.
const MATCHES: usize = 50;
/// Maximum length of a search text. It exceeds the length of every searched field, so a text that
/// is truncated to it still matches nothing.
const TEXT_MAX: usize = 16 * 1024;

/// A text to search for, ignoring case. The work for each job does not depend on its length.
pub(super) struct SearchText(String);

impl SearchText {
    pub(super) fn new(text: &str) -> Self {
        Self(text.chars().take(TEXT_MAX).collect::<String>().to_lowercase())
    }

    /// Returns whether `lowercase` contains this text.
    pub(super) fn is_in(&self, lowercase: &str) -> bool {
        // `contains` would preprocess the whole pattern, even if it cannot fit.
        self.0.len() <= lowercase.len() && lowercase.contains(&self.0)
    }
}

/// Fetches the whole payload of a job if its kind cannot be determined otherwise.
pub(super) async fn fetch_payload_for_kind(
    backend: &dyn Backend,
    queue: &Name,
    job: &mut JobView,
) -> Result<()> {
    if needs_whole_payload(job) {
        backend.renew_time();
        let lookup = Query::Lookup { queue: queue.clone(), id: job.id.clone(), whole: true };
        if let JobLookup::Present(whole) = send_lookup(backend, lookup).await? {
            job.payload = whole.view.payload;
        }
    }
    Ok(())
}

/// Calls `look` for up to 1 000 jobs in `state`, until it returns false. Returns the position at
/// which to continue, if jobs may remain.
///
/// With `needs_kinds`, a job's whole payload is fetched if its kind cannot be determined otherwise.
pub(super) async fn scan_jobs(
    backend: &dyn Backend,
    queue: &Name,
    state: State,
    mut skip: u32,
    needs_kinds: bool,
    mut look: impl FnMut(&JobView) -> bool + Send,
) -> Result<Option<u32>> {
    let end = skip.saturating_add(SCANNED_MAX);
    while skip < end {
        let (jobs, more) =
            Peek::fetch_page(backend, queue, state, skip, PAGE.min(end - skip)).await?;
        if jobs.is_empty() {
            // No jobs were found. Report an error if that is because the queue does not exist.
            return get(backend, queue).await.map(|_| None);
        }
        for mut job in jobs {
            if needs_kinds {
                fetch_payload_for_kind(backend, queue, &mut job).await?;
            }
            if !look(&job) {
                return Ok(Some(skip));
            }
            skip += 1;
        }
        if !more {
            return Ok(None);
        }
    }
    Ok(Some(skip))
}

/// Find jobs by a text in their id, errors, headers, consumer, or the first 4 KiB of their payload
#[derive(Debug, Parameters)]
pub struct Search {
    /// Name of the queue
    #[param(path)]
    queue: Name,
    /// The text to search for, ignoring case
    contains: String,
    /// Which jobs
    #[param(default = "ready")]
    state: StateArg,
    /// Where to begin: the `next` of the previous answer
    #[param(default = "0")]
    skip: u32,
}

impl Operation for Search {
    const ROUTE: Route = Route::get("/v1/queue/search/{name}");
    type Answer = QueueJobMatches;

    async fn run(self, backend: &dyn Backend) -> Result<QueueJobMatches> {
        let texts =
            [SearchText::new(&self.contains), SearchText::new(&escape_non_ascii(&self.contains))];
        let mut items = Vec::new();
        let look = |job: &JobView| {
            let has_room = items.len() < MATCHES;
            if has_room && job_contains_any(job, &texts) {
                items.push(JobSummary::from_view(job));
            }
            has_room
        };
        let next =
            scan_jobs(backend, &self.queue, self.state.into(), self.skip, false, look).await?;
        Ok(QueueJobMatches { items, queue: self.queue.into(), next })
    }
}

/// Escapes non-ASCII characters as `\uXXXX`, the way Python writes them in JSON.
fn escape_non_ascii(text: &str) -> String {
    let unit = |unit: u16| match u8::try_from(unit) {
        Ok(byte) if byte.is_ascii() => char::from(byte).to_string(),
        Ok(_) | Err(_) => format!("\\u{unit:04x}"),
    };
    text.encode_utf16().take(TEXT_MAX).map(unit).collect()
}

/// Returns whether any searched field of the job contains one of the texts.
fn job_contains_any(job: &JobView, texts: &[SearchText]) -> bool {
    let payload = String::from_utf8_lossy(&job.payload);
    let decoded = super::kind::decode_celery_envelope(&job.payload).unwrap_or_default();
    let headers = job.headers.iter().flat_map(|(name, value)| [name, value]);
    let notes = job.errors.iter().chain(&job.cause).chain(headers).map(String::as_str);
    let consumer = job.consumer.iter().map(Name::as_str);
    let mut all = [job.id.as_str(), &payload, &decoded].into_iter().chain(notes).chain(consumer);
    all.any(|one| {
        let one = one.to_lowercase();
        texts.iter().any(|text| text.is_in(&one))
    })
}

/// Up to 50 matches among up to 1 000 jobs.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueJobMatches {
    items: Vec<JobSummary>,
    /// Name of the queue.
    queue: String,
    /// If more jobs remain to be searched: the `skip` value for the next request.
    next: Option<u32>,
}

impl Answer for QueueJobMatches {
    const KIND: &'static str = "QueueJobMatches";

    fn view(&self) -> View {
        self.document().into()
    }
}
