//! The jobs of one queue, each in exactly one state, and their indexes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub(super) use super::acked_ids::AckedId;
use super::acked_ids::DoneId;
use super::due::Clock;
use super::extra::{Extra, QueueExtra, StoredEnd};
use super::groups::{Groups, PurgedLease};
use super::id::JobId;
pub(crate) use super::job::Job;
pub(super) use super::job::SettleKind;
pub(super) use super::job_state::JobState;
use super::jobs::Jobs;
use super::jobs_memory::JobsMemory;
use super::limits::Limits;
use super::machine::Step;
use super::recent::Recent;
use super::view::Totals;
use super::{Discarded, NewJob, PRIORITY_MAX};
use crate::collections::rank_map::RankMap;
use crate::collections::tree::Tree;
use crate::compat::record::Record;
use crate::protocol::name::Name;

/// The number of a job in its queue, in order of the pushes.
pub(crate) type JobNo = u64;

/// The stored reply to a pop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Record)]
#[record(stored)]
pub(super) struct StoredPop {
    pub(super) until_ms: u64,
    pub(super) jobs: Vec<(JobNo, u64)>,
    /// Whether the pop was retried, in which case the client is assumed to have the jobs.
    pub(super) claimed: bool,
    /// Whether the reply is past its normal expiry, and valid only while one of its jobs is leased.
    #[serde(skip)]
    #[record(tag = 1, since = 4)]
    pub(super) is_overdue: bool,
}

/// The token bucket for the delivery rate. Each delivery costs `Rate::per_ms` units.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Bucket {
    pub(super) level: u64,
    pub(super) at_ms: u64,
}

/// The stored state of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, Record)]
#[record(stored)]
pub(crate) struct Queue {
    pub(crate) jobs: Jobs,
    pub(super) done: Tree<DoneId, AckedId, AckedId>,
    pub(super) pops: Tree<u128, StoredPop>,
    pub(super) limits: Limits,
    pub(super) paused: Option<String>,
    pub(crate) totals: Totals,
    pub(super) bucket: Bucket,
    pub(super) next_no: JobNo,
    /// The next free positions at the tail and at the head of the ready list.
    pub(super) tail: i64,
    pub(super) head: i64,
    /// When a command last used the queue.
    pub(super) used_ms: u64,
    /// The fields added in format 3, which a snapshot stores after all queues.
    #[serde(skip)]
    pub(crate) extra: QueueExtra,
    /// A snapshot stores this at its end. As an optional field, it would be copied first.
    #[serde(skip)]
    pub(super) recent: Recent,
    /// Leases of purged jobs that still hold a group slot, keyed by token.
    #[serde(skip)]
    #[record(tag = 1, since = 4)]
    pub(super) purged_leases: Tree<u64, PurgedLease>,
    /// When the queue was paused.
    #[serde(skip)]
    #[record(tag = 2, since = 4)]
    pub(super) paused_ms: Option<u64>,
    #[serde(skip)]
    #[record(tag = 3, since = 4)]
    pub(super) paused_by: Option<Name>,
    /// Overrides how long jobs may be stalled before a warning is reported.
    #[serde(skip)]
    #[record(tag = 4, since = 4)]
    pub(super) warn_after_ms: Option<u64>,
    #[serde(skip)]
    #[record(tag = 5, since = 5)]
    pub(crate) discarded: Discarded,
    /// Whether any dead letter may be deleted to free memory, and not only dropped jobs.
    #[serde(skip)]
    #[record(tag = 6, since = 6)]
    pub(super) deletes_dead_letters: bool,
    /// How many dead letters were deleted to free memory.
    #[serde(skip)]
    #[record(tag = 7, since = 6)]
    pub(super) deleted_for_memory: u64,
    #[serde(skip)]
    pub(crate) order: Indexes,
}

