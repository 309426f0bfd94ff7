//! Groups: only so many jobs of a group have a place, and the others wait aside, where a pop never
//! comes across them.
//!
//! **The rule.** A job joins its group when it is due, and leaves it when it ends or is rescheduled for later. With a
//! limit of K, the first K have the places: those that are leased, then those that have begun under a limit, then the
//! others. Of each kind the higher priority comes first, unless K is 1, and then the earlier push.
//!
//! No job that waits has a place, once a new limit has been [applied](Queue::readmit). But a ready job may have lost
//! its own, and waits from when a pop comes to it. `redis/lua/groups.lua` does the same.

mod format3;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::extra::{Place, Readmission};
use super::machine::Step;
use super::state::{End, Job, JobNo, JobState, Queue, rank};
use super::{JobId, Receipt};
use crate::format::{Format, Rule};
use crate::name::Name;
use crate::rank_map::RankMap;

/// Maximum number of jobs that are admitted when one ends. More have room only after the limit was
/// raised, and each of them admits as many again.
pub(super) const ADMITTED_MAX: usize = 100;

/// Maximum number of groups that one command looks at after their limit has changed.
pub(super) const READMITTED_MAX: usize = 20;

/// Added to the rank of a job that has begun.
pub(super) const BEGUN: u8 = 10;

/// The rank of a job, and its number.
type Ticket = (u8, JobNo);

/// Orders the jobs of a group that are not leased: the smaller one comes first.
fn turn(limit: Option<u32>, (rank, no): Ticket) -> ((bool, u8), JobNo) {
    ((rank < BEGUN, if limit == Some(1) { 0 } else { rank % BEGUN }), no)
}

/// Some jobs of all groups.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Line(RankMap<(Name, Ticket), ()>);

impl Line {
    fn count(&self, group: &Name, from: Ticket, to: Ticket) -> usize {
        let before = |ticket| move |(of, other): &(Name, Ticket)| (of, *other) < (group, ticket);
        self.0.count_between(before(from), before(to))
    }

    fn len(&self, group: &Name) -> usize {
        self.count(group, (0, 0), (u8::MAX, 0))
    }

    /// The first job of each rank.
    fn firsts<'a>(&'a self, group: &'a Name) -> impl Iterator<Item = Ticket> + 'a {
        let from = move |least: u8| {
            let mut rest = self.0.ranks_past(move |(of, (rank, _))| (of, *rank) < (group, least));
            rest.next().filter(|((of, _), ())| of == group).map(|((_, ticket), ())| *ticket)
        };
        std::iter::successors(from(0), move |(rank, _)| from(rank.checked_add(1)?))
    }

    /// The job of a group that comes first under this limit.
    fn first(&self, group: &Name, limit: Option<u32>) -> Option<Ticket> {
        self.firsts(group).min_by_key(|ticket| turn(limit, *ticket))
    }

    /// How many come before a job.
    fn ahead(&self, group: &Name, limit: Option<u32>, ticket: Ticket) -> usize {
        let (kind, no) = turn(limit, ticket);
        let of_rank = |first: Ticket| {
            let end = match turn(limit, first).0.cmp(&kind) {
                Ordering::Less => JobNo::MAX,
                Ordering::Equal if first.1 < no => no,
                Ordering::Equal | Ordering::Greater => return 0,
            };
            self.count(group, first, (first.0, end))
        };
        self.firsts(group).map(of_rank).sum()
    }
}

/// The lease of a job that was purged. It keeps its place, for its consumer may still be at work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PurgedLease {
    id: JobId,
    group: Name,
    pub(super) until_ms: u64,
}

/// The jobs of all groups, derived from the jobs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Groups {
    leases: BTreeMap<Name, usize>,
    /// Those that are ready, or wait for a retry.
    admitted: Line,
    waiting: Line,
    /// The waiting ones by priority, the lowest first.
    droppable: BTreeSet<(u8, JobNo)>,
    /// The ends and tokens of the purged leases.
    purged: BTreeSet<(u64, u64)>,
}

impl Job {
    fn ticket(&self, no: JobNo) -> Ticket {
        let has_begun = self.extra.as_ref().is_some_and(|extra| extra.has_begun);
        (rank(self.priority) + if has_begun { BEGUN } else { 0 }, no)
    }
}

