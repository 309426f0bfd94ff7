//! The obstacles of queues, jobs and schedules, and when each is a warning.

use super::activity::Activity;
use super::{Finding, Holder, Obstacle, QueueReport, WARN_AFTER_MS, failure};
use crate::queue::{
    DEAD_MAX, DEAD_MS, JobDetails, JobId, Overflow, QueueFacts, Settings, State, Stats,
};
use crate::schedule::{Calendar, GRACE_MS, Record};

/// A queue that has had fewer jobs, and has no schedule, is somebody's first try, which has an hour to get its worker.
const FIRST_JOBS: u64 = 10;
const HOUR_MS: u64 = 3_600_000;
/// How long a job may keep its consumer busy while no run time is known.
const FIRST_RUN_MS: u64 = 600_000;
/// Fewer failures than these are no pattern.
const SEVERAL: u64 = 3;
/// So many in a row are one.
const STREAK: u64 = 10;
/// A consumer that has asked within this time is still there.
const POLL_MS: u64 = 5_000;
/// Schedules in a report.
const LISTED: usize = 20;

/// Whether it happens several times, and to a fifth of all.
const fn is_frequent(count: u64, all: u64) -> bool {
    count >= SEVERAL && count.saturating_mul(5) >= all
}

/// The report on a queue. `of_schedules`: the findings on those; `is_memory_full`: the nodes hold deliveries back.
pub fn explain(
    facts: &QueueFacts,
    activity: &Activity,
    mut of_schedules: Vec<Finding>,
    is_memory_full: bool,
) -> QueueReport {
    let queue = Examined { facts, stats: &facts.stats, activity };
    let found = [
        queue.paused().or_else(|| queue.holds_ready_jobs(is_memory_full)),
        queue.group(),
        queue.leases_run_out(),
        queue.jobs_die(),
        queue.dead_letter_limit(),
        queue.jobs_fail(),
        queue.full(),
        queue.dead_duplicates().or_else(|| queue.duplicates()),
        facts.next_due.as_ref().filter(|_| facts.stats.ready == 0).map(not_due),
    ];
    let mut findings: Vec<Finding> = found.into_iter().flatten().collect();
    if !findings.iter().any(|one| one.is_warning) {
        findings.extend(queue.silent_consumer());
    }
    of_schedules.sort_by_key(|one| !one.is_warning);
    findings.extend(of_schedules.into_iter().take(LISTED));
    for finding in &mut findings {
        finding.is_warning &= facts.warn_after_ms != Some(0);
    }
    findings.sort_by_key(|one| !one.is_warning);
    let behind_group = facts.first_waiting.as_ref().map(|job| job.view.age_ms);
    QueueReport {
        stats: facts.stats.clone(),
        waiting_for_group: facts.waiting_for_group,
        oldest_ms: facts.stats.oldest_ms.max(behind_group),
        warn_after_ms: facts.warn_after_ms,
        findings,
        consumers: activity.consumers.clone(),
        memory: facts.memory,
        newer_findings: Vec::new(),
    }
}

/// Why a job waits, given the findings on its queue and on its group.
pub fn of_job(job: &JobDetails, of_queue: Vec<Finding>) -> Vec<Finding> {
    let is_due = job.view.state == State::Ready || job.waits_for_group;
    let is_early = job.view.state == State::Delayed && !is_due;
    let concerns = |finding: &Finding| match &finding.obstacle {
        Obstacle::Paused { .. } => is_due || is_early,
        Obstacle::MemoryFull { .. }
        | Obstacle::NoConsumer { .. }
        | Obstacle::Busy { .. }
        | Obstacle::InFlightLimit { .. }
        | Obstacle::RateLimit { .. } => is_due,
        Obstacle::Group { .. } => job.waits_for_group,
        Obstacle::SilentConsumer { holder, .. } => holder.id == job.view.id.as_str(),
        Obstacle::Full { .. }
        | Obstacle::JobsDie { .. }
        | Obstacle::DeadLetterLimit { .. }
        | Obstacle::JobsFail { .. }
        | Obstacle::LeasesRunOut { .. }
        | Obstacle::Duplicates { .. }
        | Obstacle::NotDue { .. }
        | Obstacle::SchedulePaused { .. }
        | Obstacle::ScheduleOverdue { .. }
        | Obstacle::ScheduleAhead { .. }
        | Obstacle::DeadDuplicates { .. }
        | Obstacle::LockSkipped { .. }
        | Obstacle::LockHeld { .. } => false,
    };
    let own = is_early.then(|| not_due(job));
    own.into_iter().chain(of_queue.into_iter().filter(concerns)).collect()
}

