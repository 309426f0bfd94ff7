//! Pushes the jobs of schedules when their times have come.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use dsync_core::Code;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{
    JobId, JobLookup, Query, QueryResult, ScheduleFilter, ScheduleSwap, StoredSchedule,
};
use dsync_core::schedule::{Firing, GRACE_MS, Record, deduct_lateness_from_ttl, retry_ms};
use dsync_ops::human::millis;
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use super::budget::{Budget, Share};
use super::calendar::{Times, format_time};
use super::{ScheduleHost, compare_and_swap_record, decode, encode, read_records};
use crate::task::spawn;
use crate::telemetry::ScheduleEvent;

/// Interval between checks of the in-memory alarms.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of queues whose schedules are processed concurrently.
const QUEUE_CONCURRENCY: usize = 32;
/// Maximum number of jobs that one schedule pushes per round, so that others are not starved.
const JOBS_PER_ROUND: usize = 50;
/// Timeout for one request to the store.
const ATTEMPT: Duration = Duration::from_secs(5);
/// Pause before a queue's schedules are processed again after a store error.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Runs due schedules until the future is dropped.
pub(in crate::roles::queue) async fn run(host: impl ScheduleHost) {
    let mut busy = BTreeSet::new();
    let mut tasks = FuturesUnordered::new();
    let budget = Budget::default();
    loop {
        let mut pause = POLL_INTERVAL;
        let alarms = host.alarms(QUEUE_CONCURRENCY);
        if !alarms.is_empty()
            && let Ok(now_ms) = host.time_of_day().refresh(&host).await
        {
            for (at_ms, queue) in alarms {
                if at_ms > now_ms {
                    pause = pause.min(Duration::from_millis(at_ms - now_ms));
                } else if busy.len() < QUEUE_CONCURRENCY && busy.insert(queue.clone()) {
                    let task = spawn(process_due_schedules(
                        host.clone(),
                        queue.clone(),
                        now_ms,
                        budget.new_queue_share(),
                    ));
                    tasks.push(async move { (task.await, queue) });
                }
            }
        }
        tokio::select! {
            biased;
            Some((ended, queue)) = tasks.next() => {
                if ended.is_err() {
                    sleep(RETRY_PAUSE).await;
                }
                host.refresh_alarm(&queue);
                busy.remove(&queue);
            }
            () = sleep(pause) => {}
        }
    }
}

/// Processes the first page of a queue's due schedules.
async fn process_due_schedules(host: impl ScheduleHost, queue: Name, now_ms: u64, share: Share) {
    let begun = Instant::now();
    let round = Round { host: &host, queue: &queue, now_ms, begun, share };
    let done = async {
        let (due, _) =
            read_records(&host, &queue, ScheduleFilter::DueBy(now_ms), begun + ATTEMPT).await?;
        let steps = due.into_iter().map(|(name, stored)| round.process_schedule(name, stored));
        join_all(steps).await.into_iter().collect::<Result<(), CausedFault>>()
    };
    if let Err(fault) = done.await {
        tracing::debug!(%queue, "cannot process due schedules: {}", fault.message);
        sleep(RETRY_PAUSE).await;
    }
}

/// One pass over the due schedules of a queue.
struct Round<'a, H> {
    host: &'a H,
    queue: &'a Name,
    /// The wall-clock time at which the round began.
    now_ms: u64,
    begun: Instant,
    share: Share,
}

/// Returns a function that finds the next scheduled time, and counts its calls in `steps`.
fn next_time_fn_with_counter<'a>(
    times: &'a Times,
    steps: &'a Cell<usize>,
) -> impl Fn(u64) -> Option<u64> + 'a {
    |ms| {
        steps.set(steps.get() + 1);
        times.next_time_after(ms)
    }
}

/// Returns the id of the job that a schedule pushes for the run that is due at `time_ms`.
fn job_id(schedule: &JobId, time_ms: u64) -> Result<JobId, CausedFault> {
    Ok(JobId::parse(&format!("{schedule}@{}", format_time(time_ms)))?)
}

