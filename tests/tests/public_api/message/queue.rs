//! Uses the messages of the queue service.

use dsync::message::queue::{
    Backoff, Command, Delivery, Durability, JobChange, JobDetails, JobId, JobLookup, JobResult,
    JobView, Limits, NewJob, Outcome, Overflow, POP_WAIT_MAX_MS, Popped, Pushed, Query,
    QueryResult, QueueDetails, QueueReply, QueueRequest, Receipt, Ring, RingMember, ScheduleFilter,
    ScheduleSwap, Settings, Settled, State, Stats, StoredSchedule, Submission, Totals,
};
use dsync::{Code, Fault, Name};

use crate::public_api::any;

fn parse_id_and_receipt(text: &str) -> Result<(JobId, Receipt), Fault> {
    let random = JobId::random(17);
    if random.bits() == 17 && JobId::parse(text)?.as_str() == text {
        return Ok((random, Receipt::parse(text)?));
    }
    Err(Fault::new(Code::InvalidArgument, State::Dead.as_str()))
}

fn use_size_methods(command: &Command, job: &NewJob, query: &Query, popped: &mut Popped) -> bool {
    popped.shorten_errors();
    let sizes: [usize; 4] = [command.items(), command.touches(), command.size(), job.size()];
    let names = Durability::ALL.map(Durability::as_str);
    let _: Option<&Name> = query.queue();
    command.may_repeat() && sizes.len() == names.len() && POP_WAIT_MAX_MS > 0
}

fn queue_reply() -> [QueueReply; 3] {
    [
        QueueReply::Outcome { outcome: any::<Outcome>(), durability: any::<Durability>() },
        QueueReply::Seen {
            seen: any::<QueryResult>(),
            owner: any::<Option<String>>(),
            store: any::<String>(),
        },
        QueueReply::Ring(any::<Ring>()),
    ]
}

fn queue_request() -> [QueueRequest; 3] {
    [
        QueueRequest::Do {
            queue: any::<Name>(),
            command: any::<Command>(),
            wait_ms: any::<u64>(),
            durability: any::<Option<Durability>>(),
        },
        QueueRequest::Read(any::<Query>()),
        QueueRequest::Ring { queue: any::<Option<Name>>() },
    ]
}

fn ring() -> Ring {
    Ring {
        store: any::<String>(),
        members: any::<Vec<RingMember>>(),
        partition: any::<Option<u8>>(),
        owner: any::<Option<String>>(),
    }
}

fn ring_member() -> RingMember {
    RingMember {
        node: any::<String>(),
        address: any::<String>(),
        partitions: any::<u16>(),
        live: any::<bool>(),
    }
}

fn backoff() -> Backoff {
    Backoff { base_ms: any::<u64>(), max_ms: any::<u64>() }
}

fn command() -> [Command; 24] {
    [
        Command::Push { jobs: any::<Vec<NewJob>>() },
        Command::Pop {
            request: any::<u128>(),
            max: any::<u32>(),
            lease_ms: any::<u64>(),
            ack: any::<bool>(),
            consumer: any::<Name>(),
        },
        Command::Ack { receipts: any::<Vec<Receipt>>() },
        Command::Nack {
            receipts: any::<Vec<Receipt>>(),
            delay_ms: any::<Option<u64>>(),
            error: any::<String>(),
        },
        Command::Reject { receipts: any::<Vec<Receipt>>(), error: any::<String>() },
        Command::Release { receipts: any::<Vec<Receipt>>() },
        Command::Extend { receipts: any::<Vec<Receipt>>(), lease_ms: any::<u64>() },
        Command::Pause { reason: any::<String>() },
        Command::Resume,
        Command::Purge,
        Command::Limit { limits: any::<Limits>() },
        Command::Redrive { ids: any::<Vec<JobId>>(), max: any::<u32>() },
        Command::PurgeDead { ids: any::<Vec<JobId>>(), max: any::<u32>() },
        Command::GiveBack { request: any::<u128>() },
        Command::Delete,
        Command::Once { key: any::<u128>(), command: any::<Box<Command>>() },
        Command::Submit { jobs: any::<Vec<Submission>>() },
        Command::Complete { receipt: any::<Receipt>(), result: any::<JobResult>() },
        Command::Progress { receipt: any::<Receipt>(), text: any::<String>() },
        Command::ChangeJob { id: any::<JobId>(), change: any::<JobChange>() },
        Command::Configure { settings: any::<Settings>() },
        Command::ClearFence { name: any::<Option<Name>>() },
        Command::SwapSchedule(any::<Box<ScheduleSwap>>()),
        Command::SetClock { offset_ms: any::<i64>() },
    ]
}

fn delivery() -> Delivery {
    Delivery {
        receipt: any::<Receipt>(),
        payload: any::<Vec<u8>>(),
        priority: any::<u8>(),
        attempt: any::<u32>(),
        max_attempts: any::<u32>(),
        lease_ms: any::<u64>(),
        age_ms: any::<u64>(),
        headers: any::<Vec<(String, String)>>(),
        last_error: any::<Option<String>>(),
    }
}

