//! Every request of every role, sent twice under one id while others go on: the second one changes
//! nothing, and gets the first answer. This holds for as long as the request's `Spec` says, and clients
//! must not repeat it for longer.

use std::time::Duration;

use dsync::api::{
    CacheReply, CacheRequest, KeyRequest, LockReply, LockRequest, QueueReply, QueueRequest,
    ServiceRequest,
};
use dsync::{CallOptions, Client};
use dsync_core::cache::command::Selector;
use dsync_core::cache::edit::{Edit, EditKind};
use dsync_core::cache::op::{Action, Condition, Value};
use dsync_core::compat::format::Format;
use dsync_core::lock::{self, LockSpec, Mode, Policy, RequestKey, SessionId, Token};
use dsync_core::node::Role;
use dsync_core::protocol::name::Name;
use dsync_core::protocol::spec::Idempotency;
use dsync_core::queue::{
    Backoff, Batch, Command, IfExists, JobId, JobOptions, Limits, NewJob, Outcome, Query,
    QueryResult, QueueMachine, Receipt, Request, Submission,
};
use dsync_core::raft::LogPosition;

use super::{node, redis};
use crate::{golden, golden_cache, golden_queue};

const HOUR_MS: u64 = 3_600_000;

const fn known(seconds: u64) -> Idempotency {
    Idempotency::Deduplicated(Duration::from_secs(seconds))
}

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn under(request_id: u128) -> CallOptions {
    CallOptions { timeout: Duration::from_secs(30), request_id, target: None }
}

#[tokio::test]
async fn every_request_takes_effect_once() {
    let redis = redis().await;
    for store in [None, Some(redis.port())] {
        let cluster = node(Role::Queue, store).await;
        queues(Queues::Node(cluster.client("once"))).await;
        cache(&node(Role::Cache, store).await.client("once")).await;
    }
    locks(&node(Role::Lock, None).await.client("once")).await;
    let mut machine = Box::<QueueMachine>::default();
    machine.set_format(Format::LATEST);
    queues(Queues::Machine(machine, 0)).await;
}

pub(super) fn job(priority: u8) -> NewJob {
    NewJob {
        id: JobId::random(rand::random()),
        payload: Vec::new(),
        priority,
        delay_ms: 0,
        max_attempts: 5,
        backoff: Backoff { base_ms: 0, max_ms: 0 },
        ttl_ms: 0,
        headers: Vec::new(),
    }
}

pub(super) fn pop(max: u32, ack: bool) -> Command {
    Command::Pop { request: rand::random(), max, lease_ms: HOUR_MS, ack, consumer: name("w") }
}

fn change(queue: &Name, command: Command) -> QueueRequest {
    QueueRequest::Do { queue: queue.clone(), command, wait_ms: 0, durability: None }
}

/// Sends a command under that id; 0: a new one.
pub(super) async fn ask(client: &Client, queue: &Name, command: Command, id: u128) -> Outcome {
    match client.queue(change(queue, command), under(id)).await.unwrap().result.unwrap() {
        QueueReply::Outcome { outcome, .. } => outcome,
        other @ (QueueReply::Seen { .. }
        | QueueReply::Ring(_)
        | QueueReply::Schedule(_)
        | QueueReply::AckedAndPopped(..)
        | QueueReply::Explained(_)
        | QueueReply::Clock { .. }) => panic!("{other:?}"),
    }
}

/// A node, or the machine alone with its time: there a repetition comes at the last moment.
enum Queues {
    Node(Client),
    Machine(Box<QueueMachine>, u64),
}

impl Queues {
    /// The outcome, without times.
    async fn run(&mut self, queue: &Name, command: Command, id: u128) -> Outcome {
        let mut outcome = match self {
            Self::Node(client) => ask(client, queue, command, id).await,
            Self::Machine(machine, now) => {
                let request = Request { queue: queue.clone(), command: command.once(queue, id) };
                let at = LogPosition { index: machine.index() + 1, term: 1, t_ms: *now };
                machine.apply(at, &Batch { requests: vec![request] }).outcomes.remove(0)
            }
        };
        if let Outcome::Popped(popped) = &mut outcome {
            popped.jobs.iter_mut().for_each(|job| (job.age_ms, job.lease_ms) = (0, 0));
        }
        outcome
    }

