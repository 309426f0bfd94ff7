//! Groups: only so many jobs of a group are admitted, and the others wait aside, where a pop never
//! comes across them.

use std::collections::{BTreeMap, BTreeSet};

use super::due::NEVER;
use super::extra::{Place, Readmission};
use super::machine::Step;
use super::state::{End, Job, JobNo, JobState, Queue, rank};
use crate::name::Name;

/// Maximum number of jobs that are admitted when one ends. More have room only after the limit was
/// raised, and each of them admits as many again.
pub(super) const ADMITTED_MAX: usize = 100;

/// Maximum number of groups that one command looks at after their limit has changed.
pub(super) const READMITTED_MAX: usize = 20;

/// The jobs of all groups, derived from the jobs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Groups {
    admitted: BTreeMap<Name, u32>,
    waiting: BTreeSet<(Name, u8, JobNo)>,
}

impl Groups {
    pub(super) fn enter(&mut self, no: JobNo, job: &Job) {
        match job.group() {
            Some((group, Place::Admitted)) => *self.admitted.entry(group.clone()).or_default() += 1,
            Some((group, Place::Waiting { rank })) => {
                self.waiting.insert((group.clone(), rank, no));
            }
            Some((_, Place::Outside)) | None => {}
        }
    }

    pub(super) fn leave(&mut self, no: JobNo, job: &Job) {
        match job.group() {
            Some((group, Place::Admitted)) => match self.admitted.get_mut(group) {
                Some(count @ 2..) => *count -= 1,
                Some(_) | None => {
                    self.admitted.remove(group);
                }
            },
            Some((group, Place::Waiting { rank })) => {
                self.waiting.remove(&(group.clone(), rank, no));
            }
            Some((_, Place::Outside)) | None => {}
        }
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    fn admitted(&self, group: &Name) -> u32 {
        self.admitted.get(group).copied().unwrap_or(0)
    }

    /// The first group after this one that has waiting jobs.
    fn group_after(&self, after: Option<&Name>) -> Option<&Name> {
        let first = match after {
            Some(group) => self.waiting.range((group.clone(), u8::MAX, 0)..).next(),
            None => self.waiting.first(),
        };
        first.map(|(group, ..)| group)
    }

    /// The rank and the number of the job that is admitted next.
    fn next(&self, group: &Name) -> Option<(u8, JobNo)> {
        let (of, rank, no) = self.waiting.range((group.clone(), 0, 0)..).next()?;
        (of == group).then_some((*rank, *no))
    }
}

impl Queue {
    fn group_limit(&self) -> Option<u32> {
        self.extra.settings.map(|settings| settings.max_per_group).filter(|limit| *limit > 0)
    }

    fn has_room(&self, group: &Name) -> bool {
        self.group_limit().is_none_or(|limit| self.order.groups.admitted(group) < limit)
    }

    /// One at a time, jobs run in the order of their pushes, whatever their priority.
    fn rank_in_group(&self, job: &Job) -> u8 {
        if self.group_limit() == Some(1) { 0 } else { rank(job.priority) }
    }

    fn set_aside(&mut self, no: JobNo) {
        let Some(rank) = self.jobs.get(no).map(|job| self.rank_in_group(job)) else {
            return;
        };
        self.change(no, |job| {
            job.extra_mut().place = Place::Waiting { rank };
            job.state = JobState::Delayed { due_ms: NEVER, head: false };
        });
    }

    /// A job that is due takes its place in its group, if it has one. False: it waits there.
    pub(super) fn join_group(&mut self, no: JobNo) -> bool {
        let Some((group, Place::Outside)) = self.jobs.get(no).and_then(Job::group) else {
            return true;
        };
        let groups = &self.order.groups;
        if !self.has_room(group) || groups.next(group).is_some() {
            self.set_aside(no);
            return false;
        }
        self.change(no, |job| job.extra_mut().place = Place::Admitted);
        true
    }

    /// Makes waiting jobs of a group ready, as far as it has room.
    pub(super) fn admit(&mut self, step: &mut Step<'_>, group: &Name) {
        for _ in 0..ADMITTED_MAX {
            let Some((_, no)) = self.order.groups.next(group) else {
                return;
            };
            if !self.has_room(group) {
                return;
            }
            let state = self.ready_at(End::Tail);
            self.change(no, |job| (job.state, job.extra_mut().place) = (state, Place::Admitted));
            step.woken = true;
        }
    }

    /// Goes on to admit the jobs for which a new limit has made room. There may be millions, so each pop does a part.
    pub(super) fn readmit(&mut self, step: &mut Step<'_>) {
        for _ in 0..READMITTED_MAX {
            let Some(Readmission { after }) = &self.extra.readmission else { return };
            let Some(group) = self.order.groups.group_after(after.as_ref()).cloned() else {
                self.extra.readmission = None;
                return;
            };
            self.admit(step, &group);
            if !self.has_room(&group) || self.order.groups.next(&group).is_none() {
                self.extra.readmission = Some(Readmission { after: Some(group) });
            }
        }
    }

    /// Sets a ready job aside instead of delivering it, if its group has too many admitted jobs
    /// because the limit was lowered, or if a job that comes before it waits.
    pub(super) fn gives_way(&mut self, step: &mut Step<'_>, no: JobNo) -> bool {
        let Some((limit, job)) = self.group_limit().zip(self.jobs.get(no)) else {
            return false;
        };
        let Some((group, _)) = job.group() else {
            return false;
        };
        let groups = &self.order.groups;
        let is_behind = |next| job.consumer.is_none() && next < (self.rank_in_group(job), no);
        if groups.admitted(group) <= limit && !groups.next(group).is_some_and(is_behind) {
            return false;
        }
        let group = group.clone();
        self.set_aside(no);
        self.admit(step, &group);
        true
    }
}
