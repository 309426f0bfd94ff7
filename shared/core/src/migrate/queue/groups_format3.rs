//! Group admission under the rules of format 3.
//!
//! A job is admitted only when a slot is free, even if it sorts before a job that holds one.

use crate::protocol::name::Name;
use crate::queue::groups::{Admission, Slots, Ticket};
use crate::queue::state::{Job, JobNo, Queue};

pub(crate) struct ByFreePlaces;

impl Admission for ByFreePlaces {
    fn ticket(&self, slots: Slots<'_>, no: JobNo, job: &Job) -> Ticket {
        // With a limit of 1, give all jobs the same rank, so that they wait in push order.
        if slots.limit == Some(1) { (0, no) } else { job.ticket(no) }
    }

    fn next_job_to_admit(&self, slots: Slots<'_>, group: &Name) -> Option<JobNo> {
        let (_, no) = next_waiting(slots.queue, group)?;
        slots.has_room(|| occupied_slot_count(slots.queue, group)).then_some(no)
    }

    fn may_join(&self, slots: Slots<'_>, group: &Name, _: Ticket) -> bool {
        !slots.queue.order.groups.has_waiting(group)
            && slots.has_room(|| occupied_slot_count(slots.queue, group))
    }

    fn may_run(&self, slots: Slots<'_>, group: &Name, ticket: Ticket, job: &Job) -> bool {
        let is_behind = |next| job.rare.consumer.is_none() && next < ticket;
        // Subtract the slot that this job itself occupies.
        slots.has_room(|| occupied_slot_count(slots.queue, group).saturating_sub(1))
            && !next_waiting(slots.queue, group).is_some_and(is_behind)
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
