//! Golden encodings of the queue's messages, log entries and snapshots. Changing an existing line
//! breaks running clusters. Add new lines at the end.

use dsync::api::*;
use dsync_core::compat::format::Format;
use dsync_core::protocol::name::Name;
use dsync_core::queue::*;
use dsync_core::raft::LogPosition;
use dsync_core::schedule::{ScheduleReply, ScheduleRequest};
use dsync_harness::variants;
use dsync_harness::wire::golden::{golden, hex};

use super::queue_samples;

pub(crate) fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

pub(crate) fn id() -> JobId {
    JobId::parse("j").unwrap()
}

fn receipts() -> Vec<Receipt> {
    vec![Receipt { id: id(), token: 300 }]
}

pub(crate) fn job() -> NewJob {
    NewJob {
        id: id(),
        payload: vec![0, 255],
        priority: 9,
        delay_ms: 1,
        max_attempts: 5,
        backoff: Backoff { base_ms: 2, max_ms: 3 },
        ttl_ms: 4,
        headers: vec![("h".into(), "v".into())],
        ..NewJob::default()
    }
}

fn limits() -> Limits {
    Limits {
        max_jobs: 1,
        overflow: Overflow::DropOldest,
        max_in_flight: 2,
        rate_per_s: 3,
        burst: 4,
        dedup_ms: 5,
    }
}

pub(crate) fn all_commands() -> Vec<Command> {
    [released_commands(), queue_samples::latest_commands()].concat()
}

pub(super) fn released_commands() -> Vec<Command> {
    [commands_of_format_2(), queue_samples::commands()].concat()
}

fn commands_of_format_2() -> Vec<Command> {
    let max = 7;
    let lease_ms = 30_000;
    let error = "e".to_owned();
    vec![
        Command::push(vec![job()]),
        Command::Pop { request: u128::MAX, max, lease_ms, ack: true, consumer: name("c") },
        Command::ack(receipts()),
        Command::Nack { receipts: receipts(), delay_ms: Some(1), error: error.clone() },
        Command::Reject { receipts: receipts(), error },
        Command::Release { receipts: receipts() },
        Command::Extend { receipts: receipts(), lease_ms },
        Command::Pause { reason: "r".into() },
        Command::Resume,
        Command::Purge,
        Command::Limit { limits: limits() },
        Command::Redrive { ids: vec![id()], max },
        Command::PurgeDead { ids: vec![id()], max },
        Command::GiveBack { request: 1 },
        Command::Delete,
        Command::Once { key: 1, command: Box::new(Command::Purge) },
    ]
}

#[test]
fn commands() {
    insta::assert_snapshot!(golden(
        &all_commands(),
        variants!(Command: Push Pop Ack Nack Reject Release Extend Pause Resume Purge Limit Redrive PurgeDead GiveBack Delete Once
            Progress ChangeJob Configure ClearFence SwapSchedule SetClock Adjust Postpone Abandon Suspend Trim)
    ));
}

fn delivery() -> Delivery {
    Delivery {
        receipt: Receipt { id: id(), token: 300 },
        payload: vec![1],
        priority: 2,
        attempt: 3,
        max_attempts: 4,
        lease_ms: 5,
        age_ms: 6,
        headers: vec![("h".into(), "v".into())],
        last_error: Some("e".into()),
    }
}

#[test]
fn outcomes() {
    let popped = Popped { jobs: vec![delivery()], paused: Some("p".into()), next_ms: Some(9) };
    let pushed = vec![
        Pushed::Created,
        Pushed::Duplicate { state: State::Done },
        Pushed::Refused("full".into()),
    ];
    let samples = [
        Outcome::Pushed(pushed),
        Outcome::Popped(popped),
        Outcome::Settled(vec![Settled::Done, Settled::Dead, Settled::Stale]),
        Outcome::Set,
        Outcome::Moved(300),
        Outcome::Invalid("i".into()),
        Outcome::LimitReached("l".into()),
    ];
    insta::assert_snapshot!(golden(
        &[&samples[..], &queue_samples::outcomes()].concat(),
        variants!(Outcome: Pushed Popped Settled Set Moved Invalid LimitReached JobChanged Swapped Awaited)
    ));
}

#[test]
fn queries() {
    let queue = name("q");
    let samples = [
        Query::Queues { prefix: "p".into(), after: Some(name("a")), limit: 9 },
        Query::Stats { queue: queue.clone() },
        Query::Peek { queue: queue.clone(), state: State::Dead, skip: 1, limit: 2 },
        Query::Job { queue: queue.clone(), id: id() },
        Query::Audit { queue },
    ];
    insta::assert_snapshot!(golden(
        &[&samples[..], &queue_samples::queries()].concat(),
        variants!(Query: Queues Stats Peek Job Audit Lookup Scan Successor Details Schedules Awaited Census Fetch Facts Memory)
    ));
}

pub(super) fn stats() -> Stats {
    Stats {
        queue: name("q"),
        ready: 1,
        delayed: 2,
        leased: 3,
        dead: 4,
        oldest_ms: Some(5),
        bytes: 6,
        paused: Some("p".into()),
        limits: limits(),
        totals: Totals {
            pushed: 1,
            duplicates: 2,
            refused: 3,
            delivered: 4,
            acked: 5,
            failed: 6,
            expired: 7,
            died: 8,
            redriven: 9,
            purged: 10,
        },
    }
}

pub(super) fn view() -> JobView {
    JobView {
        id: id(),
        state: State::Leased,
        priority: 1,
        attempts: 2,
        max_attempts: 3,
        age_ms: 4,
        time_ms: 5,
        consumer: Some(name("c")),
        errors: vec!["e".into()],
        cause: Some("x".into()),
        headers: vec![("h".into(), "v".into())],
        payload: vec![7],
        payload_bytes: 8,
    }
}