/// Indexes that are derived from the jobs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Indexes {
    /// Ready jobs by rank (0 for the highest priority) and position.
    pub(super) ready: RankMap<(u8, i64), JobNo>,
    /// Delayed jobs by due time.
    pub(super) delayed: RankMap<(u64, JobNo), ()>,
    /// Jobs that are waiting for a slot in their group.
    pub(super) waiting: RankMap<JobNo, ()>,
    /// Leased jobs by lease expiry and token.
    pub(super) leases: RankMap<(u64, u64, JobNo), ()>,
    /// Number of leased jobs that are suspected of killing their workers.
    pub(super) leased_suspects: usize,
    /// Suspects that are delayed because another one was leased.
    pub(super) held_suspects: BTreeSet<JobNo>,
    /// Expiry times of ready and delayed jobs.
    pub(super) expiries: BTreeSet<(u64, JobNo)>,
    /// All jobs except the dead letters.
    pub(super) live: JobsById,
    /// Dead letters by the time at which they died.
    pub(crate) dead: RankMap<(u64, JobNo), ()>,
    pub(super) letters: JobsById,
    pub(super) done: RankMap<(u64, DoneId), ()>,
    pub(super) done_memory: u64,
    pub(super) pops: BTreeSet<(u64, u128)>,
    pub(crate) groups: Groups,
    /// The keys of the stored final states, by the end of their retention.
    pub(crate) ends: BTreeSet<(u64, u128)>,
    pub(super) result_bytes: u64,
    /// Schedules by the time at which they must next be processed.
    pub(super) alarms: BTreeSet<(u64, JobId)>,
    pub(super) schedule_memory: u64,
}

/// Jobs by their ids, and the bytes of their payloads.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct JobsById {
    pub(super) ids: BTreeMap<JobId, JobNo>,
    pub(super) bytes: u64,
    pub(super) memory: JobsMemory,
}

/// Where a job is inserted when it becomes ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Head,
    Tail,
}

pub(super) fn rank(priority: u8) -> u8 {
    PRIORITY_MAX - priority.min(PRIORITY_MAX)
}

fn byte_count(bytes: &[u8]) -> u64 {
    u64::try_from(bytes.len()).unwrap_or(u64::MAX)
}

impl JobsById {
    fn add(&mut self, no: JobNo, job: &Job) {
        self.ids.insert(job.id.clone(), no);
        self.bytes += byte_count(&job.payload);
    }

    fn remove(&mut self, job: &Job) {
        self.ids.remove(&job.id);
        self.bytes -= byte_count(&job.payload);
    }
}

impl Indexes {
    /// Returns the number of the job with this id.
    pub(super) fn find(&self, id: &JobId) -> Option<JobNo> {
        self.live.ids.get(id).or_else(|| self.letters.ids.get(id)).copied()
    }

    /// Returns the number of distinct ids among the live jobs and dead letters.
    pub(super) fn distinct_id_count(&self) -> usize {
        let [live, letters] = [&self.live.ids, &self.letters.ids];
        live.len() + letters.keys().filter(|id| !live.contains_key(id)).count()
    }

    /// Returns the total size of all payloads.
    pub(super) fn bytes(&self) -> u64 {
        self.live.bytes + self.letters.bytes
    }

    fn id_index_for(&mut self, job: &Job) -> &mut JobsById {
        if job.is_dead() { &mut self.letters } else { &mut self.live }
    }

    pub(super) fn index_job(&mut self, no: JobNo, job: &Job) {
        match &job.state {
            JobState::Ready { order } => {
                self.ready.insert((rank(job.priority), *order), no);
            }
            JobState::Delayed { due_ms, .. } => {
                self.delayed.insert((*due_ms, no), ());
                if job.is_held_suspect() {
                    self.held_suspects.insert(no);
                }
            }
            JobState::Waiting => self.waiting.insert(no, ()),
            JobState::Leased { token, until_ms } => {
                self.leases.insert((*until_ms, *token, no), ());
                self.leased_suspects += usize::from(job.is_suspect());
            }
            JobState::Dead { since_ms, .. } => {
                self.dead.insert((*since_ms, no), ());
            }
        }
        if job.may_expire() {
            self.expiries.insert((job.rare.expires_ms, no));
        }
        self.groups.index_job(no, job);
        self.id_index_for(job).memory.add(no, job);
    }