    /// Adds a job and takes it.
    async fn lease(&mut self, queue: &Name, pop: Command) -> Vec<Receipt> {
        self.run(queue, Command::Push { jobs: vec![job(9)] }, rand::random()).await;
        let Outcome::Popped(popped) = self.run(queue, pop, rand::random()).await else { panic!() };
        popped.jobs.into_iter().map(|job| job.receipt).collect()
    }

    /// Adds a dead letter and two ready jobs.
    async fn fill(&mut self, queue: &Name) {
        let receipts = self.lease(queue, pop(1, false)).await;
        self.run(queue, Command::Reject { receipts, error: String::new() }, rand::random()).await;
        self.run(queue, Command::Push { jobs: vec![job(0), job(0)] }, rand::random()).await;
    }

    async fn state(&self, queue: &Name) -> String {
        let query = Query::Stats { queue: queue.clone() };
        let seen = match self {
            Self::Machine(machine, now) => machine.query(*now, &query),
            Self::Node(client) => {
                let answer = client.queue(QueueRequest::Read(query), under(0)).await.unwrap();
                let Ok(QueueReply::Seen { seen, .. }) = answer.result else { panic!() };
                seen
            }
        };
        let QueryResult::Stats(Some(s)) = seen else { panic!("{seen:?}") };
        format!("{:?}", (s.ready, s.delayed, s.leased, s.dead, s.paused, s.limits))
    }
}

/// The commands of that kind, each with what others do before the repetition. A command without an arm is sent as
/// `golden_queue` has it; give it one if it needs real receipts, or if another command would show a second effect.
#[expect(clippy::wildcard_enum_match_arm, reason = "a new command is tested without an edit here")]
fn queue_rows(
    kind: &Command,
    (request, receipts): (u128, Vec<Receipt>),
) -> Vec<(Command, Command)> {
    let error = String::new();
    let pause = Command::Pause { reason: "why".to_owned() };
    let limit = |max_jobs| Command::Limit { limits: Limits { max_jobs, ..Limits::default() } };
    let row = |command| vec![(command, Command::Resume)];
    match kind {
        Command::Push { .. } => vec![(Command::Push { jobs: vec![job(9)] }, pop(1, true))],
        Command::Pop { .. } => [row(pop(1, false)), row(pop(1, true))].concat(),
        Command::Ack { .. } => row(Command::Ack { receipts }),
        Command::Nack { .. } => row(Command::Nack { receipts, delay_ms: Some(HOUR_MS), error }),
        Command::Reject { .. } => row(Command::Reject { receipts, error }),
        Command::Release { .. } => row(Command::Release { receipts }),
        Command::Extend { .. } => row(Command::Extend { receipts, lease_ms: HOUR_MS }),
        Command::GiveBack { .. } => row(Command::GiveBack { request }),
        Command::Resume => vec![(Command::Resume, pause)],
        Command::Limit { .. } => vec![(limit(100), limit(200))],
        Command::Redrive { .. } => row(Command::Redrive { ids: Vec::new(), max: 1_000 }),
        Command::PurgeDead { .. } => row(Command::PurgeDead { ids: Vec::new(), max: 1_000 }),
        Command::Submit { .. } => {
            let options = JobOptions { if_exists: IfExists::Replace, ..JobOptions::default() };
            let replacing = Submission { job: job(9), options };
            let submit = |one| (Command::Submit { jobs: vec![one] }, pop(1, true));
            vec![submit(job(9).into()), submit(replacing)]
        }
        // Clients may not send them.
        other if other.is_internal() => Vec::new(),
        other => row(other.clone()),
    }
}