#[test]
fn answers_to_queries() {
    let samples = [
        QueryResult::Queues { items: vec![stats()], more: true },
        QueryResult::Stats(Some(stats())),
        QueryResult::Jobs { items: vec![view()], more: false },
        QueryResult::Job(Some(view())),
        QueryResult::Audit(vec!["a".into()]),
    ];
    insta::assert_snapshot!(golden(
        &[&samples[..], &queue_samples::results()].concat(),
        variants!(QueryResult: Queues Stats Jobs Job Audit Lookup Scan Successor Details Schedules Census Fetched Facts Memory)
    ));
}

#[test]
fn requests_and_replies() {
    let requests = [
        QueueRequest::Do {
            queue: name("q"),
            command: Command::Resume,
            wait_ms: 300,
            durability: Some(Durability::Replica),
        },
        QueueRequest::Read(Query::Stats { queue: name("q") }),
        QueueRequest::Ring { queue: Some(name("q")) },
        QueueRequest::Schedule { queue: name("q"), request: ScheduleRequest::List { after: None } },
        QueueRequest::Clock,
        QueueRequest::AckAndPop(Box::new(AckAndPop {
            queue: name("q"),
            done: vec![Receipt { id: id(), token: 300 }],
            request: 300,
            max: 2,
            lease_ms: 400,
            consumer: name("c"),
            wait_ms: 20,
        })),
        QueueRequest::Explain(Explain::Queue { queue: name("q"), group: Some(name("g")) }),
    ];
    let member =
        RingMember { node: "n".into(), address: "a:1".into(), partitions: 256, live: true };
    let ring = Ring {
        store: "redis".into(),
        members: vec![member],
        partition: Some(251),
        owner: Some("n".into()),
    };
    let replies = [
        QueueReply::Outcome { outcome: Outcome::Set, durability: Durability::Quorum },
        QueueReply::Seen {
            seen: QueryResult::Stats(None),
            owner: Some("n".into()),
            store: "raft".into(),
        },
        QueueReply::Ring(ring),
        QueueReply::Schedule(ScheduleReply::Page { items: Vec::new(), more: false }),
        QueueReply::Clock { wall_ms: 300 },
        QueueReply::AckedAndPopped(vec![Settled::Stale], Popped::default()),
        QueueReply::Explained(queue_samples::sample_explanation()),
    ];
    let head = RequestHeader { request_id: 300, hops: 1, ..RequestHeader::default() };
    let request = NodeRequest::Queue { head, request: requests[2].clone() };
    let result = Ok(replies[0].clone());
    let answer = Answer { served_by: "n".into(), address: "a:1".into(), result };
    let services = [
        hex(&postcard::to_stdvec(&request).unwrap()),
        hex(&postcard::to_stdvec(&NodeResponse::Queue(answer.into())).unwrap()),
    ];
    insta::assert_snapshot!(
        [
            golden(
                &requests,
                variants!(QueueRequest: Do Read Ring Schedule Clock AckAndPop Explain)
            ),
            golden(
                &replies,
                variants!(QueueReply: Outcome Seen Ring Schedule Clock AckedAndPopped Explained)
            ),
            services.join("\n"),
        ]
        .concat()
    );
}

/// Each version reads what earlier ones wrote, so the on-disk encoding of a released format must
/// not change. `old_jobs.rs` has the commands that formats 1 to 6 logged.
#[test]
fn log_entries_and_snapshots() {
    // Use only commands up to format 2, so that adding a command does not change the golden file.
    let requests = commands_of_format_2()
        .into_iter()
        .filter(|command| !matches!(command, Command::Purge | Command::Pause { .. }))
        .map(|command| Request { queue: name("q"), command });
    let batch = Batch { requests: requests.collect() };
    let mut machine = QueueMachine::new();
    machine.set_format(Format(2));
    machine.apply(LogPosition { index: 1, term: 1, t_ms: 1_000 }, &batch);
    let again = Batch {
        requests: vec![Request {
            queue: name("q"),
            command: Command::push(vec![NewJob { id: JobId::random(7), ..job() }]),
        }],
    };
    machine.apply(LogPosition { index: 2, term: 1, t_ms: 2_000 }, &again);
    let bytes = postcard::to_stdvec(&machine.frozen()).unwrap();
    let snapshot: Snapshot = postcard::from_bytes(&bytes).unwrap();
    let mut restored = QueueMachine::restore(snapshot).unwrap();
    restored.set_format(Format(2));
    assert_eq!(restored, machine);
    let entry = hex(&postcard::to_stdvec(&batch).unwrap());
    insta::assert_snapshot!([entry, hex(&bytes)].join("\n"));
}

/// Returns a sample snapshot in this format as hex, after checking that it can be restored.
fn snapshot_in(format: Format) -> String {
    let request = |command| Request { queue: name("q"), command };
    let batch = Batch { requests: queue_samples::commands().into_iter().map(request).collect() };
    let mut machine = QueueMachine::new();
    machine.set_format(format);
    machine.apply(LogPosition { index: 1, term: 1, t_ms: 1_000 }, &batch);
    let bytes = postcard::to_stdvec(&machine.frozen()).unwrap();
    let mut restored = QueueMachine::restore(postcard::from_bytes(&bytes).unwrap()).unwrap();
    restored.set_format(format);
    assert_eq!(restored, machine);
    hex(&bytes)
}

#[test]
fn snapshots_of_format_3() {
    insta::assert_snapshot!(snapshot_in(Format(3)));
}

#[test]
fn snapshots_of_format_4() {
    insta::assert_snapshot!(snapshot_in(Format(4)));
}
