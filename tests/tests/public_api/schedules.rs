//! Uses the public API and the messages of schedules.

use std::time::Duration;

use dsync::message::queue::{
    NewSchedule, QueueReply, QueueRequest, Schedule, ScheduleChange, ScheduleReply,
    ScheduleRequest, Timing,
};
use dsync::queue::{
    Job, JobId, Missed, QueueError, Recurring, ScheduleStatus, ScheduleView, Schedules, Submission,
};
use dsync::{Client, Name};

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

fn new_schedule() -> NewSchedule {
    NewSchedule {
        schedule: Schedule {
            timing: any::<Timing>(),
            missed: any::<Missed>(),
            job: any::<Submission>(),
        },
        is_paused: any::<Option<bool>>(),
        next_ms: any::<Option<u64>>(),
        last_ms: any::<Option<u64>>(),
    }
}

fn change() -> [ScheduleChange; 5] {
    use ScheduleChange::{Delete, Pause, Put, Resume, Run};
    [Put(any::<Box<NewSchedule>>()), Pause, Resume, Run, Delete]
}

fn request() -> [QueueRequest; 3] {
    let about = |request| QueueRequest::Schedule { queue: any::<Name>(), request };
    [
        about(ScheduleRequest::Change { name: any::<JobId>(), change: any::<ScheduleChange>() }),
        about(ScheduleRequest::List { after: any::<Option<JobId>>() }),
        QueueRequest::Clock,
    ]
}

fn reply() -> [QueueReply; 3] {
    let status = any::<ScheduleStatus>();
    let schedule = any::<Option<Box<ScheduleView>>>();
    let items = any::<Vec<ScheduleView>>();
    let more = any::<bool>();
    [
        QueueReply::Schedule(ScheduleReply::Changed { status, schedule }),
        QueueReply::Schedule(ScheduleReply::Page { items, more }),
        QueueReply::Clock { wall_ms: any::<u64>() },
    ]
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