/// Why a schedule pushes no jobs at that time of day.
pub fn of_schedule(
    (name, record): (&JobId, &Record),
    now_ms: u64,
    calendar: Calendar<'_>,
) -> Option<Finding> {
    let schedule = name.to_string();
    if record.is_paused {
        return Some(Obstacle::SchedulePaused { schedule }.warns_if(false));
    }
    let next = record.next_ms?;
    let (for_ms, problem) = (now_ms.saturating_sub(next), record.problem.clone());
    if for_ms > GRACE_MS || problem.is_some() {
        return Some(Obstacle::ScheduleOverdue { schedule, for_ms, problem }.warns_if(true));
    }
    let soon = now_ms + GRACE_MS;
    let is_ahead = next > soon && next > calendar(soon)?;
    is_ahead.then(|| Obstacle::ScheduleAhead { schedule, next_in_ms: next - now_ms }.warns_if(true))
}

fn not_due(job: &JobDetails) -> Finding {
    let (id, due_ms, attempts) = (job.view.id.to_string(), job.view.time_ms, job.view.attempts);
    Obstacle::NotDue { id, due_ms, attempts }.warns_if(false)
}

fn holder(job: &JobDetails) -> Holder {
    Holder {
        id: job.view.id.to_string(),
        consumer: job.view.consumer.clone().filter(|_| job.view.state == State::Leased),
        leased_for_ms: job.leased_for_ms.unwrap_or(0),
        left_ms: job.view.time_ms,
    }
}

struct Examined<'a> {
    facts: &'a QueueFacts,
    stats: &'a Stats,
    activity: &'a Activity,
}

