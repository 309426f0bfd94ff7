//! Distinguishes a retry of a push or a pop from a different request that reuses its request id.

use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    GROUP_HEADER, JobId, JobView, NewJob, Popped, Pushed, Query, QueryResult, State,
    TIMEOUT_HEADER, is_trace_header,
};
use futures::future::try_join_all;

use super::service::query;
use crate::lock::refusal::reused_id_error;
use crate::{Backend, Error, Result};

/// Maximum number of jobs that are looked up at the same time.
const CONCURRENT_LOOKUPS: usize = 32;

/// Returns the jobs whose id was derived from a caller-supplied request id, each with its index in
/// the batch.
pub(super) fn jobs_with_derived_ids(
    backend: &dyn Backend,
    jobs: &[NewJob],
) -> Vec<(usize, NewJob)> {
    if !backend.has_chosen_id() {
        return Vec::new();
    }
    let ids = (0..).map(|at| JobId::random(backend.request_id().wrapping_add(at)));
    let named = jobs.iter().zip(ids).enumerate().filter(|(_, (new, id))| new.id == *id);
    named.map(|(at, (job, _))| (at, job.clone())).collect()
}

/// Returns the indexes of the jobs that were reported as duplicates although the stored job with
/// that id is different. Jobs that are done cannot be compared, because only their id is kept.
pub(super) async fn find_false_duplicates(
    backend: &dyn Backend,
    queue: &Name,
    jobs: &[(usize, NewJob)],
    pushed: &[Pushed],
) -> Result<Vec<usize>> {
    let is_stored = |at: usize| matches!(pushed.get(at), Some(Pushed::Duplicate { state }) if *state != State::Done);
    let duplicates: Vec<_> = jobs.iter().filter(|(at, _)| is_stored(*at)).collect();
    let mut mistaken = Vec::new();
    for some in duplicates.chunks(CONCURRENT_LOOKUPS) {
        let lookups: Vec<_> =
            some.iter().map(|(_, job)| differs_from_stored_job(backend, queue, job)).collect();
        let differ =
            try_join_all(lookups).await.map_err(|error| mark_done_if_pushed(pushed, error))?;
        let others = some.iter().zip(differ).filter(|(_, differs)| *differs);
        mistaken.extend(others.map(|((at, _), _)| *at));
    }
    Ok(mistaken)
}

/// Marks `error` as having had an effect if the preceding push added any job.
pub(super) fn mark_done_if_pushed(pushed: &[Pushed], error: Error) -> Error {
    if pushed.iter().any(Pushed::is_accepted) { error.with_effect_done() } else { error }
}

/// Returns whether the queue holds a different job with the same id as `new`.
async fn differs_from_stored_job(
    backend: &dyn Backend,
    queue: &Name,
    new: &NewJob,
) -> Result<bool> {
    let read = |result| if let QueryResult::Job(job) = result { Some(job) } else { None };
    let lookup = Query::Job { queue: queue.clone(), id: new.id.clone() };
    Ok(query(backend, lookup, read).await?.found.is_some_and(|stored| !is_same_job(&stored, new)))
}

/// Compares the fields that the producer chose. Times are ignored, because a delay that was
/// computed from an absolute time shrinks with each retry.
fn is_same_job(stored: &JobView, job: &NewJob) -> bool {
    let is_given = |(name, _): &&(String, String)| {
        ![GROUP_HEADER, TIMEOUT_HEADER].contains(&name.as_str()) && !is_trace_header(name)
    };
    let stored_group = stored.headers.iter().find(|(name, _)| name == GROUP_HEADER);
    let has_group = |group: &Name| stored_group.is_some_and(|(_, own)| own == group.as_str());
    // A `JobView` contains only the beginning of the payload.
    job.payload.starts_with(&stored.payload)
        && u32::try_from(job.payload.len()) == Ok(stored.payload_bytes)
        && stored.headers.iter().filter(is_given).eq(job.headers.iter().filter(is_given))
        && job.group.as_ref().is_none_or(has_group)
        && stored.priority == job.priority
        && (job.default_attempts || stored.max_attempts == job.max_attempts)
}

/// Fails if the popped jobs do not fit the parameters of this pop. That happens if the queue
/// replays the outcome of a different pop with the same request id.
pub(super) fn check_pop(queue: &Name, max: u32, ack: bool, popped: &Popped) -> Result<()> {
    let are_too_many = u32::try_from(popped.jobs.len()).is_ok_and(|count| count > max);
    let are_leased = popped.jobs.iter().any(|job| job.lease_ms > 0);
    if are_too_many || ack && are_leased { Err(reused_id_error(queue.as_str())) } else { Ok(()) }
}
