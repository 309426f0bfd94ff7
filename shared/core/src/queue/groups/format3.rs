//! Admission to a group by the rules of format 3, which hold until an upgrade is finished: nodes of
//! that version apply the same log.
//!
//! A job is admitted only when a place is free, even if it comes before a job that has one.

use super::{Admission, Ticket};
use crate::name::Name;
use crate::queue::state::{Job, JobNo, Queue};

pub(super) struct ByFreePlaces;

impl Admission for ByFreePlaces {
    fn ticket(&self, queue: &Queue, no: JobNo, job: &Job) -> Ticket {
        // With the same rank, jobs wait in the order of their pushes.
        if queue.group_limit() == Some(1) { (0, no) } else { job.ticket(no) }
    }

    fn next_with_place(&self, queue: &Queue, group: &Name) -> Option<JobNo> {
        let (_, no) = next_waiting(queue, group)?;
        queue.is_within_limit(|| places_taken(queue, group)).then_some(no)
    }

    fn may_join(&self, queue: &Queue, group: &Name, _: Ticket) -> bool {
        !queue.order.groups.has_waiting(group)
            && queue.is_within_limit(|| places_taken(queue, group))
    }

    fn may_run(&self, queue: &Queue, group: &Name, ticket: Ticket, job: &Job) -> bool {
        let is_behind = |next| job.rare.consumer.is_none() && next < ticket;
        // The job itself has one of the places.
        queue.is_within_limit(|| places_taken(queue, group).saturating_sub(1))
            && !next_waiting(queue, group).is_some_and(is_behind)
    }
}

fn places_taken(queue: &Queue, group: &Name) -> usize {
    let groups = &queue.order.groups;
    groups.leases(group) + groups.admitted.len(group)
}

/// Ignores the current limit, because a ticket reflects the limit under which its job began to wait.
fn next_waiting(queue: &Queue, group: &Name) -> Option<Ticket> {
    queue.order.groups.waiting.first(group, None)
}
