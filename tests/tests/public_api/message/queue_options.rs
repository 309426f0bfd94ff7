//! Uses the messages for job options, queue settings and stored schedules.

use dsync::Name;
use dsync::message::queue::{
    Backoff, Fence, History, IfExists, JobChange, JobDetails, JobEnd, JobId, JobLookup, JobOptions,
    JobResult, JobView, NewJob, Pushed, QueueDetails, Rate, ScheduleFilter, ScheduleSwap, Settings,
    SqsSettings, StoredSchedule, Submission,
};

use crate::public_api::any;

fn use_submission_and_pushed_methods(job: NewJob, pushed: &Pushed) -> (usize, bool) {
    (Submission::from(job).size(), pushed.is_accepted())
}

fn submission() -> Submission {
    Submission { job: any::<NewJob>(), options: any::<JobOptions>() }
}

fn job_options() -> JobOptions {
    JobOptions {
        default_attempts: any::<bool>(),
        default_backoff: any::<bool>(),
        if_exists: any::<IfExists>(),
        at_ms: any::<Option<u64>>(),
        group: any::<Option<Name>>(),
        timeout_ms: any::<u64>(),
        retention_ms: any::<Option<u64>>(),
        fence: any::<Option<Fence>>(),
        history: any::<Option<Box<History>>>(),
    }
}

fn fence() -> Fence {
    Fence { name: any::<Option<Name>>(), token: any::<u64>() }
}

fn history() -> History {
    History {
        consumer: any::<Option<Name>>(),
        attempts: any::<u32>(),
        errors: any::<Vec<String>>(),
        cause: any::<Option<String>>(),
    }
}

fn job_change() -> [JobChange; 3] {
    [
        JobChange::Cancel,
        JobChange::Reschedule { delay_ms: any::<u64>(), at_ms: any::<Option<u64>>() },
        JobChange::ForceRelease { reason: any::<String>(), token: any::<Option<u64>>() },
    ]
}

fn job_lookup() -> [JobLookup; 3] {
    [
        JobLookup::Unknown,
        JobLookup::Present(any::<Box<JobDetails>>()),
        JobLookup::Ended(any::<JobEnd>()),
    ]
}

fn job_details() -> JobDetails {
    JobDetails {
        view: any::<JobView>(),
        token: any::<Option<u64>>(),
        leased_for_ms: any::<Option<u64>>(),
        backoff: any::<Backoff>(),
        ttl_ms: any::<u64>(),
        ttl_left_ms: any::<Option<u64>>(),
        at_ms: any::<Option<u64>>(),
        group: any::<Option<Name>>(),
        waits_for_group: any::<bool>(),
        timeout_ms: any::<u64>(),
        retention_ms: any::<Option<u64>>(),
        progress: any::<Option<String>>(),
        is_cancelled: any::<bool>(),
        has_successor: any::<bool>(),
    }
}

fn job_end() -> JobEnd {
    JobEnd {
        is_cancelled: any::<bool>(),
        result: Some(JobResult(any::<Vec<u8>>())),
        ago_ms: any::<Option<u64>>(),
        kept_ms: any::<Option<u64>>(),
    }
}

fn queue_details() -> QueueDetails {
    QueueDetails {
        settings: any::<Option<Settings>>(),
        waiting_for_group: any::<u64>(),
        schedules: any::<u64>(),
        fences: any::<Vec<Fence>>(),
    }
}

fn settings() -> Settings {
    Settings {
        lease_ms: any::<Option<u64>>(),
        max_attempts: any::<Option<u32>>(),
        backoff: any::<Option<Backoff>>(),
        retention_ms: any::<Option<u64>>(),
        max_per_group: any::<u32>(),
        rate: Some(Rate { jobs: any::<u32>(), per_ms: any::<u64>() }),
        sqs: SqsSettings {
            delay_s: any::<u32>(),
            wait_s: any::<u32>(),
            ttl_s: any::<u32>(),
            message_bytes: any::<u32>(),
        },
    }
}

fn schedule_filter() -> [ScheduleFilter; 3] {
    [
        ScheduleFilter::Named(any::<JobId>()),
        ScheduleFilter::After(any::<Option<JobId>>()),
        ScheduleFilter::DueBy(any::<u64>()),
    ]
}

fn schedule_swap() -> ScheduleSwap {
    let stamp = any::<u64>();
    let next_ms = any::<Option<u64>>();
    let definition = any::<Vec<u8>>();
    ScheduleSwap {
        name: any::<JobId>(),
        expected: any::<Option<u64>>(),
        new: Some(StoredSchedule { stamp, next_ms, definition }),
        job: any::<Option<Submission>>(),
    }
}
