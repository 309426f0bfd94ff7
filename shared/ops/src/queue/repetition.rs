//! Tells the repetition of a push or a pop from another request with the same request id.

use dsync_core::name::Name;
use dsync_core::queue::{JobId, JobView, NewJob, Popped, Pushed, Query, QueryResult, State};
use futures::future::try_join_all;

use super::service::query;
use crate::lock::refusal::id_reused;
use crate::{Backend, Error, Result};

/// Maximum number of jobs that are looked up at the same time.
const AT_ONCE: usize = 32;

/// The jobs whose id follows from a request id that the caller chose, each with its index.
pub(super) fn named_by_request(backend: &dyn Backend, jobs: &[NewJob]) -> Vec<(usize, NewJob)> {
    if !backend.has_chosen_id() {
        return Vec::new();
    }
    let ids = (0..).map(|at| JobId::random(backend.request_id().wrapping_add(at)));
    let named = jobs.iter().zip(ids).enumerate().filter(|(_, (job, id))| job.id == *id);
    named.map(|(at, (job, _))| (at, job.clone())).collect()
}

/// The indexes of those among these jobs that were taken for duplicates, though the queue has another job under their
/// id. Of a job that is done, a queue keeps only the id.
pub(super) async fn mistaken(
    backend: &dyn Backend,
    queue: &Name,
    jobs: &[(usize, NewJob)],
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
    if pushed.contains(&Pushed::Created) { error.done() } else { error }
}

/// Whether the queue has another job under the id of this one. Times are not compared: a delay that is given as a
/// point in time shrinks with each repetition.
async fn differs(backend: &dyn Backend, queue: &Name, job: &NewJob) -> Result<bool> {
    let read = |result| if let QueryResult::Job(job) = result { Some(job) } else { None };
    let lookup = Query::Job { queue: queue.clone(), id: job.id.clone() };
    let is_same = |stored: &JobView| {
        (&stored.payload, &stored.headers, stored.priority, stored.max_attempts)
            == (&job.payload, &job.headers, job.priority, job.max_attempts)
    };
    Ok(query(backend, lookup, read).await?.found.is_some_and(|stored| !is_same(&stored)))
}

/// Checks that these jobs, which a queue may have remembered for the request id, are what this pop asks for.
pub(super) fn check_pop(queue: &Name, max: u32, ack: bool, popped: &Popped) -> Result<()> {
    let are_too_many = u32::try_from(popped.jobs.len()).is_ok_and(|count| count > max);
    let are_leased = popped.jobs.iter().any(|job| job.lease_ms > 0);
    if are_too_many || ack && are_leased { Err(id_reused(queue.as_str())) } else { Ok(()) }
}
