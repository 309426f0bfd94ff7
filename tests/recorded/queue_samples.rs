//! Samples of the queue messages that were added after format 2.

use dsync::api::Explained;
use dsync_core::queue::export::{CensusPage, Counted, Exported, Fetched, JobKey};
use dsync_core::queue::*;
use dsync_core::work::{Consumer, Finding, Obstacle, QueueReport};

use super::golden_queue::{id, job, name, view};

fn job_with_options() -> NewJob {
    let history = History {
        consumer: Some(name("c")),
        attempts: 4,
        errors: vec!["e".into()],
        cause: Some("x".into()),
    };
    NewJob {
        default_attempts: true,
        default_backoff: false,
        if_exists: IfExists::Again,
        at_ms: Some(1),
        group: Some(name("g")),
        timeout_ms: 2,
        retention_ms: Some(3),
        fence: Some(fence()),
        history: Some(Box::new(history)),
        ..job()
    }
}

fn fence() -> Fence {
    Fence { name: Some(name("f")), token: 300 }
}

fn settings() -> Settings {
    Settings {
        lease_ms: Some(100),
        max_attempts: Some(2),
        backoff: Some(Backoff { base_ms: 3, max_ms: 4 }),
        retention_ms: Some(5),
        max_per_group: 6,
        rate: Some(Rate { jobs: 7, per_ms: 8 }),
        sqs: SqsSettings { delay_s: 9, wait_s: 10, ttl_s: 11, message_bytes: 12 },
    }
}

fn schedule() -> StoredSchedule {
    StoredSchedule { stamp: 1, next_ms: Some(2), definition: vec![3] }
}

pub(super) fn commands() -> Vec<Command> {
    let receipt = Receipt { id: id(), token: 300 };
    let change = JobChange::Reschedule { delay_ms: 1, at_ms: Some(2) };
    let swap = ScheduleSwap {
        name: id(),
        expected: None,
        new: Some(schedule()),
        job: Some(job_with_options()),
    };
    vec![
        Command::push(vec![job_with_options()]),
        Command::ack_with_result(receipt.clone(), JobResult(vec![0, 255])),
        Command::Progress { receipt, text: "t".into() },
        Command::ChangeJob { id: id(), change },
        Command::Configure { settings: settings() },
        Command::ClearFence { name: Some(name("f")) },
        Command::SwapSchedule(Box::new(swap)),
        Command::SetClock { offset_ms: -1 },
    ]
}

pub(super) fn latest_commands() -> Vec<Command> {
    let change = SettingsChange {
        max_jobs: Some(1),
        lease_ms: Some(None),
        max_per_group: Some(2),
        ..SettingsChange::default()
    };
    let item = NewJob {
        generation: 1,
        redrive_ttl_ms: 2,
        standing: Some(Standing::Begun),
        ..job_with_options()
    };
    let job = Some(NewJob { redrive_ttl_ms: 1, ..job_with_options() });
    let swap = ScheduleSwap { name: id(), expected: None, new: Some(schedule()), job };
    vec![
        Command::push(vec![item]),
        Command::Adjust(Box::new(change)),
        Command::release(vec![Receipt { id: id(), token: 300 }], 1),
        Command::abandon(1),
        Command::SwapSchedule(Box::new(swap)),
        Command::Suspend(Suspend { reason: "r".into(), by: name("b") }),
        Command::Trim(Trim::Results { count: 1, keep: 2 }),
    ]
}

pub(super) fn outcomes() -> [Outcome; 3] {
    [
        Outcome::JobChanged { before: Some(State::Leased), is_changed: true },
        Outcome::Swapped(true),
        Outcome::Awaited { pushed: Pushed::Follows, generation: 300 },
    ]
}

pub(super) fn queries() -> [Query; 10] {
    [
        Query::Lookup { queue: name("q"), id: id(), whole: true },
        Query::Scan { queue: name("q"), state: State::Dead, cursor: vec![1], whole: false },
        Query::Successor { queue: name("q"), id: id(), backup: None },
        Query::Details { queue: name("q") },
        Query::Schedules { queue: name("q"), filter: ScheduleFilter::DueBy(1) },
        Query::lookup_awaited_job(name("q"), id(), 300),
        Query::Census { queue: name("q"), cursor: vec![1], with_dead: true, backup: Some(2) },
        Query::Fetch { queue: name("q"), keys: vec![JobKey(vec![1])], backup: Some(2) },
        Query::Facts { queue: name("q"), group: Some(name("g")), lately_ms: 1 },
        Query::Memory(vec![name("q")]),
    ]
}

pub(super) fn results() -> [QueryResult; 9] {
    let result = Some(JobResult(vec![1]));
    let end = JobEnd { is_cancelled: false, result, ago_ms: Some(2), kept_ms: Some(3) };
    let job = JobDetails {
        view: view(),
        token: Some(1),
        leased_for_ms: Some(2),
        backoff: Backoff { base_ms: 3, max_ms: 4 },
        ttl_ms: 5,
        ttl_left_ms: Some(6),
        at_ms: Some(7),
        group: Some(name("g")),
        waits_for_group: true,
        timeout_ms: 8,
        retention_ms: Some(9),
        progress: Some("p".into()),
        is_cancelled: false,
        has_successor: true,
    };
    let settings = Some(settings());
    let queue =
        QueueDetails { settings, waiting_for_group: 1, schedules: 2, fences: vec![fence()] };
    let key = JobKey(vec![1]);
    let group = Some(name("g"));
    let counted =
        Counted { key: key.clone(), number: 2, state: State::Dead, priority: 3, time_ms: 4, group };
    let exported = Exported {
        details: job.clone(),
        standing: Standing::Joined,
        is_superseded: true,
        has_default_attempts: false,
        retry_for_ms: 0,
        number: 7,
    };
    [
        QueryResult::Lookup(JobLookup::Ended(end)),
        QueryResult::Scan { items: vec![job], next: Some(vec![1]) },
        QueryResult::Successor(Some(Box::new(job_with_options()))),
        QueryResult::Details(Some(queue)),
        QueryResult::Schedules { items: vec![(id(), schedule())], more: true },
        QueryResult::Census(CensusPage {
            jobs: vec![counted],
            ready: vec![(5, key)],
            next: Some(vec![7]),
        }),
        QueryResult::Fetched(Fetched { now_ms: 1, jobs: vec![None, Some(exported)] }),
        QueryResult::Facts(None),
        QueryResult::Memory(vec![QueueMemory::default()]),
    ]
}

pub(super) fn sample_explanation() -> Explained {
    let obstacle = Obstacle::ScheduleAhead { schedule: "s".into(), next_in_ms: 4 };
    Explained::Queue(Some(Box::new(QueueReport {
        memory: QueueMemory::default(),
        workers: Vec::new(),
        timings: dsync_core::work::Timings::default(),
        has_unlimited_groups: false,
        stats: super::golden_queue::stats(),
        waiting_for_group: 1,
        oldest_ms: Some(2),
        warn_after_ms: Some(3),
        findings: vec![Finding { obstacle, is_warning: true }],
        consumers: vec![Consumer { name: name("c"), seen_ms_ago: 5, is_waiting: false }],
    })))
}

pub(super) fn skipped_lock() -> Finding {
    let owner = name("o");
    let token = "1".to_owned();
    let obstacle = Obstacle::LockSkipped { owner, token, held_ms: 2, tries: 3, last_ms_ago: 4 };
    Finding { obstacle, is_warning: true }
}
