//! Group admission under the rules of format 3.
//!
//! A job is admitted only when a slot is free, even if it sorts before a job that holds one.

use crate::protocol::name::Name;
use crate::queue::groups::{Admission, Ticket};
use crate::queue::state::{Job, JobNo, Queue};

pub(crate) struct ByFreePlaces;

impl Admission for ByFreePlaces {
    fn ticket(&self, queue: &Queue, no: JobNo, job: &Job) -> Ticket {
        // With a limit of 1, give all jobs the same rank, so that they wait in push order.
        if queue.group_limit() == Some(1) { (0, no) } else { job.ticket(no) }
    }

    fn next_job_to_admit(&self, queue: &Queue, group: &Name) -> Option<JobNo> {
        let (_, no) = next_waiting(queue, group)?;
        queue.is_within_limit(|| occupied_slot_count(queue, group)).then_some(no)
    }

    fn may_join(&self, queue: &Queue, group: &Name, _: Ticket) -> bool {
        !queue.order.groups.has_waiting(group)
            && queue.is_within_limit(|| occupied_slot_count(queue, group))
    }

    fn may_run(&self, queue: &Queue, group: &Name, ticket: Ticket, job: &Job) -> bool {
        let is_behind = |next| job.rare.consumer.is_none() && next < ticket;
        // Subtract the slot that this job itself occupies.
        queue.is_within_limit(|| occupied_slot_count(queue, group).saturating_sub(1))
            && !next_waiting(queue, group).is_some_and(is_behind)
    }
}

fn occupied_slot_count(queue: &Queue, group: &Name) -> usize {
    let groups = &queue.order.groups;
    groups.lease_count(group) + groups.admitted.len(group)
}

/// Returns the first waiting job of `group`. The current limit is ignored, because each ticket
/// reflects the limit under which its job began to wait.
fn next_waiting(queue: &Queue, group: &Name) -> Option<Ticket> {
    queue.order.groups.waiting.first(group, None)
}