    pub(super) fn unindex_job(&mut self, no: JobNo, job: &Job) {
        match &job.state {
            JobState::Ready { order } => {
                self.ready.remove(&(rank(job.priority), *order));
            }
            JobState::Delayed { due_ms, .. } => {
                self.delayed.remove(&(*due_ms, no));
                self.held_suspects.remove(&no);
            }
            JobState::Waiting => {
                self.waiting.remove(&no);
            }
            JobState::Leased { token, until_ms } => {
                self.leases.remove(&(*until_ms, *token, no));
                self.leased_suspects -= usize::from(job.is_suspect());
            }
            JobState::Dead { since_ms, .. } => {
                self.dead.remove(&(*since_ms, no));
            }
        }
        if job.may_expire() {
            self.expiries.remove(&(job.rare.expires_ms, no));
        }
        self.groups.unindex_job(no, job);
        self.id_index_for(job).memory.remove(no, job);
    }
}

impl Job {
    pub(super) fn may_expire(&self) -> bool {
        self.rare.expires_ms != u64::MAX
            && matches!(
                self.state,
                JobState::Ready { .. } | JobState::Delayed { .. } | JobState::Waiting
            )
    }
}

impl Queue {
    /// Returns a copy-on-write snapshot without indexes, which can be serialized while the queue
    /// keeps running.
    pub(super) fn frozen(&self) -> Self {
        Self {
            jobs: self.jobs.clone(),
            done: self.done.clone(),
            pops: self.pops.clone(),
            limits: self.limits.clone(),
            paused: self.paused.clone(),
            paused_by: self.paused_by.clone(),
            extra: self.extra.clone(),
            recent: self.recent.clone(),
            purged_leases: self.purged_leases.clone(),
            order: Indexes::default(),
            ..*self
        }
    }

    /// Rebuilds the indexes from the stored state.
    pub(super) fn rebuild(&mut self) {
        let mut order = Indexes::default();
        for (no, job) in self.jobs.iter() {
            order.id_index_for(job).add(*no, job);
            order.index_job(*no, job);
        }
        let done = self.done.iter().map(|(id, done)| (done.until_ms, id.clone()));
        let mut done: Vec<_> = done.collect();
        done.sort_unstable();
        for key in done {
            order.done.insert(key, ());
        }
        order.done_memory = self.done.keys().map(DoneId::memory).sum();
        order.pops = self.pops.iter().map(|(id, pop)| (pop.until_ms, *id)).collect();
        let QueueExtra { ends, schedules, .. } = &self.extra;
        order.ends = ends.iter().map(|(bits, end)| (end.until_ms, *bits)).collect();
        order.result_bytes = ends.values().map(StoredEnd::bytes).sum();
        let alarms = schedules.iter().filter_map(|(name, one)| Some((one.next_ms?, name.clone())));
        order.alarms = alarms.collect();
        order.schedule_memory = schedules.values().map(|one| one.memory()).sum();
        self.purged_leases
            .iter()
            .for_each(|(token, lease)| order.groups.add_purged_lease(*token, lease));
        self.order = order;
    }

    /// Returns the job with this id.
    pub(super) fn job(&self, id: &JobId) -> Option<&Job> {
        self.jobs.get(self.order.find(id)?)
    }

