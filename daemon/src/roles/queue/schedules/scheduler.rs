//! Pushes the jobs of schedules when their times have come.

use std::collections::BTreeSet;
use std::time::Duration;

use dsync_core::Code;
use dsync_core::error::Fault;
use dsync_core::name::Name;
use dsync_core::queue::{JobId, ScheduleFilter, ScheduleSwap, StoredSchedule};
use dsync_core::schedule::{Firing, GRACE_MS, Record, retry_ms};
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use super::calendar::{Times, text};
use super::{ScheduleHost, decode, encode, records, swap};
use crate::task::spawn;
use crate::telemetry::ScheduleEvent;

/// Time between two looks at the alarms, which are in memory.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of queues that are attended to at the same time.
const QUEUES_TOGETHER: usize = 32;
/// Time for one page of the schedules of a queue.
const ATTEMPT: Duration = Duration::from_secs(5);
/// Pause of a queue after the store has failed.
const AGAIN: Duration = Duration::from_millis(500);

/// Attends to the schedules until the future is dropped.
pub(in crate::roles::queue) async fn run(host: impl ScheduleHost) {
    let (mut busy, mut tasks) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        let mut pause = POLL_INTERVAL;
        let alarms = host.alarms(QUEUES_TOGETHER);
        if !alarms.is_empty()
            && let Ok(now_ms) = host.time_of_day().refresh(&host).await
        {
            for (at_ms, queue) in alarms {
                if at_ms > now_ms {
                    pause = pause.min(Duration::from_millis(at_ms - now_ms));
                } else if busy.len() < QUEUES_TOGETHER && busy.insert(queue.clone()) {
                    let task = spawn(attend(host.clone(), queue.clone(), now_ms));
                    tasks.push(async move { (task.await, queue) });
                }
            }
        }
        tokio::select! {
            biased;
            Some((ended, queue)) = tasks.next() => {
                if ended.is_err() {
                    sleep(AGAIN).await;
                }
                host.attended(&queue);
                busy.remove(&queue);
            }
            () = sleep(pause) => {}
        }
    }
}

/// Takes one step with each of the first schedules of a queue that are due.
async fn attend(host: impl ScheduleHost, queue: Name, now_ms: u64) {
    let until = Instant::now() + ATTEMPT;
    let round = Round { host: &host, queue: &queue, now_ms, until };
    let done = async {
        let (due, _) = records(&host, &queue, ScheduleFilter::DueBy(now_ms), until).await?;
        let steps = due.into_iter().map(|(name, stored)| round.step(name, stored));
        join_all(steps).await.into_iter().collect::<Result<(), Fault>>()
    };
    if let Err(fault) = done.await {
        tracing::debug!(%queue, "cannot attend to the schedules: {}", fault.message);
        sleep(AGAIN).await;
    }
}

/// One look at the schedules of a queue.
struct Round<'a, H> {
    host: &'a H,
    queue: &'a Name,
    now_ms: u64,
    until: Instant,
}

impl<H: ScheduleHost> Round<'_, H> {
    async fn step(&self, name: JobId, stored: StoredSchedule) -> Result<(), Fault> {
        let record = match decode(&name, &stored) {
            Ok(record) => record,
            Err(fault) => {
                // Or it would stay the first one that is due.
                let (stamp, next_ms) = (rand::random(), Some(self.now_ms + GRACE_MS));
                let (expected, later) = (stored.stamp, StoredSchedule { stamp, next_ms, ..stored });
                if self.swap(&name, expected, later).await? {
                    self.report_failure(&name, &fault.message);
                }
                return Ok(());
            }
        };
        match self.fire(&name, stored.stamp, &record).await {
            Err(fault) if matches!(fault.code, Code::LimitReached | Code::InvalidArgument) => {
                self.put_off(&name, stored.stamp, record, &fault.message).await
            }
            fired => fired,
        }
    }

    async fn fire(&self, name: &JobId, stamp: u64, record: &Record) -> Result<(), Fault> {
        let times = Times::of(&record.schedule.timing)?;
        let Some(Firing { record: after, time_ms, missed }) =
            record.fire(self.now_ms, &|ms| times.after(ms))
        else {
            return self.swap(name, stamp, encode(record)?).await.map(drop);
        };
        let (time, mut job) = (time_ms.map(text), None);
        if let Some(time) = &time {
            self.host.check_room()?;
            job = Some(after.schedule.job(name, JobId::parse(&format!("{name}@{time}"))?, time));
        }
        let (expected, new) = (Some(stamp), Some(encode(&after)?));
        let wanted = ScheduleSwap { name: name.clone(), expected, new, job };
        if !swap(self.host, self.queue, wanted, self.until).await? {
            return Ok(());
        }
        let (queue, metrics) = (self.queue, &self.host.service().metrics);
        if missed > 0 {
            let since = record.next_ms.map(text);
            tracing::warn!(%queue, schedule = %name, missed, since, "a schedule has missed times");
            metrics.schedule_times(ScheduleEvent::Missed, missed);
        }
        if let Some(time) = time {
            tracing::info!(%queue, schedule = %name, time, "a schedule has pushed its job");
            metrics.schedule_times(ScheduleEvent::Fired, 1);
        }
        Ok(())
    }

    /// Notes why a time cannot get its job, and tries again later.
    async fn put_off(
        &self,
        name: &JobId,
        stamp: u64,
        record: Record,
        why: &str,
    ) -> Result<(), Fault> {
        let is_known = record.problem.is_some();
        let next_ms = Some(retry_ms(record.next_ms.unwrap_or(self.now_ms), self.now_ms));
        let noted = encode(&Record { problem: Some(why.to_owned()), ..record })?;
        if self.swap(name, stamp, StoredSchedule { next_ms, ..noted }).await? && !is_known {
            self.report_failure(name, why);
        }
        Ok(())
    }

    async fn swap(&self, name: &JobId, stamp: u64, new: StoredSchedule) -> Result<bool, Fault> {
        let wanted =
            ScheduleSwap { name: name.clone(), expected: Some(stamp), new: Some(new), job: None };
        swap(self.host, self.queue, wanted, self.until).await
    }

    fn report_failure(&self, name: &JobId, why: &str) {
        tracing::warn!(queue = %self.queue, schedule = %name, why, "a schedule cannot push its job");
        self.host.service().metrics.schedule_times(ScheduleEvent::Failed, 1);
    }
}