/// Fails for a command whose operation is missing in the script, or whose reply is decoded as another outcome.
#[tokio::test]
async fn the_redis_script_executes_every_queue_command() {
    let redis = redis().await;
    let cluster = node(Role::Queue, Some(redis.port())).await;
    let mut machine = Box::<QueueMachine>::default();
    machine.set_format(Format::LATEST);
    let mut script = Queues::Node(cluster.client("script"));
    let mut machine = Queues::Machine(machine, 0);
    for (number, command) in golden_queue::commands_all().into_iter().enumerate() {
        if command.is_internal() {
            continue;
        }
        let queue = name(&format!("q{number}"));
        let mut results = Vec::new();
        for place in [&mut script, &mut machine] {
            place.fill(&queue).await;
            let outcome = place.run(&queue, command.clone(), rand::random()).await;
            results.push(std::mem::discriminant(&outcome));
        }
        assert_eq!(results.first(), results.last(), "{command:?}");
    }
}

async fn queues(mut place: Queues) {
    for (number, kind) in golden_queue::commands_all().iter().enumerate() {
        let queue = name(&format!("q{number}"));
        let taking = pop(1, false);
        let Command::Pop { request, .. } = taking else { panic!() };
        let receipts = place.lease(&queue, taking).await;
        for (command, meanwhile) in queue_rows(kind, (request, receipts)) {
            place.fill(&queue).await;
            if let Queues::Machine(_, now) = &mut place {
                // The answers of the last millisecond of a slice are kept for the shortest time.
                *now = (*now + 1).next_multiple_of(8_192) + 8_191;
            }
            let id = rand::random();
            let first = place.run(&queue, command.clone(), id).await;
            if !matches!(command, Command::Pause { .. }) {
                place.fill(&queue).await;
            }
            place.run(&queue, meanwhile, rand::random()).await;
            if let (Queues::Machine(_, now), Ok(ms)) =
                (&mut place, command.known_for().as_millis().try_into())
            {
                *now += u64::saturating_sub(ms, 1);
            }
            let before = place.state(&queue).await;
            let again = place.run(&queue, command.clone(), id).await;
            assert_eq!(place.state(&queue).await, before, "{command:?} had a second effect");
            // After 8 s a push is known by the ids of its jobs, and a job that was returned has been taken again.
            let is_late = matches!(
                (&place, kind),
                (Queues::Machine(..), Command::Push { .. } | Command::Submit { .. })
            );
            if !is_late && !matches!(kind, Command::Release { .. } | Command::GiveBack { .. }) {
                assert_eq!(again, first, "{command:?}");
            }
        }
    }
}

async fn lock_change(client: &Client, key: RequestKey, command: lock::Command) -> lock::Outcome {
    let request = LockRequest::Do(lock::Request { key, first_outstanding: 0, command });
    let expected = match key {
        RequestKey::Session { .. } => Idempotency::Idempotent,
        RequestKey::Detached(_) => known(600),
    };
    assert_eq!(request.rules().idempotency, expected);
    let reply = client.lock(request, under(0)).await.unwrap().result.unwrap();
    let LockReply::Outcome(outcome) = reply else { panic!("{reply:?}") };
    outcome
}

fn open(ephemeral: bool) -> lock::Command {
    let owner = name("o");
    let meta = String::new();
    lock::Command::OpenSession { ttl_ms: HOUR_MS, owner, meta, ephemeral }
}

fn acquire(lock: &Name) -> lock::Command {
    let wants = vec![LockSpec { lock: lock.clone(), mode: Mode::Exclusive }];
    let owner = name("o");
    let policy = Policy::Detect;
    lock::Command::Acquire { wants, owner, wait_ms: 0, policy, age: 0, max_hold_ms: 0 }
}

