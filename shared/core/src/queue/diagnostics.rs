//! Collects the data that explains why a queue is not delivering jobs. `queue_facts` in
//! `redis/lua/lookup.lua` is the Redis equivalent.

use super::due::Clock;
use super::query::count_as_u64;
use super::state::{JobNo, Queue};
use super::{JobDetails, QueueMemory, Settings, Stats};
use crate::compat::record::Record;
use crate::protocol::name::Name;
use crate::work::{WARN_AFTER_MS, is_stalled_in_retries};

/// Maximum number of leases to inspect. Those that expire last are chosen, because they can block
/// the queue the longest.
const LEASES_INSPECTED_MAX: usize = 1_000;
/// Maximum number of groups to inspect for a job that waits for its retry.
const GROUPS_INSPECTED_MAX: usize = 200;
/// Maximum number of jobs in each list of [`QueueFacts`].
const SAMPLE_JOBS_MAX: usize = 3;

/// A queue's statistics and settings, with a few sample jobs for diagnosing it.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Record)]
#[record(reply)]
pub struct QueueFacts {
    pub stats: Stats,
    pub settings: Option<Settings>,
    pub waiting_for_group: u64,
    pub schedules: u64,
    /// The queue's own warning threshold, if set. 0 disables warnings.
    pub warn_after_ms: Option<u64>,
    pub paused_by: Option<Name>,
    pub paused_for_ms: Option<u64>,
    /// The jobs that have been leased longest.
    pub leased: Vec<JobDetails>,
    /// The oldest job that waits for its group.
    pub first_waiting: Option<JobDetails>,
    /// The requested group. Defaults to a group that is blocked by an old lease, then to one that is
    /// blocked by a failing job, and otherwise to the group of `first_waiting`.
    pub group: Option<Name>,
    /// A sample of the jobs that occupy the slots of `group`, leased jobs first.
    pub in_group: Vec<JobDetails>,
    /// The delayed job that is due first.
    pub next_due: Option<JobDetails>,
    pub last_dead: Option<JobDetails>,
    /// Number of current dead letters that were added within the requested period.
    pub died_lately: u64,
    #[record(tag = 1, since = 5)]
    pub memory: QueueMemory,
    /// Whether a job that has a group is ready, leased or waiting for a retry.
    #[record(tag = 3, since = 6)]
    pub has_groups: bool,
}

impl Queue {
    pub(super) fn collect_diagnostics(
        &self,
        name: &Name,
        group: Option<&Name>,
        (now, clock): (u64, Clock),
        lately_ms: u64,
    ) -> QueueFacts {
        let order = &self.order;
        let details = |no: JobNo| Some(self.jobs.get(no)?.details((now, clock), false));
        let last =
            order.leases.iter_from_rank(order.leases.len().saturating_sub(LEASES_INSPECTED_MAX));
        let mut leases: Vec<_> = last.map(|((_, token, no), ())| (*token, *no)).collect();
        leases.sort_unstable();
        let leased = leases.iter().map(|(_, no)| *no);
        let first_waiting = order.waiting.first().and_then(|(no, ())| details(*no));
        let threshold = self.warn_after_ms.unwrap_or(WARN_AFTER_MS);
        let oldest: Vec<JobDetails> =
            leased.clone().take(SAMPLE_JOBS_MAX).filter_map(details).collect();
        let old = oldest.iter().filter(|job| job.leased_for_ms >= Some(threshold));
        let blocked =
            old.filter_map(|job| job.group.as_ref()).find(|it| order.groups.has_waiting(it));
        let blocked_by_retry = || {
            let groups = order.groups.groups_with_waiting_jobs().take(GROUPS_INSPECTED_MAX);
            let holders = groups.filter_map(|group| details(order.groups.first_admitted(group)?));
            let stalled = holders.filter(|job| is_stalled_in_retries(job, threshold));
            stalled.map(|job| (job.view.time_ms, job.group)).max()?.1
        };
        let group = group.or(blocked).cloned().or_else(blocked_by_retry);
        let group = group.or_else(|| first_waiting.as_ref()?.group.clone());
        let in_group = group.iter().flat_map(|group| {
            let group_of = |no: JobNo| Some(self.jobs.get(no)?.group()?.0);
            let running = leased.clone().filter(move |no| group_of(*no) == Some(group));
            running.chain(order.groups.first_admitted(group))
        });
        let earlier = order.dead.count_while(|(at, _)| at.saturating_add(lately_ms) < now);
        QueueFacts {
            stats: self.stats(name, now),
            settings: self.extra.settings,
            waiting_for_group: count_as_u64(order.waiting.len()),
            schedules: count_as_u64(self.extra.schedules.len()),
            warn_after_ms: self.warn_after_ms,
            paused_by: self.paused_by.clone(),
            paused_for_ms: self.paused_ms.map(|since| now.saturating_sub(since)),
            in_group: in_group.take(SAMPLE_JOBS_MAX).filter_map(details).collect(),
            leased: oldest,
            first_waiting,
            group,
            next_due: self.first_delayed(clock).and_then(|(_, no)| details(no)),
            last_dead: order.dead.last().and_then(|((_, no), ())| details(*no)),
            died_lately: count_as_u64(order.dead.len() - earlier),
            memory: self.memory(),
            has_groups: order.groups.has_admitted(),
        }
    }
}
