//! Dead letters, grouped by why they died.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dsync_core::protocol::name::Name;
use dsync_core::queue::{JobView, State};
use dsync_core::work::failure;
use schemars::JsonSchema;
use serde::Serialize;

use crate::queue::kind;
use crate::queue::search::scan_jobs;
use crate::view::View;
use crate::{Answer, Backend, Operation, Parameters, Result, Route};

/// Maximum length of an error code. A longer word that contains digits is treated as an id.
const CODE_MAX: usize = 10;

/// Group up to 1 000 dead letters by their kind and their last error, oldest first
#[derive(Debug, Parameters)]
pub struct Errors {
    /// Name of the queue
    #[param(path)]
    queue: Name,
    /// Number of dead letters to skip
    #[param(default = "0")]
    skip: u32,
}

impl Operation for Errors {
    const ROUTE: Route =
        Route::get("/v1/queue/dlq-errors/{name}").alias("/v1/queue/dlq/errors/{name}");
    type Answer = QueueErrorList;

    async fn run(self, backend: &dyn Backend) -> Result<QueueErrorList> {
        let mut groups = BTreeMap::<_, Vec<String>>::new();
        let look = |job: &JobView| {
            groups
                .entry((kind::job_kind(job), mask_numbers(&error_summary_or_cause(job))))
                .or_default()
                .push(job.id.to_string());
            true
        };
        let next = scan_jobs(backend, &self.queue, State::Dead, self.skip, false, look).await?;
        let mut items: Vec<_> = groups
            .into_iter()
            .map(|((job_kind, error), ids)| QueueErrorGroup { job_kind, error, ids })
            .collect();
        items.sort_by_key(|group| Reverse(group.ids.len()));
        Ok(QueueErrorList { items, queue: self.queue.into(), next })
    }
}

/// Returns the summary of a dead letter's last error, or its cause if it has no error.
pub(super) fn error_summary_or_cause(job: &JobView) -> String {
    let error = failure::last_error_summary(job).or_else(|| job.cause.clone()).unwrap_or_default();
    // The error of an expired lease names the consumer, which differs from job to job.
    match &job.consumer {
        Some(consumer) => error.replace(&format!(" of {consumer} "), " "),
        None => error,
    }
}

/// Replaces each word that contains a digit with `#`, because such words differ from job to job.
/// Keeps statuses such as 404 or 550, and names and codes such as S3 or ORA-00942.
pub(super) fn mask_numbers(error: &str) -> String {
    let is_status =
        |word: &str| word.len() == 3 && word.parse().is_ok_and(|n: u16| (400..600).contains(&n));
    let is_code =
        |word: &str| word.len() <= CODE_MAX && word.starts_with(|c: char| c.is_ascii_uppercase());
    let is_gap = |letter: char| !letter.is_ascii_alphanumeric() && letter != '-';
    let mut text = String::new();
    for part in error.split_inclusive(is_gap) {
        let word = part.trim_end_matches(is_gap);
        let is_exit = matches!(text.as_str(), "exit code " | "ended by signal ");
        let varies = !is_exit
            && word.contains(|c: char| c.is_ascii_digit())
            && !is_status(word)
            && !is_code(word);
        text.push_str(if varies { "#" } else { word });
        text.push_str(part.strip_prefix(word).unwrap_or_default());
    }
    text
}

/// Dead letters grouped by error, largest group first.
#[derive(Debug, Serialize, JsonSchema)]
pub struct QueueErrorList {
    items: Vec<QueueErrorGroup>,
    /// Name of the queue.
    queue: String,
    /// If more dead letters remain: the `skip` value for the next request.
    next: Option<u32>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct QueueErrorGroup {
    /// The kind of the jobs in this group, if they have one.
    #[serde(skip_serializing_if = "Option::is_none")]
    job_kind: Option<String>,
    /// The summary of the jobs' last error, or else their `cause`. `#` replaces a number or an id.
    error: String,
    /// The ids of the dead letters, which can be passed to `dlq-redrive`.
    ids: Vec<String>,
}

impl Answer for QueueErrorList {
    const KIND: &'static str = "QueueErrorList";

    fn view(&self) -> View {
        self.document().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_from_various_languages_reduce_to_a_summary_without_numbers() {
        for (error, group) in [
            ("Traceback:\n  File \"a.py\", line 1\nKeyError: order 17\n", "KeyError: order #"),
            ("Error: card declined\n    at pay (shop.js:7:3)", "Error: card declined"),
            ("Failed: 9f3c-77\n\tat A.b\nCaused by: Timeout\n\t... 3 more", "Caused by: Timeout"),
            ("{\n  \"status\": 503\n}", "{ \"status\": 503 }"),
            ("\x1b[31mError\x1b[0m: S3 took 2500ms", "Error: S3 took #"),
            ("订单17不存在", "订单#不存在"),
        ] {
            assert_eq!(mask_numbers(&failure::summary(error)), group);
        }
    }
}
