//! Tells the repetition of a push or a pop from another request with the same request id.

use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    GROUP_HEADER, JobId, JobView, Popped, PushItem, Pushed, Query, QueryResult, State, Submission,
    TIMEOUT_HEADER, is_trace_header,
};
use futures::future::try_join_all;

use super::service::query;
use crate::lock::refusal::id_reused;
use crate::{Backend, Error, Result};

/// Maximum number of jobs that are looked up at the same time.
const AT_ONCE: usize = 32;

/// The jobs whose id follows from a request id that the caller chose, each with its index.
pub(super) fn named_by_request(
    backend: &dyn Backend,
    jobs: &[PushItem],
) -> Vec<(usize, Submission)> {
    if !backend.has_chosen_id() {
        return Vec::new();
    }
    let ids = (0..).map(|at| JobId::random(backend.request_id().wrapping_add(at)));
    let named = jobs
        .iter()
        .map(|item| &item.submission)
        .zip(ids)
        .enumerate()
        .filter(|(_, (new, id))| new.job.id == *id);
    named.map(|(at, (job, _))| (at, job.clone())).collect()
}

/// The indexes of those among these jobs that were taken for duplicates, though the queue has another job under their
/// id. Of a job that is done, a queue keeps only the id.
pub(super) async fn mistaken(
    backend: &dyn Backend,
    queue: &Name,
    jobs: &[(usize, Submission)],
    pushed: &[Pushed],
) -> Result<Vec<usize>> {
    let is_stored = |at: usize| matches!(pushed.get(at), Some(Pushed::Duplicate { state }) if *state != State::Done);
    let duplicates: Vec<_> = jobs.iter().filter(|(at, _)| is_stored(*at)).collect();
    let mut mistaken = Vec::new();
    for some in duplicates.chunks(AT_ONCE) {
        let lookups: Vec<_> = some.iter().map(|(_, job)| differs(backend, queue, job)).collect();
        let differ = try_join_all(lookups).await.map_err(|error| after(pushed, error))?;
        let others = some.iter().zip(differ).filter(|(_, differs)| *differs);
        mistaken.extend(others.map(|((at, _), _)| *at));
    }
    Ok(mistaken)
}

/// An error that follows a push, which may have added jobs.
pub(super) fn after(pushed: &[Pushed], error: Error) -> Error {
    if pushed.iter().any(Pushed::is_accepted) { error.done() } else { error }
}

/// Whether the queue has another job under the id of this one.
async fn differs(backend: &dyn Backend, queue: &Name, new: &Submission) -> Result<bool> {
    let read = |result| if let QueryResult::Job(job) = result { Some(job) } else { None };
    let lookup = Query::Job { queue: queue.clone(), id: new.job.id.clone() };
    Ok(query(backend, lookup, read).await?.found.is_some_and(|stored| !is_same(&stored, new)))
}

/// Compares what the producer has chosen. Times are left out: a delay that stands in for an instant
/// shrinks with each repetition.
fn is_same(stored: &JobView, Submission { job, options }: &Submission) -> bool {
    let is_given = |(name, _): &&(String, String)| {
        ![GROUP_HEADER, TIMEOUT_HEADER].contains(&name.as_str()) && !is_trace_header(name)
    };
    let stored_group = stored.headers.iter().find(|(name, _)| name == GROUP_HEADER);
    let has_group = |group: &Name| stored_group.is_some_and(|(_, own)| own == group.as_str());
    // A view has only the beginning of the payload.
    job.payload.starts_with(&stored.payload)
        && u32::try_from(job.payload.len()) == Ok(stored.payload_bytes)
        && stored.headers.iter().filter(is_given).eq(job.headers.iter().filter(is_given))
        && options.group.as_ref().is_none_or(has_group)
        && stored.priority == job.priority
        && (options.default_attempts || stored.max_attempts == job.max_attempts)
}

/// Checks that these jobs, which a queue may have remembered for the request id, are what this pop asks for.
pub(super) fn check_pop(queue: &Name, max: u32, ack: bool, popped: &Popped) -> Result<()> {
    let are_too_many = u32::try_from(popped.jobs.len()).is_ok_and(|count| count > max);
    let are_leased = popped.jobs.iter().any(|job| job.lease_ms > 0);
    if are_too_many || ack && are_leased { Err(id_reused(queue.as_str())) } else { Ok(()) }
}
