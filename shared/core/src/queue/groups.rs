//! Per-group concurrency limits. Each group has a limited number of slots (places). Jobs without a
//! slot wait in a separate index, which pops never scan.
//!
//! **The rule.** A job joins its group when it is due, and leaves when it ends or is rescheduled
//! for later. With a limit of K, the first K jobs hold the slots, in this order: leased jobs, jobs
//! that were already delivered under a limit, then all others. Within each class, jobs are ordered
//! by priority (unless K is 1), and then by push order.
//!
//! Once a new limit has been [applied](Queue::readmit), no waiting job is entitled to a slot. A
//! ready job may have lost its slot, however, and starts waiting when a pop reaches it.
//! `redis/lua/groups.lua` implements the same rule.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::extra::{Place, Readmission};
use super::machine::Step;
use super::state::{End, Job, JobNo, JobState, Queue, rank};
use super::{JobId, Receipt, Settings};
use crate::collections::rank_map::RankMap;
use crate::compat::format::Format;
use crate::migrate::Replay;
use crate::migrate::queue::groups_format3;
use crate::protocol::name::Name;

/// Maximum number of waiting jobs that are admitted when a job ends. More slots are free only after
/// the limit was raised, and each admitted job then admits another batch when it ends.
pub(super) const ADMITTED_MAX: usize = 100;

/// Maximum number of groups that one command processes after the group limit has changed.
pub(super) const READMITTED_MAX: usize = 20;

/// Offset added to the rank of a job that was already delivered under a group limit.
pub(super) const BEGUN: u8 = 10;

/// A job's rank (derived from its priority) and sequence number, which determine its order within
/// the group.
pub(crate) type Ticket = (u8, JobNo);

/// Returns the sort key for a group's unleased jobs. Smaller keys get a slot first.
fn sort_key(limit: Option<u32>, (rank, no): Ticket) -> ((bool, u8), JobNo) {
    ((rank < BEGUN, if limit == Some(1) { 0 } else { rank % BEGUN }), no)
}

/// An index of jobs, sorted by group and then by ticket.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct GroupIndex(RankMap<(Name, Ticket), ()>);

impl GroupIndex {
    fn count_in_range(&self, group: &Name, from: Ticket, to: Ticket) -> usize {
        let before = |ticket| move |(of, other): &(Name, Ticket)| (of, *other) < (group, ticket);
        self.0.count_between(before(from), before(to))
    }

    pub(crate) fn len(&self, group: &Name) -> usize {
        self.count_in_range(group, (0, 0), (u8::MAX, 0))
    }

    /// Iterates over the first job of each rank in `group`.
    fn first_of_each_rank<'a>(&'a self, group: &'a Name) -> impl Iterator<Item = Ticket> + 'a {
        let from = move |least: u8| {
            let mut rest =
                self.0.iter_skip_while(move |(of, (rank, _))| (of, *rank) < (group, least));
            rest.next().filter(|((of, _), ())| of == group).map(|((_, ticket), ())| *ticket)
        };
        std::iter::successors(from(0), move |(rank, _)| from(rank.checked_add(1)?))
    }

    /// Returns the job of `group` that sorts first under `limit`.
    pub(crate) fn first(&self, group: &Name, limit: Option<u32>) -> Option<Ticket> {
        self.first_of_each_rank(group).min_by_key(|ticket| sort_key(limit, *ticket))
    }

    /// Counts the jobs of `group` that are ahead of `ticket`.
    fn count_ahead(&self, group: &Name, limit: Option<u32>, ticket: Ticket) -> usize {
        let (kind, no) = sort_key(limit, ticket);
        let of_rank = |first: Ticket| {
            let end = match sort_key(limit, first).0.cmp(&kind) {
                Ordering::Less => JobNo::MAX,
                Ordering::Equal if first.1 < no => no,
                Ordering::Equal | Ordering::Greater => return 0,
            };
            self.count_in_range(group, first, (first.0, end))
        };
        self.first_of_each_rank(group).map(of_rank).sum()
    }
}

/// The lease of a purged job. It keeps its group slot, because the consumer may still be running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PurgedLease {
    id: JobId,
    group: Name,
    pub(super) until_ms: u64,
}

