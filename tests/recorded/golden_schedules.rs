//! Golden encodings of schedule requests, replies and stored records.

use dsync_core::queue::JobId;
use dsync_core::schedule::{
    Missed, NewSchedule, Record, Schedule, ScheduleChange, ScheduleReply, ScheduleRequest,
    ScheduleStatus, ScheduleView, Timing,
};
use dsync_harness::jobs::test_client::job;
use dsync_harness::variants;
use dsync_harness::wire::golden::golden;

fn name() -> JobId {
    JobId::parse("s").unwrap()
}

fn schedule() -> Schedule {
    let timing = Timing::Cron { expression: "@daily".into(), zone: "UTC".into() };
    Schedule { timing, missed: Missed::Skip, job: job("s", "p") }
}

fn changes() -> [ScheduleChange; 5] {
    use ScheduleChange::{Delete, Pause, Put, Resume, Run};
    let new = NewSchedule {
        schedule: schedule(),
        is_paused: Some(true),
        next_ms: Some(2),
        last_ms: Some(1),
    };
    [Put(Box::new(new)), Pause, Resume, Run, Delete]
}

/// Returns one request of each kind.
pub(super) fn all_schedule_requests() -> Vec<ScheduleRequest> {
    let changes = changes().map(|change| ScheduleRequest::Change { name: name(), change });
    changes.into_iter().chain([ScheduleRequest::List { after: Some(name()) }]).collect()
}

#[test]
fn requests_replies_and_records() {
    use ScheduleStatus::{Created, Deleted, Paused, Pushed, Replaced, Resumed, Unchanged};
    let is_paused = false;
    let last_ms = Some(1);
    let problem = Some("full".to_owned());
    let view = ScheduleView {
        name: name(),
        schedule: schedule(),
        is_paused,
        next_ms: vec![2],
        last_ms,
        problem: problem.clone(),
    };
    let record = Record {
        schedule: schedule(),
        is_paused,
        next_ms: Some(2),
        last_ms,
        problem,
        requests: vec![3],
    };
    let replies = [
        ScheduleReply::Changed { status: Created, schedule: Some(Box::new(view.clone())) },
        ScheduleReply::Page { items: vec![view], more: true },
    ];
    let statuses = [Created, Replaced, Unchanged, Paused, Resumed, Deleted, Pushed(name())];
    let timings = [schedule().timing, Timing::Every { interval_ms: 1_000 }];
    insta::assert_snapshot!(
        [
            golden(&all_schedule_requests()[4..], variants!(ScheduleRequest: Change List)),
            golden(&changes(), variants!(ScheduleChange: Put Pause Resume Run Delete)),
            golden(&replies, variants!(ScheduleReply: Changed Page)),
            golden(
                &statuses,
                variants!(ScheduleStatus: Created Replaced Unchanged Paused Resumed Deleted Pushed)
            ),
            golden(&timings, variants!(Timing: Cron Every)),
            golden(&Missed::ALL, variants!(Missed: RunOnce Skip All)),
            format!("Record {:02x?}", record.encode().unwrap()),
        ]
        .join("\n")
    );
}