/// A command of that kind about a lock that the session holds, and its key.
fn lock_row(
    kind: &lock::Command,
    (lock, token, session): (Name, Token, SessionId),
) -> (RequestKey, lock::Command) {
    use lock::Command as C;
    let own = RequestKey::Session { session, seq: 9 };
    let detached = RequestKey::Detached(rand::random());
    let wants = vec![LockSpec { lock: name(&format!("{lock}/other")), mode: Mode::Exclusive }];
    let owner = name("o");
    let meta = String::new();
    let policy = Policy::Detect;
    let line = Vec::new();
    let ttl_ms = HOUR_MS;
    let waiting_ttl_ms = HOUR_MS;
    let wait_ms = 0;
    match kind {
        C::OpenSession { .. } => (detached, open(false)),
        C::CloseSession => (own, C::CloseSession),
        C::Acquire { .. } => (own, acquire(&lock)),
        C::Cancel { .. } => (own, C::Cancel { target: RequestKey::Session { session, seq: 8 } }),
        C::Release { .. } => {
            (detached, C::Release { lock, token: Some(token), owner: None, all: false })
        }
        C::Renew { .. } => (detached, C::Renew { lock, token, ttl_ms: None }),
        C::Convert { .. } => (detached, C::Convert { lock, token, to: Mode::Shared, wait_ms }),
        C::ForceRelease { .. } => {
            (detached, C::ForceRelease { lock, token, actor: owner, reason: "why".to_owned() })
        }
        C::Acknowledge { .. } => (own, C::Acknowledge { awaited: Vec::new() }),
        C::RaiseToken { .. } => (detached, C::RaiseToken { to: Token(token.0 + 100) }),
        C::Take { .. } => (
            detached,
            C::Take { wants, owner, meta, ttl_ms, waiting_ttl_ms, wait_ms, policy, line },
        ),
        C::TakeAndKeep { .. } => (
            detached,
            C::TakeAndKeep { wants, owner, meta, ttl_ms, waiting_ttl_ms, wait_ms, policy, line },
        ),
        C::AcquireWith { .. } | C::TakeInSession { .. } | C::Lock(_) => (own, kind.clone()),
        C::ReleaseLevel { .. } => (detached, C::ReleaseLevel { lock, token, session }),
        C::RenewLevel { .. } => (detached, C::RenewLevel { lock, token, session, ttl_ms: None }),
        C::CloseLater { .. } => (own, C::CloseLater { after_ms: HOUR_MS, meta }),
    }
}

async fn holders(client: &Client, lock: &Name) -> Vec<(Token, Mode, u32)> {
    let reply = client.lock(LockRequest::Get { lock: lock.clone() }, under(0)).await.unwrap();
    let Ok(LockReply::Lock(view)) = reply.result else { panic!("{reply:?}") };
    view.iter().flat_map(|view| &view.holders).map(|h| (h.token, h.mode, h.count)).collect()
}

async fn locks(client: &Client) {
    for request in golden::lock_requests_all() {
        let expected = match request {
            LockRequest::Do(_) => continue,
            // It renews each time.
            LockRequest::KeepAlive { .. } => Idempotency::Idempotent,
            LockRequest::Await { .. }
            | LockRequest::Get { .. }
            | LockRequest::List { .. }
            | LockRequest::Validate { .. }
            | LockRequest::Holders { .. }
            | LockRequest::Skipped { .. }
            | LockRequest::WaitGraph
            | LockRequest::Sessions { .. }
            | LockRequest::Events { .. }
            | LockRequest::Watch { .. }
            | LockRequest::Holding { .. } => Idempotency::ReadOnly,
        };
        assert_eq!(request.rules().idempotency, expected, "{request:?}");
    }
    for (number, kind) in golden::commands_all().iter().enumerate() {
        let lock = name(&format!("lock{number}"));
        let opened = lock_change(client, RequestKey::Detached(rand::random()), open(false)).await;
        let lock::Outcome::SessionOpened { session, .. } = opened else { panic!("{opened:?}") };
        lock_change(client, RequestKey::Session { session, seq: 1 }, acquire(&lock)).await;
        let (token, ..) = holders(client, &lock).await.remove(0);
        let (mut key, mut command) = lock_row(kind, (lock.clone(), token, session));
        if let lock::Command::AcquireWith { wants, max_hold_ms, .. }
        | lock::Command::TakeInSession { wants, max_hold_ms, .. } = &mut command
        {
            *wants = vec![LockSpec { lock: name(&format!("{lock}/other")), mode: Mode::Exclusive }];
            *max_hold_ms = HOUR_MS;
            let opened =
                lock_change(client, RequestKey::Detached(rand::random()), open(true)).await;
            let lock::Outcome::SessionOpened { session, .. } = opened else { panic!("{opened:?}") };
            key = RequestKey::Session { session, seq: 1 };
        }
        let first = lock_change(client, key, command.clone()).await;
        let is_refused =
            matches!(first, lock::Outcome::Invalid(_) | lock::Outcome::NotHolder { .. });
        assert!(!is_refused, "{command:?}: {first:?}");
        lock_change(client, RequestKey::Session { session, seq: 10 }, acquire(&lock)).await;
        let before = holders(client, &lock).await;
        assert_eq!(lock_change(client, key, command.clone()).await, first, "{command:?}");
        assert_eq!(holders(client, &lock).await, before, "{command:?} had a second effect");
    }
}

