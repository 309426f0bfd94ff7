//! Of the queue service.

use dsync::message::queue::{
    Backoff, Command, Delivery, Durability, JobId, JobView, Limits, NewJob, Outcome, Overflow,
    POP_WAIT_MAX_MS, Popped, Pushed, Query, QueryResult, QueueReply, QueueRequest, Receipt, Ring,
    RingMember, Settled, State, Stats, Totals,
};
use dsync::{Code, Fault, Name};

use crate::public_api::any;

fn ids(text: &str) -> Result<(JobId, Receipt), Fault> {
    let random = JobId::random(17);
    if random.bits() == 17 && JobId::parse(text)?.as_str() == text {
        return Ok((random, Receipt::parse(text)?));
    }
    Err(Fault::new(Code::InvalidArgument, State::Dead.as_str()))
}

fn sizes(command: &Command, job: &NewJob, query: &Query, popped: &mut Popped) -> bool {
    popped.shorten_errors();
    let sizes: [usize; 4] = [command.items(), command.touches(), command.size(), job.size()];
    let names = Durability::ALL.map(Durability::as_str);
    let _: Option<&Name> = query.queue();
    command.may_repeat() && sizes.len() == names.len() && POP_WAIT_MAX_MS > 0
}

fn durability() -> [Durability; 4] {
    [Durability::Memory, Durability::Fsync, Durability::Replica, Durability::Quorum]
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

fn command() -> [Command; 16] {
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

fn outcome() -> [Outcome; 7] {
    [
        Outcome::Pushed(any::<Vec<Pushed>>()),
        Outcome::Popped(any::<Popped>()),
        Outcome::Settled(any::<Vec<Settled>>()),
        Outcome::Set,
        Outcome::Moved(any::<u64>()),
        Outcome::Invalid(any::<String>()),
        Outcome::LimitReached(any::<String>()),
    ]
}

fn overflow() -> [Overflow; 2] {
    [Overflow::Reject, Overflow::DropOldest]
}

fn popped() -> Popped {
    Popped {
        jobs: any::<Vec<Delivery>>(),
        paused: any::<Option<String>>(),
        next_ms: any::<Option<u64>>(),
    }
}

fn pushed() -> [Pushed; 3] {
    [Pushed::Created, Pushed::Duplicate { state: any::<State>() }, Pushed::Refused(any::<String>())]
}

fn query() -> [Query; 5] {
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
    ]
}

fn receipt() -> Receipt {
    Receipt { id: any::<JobId>(), token: any::<u64>() }
}

fn seen() -> [QueryResult; 5] {
    [
        QueryResult::Queues { items: any::<Vec<Stats>>(), more: any::<bool>() },
        QueryResult::Stats(any::<Option<Stats>>()),
        QueryResult::Jobs { items: any::<Vec<JobView>>(), more: any::<bool>() },
        QueryResult::Job(any::<Option<JobView>>()),
        QueryResult::Audit(any::<Vec<String>>()),
    ]
}

fn settled() -> [Settled; 3] {
    [Settled::Done, Settled::Dead, Settled::Stale]
}

fn state() -> [State; 5] {
    [State::Ready, State::Delayed, State::Leased, State::Dead, State::Done]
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
