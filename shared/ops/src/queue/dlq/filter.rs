//! Selects dead letters by kind and error, the two keys that [`Errors`](super::Errors) groups by.

use clap::Args;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{JobView, State};
use dsync_core::work::failure;

use super::errors::{error_summary_or_cause, mask_numbers};
use crate::queue::kind;
use crate::queue::search::{SearchText, scan_jobs};
use crate::{Backend, Error, Parameters, Result};

/// Conditions that a dead letter must all meet.
#[derive(Debug, Args, Parameters)]
pub(super) struct Filter {
    /// Only dead letters of this kind: their header `kind`, or the full name of their Django or Celery task
    #[arg(long)]
    kind: Option<String>,
    /// Only dead letters whose last error has this text in its summary line, ignoring case
    #[arg(long, value_name = "TEXT")]
    error: Option<String>,
}

impl Filter {
    pub(super) const NONE: Self = Self { kind: None, error: None };

    pub(super) const fn is_set(&self) -> bool {
        self.kind.is_some() || self.error.is_some()
    }

    /// Passes the matching dead letters from position `skip` on to `accept`, until it returns
    /// false. Returns the position at which to continue, or `None` at the end. Over HTTP, one call
    /// examines at most 1 000 dead letters.
    pub(super) async fn scan(
        &self,
        backend: &dyn Backend,
        queue: &Name,
        mut skip: u32,
        mut accept: impl FnMut(&JobView) -> bool + Send,
    ) -> Result<Option<u32>> {
        // Reject empty filters, so that an unset shell variable cannot select all dead letters.
        for (name, value) in [("kind", &self.kind), ("error", &self.error)] {
            if value.as_ref().is_some_and(|text| text.trim().is_empty()) {
                return Err(Error::usage(format!("{} cannot be empty", backend.spell(name))));
            }
        }
        let error = self.error.as_deref().map(SearchText::new);
        let matches = |job: &JobView| {
            (self.kind.is_none() || self.kind == kind::job_kind(job))
                && error.as_ref().is_none_or(|text| has_error(job, text))
        };
        loop {
            backend.renew_time();
            let mut wants_more = true;
            let visit = |job: &JobView| {
                wants_more = !matches(job) || accept(job);
                wants_more
            };
            match scan_jobs(backend, queue, State::Dead, skip, self.kind.is_some(), visit).await? {
                Some(next) if wants_more && !backend.is_paged() => skip = next,
                next => return Ok(next),
            }
        }
    }
}

/// Calls `visit` for each dead letter of a queue, oldest first.
///
/// # Errors
/// Fails if the queue does not exist or cannot be read.
pub async fn for_each_dead_letter(
    backend: &dyn Backend,
    queue: &Name,
    mut visit: impl FnMut(&JobView) + Send,
) -> Result<()> {
    let accept = |job: &JobView| {
        visit(job);
        true
    };
    Filter::NONE.scan(backend, queue, 0, accept).await.map(drop)
}

/// Accepts the error text as `dlq list` prints it and as the web page shows it, with `#` in place of
/// numbers, because users copy it from either.
fn has_error(job: &JobView, text: &SearchText) -> bool {
    let error = error_summary_or_cause(job);
    let forms = [mask_numbers(&error), error, failure::last_error_summary(job).unwrap_or_default()];
    forms.iter().any(|form| text.is_in(&form.to_lowercase()))
}