    /// Adds a new job. It is delayed if `due_ms`, a [stored due time](Self::stored_due), is set,
    /// and ready otherwise.
    pub(super) fn add(
        &mut self,
        time: (u64, Clock),
        due_ms: Option<u64>,
        new: NewJob,
        extra: Option<Box<Extra>>,
    ) -> JobNo {
        let no = self.next_no;
        self.next_no += 1;
        let state = match due_ms {
            Some(due_ms) => JobState::Delayed { due_ms, head: false },
            None => self.next_ready_state(End::Tail),
        };
        let job = Job::new(new, time, state, extra);
        self.order.live.add(no, &job);
        self.order.index_job(no, &job);
        self.jobs.insert(no, job);
        no
    }

    /// Allocates the next position at the head or tail, and returns a ready state with it.
    pub(super) fn next_ready_state(&mut self, end: End) -> JobState {
        let order = match end {
            End::Head => {
                self.head -= 1;
                self.head
            }
            End::Tail => {
                self.tail += 1;
                self.tail
            }
        };
        JobState::Ready { order }
    }

    /// Changes a job and updates the indexes.
    pub(super) fn change(&mut self, no: JobNo, change: impl FnOnce(&mut Job)) {
        let Some(job) = self.jobs.get_mut(no) else {
            return;
        };
        let was_dead = job.is_dead();
        self.order.unindex_job(no, job);
        change(job);
        self.order.id_index_for(job).memory.texts.share(job);
        self.order.index_job(no, job);
        if job.is_dead() != was_dead {
            let Indexes { live, letters, .. } = &mut self.order;
            let (from, to) = if was_dead { (letters, live) } else { (live, letters) };
            from.remove(job);
            to.add(no, job);
            self.jobs.move_to_matching_tree(no);
        }
    }

    /// Removes a job.
    pub(crate) fn remove(&mut self, no: JobNo) -> Option<Job> {
        let job = self.jobs.remove(no)?;
        self.order.unindex_job(no, &job);
        self.order.id_index_for(&job).remove(&job);
        Some(job)
    }

    /// Remembers the id of an acknowledged job.
    pub(super) fn remember_acked_id(&mut self, id: &JobId, token: u64, until_ms: u64) {
        let id = DoneId::from(id);
        match self.done.insert(id.clone(), AckedId { token, until_ms }) {
            Some(before) => drop(self.order.done.remove(&(before.until_ms, id.clone()))),
            None => self.order.done_memory += id.memory(),
        }
        self.order.done.insert((until_ms, id), ());
    }

    /// Removes the remembered id of an acknowledged job.
    pub(super) fn remove_acked_id(&mut self, id: DoneId) -> Option<AckedId> {
        let done = self.done.remove(&id)?;
        self.order.done_memory -= id.memory();
        self.order.done.remove(&(done.until_ms, id));
        Some(done)
    }

    /// Deletes up to `most` remembered ids that have expired.
    pub(super) fn remove_expired_acked_ids(&mut self, step: &mut Step<'_>, most: usize) {
        let now = step.now_ms;
        self.remove_expired_slices(step);
        for _ in 0..most {
            let first = self.order.done.first().filter(|((until, _), ())| *until <= now);
            let Some(((_, id), ())) = first else { break };
            self.remove_acked_id(id.clone());
            step.charge(1);
        }
    }

    /// Returns the number of jobs that count toward `max_jobs`.
    pub(super) fn live_job_count(&self) -> u64 {
        u64::try_from(self.jobs.len() - self.order.dead.len()).unwrap_or(u64::MAX)
    }

    /// Returns the next time at which a lease ends, or a job is due or expires.
    pub(super) fn next_due(&self, clock: Clock) -> Option<u64> {
        let order = &self.order;
        let lease = order.leases.first().map(|((at, ..), ())| *at);
        let delayed = self.first_delayed(clock).map(|(at, _)| at);
        let life = order.expiries.first().map(|(at, _)| clock.cluster_ms(*at));
        let purged = order.groups.earliest_purged_lease().map(|(at, _)| at);
        [lease, delayed, life, purged].into_iter().flatten().min()
    }
}
