//! Finds the obstacles of queues, jobs and schedules, and decides which of them are warnings.

use super::activity::Activity;
use super::{Finding, Holder, Obstacle, QueueReport, WARN_AFTER_MS, Worker, failure};
use crate::queue::{JobDetails, JobId, Overflow, QueueFacts, Settings, State, Stats};
use crate::schedule::{Calendar, GRACE_MS, Record};

/// A queue with fewer pushes than this and no schedule is treated as an experiment: the warning
/// about a missing consumer is delayed for an hour.
const TRIAL_QUEUE_JOBS: u64 = 10;
const HOUR_MS: u64 = 3_600_000;
/// How long a job may keep its consumer busy without a warning, if no run time is known yet.
const FIRST_RUN_MS: u64 = 600_000;
/// A job counts as hanging after this multiple of the longest known run time, but not before
/// [`HANG_MIN_MS`].
const HANG_FACTOR: u64 = 10;
const HANG_MIN_MS: u64 = 300_000;
/// Minimum silence of a consumer that is suspect because the jobs of its queue are short.
const SILENCE_MIN_MS: u64 = 60_000;
/// Minimum number of failures or refusals for a problem to count as recurring.
const PATTERN_MIN: u64 = 3;
/// The number of consecutive failures or successes that counts as a trend.
const STREAK: u64 = 10;
/// A consumer that has polled within this time is considered active.
const POLL_MS: u64 = 5_000;
/// Maximum number of schedule findings in a report.
const SCHEDULE_FINDINGS_MAX: usize = 20;

/// Returns whether `count` is at least `PATTERN_MIN` and at least a fifth of `all`.
const fn is_significant_fraction(count: u64, all: u64) -> bool {
    count >= PATTERN_MIN && count.saturating_mul(5) >= all
}

/// Returns whether a job waits for a retry, and either keeps failing or waits at least `threshold_ms`.
pub(crate) fn is_stalled_in_retries(job: &JobDetails, threshold_ms: u64) -> bool {
    job.view.state == State::Delayed
        && (job.view.time_ms >= threshold_ms || u64::from(job.view.attempts) >= PATTERN_MIN)
}

/// Builds the report for a queue, including the given findings for its schedules and for the jobs
/// that keep coming back.
pub fn explain_queue(
    facts: &QueueFacts,
    activity: &Activity,
    mut schedule_findings: Vec<Finding>,
    mut job_findings: Vec<Finding>,
) -> QueueReport {
    let queue = QueueChecker { facts, stats: &facts.stats, activity };
    let found = [
        queue
            .check_paused()
            .or_else(|| queue.check_ready_jobs())
            .or_else(|| queue.check_postponed_jobs()),
        queue.check_group_limit(),
        queue.check_expired_leases(),
        queue.check_dead_letters(),
        queue.check_failing_worker().or_else(|| queue.check_failure_streak()),
        queue.check_job_limit(),
        queue.check_dead_letter_id_collisions().or_else(|| queue.check_duplicates()),
        facts.next_due.as_ref().filter(|_| facts.stats.ready == 0).map(not_due_finding),
    ];
    let mut findings: Vec<Finding> = found.into_iter().flatten().collect();
    // If no job succeeds, the cause is not in single jobs.
    if activity.tally.recent_counts().done == 0 && findings.iter().any(|one| one.is_warning) {
        job_findings.clear();
    }
    findings.splice(..0, job_findings);
    if !findings.iter().any(|one| one.is_warning) {
        findings.extend(queue.check_silent_consumer().or_else(|| queue.check_long_job()));
    }
    schedule_findings.sort_by_key(|one| !one.is_warning);
    findings.extend(schedule_findings.into_iter().take(SCHEDULE_FINDINGS_MAX));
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
        workers: activity.workers.clone(),
        timings: activity.tally.recent_counts().timings,
        has_unlimited_groups: facts.has_groups
            && facts.settings.is_some_and(|settings| settings.max_per_group == 0),
    }
}