impl Examined<'_> {
    const fn is_first_try(&self) -> bool {
        self.stats.totals.pushed < FIRST_JOBS && self.facts.schedules == 0
    }

    fn threshold(&self) -> u64 {
        self.facts.warn_after_ms.unwrap_or(WARN_AFTER_MS)
    }

    /// The threshold for a wait behind running jobs, which may be known to take long.
    fn patience(&self) -> u64 {
        let usual = self.activity.tally.longest_run_ms.saturating_mul(3);
        self.facts.warn_after_ms.unwrap_or(WARN_AFTER_MS.max(usual))
    }

    fn paused(&self) -> Option<Finding> {
        let reason = self.stats.paused.clone()?;
        let (by, for_ms) = (self.facts.paused_by.clone(), self.facts.paused_for_ms);
        let waiting = self.stats.ready + self.facts.waiting_for_group;
        let waited = self.stats.oldest_ms.map(|oldest| for_ms.unwrap_or(oldest));
        let is_forgotten = waited.is_some_and(|waited| waited >= self.threshold());
        Some(Obstacle::Paused { reason, by, for_ms, waiting }.warns_if(is_forgotten))
    }

    /// Why the ready jobs are not delivered now.
    fn holds_ready_jobs(&self, is_memory_full: bool) -> Option<Finding> {
        let Self { facts, stats, activity } = self;
        let (waiting, oldest_ms) = (stats.ready, stats.oldest_ms?);
        if is_memory_full {
            return Some(Obstacle::MemoryFull { waiting }.warns_if(true));
        }
        let holders: Vec<Holder> = facts.leased.iter().map(holder).collect();
        // A backlog that shrinks is healthy, unless the operator has said how long jobs may wait.
        let is_growing = activity.tally.is_growing() && activity.asked_ms_ago < self.patience();
        let is_late = |age: u64, still_ms: u64| {
            let waited = self.without_delay(age);
            age.min(still_ms) >= self.patience()
                || waited >= self.patience() && (is_growing || facts.warn_after_ms.is_some())
        };
        let is_held_long = is_late(oldest_ms, activity.delivered_ms_ago);
        let limit = stats.limits.max_in_flight;
        if limit > 0 && stats.leased >= u64::from(limit) {
            return Some(
                Obstacle::InFlightLimit { limit, waiting, holders }.warns_if(is_held_long),
            );
        }
        let last = activity.consumers.first();
        if stats.leased == 0 && last.is_none_or(|last| last.seen_ms_ago > POLL_MS) {
            return Some(self.no_consumer(oldest_ms));
        }
        let is_asked = activity.consumers.iter().any(|one| one.is_waiting);
        if let Some(rate) = Settings::rate(facts.settings.as_ref(), &stats.limits)
            && (is_asked || activity.drained_ms_ago < POLL_MS || stats.leased == 0)
        {
            // The pause between two deliveries is meant, unless the backlog will take hours at that rate.
            let is_slow =
                waiting.saturating_mul(rate.per_ms) / u64::from(rate.jobs.max(1)) > 3 * HOUR_MS;
            let is_warning =
                is_late(oldest_ms, if is_slow { activity.delivered_ms_ago } else { 0 });
            return Some(Obstacle::RateLimit { rate, waiting, oldest_ms }.warns_if(is_warning));
        }
        // The age of a job includes its delay, during which consumers found nothing.
        let age = oldest_ms.min(activity.drained_ms_ago);
        let is_known = activity.tally.longest_run_ms > 0 || activity.asked_ms_ago >= FIRST_RUN_MS;
        let is_warning = is_late(age, if is_known { activity.asked_ms_ago } else { 0 });
        Some(Obstacle::Busy { waiting, oldest_ms, is_growing, holders }.warns_if(is_warning))
    }

    /// How long a ready job of that age has waited. One that is younger than its delay was made to run early.
    fn without_delay(&self, age_ms: u64) -> u64 {
        age_ms.checked_sub(self.activity.tally.least_delay_ms.unwrap_or(0)).unwrap_or(age_ms)
    }

    fn no_consumer(&self, oldest_ms: u64) -> Finding {
        let (last, waiting) = (self.activity.consumers.first(), self.stats.ready);
        let unasked = self.activity.asked_ms_ago;
        let for_ms = last.map_or(unasked, |last| last.seen_ms_ago.min(unasked));
        let usual = if self.is_first_try() { HOUR_MS } else { WARN_AFTER_MS };
        let waited = self.without_delay(oldest_ms);
        let is_warning = for_ms.min(waited) >= self.facts.warn_after_ms.unwrap_or(usual);
        let (last, unused_queues) = (last.map(|last| last.name.clone()), Vec::new());
        Obstacle::NoConsumer { for_ms, waiting, last, unused_queues }.warns_if(is_warning)
    }

    fn group(&self) -> Option<Finding> {
        let QueueFacts { first_waiting, group, in_group, settings, .. } = self.facts;
        let stands_still = |job: &JobDetails| match job.view.state {
            State::Leased => job.leased_for_ms.is_some_and(|ms| ms >= self.patience()),
            State::Delayed => {
                job.view.time_ms >= self.threshold() || u64::from(job.view.attempts) >= SEVERAL
            }
            // Another obstacle says why it is not delivered.
            State::Ready | State::Dead | State::Done => false,
        };
        let is_warning = first_waiting.as_ref()?.view.age_ms >= self.threshold()
            && in_group.iter().all(stands_still);
        let obstacle = Obstacle::Group {
            group: group.clone()?,
            limit: settings.unwrap_or_default().max_per_group,
            waiting: self.facts.waiting_for_group,
            holders: in_group.iter().map(holder).collect(),
        };
        Some(obstacle.warns_if(is_warning))
    }

    /// A consumer with a long lease need not say anything while it works, so this warns only once a renewal is overdue.
    fn silent_consumer(&self) -> Option<Finding> {
        self.facts.leased.iter().map(holder).find_map(|holder| {
            let silence = self.activity.silence_of(holder.consumer.as_ref()?);
            let for_ms = silence.min(holder.leased_for_ms);
            let is_overdue =
                for_ms >= holder.left_ms.min(HOUR_MS) || self.facts.warn_after_ms.is_some();
            (for_ms >= self.patience().max(POLL_MS) && holder.left_ms >= WARN_AFTER_MS)
                .then(|| Obstacle::SilentConsumer { for_ms, holder }.warns_if(is_overdue))
        })
    }

    const fn live(&self) -> u64 {
        self.stats.ready + self.stats.delayed + self.stats.leased
    }

    fn leases_run_out(&self) -> Option<Finding> {
        let (tally, lately) = (&self.activity.tally, self.activity.tally.lately());
        let (expired, delivered, late) = (lately.expired, lately.delivered, lately.late);
        // After a crash, the same jobs succeed at another consumer.
        let goes_on =
            tally.done_since_expiry < expired.min(if self.live() == 0 { 1 } else { STREAK });
        // No crash explains a late acknowledgement, so one delivery in a hundred is enough.
        let is_too_short = is_frequent(late.min(expired), delivered / 20);
        let lease_ms = tally.expired_lease_ms;
        let default = self.facts.settings.and_then(|all| all.lease_ms).filter(|_| self.live() == 0);
        let was_raised = default.unwrap_or(0).max(tally.last_lease_ms) > lease_ms;
        ((is_frequent(expired, delivered) && goes_on || is_too_short) && !was_raised)
            .then(|| Obstacle::LeasesRunOut { expired, delivered, late, lease_ms }.warns_if(true))
    }

    fn jobs_die(&self) -> Option<Finding> {
        let (last, dead) = (&self.facts.last_dead.as_ref()?.view, self.stats.dead);
        let (lately, done) = (self.facts.died_lately, self.activity.tally.lately().done);
        // Such as the job of last night, in a queue that has one a day.
        let is_last_word = (self.threshold()..self.activity.done_ms_ago).contains(&last.time_ms)
            && !self.is_first_try();
        let is_warning = is_frequent(lately, lately + done)
            || is_frequent(dead, dead + self.stats.totals.acked)
            || is_last_word;
        let obstacle = Obstacle::JobsDie {
            dead,
            last_ms_ago: last.time_ms,
            cause: failure::masked(last.cause.as_deref().unwrap_or_default()),
            // The output of the doctor ends up in tickets.
            error: last.errors.last().map(|it| failure::masked(it)).filter(|it| !it.is_empty()),
        };
        Some(obstacle.warns_if(is_warning))
    }

    fn dead_letter_limit(&self) -> Option<Finding> {
        let (dead, oldest_ms) = (self.stats.dead, self.facts.oldest_dead_ms);
        let dropped = self.facts.memory.discarded.dead_letters;
        let are_many = usize::try_from(dead).unwrap_or(usize::MAX) >= DEAD_MAX / 10 * 8;
        let is_near = are_many || oldest_ms >= DEAD_MS / 10 * 9;
        (is_near || dropped > 0 && dead > 0)
            .then(|| Obstacle::DeadLetterLimit { dead, oldest_ms, dropped }.warns_if(is_near))
    }

    fn jobs_fail(&self) -> Option<Finding> {
        let (in_a_row, error) = self.activity.tally.failures.clone();
        (in_a_row >= SEVERAL && self.live() > 0 && self.activity.tally.lately().delivered > 0)
            .then(|| Obstacle::JobsFail { in_a_row, error }.warns_if(in_a_row >= STREAK))
    }

    fn full(&self) -> Option<Finding> {
        let (limit, refused) = (self.stats.limits.max_jobs, self.activity.tally.lately().refused);
        let drops_oldest = self.stats.limits.overflow == Overflow::DropOldest;
        let loses_jobs = refused >= SEVERAL || drops_oldest && self.facts.died_lately >= SEVERAL;
        // While it is worked off, it has a free place now and then.
        let is_full = self.live() >= if loses_jobs { limit - limit / 10 } else { limit };
        (limit > 0 && is_full)
            .then(|| Obstacle::Full { limit, drops_oldest, refused }.warns_if(loses_jobs))
    }

    /// A dead letter keeps its id, so no job with that id runs until somebody acts.
    fn dead_duplicates(&self) -> Option<Finding> {
        let (count, id) = self.activity.dead_duplicates.clone().filter(|_| self.stats.dead > 0)?;
        Some(Obstacle::DeadDuplicates { count, id }.warns_if(true))
    }

    /// Never a warning: producers use ids for just that.
    fn duplicates(&self) -> Option<Finding> {
        let (in_a_row, id) = self.activity.tally.duplicates.clone();
        (in_a_row > 0).then(|| Obstacle::Duplicates { in_a_row, id }.warns_if(false))
    }
}