/// The group indexes of a queue, which are derived from its jobs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Groups {
    leases: BTreeMap<Name, usize>,
    /// Admitted jobs that are ready or waiting for a retry.
    pub(crate) admitted: GroupIndex,
    pub(crate) waiting: GroupIndex,
    /// The waiting jobs, lowest priority first, as candidates for `DropOldest`.
    droppable: BTreeSet<(u8, JobNo)>,
    /// The expiry time and token of each purged job's lease.
    purged: BTreeSet<(u64, u64)>,
}

impl Job {
    pub(crate) fn ticket(&self, no: JobNo) -> Ticket {
        let has_begun = self.extra.as_ref().is_some_and(|extra| extra.has_begun);
        (rank(self.priority) + if has_begun { BEGUN } else { 0 }, no)
    }
}

impl Groups {
    pub(super) fn index_job(&mut self, no: JobNo, job: &Job) {
        match (job.group(), &job.state) {
            (Some((group, Place::Admitted)), JobState::Leased { .. }) => self.add_lease(group),
            (Some((group, Place::Admitted)), _) => {
                self.admitted.0.insert((group.clone(), job.ticket(no)), ());
            }
            (Some((group, Place::Waiting { rank })), _) => {
                self.waiting.0.insert((group.clone(), (rank, no)), ());
                self.droppable.insert((job.priority, no));
            }
            (Some((_, Place::Outside)) | None, _) => {}
        }
    }

    pub(super) fn unindex_job(&mut self, no: JobNo, job: &Job) {
        match (job.group(), &job.state) {
            (Some((group, Place::Admitted)), JobState::Leased { .. }) => self.end_lease(group),
            (Some((group, Place::Admitted)), _) => {
                self.admitted.0.remove(&(group.clone(), job.ticket(no)));
            }
            (Some((group, Place::Waiting { rank })), _) => {
                self.waiting.0.remove(&(group.clone(), (rank, no)));
                self.droppable.remove(&(job.priority, no));
            }
            (Some((_, Place::Outside)) | None, _) => {}
        }
    }

    fn add_lease(&mut self, group: &Name) {
        *self.leases.entry(group.clone()).or_default() += 1;
    }

    fn end_lease(&mut self, group: &Name) {
        match self.leases.get_mut(group) {
            Some(count @ 2..) => *count -= 1,
            Some(_) | None => {
                self.leases.remove(group);
            }
        }
    }

    pub(super) fn add_purged_lease(&mut self, token: u64, lease: &PurgedLease) {
        self.add_lease(&lease.group);
        self.purged.insert((lease.until_ms, token));
    }

    pub(super) fn has_admitted(&self) -> bool {
        !self.leases.is_empty() || !self.admitted.0.is_empty()
    }

    pub(crate) fn has_waiting(&self, group: &Name) -> bool {
        self.waiting.first_of_each_rank(group).next().is_some()
    }

    /// Returns a job of `group` that is admitted but not leased.
    pub(super) fn first_admitted(&self, group: &Name) -> Option<JobNo> {
        self.admitted.first_of_each_rank(group).next().map(|(_, no)| no)
    }

    /// Returns the expiry time and token of the purged lease that expires first.
    pub(super) fn earliest_purged_lease(&self) -> Option<(u64, u64)> {
        self.purged.first().copied()
    }

    /// Returns the priority and number of the oldest waiting job with the lowest priority.
    pub(super) fn next_waiting_job_to_drop(&self) -> Option<(u8, JobNo)> {
        self.droppable.first().copied()
    }

    pub(crate) fn lease_count(&self, group: &Name) -> usize {
        self.leases.get(group).copied().unwrap_or(0)
    }

    /// Iterates over the groups that have waiting jobs.
    pub(super) fn groups_with_waiting_jobs(&self) -> impl Iterator<Item = &Name> {
        std::iter::successors(self.group_after(None), |group| self.group_after(Some(group)))
    }

    /// Returns the next group after `after` that has waiting jobs.
    fn group_after(&self, after: Option<&Name>) -> Option<&Name> {
        let first = self.waiting.0.iter_skip_while(move |(of, _)| Some(of) <= after).next();
        first.map(|((group, _), ())| group)
    }
}

/// A queue and its limit of jobs per group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Slots<'a> {
    pub(crate) queue: &'a Queue,
    pub(crate) limit: Option<u32>,
}

impl Slots<'_> {
    /// Returns whether a group has capacity for another job. `jobs` returns the number of jobs that
    /// count toward the limit.
    pub(crate) fn has_room(self, jobs: impl FnOnce() -> usize) -> bool {
        self.limit.is_none_or(|limit| u32::try_from(jobs()).is_ok_and(|jobs| jobs < limit))
    }
}

