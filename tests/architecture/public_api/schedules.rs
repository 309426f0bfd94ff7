//! Uses the public API of schedules.

use std::time::Duration;

use dsync::Client;
use dsync::queue::{
    Job, JobId, Missed, NewJob, QueueError, Recurring, Schedule, ScheduleStatus, ScheduleView,
    Schedules, Timing,
};

use super::any;

async fn manage_schedules(
    client: &Client,
) -> Result<(ScheduleStatus, JobId, Vec<ScheduleView>), QueueError> {
    let schedules = Schedules::new(client, "reports")?;
    let nightly = Recurring::cron("0 3 * * *", "UTC", Job::new("sales")).missed(Missed::Skip);
    let status = schedules.add("nightly", nightly.no_overlap()).await?;
    schedules.add("ping", Recurring::every(Duration::from_secs(10), Job::new(""))).await?;
    schedules.pause("ping").await?;
    schedules.resume("ping").await?;
    let id = schedules.run("ping").await?;
    let _: bool = schedules.delete("ping").await?;
    Ok((status, id, schedules.list().await?))
}

fn forbid_overlap(schedule: &mut Schedule) -> bool {
    schedule.forbid_overlap();
    schedule.forbids_overlap()
}

fn missed() -> ([Missed; 3], [&'static str; 3]) {
    ([Missed::RunOnce, Missed::Skip, Missed::All], Missed::ALL.map(Missed::as_str))
}

fn timing() -> [Timing; 2] {
    [
        Timing::Cron { expression: any::<String>(), zone: any::<String>() },
        Timing::Every { interval_ms: any::<u64>() },
    ]
}

fn schedule() -> Schedule {
    Schedule { timing: any::<Timing>(), missed: any::<Missed>(), job: any::<NewJob>() }
}

fn status() -> [ScheduleStatus; 7] {
    use ScheduleStatus::{Created, Deleted, Paused, Pushed, Replaced, Resumed, Unchanged};
    [Created, Replaced, Unchanged, Paused, Resumed, Deleted, Pushed(any::<JobId>())]
}

fn view() -> ScheduleView {
    ScheduleView {
        name: any::<JobId>(),
        schedule: any::<Schedule>(),
        is_paused: any::<bool>(),
        next_ms: any::<Vec<u64>>(),
        last_ms: any::<Option<u64>>(),
        problem: any::<Option<String>>(),
    }
}
