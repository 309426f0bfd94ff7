//! Sends every request of every role twice with the same id, with other requests in between. The
//! repetition must change nothing and get the first reply.
//!
//! This holds for as long as the request's `Spec` says, and clients must not retry for longer.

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
use dsync_core::lock::{self, LockSpec, Mode, RequestKey, SessionId, Token};
use dsync_core::node::Role;
use dsync_core::protocol::expiry::LIFETIME;
use dsync_core::protocol::name::Name;
use dsync_core::protocol::spec::Idempotency;
use dsync_core::queue::{
    Backoff, Batch, Command, IfExists, JobId, Limits, NewJob, Outcome, Query, QueryResult,
    QueueMachine, Receipt, Request,
};
use dsync_core::raft::LogPosition;
use dsync_harness::wire::golden::recorded_samples;

use super::{start_node, start_redis};

const HOUR_MS: u64 = 3_600_000;

const fn deduplicated_for(seconds: u64) -> Idempotency {
    Idempotency::Deduplicated(Duration::from_secs(seconds))
}

fn name(text: &str) -> Name {
    Name::parse("name", text).unwrap()
}

fn with_request_id(request_id: u128) -> CallOptions {
    CallOptions { timeout: Duration::from_secs(30), request_id, target: None }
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
        ..NewJob::default()
    }
}

pub(super) fn pop_command(max: u32, ack: bool) -> Command {
    Command::Pop { request: rand::random(), max, lease_ms: HOUR_MS, ack, consumer: name("w") }
}

fn queue_command_request(queue: &Name, command: Command) -> QueueRequest {
    QueueRequest::Do { queue: queue.clone(), command, wait_ms: 0, durability: None }
}

/// Sends a queue command with the given request id. An id of 0 selects a new one.
pub(super) async fn send_command(
    client: &Client,
    queue: &Name,
    command: Command,
    id: u128,
) -> Outcome {
    match client
        .queue(queue_command_request(queue, command), with_request_id(id))
        .await
        .unwrap()
        .result
        .unwrap()
    {
        QueueReply::Outcome { outcome, .. } => outcome,
        other @ (QueueReply::Seen { .. }
        | QueueReply::Ring(_)
        | QueueReply::Schedule(_)
        | QueueReply::AckedAndPopped(..)
        | QueueReply::Explained(_)
        | QueueReply::Clock { .. }) => panic!("{other:?}"),
    }
}

/// Where queue commands run: on a real node, or on a bare state machine with its own clock, which
/// allows repeating a command at the last permitted moment.
enum QueueTarget {
    Node(Client),
    Machine(Box<QueueMachine>, u64),
}