/// A policy that decides which jobs of a group get its slots.
pub(crate) trait Admission {
    /// Returns the ticket that orders `job` among the waiting jobs of its group.
    fn ticket(&self, slots: Slots<'_>, no: JobNo, job: &Job) -> Ticket;

    /// Returns the next waiting job of `group`, if a slot is available for it.
    fn next_job_to_admit(&self, slots: Slots<'_>, group: &Name) -> Option<JobNo>;

    /// Returns whether a job that has become due is admitted without waiting.
    fn may_join(&self, slots: Slots<'_>, group: &Name, ticket: Ticket) -> bool;

    /// Returns whether an admitted job still has its slot when a pop reaches it.
    fn may_run(&self, slots: Slots<'_>, group: &Name, ticket: Ticket, job: &Job) -> bool;
}

fn admission_policy(format: Format) -> &'static dyn Admission {
    if format.has(Replay::OneOrderPerGroup) { &ByOrder } else { &groups_format3::ByFreePlaces }
}

/// The current admission policy: the first K jobs in a group's order hold its K slots.
struct ByOrder;

impl ByOrder {
    /// Returns whether the unleased job with `ticket` is entitled to a slot.
    fn is_entitled_to_slot(slots: Slots<'_>, group: &Name, ticket: Ticket) -> bool {
        let groups = &slots.queue.order.groups;
        slots.has_room(|| {
            groups.lease_count(group)
                + groups.admitted.count_ahead(group, slots.limit, ticket)
                + groups.waiting.count_ahead(group, slots.limit, ticket)
        })
    }
}

impl Admission for ByOrder {
    fn ticket(&self, _: Slots<'_>, no: JobNo, job: &Job) -> Ticket {
        job.ticket(no)
    }

    fn next_job_to_admit(&self, slots: Slots<'_>, group: &Name) -> Option<JobNo> {
        let next = slots.queue.order.groups.waiting.first(group, slots.limit)?;
        Self::is_entitled_to_slot(slots, group, next).then_some(next.1)
    }

    fn may_join(&self, slots: Slots<'_>, group: &Name, ticket: Ticket) -> bool {
        let Slots { queue, limit } = slots;
        // After a limit change, jobs entitled to a slot may still be waiting. Do not overtake them.
        let next = queue.order.groups.waiting.first(group, limit);
        next.is_none_or(|next| sort_key(limit, ticket) <= sort_key(limit, next))
            && Self::is_entitled_to_slot(slots, group, ticket)
    }

    fn may_run(&self, slots: Slots<'_>, group: &Name, ticket: Ticket, _: &Job) -> bool {
        Self::is_entitled_to_slot(slots, group, ticket)
    }
}

impl Queue {
    pub(super) fn group_limit(&self, format: Format) -> Option<u32> {
        let settings = self.extra.settings.unwrap_or_else(|| Settings::default_in(format));
        (settings.max_per_group > 0).then_some(settings.max_per_group)
    }

    fn slots(&self, step: &Step<'_>) -> Slots<'_> {
        Slots { queue: self, limit: self.group_limit(step.format) }
    }

    fn move_to_waiting(&mut self, (rank, no): Ticket) {
        self.change(no, |job| {
            job.extra_mut().place = Place::Waiting { rank };
            job.state = JobState::Waiting;
        });
    }

    /// Adds a due job to its group, if it has one. Returns false if the job must wait for a slot.
    pub(super) fn join_group(&mut self, step: &Step<'_>, no: JobNo) -> bool {
        let Some(job) = self.jobs.get(no) else { return true };
        let Some((group, Place::Outside)) = job.group() else { return true };
        let admission = admission_policy(step.format);
        let ticket = admission.ticket(self.slots(step), no, job);
        if !admission.may_join(self.slots(step), group, ticket) {
            self.move_to_waiting(ticket);
            return false;
        }
        self.change(no, |job| job.extra_mut().place = Place::Admitted);
        true
    }

    /// Removes a job from its group, and admits waiting jobs if that frees a slot.
    pub(super) fn leave_group(&mut self, step: &mut Step<'_>, no: JobNo) {
        let Some((group, place)) = self.jobs.get(no).and_then(Job::group) else { return };
        let group = group.clone();
        self.change(no, |job| {
            let extra = job.extra_mut();
            (extra.place, extra.has_begun) = (Place::Outside, false);
        });
        if place == Place::Admitted {
            self.admit(step, &group);
        }
    }

    /// Admits waiting jobs after a leased job was requeued, because they may now be ahead of it in
    /// the group's order.
    pub(super) fn admit_after_requeue(&mut self, step: &mut Step<'_>, no: JobNo) {
        if step.format.has(Replay::AdmitAfterReturn)
            && let Some((group, _)) = self.jobs.get(no).and_then(Job::group)
        {
            self.admit(step, &group.clone());
        }
    }

    /// Makes up to [`ADMITTED_MAX`] waiting jobs of `group` ready, while slots are available. Once
    /// the entry's budget is used up, it only fills the one slot that a job has freed, and leaves
    /// those of a raised limit to [`Self::readmit`].
    pub(super) fn admit(&mut self, step: &mut Step<'_>, group: &Name) {
        for _ in 0..ADMITTED_MAX {
            let Some(no) = admission_policy(step.format).next_job_to_admit(self.slots(step), group)
            else {
                return;
            };
            let state = self.next_ready_state(End::Tail);
            self.change(no, |job| (job.state, job.extra_mut().place) = (state, Place::Admitted));
            step.woken = true;
            if !step.charge(1) {
                return;
            }
        }
    }

    /// Continues admitting waiting jobs after the group limit has changed. There may be millions,
    /// so each pop admits only a batch.
    pub(super) fn readmit(&mut self, step: &mut Step<'_>) {
        for _ in 0..READMITTED_MAX {
            let Some(Readmission { after }) = &self.extra.readmission else { return };
            let Some(group) = self.order.groups.group_after(after.as_ref()).cloned() else {
                self.extra.readmission = None;
                return;
            };
            self.admit(step, &group);
            if admission_policy(step.format).next_job_to_admit(self.slots(step), &group).is_none() {
                self.extra.readmission = Some(Readmission { after: Some(group) });
            }
            if !step.charge(1) {
                return;
            }
        }
    }

    /// Moves a ready job to the waiting state if it has lost its slot. Returns whether it did.
    pub(super) fn wait_if_slot_lost(&mut self, step: &mut Step<'_>, no: JobNo) -> bool {
        let Some(job) = self.group_limit(step.format).and_then(|_| self.jobs.get(no)) else {
            return false;
        };
        let Some((group, _)) = job.group() else { return false };
        let admission = admission_policy(step.format);
        let group = group.clone();
        let ticket = admission.ticket(self.slots(step), no, job);
        if admission.may_run(self.slots(step), &group, ticket, job) {
            return false;
        }
        self.move_to_waiting(ticket);
        // An older format may have left a job waiting that is now entitled to a slot.
        self.admit(step, &group);
        true
    }

    /// Records the leases of grouped jobs before a purge, so that they keep their slots.
    pub(super) fn reserve_leased_slots_before_purge(&mut self) {
        for ((until_ms, token, no), ()) in self.order.leases.iter() {
            let Some(job) = self.jobs.get(*no) else { continue };
            if let Some((group, _)) = job.group() {
                let id = job.id.clone();
                let group = group.clone();
                let until_ms = *until_ms;
                self.purged_leases.insert(*token, PurgedLease { id, group, until_ms });
            }
        }
    }

    /// Frees the group slot held by a stale receipt, if the receipt's job was purged.
    pub(super) fn free_slot_if_job_was_purged(&mut self, step: &mut Step<'_>, receipt: &Receipt) {
        if self.purged_leases.get(&receipt.token).is_some_and(|lease| lease.id == receipt.id) {
            self.free_slot_of_purged_lease(step, receipt.token);
        }
    }

    /// Frees the slot of the earliest purged lease if it has expired. Returns whether a slot was
    /// freed.
    pub(super) fn expire_next_purged_lease(&mut self, step: &mut Step<'_>) -> bool {
        let first =
            self.order.groups.earliest_purged_lease().filter(|(until, _)| *until <= step.now_ms);
        first.map(|(_, token)| self.free_slot_of_purged_lease(step, token)).is_some()
    }

    fn free_slot_of_purged_lease(&mut self, step: &mut Step<'_>, token: u64) {
        let Some(lease) = self.purged_leases.remove(&token) else { return };
        self.order.groups.purged.remove(&(lease.until_ms, token));
        self.order.groups.end_lease(&lease.group);
        self.admit(step, &lease.group);
    }
}