/// Returns the reasons why a job is waiting, given the findings for its queue and group.
pub fn explain_job(job: &JobDetails, queue_findings: Vec<Finding>) -> Vec<Finding> {
    let is_due = job.view.state == State::Ready || job.waits_for_group;
    let is_early = job.view.state == State::Delayed && !is_due;
    let concerns = |finding: &Finding| match &finding.obstacle {
        Obstacle::Paused { .. } => is_due || is_early,
        Obstacle::NoConsumer { .. }
        | Obstacle::Busy { .. }
        | Obstacle::NoProgress { .. }
        | Obstacle::PassedOver { .. }
        | Obstacle::InFlightLimit { .. }
        | Obstacle::RateLimit { .. } => is_due,
        Obstacle::Group { .. } => job.waits_for_group,
        Obstacle::JobReturns { id, .. } => id == job.view.id.as_str(),
        Obstacle::SilentConsumer { holder, .. } | Obstacle::LongJob { holder, .. } => {
            holder.id == job.view.id.as_str()
        }
        Obstacle::Full { .. }
        | Obstacle::JobsDie { .. }
        | Obstacle::JobsFail { .. }
        | Obstacle::WorkerFails { .. }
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
    let own = is_early.then(|| not_due_finding(job));
    own.into_iter().chain(queue_findings.into_iter().filter(concerns)).collect()
}

/// Returns the reason why a schedule is not pushing jobs at wall-clock time `now_ms`, if any.
pub fn explain_schedule(
    name: &JobId,
    record: &Record,
    now_ms: u64,
    calendar: Calendar<'_>,
) -> Option<Finding> {
    let schedule = name.to_string();
    if record.is_paused {
        return Some(Obstacle::SchedulePaused { schedule }.into_finding(false));
    }
    let next = record.next_ms?;
    let for_ms = now_ms.saturating_sub(next);
    let problem = record.problem.clone();
    if for_ms > GRACE_MS || problem.is_some() {
        return Some(Obstacle::ScheduleOverdue { schedule, for_ms, problem }.into_finding(true));
    }
    let soon = now_ms + GRACE_MS;
    let is_ahead = next > soon && next > calendar(soon)?;
    is_ahead
        .then(|| Obstacle::ScheduleAhead { schedule, next_in_ms: next - now_ms }.into_finding(true))
}

fn not_due_finding(job: &JobDetails) -> Finding {
    let id = job.view.id.to_string();
    let due_ms = job.view.time_ms;
    let attempts = job.view.attempts;
    Obstacle::NotDue { id, due_ms, attempts }.into_finding(false)
}

fn to_holder(job: &JobDetails) -> Holder {
    Holder {
        id: job.view.id.to_string(),
        consumer: job.view.consumer.clone().filter(|_| job.view.state == State::Leased),
        leased_for_ms: job.leased_for_ms.unwrap_or(0),
        left_ms: job.view.time_ms,
    }
}

struct QueueChecker<'a> {
    facts: &'a QueueFacts,
    stats: &'a Stats,
    activity: &'a Activity,
}