fn set() -> Action {
    let value = Value { bytes: b"1".to_vec().into(), ..Value::default() };
    Action::Set { value, condition: Condition::Always, ttl_ms: None }
}

/// The requests of that kind about a key, and whether others may set it before the repetition.
fn cache_rows(kind: &CacheRequest, key: &Name) -> Vec<(CacheRequest, Idempotency, bool)> {
    let change = |action: Action| match action {
        // They are known until the next change of the key, which no client can rule out.
        Action::Set { .. } | Action::Delete { .. } | Action::Increment { .. } | Action::Edit(_) => {
            (
                CacheRequest::Do { changes: vec![(key.clone(), action)] },
                Idempotency::NotIdempotent,
                false,
            )
        }
    };
    match kind {
        CacheRequest::Do { .. } => {
            let delete = Action::Delete { condition: Condition::Always };
            [set(), Action::Increment { by: 1 }, delete].map(change).to_vec()
        }
        CacheRequest::Invalidate { .. } => {
            let of = Selector::Prefix(key.to_string());
            vec![(CacheRequest::Invalidate { of }, known(30), true)]
        }
        CacheRequest::Key(KeyRequest::Do { .. }) => {
            let fenced = Edit { fence: Some(1), ..Edit::new(EditKind::Increment(1)) };
            vec![change(fenced.into())]
        }
        // They change no value: `cache/loads.rs` and the random histories of the stores repeat them. The last three
        // do, but nobody repeats them.
        CacheRequest::Key(
            KeyRequest::Load { .. }
            | KeyRequest::RenewLoad { .. }
            | KeyRequest::ClearFence { .. }
            | KeyRequest::InvalidateExcept { .. }
            | KeyRequest::Flush { .. }
            | KeyRequest::Run { .. },
        )
        | CacheRequest::SetPolicy(_) => Vec::new(),
        CacheRequest::Get { .. }
        | CacheRequest::Key(_)
        | CacheRequest::Usage
        | CacheRequest::Inspect { .. }
        | CacheRequest::Line { .. }
        | CacheRequest::Keys { .. }
        | CacheRequest::Stats
        | CacheRequest::Lost { .. }
        | CacheRequest::View => {
            assert_eq!(kind.rules().idempotency, Idempotency::ReadOnly, "{kind:?}");
            Vec::new()
        }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "all other replies are compared whole")]
async fn cache(client: &Client) {
    let key = name("key");
    let run = async |request: &CacheRequest, id| match client
        .cache(request.clone(), under(id))
        .await
        .unwrap()
        .result
        .unwrap()
    {
        CacheReply::Read(got) => {
            format!("{:?}", got.first().map(|got| (&got.value, got.version)))
        }
        CacheReply::Done(mut done) => format!("{:?}", done.remove(0).unwrap().outcome),
        other => format!("{other:?}"),
    };
    let fill = CacheRequest::Do { changes: vec![(key.clone(), set())] };
    let read = CacheRequest::Get { keys: vec![key.clone()], max_stale_ms: None };
    let kinds = golden_cache::requests_all();
    for (request, repetition, refill) in kinds.iter().flat_map(|kind| cache_rows(kind, &key)) {
        assert_eq!(request.rules().idempotency, repetition, "{request:?}");
        run(&fill, 0).await;
        let id = rand::random();
        let first = run(&request, id).await;
        if refill {
            run(&fill, 0).await;
        }
        let before = run(&read, 0).await;
        assert_eq!(run(&request, id).await, first, "{request:?}");
        assert_eq!(run(&read, 0).await, before, "{request:?} had a second effect");
    }
}