fn job_view() -> JobView {
    JobView {
        id: any::<JobId>(),
        state: any::<State>(),
        priority: any::<u8>(),
        attempts: any::<u32>(),
        max_attempts: any::<u32>(),
        age_ms: any::<u64>(),
        time_ms: any::<u64>(),
        consumer: any::<Option<Name>>(),
        errors: any::<Vec<String>>(),
        cause: any::<Option<String>>(),
        headers: any::<Vec<(String, String)>>(),
        payload: any::<Vec<u8>>(),
        payload_bytes: any::<u32>(),
    }
}

fn limits() -> Limits {
    Limits {
        max_jobs: any::<u64>(),
        overflow: any::<Overflow>(),
        max_in_flight: any::<u32>(),
        rate_per_s: any::<u32>(),
        burst: any::<u32>(),
        dedup_ms: any::<u64>(),
    }
}

fn new_job() -> NewJob {
    NewJob {
        id: any::<JobId>(),
        payload: any::<Vec<u8>>(),
        priority: any::<u8>(),
        delay_ms: any::<u64>(),
        max_attempts: any::<u32>(),
        backoff: any::<Backoff>(),
        ttl_ms: any::<u64>(),
        headers: any::<Vec<(String, String)>>(),
    }
}

fn outcome() -> [Outcome; 9] {
    [
        Outcome::Pushed(any::<Vec<Pushed>>()),
        Outcome::Popped(any::<Popped>()),
        Outcome::Settled(any::<Vec<Settled>>()),
        Outcome::Set,
        Outcome::Moved(any::<u64>()),
        Outcome::Invalid(any::<String>()),
        Outcome::LimitReached(any::<String>()),
        Outcome::JobChanged { before: any::<Option<State>>(), is_changed: any::<bool>() },
        Outcome::Swapped(any::<bool>()),
    ]
}

fn popped() -> Popped {
    Popped {
        jobs: any::<Vec<Delivery>>(),
        paused: any::<Option<String>>(),
        next_ms: any::<Option<u64>>(),
    }
}

fn pushed() -> [Pushed; 6] {
    [
        Pushed::Created,
        Pushed::Duplicate { state: any::<State>() },
        Pushed::Refused(any::<String>()),
        Pushed::Replaced,
        Pushed::Follows,
        Pushed::StaleFence(any::<u64>()),
    ]
}

fn query() -> [Query; 10] {
    [
        Query::Queues {
            prefix: any::<String>(),
            after: any::<Option<Name>>(),
            limit: any::<u32>(),
        },
        Query::Stats { queue: any::<Name>() },
        Query::Peek {
            queue: any::<Name>(),
            state: any::<State>(),
            skip: any::<u32>(),
            limit: any::<u32>(),
        },
        Query::Job { queue: any::<Name>(), id: any::<JobId>() },
        Query::Audit { queue: any::<Name>() },
        Query::Lookup { queue: any::<Name>(), id: any::<JobId>(), whole: any::<bool>() },
        Query::Scan {
            queue: any::<Name>(),
            state: any::<State>(),
            cursor: any::<Vec<u8>>(),
            whole: any::<bool>(),
        },
        Query::Successor { queue: any::<Name>(), id: any::<JobId>() },
        Query::Details { queue: any::<Name>() },
        Query::Schedules { queue: any::<Name>(), filter: any::<ScheduleFilter>() },
    ]
}

fn receipt() -> Receipt {
    Receipt { id: any::<JobId>(), token: any::<u64>() }
}

fn query_result() -> [QueryResult; 10] {
    [
        QueryResult::Queues { items: any::<Vec<Stats>>(), more: any::<bool>() },
        QueryResult::Stats(any::<Option<Stats>>()),
        QueryResult::Jobs { items: any::<Vec<JobView>>(), more: any::<bool>() },
        QueryResult::Job(any::<Option<JobView>>()),
        QueryResult::Audit(any::<Vec<String>>()),
        QueryResult::Lookup(any::<JobLookup>()),
        QueryResult::Scan { items: any::<Vec<JobDetails>>(), next: any::<Option<Vec<u8>>>() },
        QueryResult::Successor(any::<Option<Box<Submission>>>()),
        QueryResult::Details(any::<Option<QueueDetails>>()),
        QueryResult::Schedules {
            items: any::<Vec<(JobId, StoredSchedule)>>(),
            more: any::<bool>(),
        },
    ]
}

fn stats() -> Stats {
    Stats {
        queue: any::<Name>(),
        ready: any::<u64>(),
        delayed: any::<u64>(),
        leased: any::<u64>(),
        dead: any::<u64>(),
        oldest_ms: any::<Option<u64>>(),
        bytes: any::<u64>(),
        paused: any::<Option<String>>(),
        limits: any::<Limits>(),
        totals: any::<Totals>(),
    }
}

fn totals() -> Totals {
    Totals {
        pushed: any::<u64>(),
        duplicates: any::<u64>(),
        refused: any::<u64>(),
        delivered: any::<u64>(),
        acked: any::<u64>(),
        failed: any::<u64>(),
        expired: any::<u64>(),
        died: any::<u64>(),
        redriven: any::<u64>(),
        purged: any::<u64>(),
    }
}