impl QueueChecker<'_> {
    const fn is_barely_used(&self) -> bool {
        self.stats.totals.pushed < TRIAL_QUEUE_JOBS && self.facts.schedules == 0
    }

    fn warning_threshold_ms(&self) -> u64 {
        self.facts.warn_after_ms.unwrap_or(WARN_AFTER_MS)
    }

    /// Returns the warning threshold for waiting behind running jobs. By default it is higher if
    /// the queue's jobs are known to take long.
    fn busy_warning_threshold_ms(&self) -> u64 {
        let usual = self.activity.tally.longest_run_ms.saturating_mul(3);
        self.facts.warn_after_ms.unwrap_or(WARN_AFTER_MS.max(usual))
    }

    fn check_paused(&self) -> Option<Finding> {
        let reason = self.stats.paused.clone()?;
        let by = self.facts.paused_by.clone();
        let for_ms = self.facts.paused_for_ms;
        let waiting = self.stats.ready + self.facts.waiting_for_group;
        let waited = self.stats.oldest_ms.map(|oldest| for_ms.unwrap_or(oldest));
        let is_forgotten = waited.is_some_and(|waited| waited >= self.warning_threshold_ms());
        Some(Obstacle::Paused { reason, by, for_ms, waiting }.into_finding(is_forgotten))
    }

    /// Returns the reason why ready jobs are not being delivered, or `None` if no job is ready.
    fn check_ready_jobs(&self) -> Option<Finding> {
        let Self { facts, stats, activity } = self;
        let waiting = stats.ready;
        let oldest_ms = stats.oldest_ms?;
        let holders: Vec<Holder> = facts.leased.iter().map(to_holder).collect();
        // A shrinking backlog is healthy, unless the operator has set how long jobs may wait.
        let is_growing = activity.tally.is_backlog_growing()
            && activity.asked_ms_ago < self.busy_warning_threshold_ms();
        let is_late = |age: u64, still_ms: u64| {
            let waited = self.age_excluding_delay(age);
            age.min(still_ms) >= self.busy_warning_threshold_ms()
                || waited >= self.busy_warning_threshold_ms()
                    && (is_growing || facts.warn_after_ms.is_some())
        };
        let is_held_long = is_late(oldest_ms, activity.delivered_ms_ago);
        let limit = stats.limits.max_in_flight;
        if limit > 0 && stats.leased >= u64::from(limit) {
            return Some(
                Obstacle::InFlightLimit { limit, waiting, holders }.into_finding(is_held_long),
            );
        }
        let last = activity.consumers.first();
        if stats.leased == 0 && last.is_none_or(|last| last.seen_ms_ago > POLL_MS) {
            return Some(self.no_consumer_finding(oldest_ms));
        }
        let is_asked = activity.consumers.iter().any(|one| one.is_waiting);
        if let Some(rate) = Settings::rate(facts.settings.as_ref(), &stats.limits)
            && (is_asked || activity.drained_ms_ago < POLL_MS || stats.leased == 0)
        {
            // Gaps between deliveries are intended under a rate limit. They only count as a stall
            // if the backlog will take hours at that rate.
            let is_slow =
                waiting.saturating_mul(rate.per_ms) / u64::from(rate.jobs.max(1)) > 3 * HOUR_MS;
            let is_warning =
                is_late(oldest_ms, if is_slow { activity.delivered_ms_ago } else { 0 });
            return Some(Obstacle::RateLimit { rate, waiting, oldest_ms }.into_finding(is_warning));
        }
        // A job's age includes its delay, so cap the age at the time since the last empty pop.
        let age = oldest_ms.min(activity.drained_ms_ago);
        if let Some(finding) = self.check_progress(|still_ms| is_late(age, still_ms)) {
            return Some(finding);
        }
        if let Some(finding) = self.check_passed_over(age) {
            return Some(finding);
        }
        let is_known = activity.tally.longest_run_ms > 0 || activity.asked_ms_ago >= FIRST_RUN_MS;
        let is_warning = is_late(age, if is_known { activity.asked_ms_ago } else { 0 });
        Some(Obstacle::Busy { waiting, oldest_ms, is_growing, holders }.into_finding(is_warning))
    }

    /// Reports that jobs of a higher priority keep overtaking the oldest job, which has been ready
    /// for at most `ready_ms`.
    fn check_passed_over(&self, ready_ms: u64) -> Option<Finding> {
        let Self { stats, activity, .. } = self;
        let tally = &activity.tally;
        let oldest_ms = stats.oldest_ms?;
        let waited_ms = ready_ms.saturating_sub(tally.longest_delay_ms);
        let others_ms = tally.recent_wait_ms;
        // The priority of a job that was pushed before a failover has not been observed.
        let may_differ = tally.priorities.count_ones() > 1 || oldest_ms > activity.span_ms;
        // A job that has just become ready for a retry is old without having waited.
        let has_retries = activity.workers.iter().any(|worker| worker.failed > 0);
        (may_differ
            && !has_retries
            && activity.delivered_ms_ago
                < self.busy_warning_threshold_ms().max(POLL_MS).min(ready_ms)
            && waited_ms >= self.busy_warning_threshold_ms()
            && waited_ms / HANG_FACTOR > others_ms)
            .then(|| {
                Obstacle::PassedOver { waiting: stats.ready, oldest_ms, others_ms }
                    .into_finding(true)
            })
    }

    /// Reports workers that take jobs but finish none. `is_late` decides from the time since the last
    /// success whether that is a warning.
    fn check_progress(&self, is_late: impl Fn(u64) -> bool) -> Option<Finding> {
        let deliveries = self.activity.unfinished_in_a_row;
        let for_ms = self.activity.done_ms_ago;
        let waiting = self.stats.ready + self.stats.delayed;
        // Failures and expired leases have their own warnings.
        let other = self.check_failure_streak().or_else(|| self.check_expired_leases());
        let is_warning = is_late(for_ms) && !other.is_some_and(|it| it.is_warning);
        (deliveries >= STREAK && for_ms >= POLL_MS && waiting > 0)
            .then(|| Obstacle::NoProgress { waiting, deliveries, for_ms }.into_finding(is_warning))
    }

    /// Reports jobs that keep being postponed, while none is ready. A few may be polling for an
    /// event, so by default this warns only if they pile up.
    fn check_postponed_jobs(&self) -> Option<Finding> {
        let is_unwanted =
            self.facts.warn_after_ms.is_some() || self.activity.tally.is_backlog_growing();
        let is_ongoing =
            self.activity.delivered_ms_ago < self.warning_threshold_ms().max(WARN_AFTER_MS);
        let finding =
            self.check_progress(|still_ms| is_unwanted && still_ms >= self.warning_threshold_ms());
        finding.filter(|_| is_ongoing && self.stats.ready == 0)
    }

    /// Estimates how long a ready job has waited by subtracting the push delay from its age. A job
    /// younger than the delay was run early, so its whole age counts.
    fn age_excluding_delay(&self, age_ms: u64) -> u64 {
        age_ms.checked_sub(self.activity.tally.least_delay_ms.unwrap_or(0)).unwrap_or(age_ms)
    }

    fn no_consumer_finding(&self, oldest_ms: u64) -> Finding {
        let last = self.activity.consumers.first();
        let waiting = self.stats.ready;
        let unasked = self.activity.asked_ms_ago;
        let for_ms = last.map_or(unasked, |last| last.seen_ms_ago.min(unasked));
        let usual = if self.is_barely_used() { HOUR_MS } else { WARN_AFTER_MS };
        let waited = self.age_excluding_delay(oldest_ms);
        let is_warning = for_ms.min(waited) >= self.facts.warn_after_ms.unwrap_or(usual);
        let last = last.map(|last| last.name.clone());
        let unused_queues = Vec::new();
        Obstacle::NoConsumer { for_ms, waiting, last, unused_queues }.into_finding(is_warning)
    }

    fn check_group_limit(&self) -> Option<Finding> {
        let QueueFacts { first_waiting, group, in_group, settings, .. } = self.facts;
        let is_stalled = |job: &JobDetails| match job.view.state {
            State::Leased => {
                job.leased_for_ms.is_some_and(|ms| ms >= self.busy_warning_threshold_ms())
            }
            State::Delayed => is_stalled_in_retries(job, self.warning_threshold_ms()),
            // A different obstacle explains why a ready job is not delivered.
            State::Ready | State::Dead | State::Done => false,
        };
        let is_warning = first_waiting.as_ref()?.view.age_ms >= self.warning_threshold_ms()
            && in_group.iter().all(is_stalled);
        let obstacle = Obstacle::Group {
            group: group.clone()?,
            limit: settings.unwrap_or_default().max_per_group,
            waiting: self.facts.waiting_for_group,
            holders: in_group.iter().map(to_holder).collect(),
        };
        Some(obstacle.into_finding(is_warning))
    }

    /// Reports a leased job whose consumer is inactive. A consumer with a long lease may be silent
    /// while it works. So by default this only warns once the silence is far longer than any job of
    /// the queue has run, or has lasted as long as the remaining lease, or an hour.
    fn check_silent_consumer(&self) -> Option<Finding> {
        let record =
            self.activity.run_time_record_ms.filter(|_| self.facts.warn_after_ms.is_none());
        let unusual_ms = record.map(|ms| ms.saturating_mul(HANG_FACTOR).max(SILENCE_MIN_MS));
        self.facts.leased.iter().map(to_holder).find_map(|holder| {
            let consumer = holder.consumer.as_ref()?;
            let for_ms = self.activity.inactive_for_ms(consumer).min(holder.leased_for_ms);
            let is_unusual = unusual_ms.is_some_and(|ms| for_ms >= ms);
            let worker = self.activity.workers.iter().find(|worker| worker.name == *consumer);
            // The nodes have not observed the deliveries before a failover.
            let sampled =
                self.facts.leased.iter().filter(|job| job.view.consumer.as_ref() == Some(consumer));
            let sampled = u64::try_from(sampled.count()).unwrap_or(u64::MAX);
            let jobs = worker.map_or(0, |worker| worker.running).max(sampled);
            // One job may be a long one among short ones, which several at once rarely are.
            let is_overdue = is_unusual && (jobs > 1 || for_ms >= HANG_MIN_MS)
                || for_ms >= holder.left_ms.min(HOUR_MS)
                || self.facts.warn_after_ms.is_some();
            ((is_unusual || for_ms >= self.busy_warning_threshold_ms().max(POLL_MS))
                && holder.left_ms >= WARN_AFTER_MS)
                .then(|| Obstacle::SilentConsumer { for_ms, holder, jobs }.into_finding(is_overdue))
        })
    }

    /// Reports the oldest leased job if it runs far longer than any job before it.
    fn check_long_job(&self) -> Option<Finding> {
        let holder = to_holder(self.facts.leased.first()?);
        let longest_ms = self.activity.run_time_record_ms?;
        let unusual_ms = longest_ms.saturating_mul(HANG_FACTOR);
        let is_warning = holder.leased_for_ms >= self.facts.warn_after_ms.unwrap_or(HANG_MIN_MS);
        (holder.leased_for_ms >= unusual_ms.max(self.warning_threshold_ms().min(WARN_AFTER_MS)))
            .then(|| Obstacle::LongJob { holder, longest_ms }.into_finding(is_warning))
    }

    /// Reports a consumer that fails every job while another one succeeds, so that neither the jobs
    /// nor a shared service can be the cause.
    fn check_failing_worker(&self) -> Option<Finding> {
        let is_failing = |one: &&Worker| {
            one.failed_in_a_row >= STREAK
                && one.failed > 0
                && self
                    .activity
                    .consumers
                    .iter()
                    .any(|it| it.name == one.name && it.seen_ms_ago < WARN_AFTER_MS)
        };
        let workers = &self.activity.workers;
        let worst = workers.iter().filter(is_failing).max_by_key(|one| one.failed_in_a_row)?;
        let is_healthy = |one: &&Worker| one.failed_in_a_row < PATTERN_MIN;
        let others_done = workers.iter().filter(is_healthy).map(|one| one.done).sum();
        let consumer = worst.name.clone();
        let error = worst.last_error.clone();
        let obstacle =
            Obstacle::WorkerFails { consumer, in_a_row: worst.failed_in_a_row, others_done, error };
        (others_done >= PATTERN_MIN).then(|| obstacle.into_finding(true))
    }

    const fn live_job_count(&self) -> u64 {
        self.stats.ready + self.stats.delayed + self.stats.leased
    }

    fn check_expired_leases(&self) -> Option<Finding> {
        let tally = &self.activity.tally;
        let lately = self.activity.tally.recent_counts();
        let expired = lately.expired;
        let delivered = lately.delivered;
        let late = lately.late;
        // Expiries followed by successes suggest a one-off crash, after which another consumer
        // completed the jobs.
        let is_ongoing = tally.done_since_expiry
            < expired.min(if self.live_job_count() == 0 { 1 } else { STREAK });
        // A crash cannot cause a late acknowledgement, so warn even if only 1% of deliveries are
        // affected.
        let is_too_short = is_significant_fraction(late.min(expired), delivered / 20);
        let lease_ms = tally.expired_lease_ms;
        let default =
            self.facts.settings.and_then(|all| all.lease_ms).filter(|_| self.live_job_count() == 0);
        let was_raised = default.unwrap_or(0).max(tally.last_lease_ms) > lease_ms;
        ((is_significant_fraction(expired, delivered) && is_ongoing || is_too_short) && !was_raised)
            .then(|| {
                Obstacle::LeasesRunOut { expired, delivered, late, lease_ms }.into_finding(true)
            })
    }

    fn check_dead_letters(&self) -> Option<Finding> {
        let last = &self.facts.last_dead.as_ref()?.view;
        let dead = self.stats.dead;
        let lately = self.facts.died_lately;
        let done = self.activity.tally.recent_counts().done;
        // Also warn if no job has succeeded since the last one died. This catches low-volume
        // queues, such as one with a single nightly job.
        let is_latest_outcome = (self.warning_threshold_ms()..self.activity.done_ms_ago)
            .contains(&last.time_ms)
            && !self.is_barely_used();
        let is_warning = is_significant_fraction(lately, lately + done)
            || lately >= STREAK && lately.saturating_mul(100) >= lately + done
            || is_significant_fraction(dead, dead + self.stats.totals.acked)
            || is_latest_outcome;
        let obstacle = Obstacle::JobsDie {
            dead,
            last_ms_ago: last.time_ms,
            cause: failure::masked_summary(last.cause.as_deref().unwrap_or_default()),
            // Mask secrets, because users paste the doctor's output into support tickets.
            error: last
                .errors
                .last()
                .map(|it| failure::masked_summary(it))
                .filter(|it| !it.is_empty()),
        };
        Some(obstacle.into_finding(is_warning))
    }

    fn check_failure_streak(&self) -> Option<Finding> {
        let (in_a_row, error) = self.activity.tally.failures.clone();
        (in_a_row >= PATTERN_MIN
            && self.live_job_count() > 0
            && self.activity.tally.recent_counts().delivered > 0)
            .then(|| Obstacle::JobsFail { in_a_row, error }.into_finding(in_a_row >= STREAK))
    }

    fn check_job_limit(&self) -> Option<Finding> {
        let limit = self.stats.limits.max_jobs;
        let refused = self.activity.tally.recent_counts().refused;
        let drops_oldest = self.stats.limits.overflow == Overflow::DropOldest;
        let loses_jobs =
            refused >= PATTERN_MIN || drops_oldest && self.facts.died_lately >= PATTERN_MIN;
        // A queue that is losing jobs counts as full from 90%, because consumers keep freeing slots
        // briefly.
        let is_full = self.live_job_count() >= if loses_jobs { limit - limit / 10 } else { limit };
        (limit > 0 && is_full)
            .then(|| Obstacle::Full { limit, drops_oldest, refused }.into_finding(loses_jobs))
    }

    /// Reports pushes that collide with a dead letter's id. This is a warning, because neither the
    /// dead letter nor the new job has succeeded.
    fn check_dead_letter_id_collisions(&self) -> Option<Finding> {
        let (count, id) = self.activity.dead_duplicates.clone().filter(|_| self.stats.dead > 0)?;
        Some(Obstacle::DeadDuplicates { count, id }.into_finding(true))
    }

    /// Reports pushes that were ignored as duplicates. This is never a warning, because producers
    /// set ids in order to deduplicate.
    fn check_duplicates(&self) -> Option<Finding> {
        let (in_a_row, id) = self.activity.tally.duplicates.clone();
        (in_a_row > 0).then(|| Obstacle::Duplicates { in_a_row, id }.into_finding(false))
    }
}
