//! Queries: counts, jobs, and the audit.

use std::ops::Bound;

use super::audit::Audit;
use super::due::Clock;
use super::machine::QueueMachine;
use super::state::{Job, JobNo, JobState, Queue};
use super::view::take_fitting_jobs;
use super::{BATCH_MAX, JobLookup, JobView, PEEK_BYTES, Query, QueryResult, State, Stats};
use crate::protocol::name::Name;

/// Maximum number of queues on one page.
pub(crate) const QUEUES_PAGE: u32 = 1_000;
/// Maximum number of jobs on one page, chosen so that their payload prefixes fit into a frame.
pub(crate) const JOBS_PAGE: u32 = 100;

pub(super) fn count_as_u64(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

fn page_size(limit: u32, most: u32) -> usize {
    usize::try_from(limit.clamp(1, most)).unwrap_or(1)
}

impl QueueMachine {
    /// Answers a query as of `now_ms`, which may be later than the last entry.
    pub fn query(&self, now_ms: u64, query: &Query) -> QueryResult {
        let now = now_ms.max(self.now_ms);
        let time = (now, self.clock);
        let found = query.queue().and_then(|queue| self.queues.get(queue));
        match query {
            Query::Queues { prefix, after, limit } => {
                self.list_queues(now, prefix, after.as_ref(), *limit)
            }
            Query::Stats { queue } => {
                QueryResult::Stats(found.map(|found| found.stats(queue, now)))
            }
            Query::Peek { state, skip, limit, .. } => {
                let limit = page_size(*limit, JOBS_PAGE);
                let peeked = found.map(|found| found.peek(*state, *skip, limit, time));
                let (items, more) = peeked.unwrap_or_default();
                QueryResult::Jobs { items, more }
            }
            Query::Job { id, .. } => {
                QueryResult::Job(found.and_then(|found| Some(found.job(id)?.view(time))))
            }
            Query::Lookup { id, whole, .. } => QueryResult::Lookup(
                found.map_or(JobLookup::Unknown, |found| found.lookup(time, id, *whole)),
            ),
            Query::Scan { state, cursor, whole, .. } => match found {
                Some(found) => found.scan(time, *state, cursor, *whole),
                None => QueryResult::Scan { items: Vec::new(), next: None },
            },
            Query::Successor { id, .. } => {
                QueryResult::Successor(found.and_then(|found| found.successor(id)))
            }
            Query::Details { .. } => QueryResult::Details(found.map(Queue::details)),
            Query::Schedules { filter, .. } => match found {
                Some(found) => found.schedules(filter),
                None => QueryResult::Schedules { items: Vec::new(), more: false },
            },
            Query::Awaited { id, generation, .. } => {
                QueryResult::Lookup(found.map_or(JobLookup::Unknown, |found| {
                    found.lookup_generation(time, id, *generation)
                }))
            }
            Query::Census { cursor, with_dead, .. } => QueryResult::Census(
                found.map_or_default(|found| found.census(time.1, cursor, *with_dead)),
            ),
            Query::Fetch { keys, .. } => {
                QueryResult::Fetched(found.unwrap_or(&Queue::default()).fetch(time, keys))
            }
            Query::Facts { queue, group, lately_ms } => QueryResult::Facts(found.map(|found| {
                Box::new(found.collect_diagnostics(queue, group.as_ref(), time, *lately_ms))
            })),
            Query::Memory(queues) => {
                let memory = |name| self.queue(name).map_or_default(Queue::memory);
                QueryResult::Memory(queues.iter().take(BATCH_MAX).map(memory).collect())
            }
            Query::Audit { queue } => {
                let mut audit = Audit::new(queue.clone());
                loop {
                    if let Some(found) = self.audit(&mut audit) {
                        return QueryResult::Audit(found);
                    }
                }
            }
        }
    }

    /// Returns the number of ready jobs in a queue.
    pub fn ready(&self, queue: &Name) -> usize {
        self.queues.get(queue).map_or(0, |found| found.order.ready.len())
    }

    fn list_queues(&self, now: u64, prefix: &str, after: Option<&Name>, limit: u32) -> QueryResult {
        let limit = page_size(limit, QUEUES_PAGE);
        let from = match after.map(Name::as_str) {
            Some(after) if after >= prefix => Bound::Excluded(after),
            Some(_) | None => Bound::Included(prefix),
        };
        let found = self.queues.range::<str, _>((from, Bound::Unbounded));
        let mut found = found.take_while(|(name, _)| name.as_str().starts_with(prefix));
        let items =
            found.by_ref().take(limit).map(|(name, queue)| queue.stats(name, now)).collect();
        QueryResult::Queues { items, more: found.next().is_some() }
    }
}

impl Queue {
    pub(super) fn stats(&self, name: &Name, now: u64) -> Stats {
        let order = &self.order;
        Stats {
            queue: name.clone(),
            ready: count_as_u64(order.ready.len()),
            delayed: count_as_u64(order.delayed.len() + order.waiting.len()),
            leased: count_as_u64(order.leases.len()),
            dead: count_as_u64(order.dead.len()),
            oldest_ms: self.oldest_ready_push_ms().map(|pushed| now.saturating_sub(pushed)),
            bytes: order.bytes(),
            paused: self.paused.clone(),
            limits: self.limits.clone(),
            totals: self.totals,
        }
    }

    /// Returns when the oldest ready job was pushed, considering the first job of each priority.
    fn oldest_ready_push_ms(&self) -> Option<u64> {
        let ready = &self.order.ready;
        let mut first = ready.first();
        let mut oldest = None;
        while let Some(((found, _), no)) = first {
            let pushed = self.jobs.get(*no).map(|job| job.pushed_ms);
            oldest = [oldest, pushed].into_iter().flatten().min();
            first = ready.iter_skip_while(|(rank, _)| rank <= found).next();
        }
        oldest
    }

    /// Returns one page of the numbers of the jobs in `state`, and the total count of such jobs.
    pub(super) fn job_numbers_in_state(
        &self,
        state: State,
        skip: usize,
        limit: usize,
        clock: Clock,
    ) -> (Vec<JobNo>, usize) {
        let order = &self.order;
        match state {
            State::Ready => {
                let page = order.ready.iter_from_rank(skip).take(limit).map(|(_, no)| *no);
                (page.collect(), order.ready.len())
            }
            State::Delayed => {
                let all = order.delayed.len() + order.waiting.len();
                (self.delayed_jobs_from_offset(skip, clock).take(limit).collect(), all)
            }
            State::Leased => {
                let page = order.leases.iter_from_rank(skip).take(limit).map(|((.., no), ())| *no);
                (page.collect(), order.leases.len())
            }
            State::Dead => {
                let page = order.dead.iter_from_rank(skip).take(limit).map(|((_, no), ())| *no);
                (page.collect(), order.dead.len())
            }
            State::Done => (Vec::new(), 0),
        }
    }

    fn peek(
        &self,
        state: State,
        skip: u32,
        limit: usize,
        time: (u64, Clock),
    ) -> (Vec<JobView>, bool) {
        let skip = usize::try_from(skip).unwrap_or(usize::MAX);
        let (numbers, all) = self.job_numbers_in_state(state, skip, limit, time.1);
        let more = all > skip.saturating_add(numbers.len());
        let views = numbers.iter().filter_map(|no| self.jobs.get(*no)).map(|job| job.view(time));
        take_fitting_jobs(views, more)
    }
}

impl Job {
    pub(super) fn view(&self, (now, clock): (u64, Clock)) -> JobView {
        let (time_ms, cause) = match &self.state {
            JobState::Ready { .. } | JobState::Waiting => (0, None),
            JobState::Delayed { due_ms, .. } => (clock.due_ms(*due_ms).saturating_sub(now), None),
            JobState::Leased { until_ms, .. } => (until_ms.saturating_sub(now), None),
            JobState::Dead { since_ms, cause } => {
                (now.saturating_sub(*since_ms), Some(cause.to_string()))
            }
        };
        JobView {
            id: self.id.clone(),
            state: self.state.state(),
            priority: self.priority,
            attempts: self.rare.attempts,
            max_attempts: self.max_attempts.get(),
            age_ms: now.saturating_sub(self.pushed_ms),
            time_ms,
            consumer: self.rare.consumer.clone(),
            errors: self.errors(),
            cause,
            headers: self.rare.headers.to_vec(),
            payload: self.payload.iter().take(PEEK_BYTES).copied().collect(),
            payload_bytes: u32::try_from(self.payload.len()).unwrap_or(u32::MAX),
        }
    }
}