impl QueueTarget {
    /// Runs a command and returns its outcome, with ages and lease times set to zero for
    /// comparison.
    async fn run(&mut self, queue: &Name, command: Command, id: u128) -> Outcome {
        let mut outcome = match self {
            Self::Node(client) => send_command(client, queue, command, id).await,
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

    /// Pushes a job, pops it, and returns the receipts.
    async fn lease(&mut self, queue: &Name, pop: Command) -> Vec<Receipt> {
        self.run(queue, Command::push(vec![job(9)]), rand::random()).await;
        let Outcome::Popped(popped) = self.run(queue, pop, rand::random()).await else { panic!() };
        popped.jobs.into_iter().map(|job| job.receipt).collect()
    }

    /// Adds a dead letter and two ready jobs.
    async fn fill(&mut self, queue: &Name) {
        let receipts = self.lease(queue, pop_command(1, false)).await;
        self.run(queue, Command::Reject { receipts, error: String::new() }, rand::random()).await;
        self.run(queue, Command::push(vec![job(0), job(0)]), rand::random()).await;
    }

    async fn state(&self, queue: &Name) -> String {
        let query = Query::Stats { queue: queue.clone() };
        let seen = match self {
            Self::Machine(machine, now) => machine.query(*now, &query),
            Self::Node(client) => {
                let answer =
                    client.queue(QueueRequest::Read(query), with_request_id(0)).await.unwrap();
                let Ok(QueueReply::Seen { seen, .. }) = answer.result else { panic!() };
                seen
            }
        };
        let QueryResult::Stats(Some(s)) = seen else { panic!("{seen:?}") };
        format!("{:?}", (s.ready, s.delayed, s.leased, s.dead, s.paused, s.limits))
    }
}

/// Returns the test commands for this kind, each paired with a command to run before the
/// repetition.
///
/// A kind without a match arm uses its recorded sample. Add an arm if the command needs
/// real receipts, or if another command in between would reveal a second effect.
#[expect(clippy::wildcard_enum_match_arm, reason = "a new command is tested without an edit here")]
fn queue_cases(
    kind: &Command,
    (request, receipts): (u128, Vec<Receipt>),
) -> Vec<(Command, Command)> {
    let error = String::new();
    let pause = Command::Pause { reason: "why".to_owned() };
    let limit = |max_jobs| Command::Limit { limits: Limits { max_jobs, ..Limits::default() } };
    let row = |command| vec![(command, Command::Resume)];
    match kind {
        Command::Push(push) if push.jobs.iter().all(|job| job.generation == 0) => {
            let replacing = NewJob { if_exists: IfExists::Replace, ..job(9) };
            let push = |one| (Command::push(vec![one]), pop_command(1, true));
            vec![push(job(9)), push(replacing)]
        }
        Command::Pop { .. } => [row(pop_command(1, false)), row(pop_command(1, true))].concat(),
        Command::Ack(ack) if ack.result.is_none() => row(Command::ack(receipts)),
        Command::Nack { .. } => row(Command::Nack { receipts, delay_ms: Some(HOUR_MS), error }),
        Command::Reject { .. } => row(Command::Reject { receipts, error }),
        Command::Release { .. } => row(Command::Release { receipts }),
        Command::Extend { .. } => row(Command::Extend { receipts, lease_ms: HOUR_MS }),
        Command::GiveBack { .. } => row(Command::GiveBack { request }),
        Command::Resume => vec![(Command::Resume, pause)],
        Command::Limit { .. } => vec![(limit(100), limit(200))],
        Command::Redrive { .. } => row(Command::Redrive { ids: Vec::new(), max: 1_000 }),
        Command::PurgeDead { .. } => row(Command::PurgeDead { ids: Vec::new(), max: 1_000 }),
        // Clients may not send internal commands.
        other if other.is_internal() => Vec::new(),
        other => row(other.clone()),
    }
}

/// Fails for a command whose operation is missing in the script, or whose reply is decoded as another outcome.
#[tokio::test]
async fn the_redis_script_executes_every_queue_command() {
    let redis = start_redis().await;
    let cluster = start_node(Role::Queue, Some(redis.port())).await;
    let mut machine = Box::<QueueMachine>::default();
    machine.set_format(Format::LATEST);
    let mut script = QueueTarget::Node(cluster.client("script"));
    let mut machine = QueueTarget::Machine(machine, 0);
    for (number, command) in
        recorded_samples::<Command>("golden_queue__commands").into_iter().enumerate()
    {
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

async fn check_queue_commands(mut place: QueueTarget) {
    for (number, kind) in recorded_samples::<Command>("golden_queue__commands").iter().enumerate() {
        let queue = name(&format!("q{number}"));
        let taking = pop_command(1, false);
        let Command::Pop { request, .. } = taking else { panic!() };
        let receipts = place.lease(&queue, taking).await;
        for (command, meanwhile) in queue_cases(kind, (request, receipts)) {
            place.fill(&queue).await;
            // The last retry may be delayed until it expires, unless job ids identify it.
            let is_brief = command.known_for() == Command::Resume.known_for();
            let delay_ms = if is_brief { u64::try_from(LIFETIME.as_millis()).unwrap() } else { 0 };
            if let QueueTarget::Machine(_, now) = &mut place {
                // Replies filed under the last millisecond of a time slice are kept for the
                // shortest time.
                *now = (*now + 1).next_multiple_of(8_192) + 3 * 8_192 - 1 - delay_ms;
            }
            let id = rand::random();
            let first = place.run(&queue, command.clone(), id).await;
            if !matches!(command, Command::Pause { .. }) {
                place.fill(&queue).await;
            }
            place.run(&queue, meanwhile, rand::random()).await;
            if let (QueueTarget::Machine(_, now), Ok(ms)) =
                (&mut place, command.known_for().as_millis().try_into())
            {
                *now += u64::saturating_sub(ms, 1) + delay_ms;
            }
            let before = place.state(&queue).await;
            let again = place.run(&queue, command.clone(), id).await;
            assert_eq!(place.state(&queue).await, before, "{command:?} had a second effect");
            if must_repeat_reply(&place, kind) {
                assert_eq!(again, first, "{command:?}");
            }
        }
    }
}

/// The reply can differ in two cases: after 8 s a push is deduplicated only by its job ids, and a
/// job that was returned has been popped again.
fn must_repeat_reply(place: &QueueTarget, kind: &Command) -> bool {
    let is_late = matches!(
        (place, kind),
        (QueueTarget::Machine(..), Command::Push(push)) if push.jobs.iter().all(|job| job.generation == 0)
    );
    !is_late && !matches!(kind, Command::Release { .. } | Command::GiveBack { .. })
}

async fn send_lock_command(
    client: &Client,
    key: RequestKey,
    command: lock::Command,
) -> lock::Outcome {
    let request = LockRequest::Do(lock::Request { key, first_outstanding: 0, command });
    let expected = match key {
        RequestKey::Session { .. } => Idempotency::Idempotent,
        RequestKey::Detached(_) => deduplicated_for(600),
    };
    assert_eq!(request.rules().idempotency, expected);
    let reply = client.lock(request, with_request_id(0)).await.unwrap().result.unwrap();
    let LockReply::Outcome(outcome) = reply else { panic!("{reply:?}") };
    outcome
}

fn open_session_command(ephemeral: bool) -> lock::Command {
    let owner = name("o");
    let meta = String::new();
    lock::Command::OpenSession { ttl_ms: HOUR_MS, owner, meta, ephemeral }
}

fn acquire(lock: &Name) -> lock::Command {
    let wants = vec![LockSpec { lock: lock.clone(), mode: Mode::Exclusive }];
    let owner = name("o");
    lock::Command::from(lock::Acquire::new(wants, lock::Requester::Owner { owner, age: 0 }))
}

/// Returns a request key and a command of this kind for a lock that the session holds.
fn lock_command_to_repeat(
    kind: &lock::Command,
    (lock, token, session): (Name, Token, SessionId),
) -> (RequestKey, lock::Command) {
    use lock::Command as C;
    let own = RequestKey::Session { session, seq: 9 };
    let detached = RequestKey::Detached(rand::random());
    let wants = vec![LockSpec { lock: name(&format!("{lock}/other")), mode: Mode::Exclusive }];
    let owner = name("o");
    let meta = String::new();
    let waiting_ttl_ms = HOUR_MS;
    let wait_ms = 0;
    match kind {
        C::OpenSession { .. } => (detached, open_session_command(false)),
        C::CloseSession => (own, C::CloseSession),
        C::Acquire(ask) if ask.new_session().is_some() => {
            (detached, lock::Acquire { wants, wait_ms, waiting_ttl_ms, ..(**ask).clone() }.into())
        }
        C::Acquire(ask) if ask.note.is_empty() => (own, acquire(&lock)),
        C::Acquire(_) => (own, kind.clone()),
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
        C::ReleaseLevel { .. } => (detached, C::ReleaseLevel { lock, token, session }),
        C::RenewLevel { .. } => (detached, C::RenewLevel { lock, token, session, ttl_ms: None }),
        C::CloseLater { .. } => (own, C::CloseLater { after_ms: HOUR_MS, meta }),
    }
}

async fn holders(client: &Client, lock: &Name) -> Vec<(Token, Mode, u32)> {
    let reply =
        client.lock(LockRequest::Get { lock: lock.clone() }, with_request_id(0)).await.unwrap();
    let Ok(LockReply::Lock(view)) = reply.result else { panic!("{reply:?}") };
    view.iter().flat_map(|view| &view.holders).map(|h| (h.token, h.mode, h.count)).collect()
}

async fn check_lock_requests(client: &Client) {
    for request in recorded_samples::<LockRequest>("golden__lock_requests") {
        let expected = match request {
            LockRequest::Do(_) => continue,
            // Every keep-alive renews the session, so repeating one is harmless.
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
            | LockRequest::Holding { .. } => Idempotency::ReadOnly,
        };
        assert_eq!(request.rules().idempotency, expected, "{request:?}");
    }
    for (number, kind) in recorded_samples::<lock::Command>("golden__commands").iter().enumerate() {
        let lock = name(&format!("lock{number}"));
        let opened = send_lock_command(
            client,
            RequestKey::Detached(rand::random()),
            open_session_command(false),
        )
        .await;
        let lock::Outcome::SessionOpened { session, .. } = opened else { panic!("{opened:?}") };
        send_lock_command(client, RequestKey::Session { session, seq: 1 }, acquire(&lock)).await;
        let (token, ..) = holders(client, &lock).await.remove(0);
        let (mut key, mut command) = lock_command_to_repeat(kind, (lock.clone(), token, session));
        if let lock::Command::Acquire(ask) = &mut command
            && !ask.note.is_empty()
        {
            ask.wants =
                vec![LockSpec { lock: name(&format!("{lock}/other")), mode: Mode::Exclusive }];
            ask.max_hold_ms = HOUR_MS;
            let opened = send_lock_command(
                client,
                RequestKey::Detached(rand::random()),
                open_session_command(true),
            )
            .await;
            let lock::Outcome::SessionOpened { session, .. } = opened else { panic!("{opened:?}") };
            key = RequestKey::Session { session, seq: 1 };
        }
        let first = send_lock_command(client, key, command.clone()).await;
        let is_refused =
            matches!(first, lock::Outcome::Invalid(_) | lock::Outcome::NotHolder { .. });
        assert!(!is_refused, "{command:?}: {first:?}");
        send_lock_command(client, RequestKey::Session { session, seq: 10 }, acquire(&lock)).await;
        let before = holders(client, &lock).await;
        assert_eq!(send_lock_command(client, key, command.clone()).await, first, "{command:?}");
        assert_eq!(holders(client, &lock).await, before, "{command:?} had a second effect");
    }
}

fn set_action() -> Action {
    let value = Value { bytes: b"1".to_vec().into(), ..Value::default() };
    Action::Set { value, condition: Condition::Always, ttl_ms: None }
}

/// Returns the test requests of this kind for a key, each with its expected idempotency and whether
/// the key is set again before the repetition.
fn cache_cases(kind: &CacheRequest, key: &Name) -> Vec<(CacheRequest, Idempotency, bool)> {
    let change = |action: Action| match action {
        Action::Set { .. } | Action::Delete { .. } | Action::Increment { .. } | Action::Edit(_) => {
            (
                CacheRequest::Key(KeyRequest::Do { changes: vec![(key.clone().into(), action)] }),
                deduplicated_for(8),
                true,
            )
        }
    };
    match kind {
        CacheRequest::Invalidate { .. } => {
            let of = Selector::Prefix(key.to_string());
            vec![(CacheRequest::Invalidate { of }, deduplicated_for(30), true)]
        }
        CacheRequest::Key(KeyRequest::Do { .. }) => {
            let fenced = Edit { fence: Some(1), ..Edit::new(EditKind::Increment(1)) };
            let delete = Action::Delete { condition: Condition::Always };
            [set_action(), Action::Increment { by: 1 }, delete, fenced.into()].map(change).to_vec()
        }
        // Load, fence, policy and import requests change no value of an open store. `Flush` and
        // `Run` do change values, but are never retried.
        CacheRequest::Key(
            KeyRequest::Load { .. }
            | KeyRequest::RenewLoad { .. }
            | KeyRequest::ClearFence { .. }
            | KeyRequest::Flush { .. }
            | KeyRequest::Run { .. },
        )
        | CacheRequest::SetPolicy(_)
        | CacheRequest::Declare(_)
        | CacheRequest::SkipImport => Vec::new(),
        CacheRequest::Key(_)
        | CacheRequest::Usage
        | CacheRequest::Stats
        | CacheRequest::Statistics
        | CacheRequest::LastingPrefixes
        | CacheRequest::ExemptingCollections
        | CacheRequest::Places
        | CacheRequest::Census(_)
        | CacheRequest::Import
        | CacheRequest::View => {
            assert_eq!(kind.rules().idempotency, Idempotency::ReadOnly, "{kind:?}");
            Vec::new()
        }
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "all other replies are compared whole")]
async fn check_cache_requests(client: &Client) {
    let key = name("key");
    let run = async |request: &CacheRequest, id| match client
        .cache(request.clone(), with_request_id(id))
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
    let fill =
        CacheRequest::Key(KeyRequest::Do { changes: vec![(key.clone().into(), set_action())] });
    let read =
        CacheRequest::Key(KeyRequest::Get { keys: vec![key.clone().into()], max_stale_ms: None });
    let kinds = recorded_samples::<CacheRequest>("golden_cache__requests");
    for (request, repetition, refill) in kinds.iter().flat_map(|kind| cache_cases(kind, &key)) {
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

#[tokio::test]
async fn every_request_takes_effect_once_when_sent_twice() {
    let redis = start_redis().await;
    for store in [None, Some(redis.port())] {
        let cluster = start_node(Role::Queue, store).await;
        check_queue_commands(QueueTarget::Node(cluster.client("once"))).await;
    }
    check_cache_requests(&start_node(Role::Cache, None).await.client("once")).await;
    check_lock_requests(&start_node(Role::Lock, None).await.client("once")).await;
    let mut machine = Box::<QueueMachine>::default();
    machine.set_format(Format::LATEST);
    check_queue_commands(QueueTarget::Machine(machine, 0)).await;
}