impl<H: ScheduleHost> Round<'_, H> {
    async fn process_schedule(
        &self,
        name: JobId,
        stored: StoredSchedule,
    ) -> Result<(), CausedFault> {
        let record = match decode(&name, &stored) {
            Ok(record) => record,
            Err(fault) => {
                // Postpone the unreadable record, or it would always be the first one that is due.
                let stamp = rand::random();
                let next_ms = Some(self.now_ms + GRACE_MS);
                let expected = stored.stamp;
                let later = StoredSchedule { stamp, next_ms, ..stored };
                if self.compare_and_swap_record(&name, expected, later).await? {
                    self.report_failure(&name, &fault.message);
                }
                return Ok(());
            }
        };
        let mut current = (stored.stamp, record);
        match self.push_due_jobs(&name, &mut current).await {
            Err(fault) if matches!(fault.code, Code::LimitReached | Code::InvalidArgument) => {
                self.postpone(&name, current.0, current.1, &fault.message).await
            }
            fired => fired,
        }
    }

    /// Pushes up to [`JOBS_PER_ROUND`] due jobs of a schedule. After each push, updates `current`
    /// to the stored record and its version stamp.
    async fn push_due_jobs(
        &self,
        name: &JobId,
        current: &mut (u64, Record),
    ) -> Result<(), CausedFault> {
        let first = self.share.run_throttled(|steps| {
            let times = Times::from_timing(&current.1.schedule.timing)?;
            let firing = current.1.fire(self.now_ms, &next_time_fn_with_counter(&times, steps));
            Ok::<_, CausedFault>((times, firing))
        });
        let (times, Some(mut firing)) = first.await? else {
            return self
                .compare_and_swap_record(name, current.0, encode(&current.1)?)
                .await
                .map(drop);
        };
        if let Some(time_ms) = current.1.last_run_ms_if_no_overlap() {
            current.1.skip_if_unfinished(&mut firing, &self.look_up_job(name, time_ms).await?);
        }
        for _ in 0..JOBS_PER_ROUND {
            let Some(stamp) = self.push(name, current.0, &firing).await? else { break };
            let rest = self.share.run_throttled(|steps| {
                let calendar = next_time_fn_with_counter(&times, steps);
                (firing.count_missed_runs(&calendar), firing.next(self.now_ms, &calendar))
            });
            let (missed, next) = rest.await;
            self.report_firing(name, current.1.next_ms, &firing, missed);
            *current = (stamp, firing.record);
            let Some(next) = next else { break };
            firing = next;
        }
        Ok(())
    }

    async fn look_up_job(&self, schedule: &JobId, time_ms: u64) -> Result<JobLookup, CausedFault> {
        let id = job_id(schedule, time_ms)?;
        let query = Query::Lookup { queue: self.queue.clone(), id, whole: false };
        let QueryResult::Lookup(job) = self.host.query(&query, Instant::now() + ATTEMPT).await?
        else {
            return Err(CausedFault::new(
                Code::Internal,
                "unexpected reply type for a queue query",
            ));
        };
        Ok(job)
    }

    /// Stores the updated record and pushes the firing's job, if any. Returns the new stamp, or
    /// `None` if the record was changed concurrently.
    async fn push(
        &self,
        name: &JobId,
        stamp: u64,
        firing: &Firing,
    ) -> Result<Option<u64>, CausedFault> {
        let schedule = &firing.record.schedule;
        let mut job = None;
        if let Some(time_ms) = firing.time_ms {
            self.host.check_capacity(self.queue)?;
            let job = job.insert(schedule.job(name, job_id(name, time_ms)?, &format_time(time_ms)));
            let now_ms = self.now_ms + millis(self.begun.elapsed());
            deduct_lateness_from_ttl(job, now_ms - time_ms);
            job.retry_for_ms = firing.retry_for_ms(now_ms);
        }
        let new = encode(&firing.record)?;
        let expected = Some(stamp);
        let stamp = new.stamp;
        let wanted = ScheduleSwap { name: name.clone(), expected, new: Some(new), job };
        let until = Instant::now() + ATTEMPT;
        Ok(compare_and_swap_record(self.host, self.queue, wanted, until).await?.then_some(stamp))
    }

    fn report_firing(&self, name: &JobId, since_ms: Option<u64>, firing: &Firing, missed: usize) {
        let queue = self.queue;
        let metrics = &self.host.service().metrics;
        if missed > 0 {
            let since = since_ms.map(format_time);
            tracing::warn!(%queue, schedule = %name, missed, since, "a schedule missed some of its runs");
            metrics.record_scheduled_runs(ScheduleEvent::Missed, missed);
        }
        if let Some(time_ms) = firing.skipped_ms {
            self.report_skipped_run(name, time_ms);
        }
        if let Some(time) = firing.time_ms.map(format_time) {
            tracing::info!(%queue, schedule = %name, time, "a schedule has pushed its job");
            metrics.record_scheduled_runs(ScheduleEvent::Fired, 1);
        }
    }

    /// Records why a schedule cannot push its job, and postpones the next attempt.
    async fn postpone(
        &self,
        name: &JobId,
        stamp: u64,
        record: Record,
        why: &str,
    ) -> Result<(), CausedFault> {
        let is_known = record.problem.is_some();
        let next_ms = Some(retry_ms(record.next_ms.unwrap_or(self.now_ms), self.now_ms));
        let noted = encode(&Record { problem: Some(why.to_owned()), ..record })?;
        if self.compare_and_swap_record(name, stamp, StoredSchedule { next_ms, ..noted }).await?
            && !is_known
        {
            self.report_failure(name, why);
        }
        Ok(())
    }

    async fn compare_and_swap_record(
        &self,
        name: &JobId,
        stamp: u64,
        new: StoredSchedule,
    ) -> Result<bool, CausedFault> {
        let wanted =
            ScheduleSwap { name: name.clone(), expected: Some(stamp), new: Some(new), job: None };
        compare_and_swap_record(self.host, self.queue, wanted, Instant::now() + ATTEMPT).await
    }

    fn report_skipped_run(&self, name: &JobId, time_ms: u64) {
        let queue = self.queue;
        let time = format_time(time_ms);
        tracing::info!(%queue, schedule = %name, time, "skipped a scheduled run: the previous job is unfinished");
        self.host.service().metrics.record_scheduled_runs(ScheduleEvent::Skipped, 1);
    }

    fn report_failure(&self, name: &JobId, why: &str) {
        tracing::warn!(queue = %self.queue, schedule = %name, why, "a schedule cannot push its job");
        self.host.service().metrics.record_scheduled_runs(ScheduleEvent::Failed, 1);
    }
}