impl Groups {
    pub(super) fn enter(&mut self, no: JobNo, job: &Job) {
        match (job.group(), &job.state) {
            (Some((group, Place::Admitted)), JobState::Leased { .. }) => self.lease(group),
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

    pub(super) fn leave(&mut self, no: JobNo, job: &Job) {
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

    fn lease(&mut self, group: &Name) {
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

    pub(super) fn hold(&mut self, token: u64, lease: &PurgedLease) {
        self.lease(&lease.group);
        self.purged.insert((lease.until_ms, token));
    }

    pub(super) fn has_waiting(&self, group: &Name) -> bool {
        self.waiting.firsts(group).next().is_some()
    }

    /// A job of a group that has a place, and is not leased.
    pub(super) fn first_admitted(&self, group: &Name) -> Option<JobNo> {
        self.admitted.firsts(group).next().map(|(_, no)| no)
    }

    /// The end and the token of the purged lease that ends first.
    pub(super) fn first_purged(&self) -> Option<(u64, u64)> {
        self.purged.first().copied()
    }

    /// The priority and the number of the oldest waiting job of the lowest priority.
    pub(super) fn first_droppable(&self) -> Option<(u8, JobNo)> {
        self.droppable.first().copied()
    }

    fn leases(&self, group: &Name) -> usize {
        self.leases.get(group).copied().unwrap_or(0)
    }

    /// The first group after this one that has waiting jobs.
    fn group_after(&self, after: Option<&Name>) -> Option<&Name> {
        let first = self.waiting.0.ranks_past(move |(of, _)| Some(of) <= after).next();
        first.map(|((group, _), ())| group)
    }
}

/// Decides which jobs of a group have its places.
trait Admission {
    /// The ticket with which a job waits.
    fn ticket(&self, queue: &Queue, no: JobNo, job: &Job) -> Ticket;

    /// The waiting job that is admitted next, if it has a place.
    fn next_with_place(&self, queue: &Queue, group: &Name) -> Option<JobNo>;

    /// Whether a job that has become due is admitted without waiting.
    fn may_join(&self, queue: &Queue, group: &Name, ticket: Ticket) -> bool;

    /// Whether an admitted job still has its place when a pop reaches it.
    fn may_run(&self, queue: &Queue, group: &Name, ticket: Ticket, job: &Job) -> bool;
}

fn admission(format: Format) -> &'static dyn Admission {
    if format.has(Rule::OneOrderPerGroup) { &ByOrder } else { &format3::ByFreePlaces }
}

/// Admission by the rule at the top of this file.
struct ByOrder;

impl ByOrder {
    /// Whether a job that is not leased has a place.
    fn has_place(queue: &Queue, group: &Name, ticket: Ticket) -> bool {
        let (groups, limit) = (&queue.order.groups, queue.group_limit());
        queue.is_within_limit(|| {
            groups.leases(group)
                + groups.admitted.ahead(group, limit, ticket)
                + groups.waiting.ahead(group, limit, ticket)
        })
    }
}

impl Admission for ByOrder {
    fn ticket(&self, _: &Queue, no: JobNo, job: &Job) -> Ticket {
        job.ticket(no)
    }

    fn next_with_place(&self, queue: &Queue, group: &Name) -> Option<JobNo> {
        let next = queue.order.groups.waiting.first(group, queue.group_limit())?;
        Self::has_place(queue, group, next).then_some(next.1)
    }

    fn may_join(&self, queue: &Queue, group: &Name, ticket: Ticket) -> bool {
        let limit = queue.group_limit();
        // After a new limit, jobs that have a place may still wait.
        let next = queue.order.groups.waiting.first(group, limit);
        next.is_none_or(|next| turn(limit, ticket) <= turn(limit, next))
            && Self::has_place(queue, group, ticket)
    }

    fn may_run(&self, queue: &Queue, group: &Name, ticket: Ticket, _: &Job) -> bool {
        Self::has_place(queue, group, ticket)
    }
}

impl Queue {
    pub(super) fn group_limit(&self) -> Option<u32> {
        self.extra.settings.map(|settings| settings.max_per_group).filter(|limit| *limit > 0)
    }

    /// Whether a group has capacity for another job, given how many count toward its limit.
    fn is_within_limit(&self, jobs: impl FnOnce() -> usize) -> bool {
        self.group_limit().is_none_or(|limit| u32::try_from(jobs()).is_ok_and(|jobs| jobs < limit))
    }

    fn set_aside(&mut self, (rank, no): Ticket) {
        self.change(no, |job| {
            job.extra_mut().place = Place::Waiting { rank };
            job.state = JobState::Waiting;
        });
    }

    /// A job that is due joins its group, if it has one. False: it waits there.
    pub(super) fn join_group(&mut self, step: &Step<'_>, no: JobNo) -> bool {
        let Some(job) = self.jobs.get(no) else { return true };
        let Some((group, Place::Outside)) = job.group() else { return true };
        let admission = admission(step.format);
        let ticket = admission.ticket(self, no, job);
        if !admission.may_join(self, group, ticket) {
            self.set_aside(ticket);
            return false;
        }
        self.change(no, |job| job.extra_mut().place = Place::Admitted);
        true
    }

    /// Takes a job out of its group, which may give a place to another.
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

    /// The lease of a job has ended, and it is back in the order of its group: another one may come before it.
    pub(super) fn after_return(&mut self, step: &mut Step<'_>, no: JobNo) {
        if step.format.has(Rule::AdmitAfterReturn)
            && let Some((group, _)) = self.jobs.get(no).and_then(Job::group)
        {
            self.admit(step, &group.clone());
        }
    }

    /// Makes the waiting jobs of a group ready that have a place.
    pub(super) fn admit(&mut self, step: &mut Step<'_>, group: &Name) {
        for _ in 0..ADMITTED_MAX {
            let Some(no) = admission(step.format).next_with_place(self, group) else { return };
            let state = self.ready_at(End::Tail);
            self.change(no, |job| (job.state, job.extra_mut().place) = (state, Place::Admitted));
            step.woken = true;
        }
    }

    /// Goes on to admit the jobs to which a new limit gives a place. There may be millions, so each pop does a part.
    pub(super) fn readmit(&mut self, step: &mut Step<'_>) {
        for _ in 0..READMITTED_MAX {
            let Some(Readmission { after }) = &self.extra.readmission else { return };
            let Some(group) = self.order.groups.group_after(after.as_ref()).cloned() else {
                self.extra.readmission = None;
                return;
            };
            self.admit(step, &group);
            if admission(step.format).next_with_place(self, &group).is_none() {
                self.extra.readmission = Some(Readmission { after: Some(group) });
            }
        }
    }

    /// Sets a ready job aside instead of delivering it, if it has no place.
    pub(super) fn gives_way(&mut self, step: &mut Step<'_>, no: JobNo) -> bool {
        let Some(job) = self.group_limit().and_then(|_| self.jobs.get(no)) else { return false };
        let Some((group, _)) = job.group() else { return false };
        let admission = admission(step.format);
        let (group, ticket) = (group.clone(), admission.ticket(self, no, job));
        if admission.may_run(self, &group, ticket, job) {
            return false;
        }
        self.set_aside(ticket);
        // An earlier format may have left a job waiting that has a place by this rule.
        self.admit(step, &group);
        true
    }

    /// Before a purge: the leases keep their places.
    pub(super) fn keep_leased_places(&mut self) {
        for ((until_ms, token, no), ()) in self.order.leases.iter() {
            let Some(job) = self.jobs.get(*no) else { continue };
            if let Some((group, _)) = job.group() {
                let (id, group, until_ms) = (job.id.clone(), group.clone(), *until_ms);
                self.purged_leases.insert(*token, PurgedLease { id, group, until_ms });
            }
        }
    }

    /// A stale receipt is settled: if its job was purged, its place is free.
    pub(super) fn settle_purged(&mut self, step: &mut Step<'_>, receipt: &Receipt) {
        if self.purged_leases.get(&receipt.token).is_some_and(|lease| lease.id == receipt.id) {
            self.free_place(step, receipt.token);
        }
    }

    /// Frees the place of the purged lease that ends first, if it has.
    pub(super) fn end_purged_lease(&mut self, step: &mut Step<'_>) -> bool {
        let first = self.order.groups.first_purged().filter(|(until, _)| *until <= step.now_ms);
        first.map(|(_, token)| self.free_place(step, token)).is_some()
    }

    fn free_place(&mut self, step: &mut Step<'_>, token: u64) {
        let Some(lease) = self.purged_leases.remove(&token) else { return };
        self.order.groups.purged.remove(&(lease.until_ms, token));
        self.order.groups.end_lease(&lease.group);
        self.admit(step, &lease.group);
    }
}
