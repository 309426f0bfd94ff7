//! The doctor's probes, which send the same requests as a client on the same path, under a reserved
//! name.
#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "a step hopes for one answer; every other one fails it"
)]

use std::time::Duration;

use dsync::api::{
    CacheReply, CacheRequest, KeyRequest, LockReply, LockRequest, NodeAnswer, QueueReply,
    QueueRequest, RequestHeader,
};
use dsync_core::Code;
use dsync_core::cache::op::{self, Action, Condition, Value, cache_full_message};
use dsync_core::lock::{self, Acquire, LockSpec, Mode, NewSession, Request, RequestKey, Requester};
use dsync_core::node::Role;
use dsync_core::problem::PROBE_NAME;
use dsync_core::protocol::error::CausedFault;
use dsync_core::protocol::name::Name;
use dsync_core::queue::{self, Backoff, JobId, NewJob, Pushed};
use tokio::time::Instant;

use super::RoleService;

/// Maximum time of a probe.
const PROBE_TIMEOUT_MAX: Duration = Duration::from_secs(5);
/// How long a request is retried, as a client would, so that an election does not count as a
/// failure.
const RETRY_WINDOW: Duration = Duration::from_millis(1_200);
/// Pause before a retry.
const PAUSE: Duration = Duration::from_millis(100);
/// The TTL of a probe's sessions, leases and keys, so that an unfinished probe leaves none behind.
const PROBE_TTL_MS: u64 = 5_000;
/// Maximum number of jobs that a probe pops, which includes those left by unfinished probes.
const POP_BATCH_MAX: u32 = 64;

/// The context of one running probe.
struct Probe<'a> {
    node: &'a RoleService,
    name: Name,
    begun: Instant,
    until: Instant,
}

impl RoleService {
    /// Checks that `role` works through this node, by sending it client requests.
    pub(super) async fn probe(&self, role: Role, within: Duration) -> Result<(), CausedFault> {
        let begun = Instant::now();
        let within = within.min(PROBE_TIMEOUT_MAX);
        let name = Name::parse("name", PROBE_NAME)?;
        let probe = Probe { node: self, name, begun, until: begun + within };
        let done = async {
            match role {
                _ if role != self.parts().me.config.role => probe.probe_forwarding(role).await,
                Role::Lock => probe.lock().await,
                Role::Queue => probe.queue().await,
                Role::Cache => probe.cache().await,
            }
        };
        // Time out slightly later than the requests do, because their errors are more specific.
        let late = |_| CausedFault::unknown(format!("no answer within {} ms", within.as_millis()));
        tokio::time::timeout(within + PAUSE, done).await.map_err(late)?
    }
}

fn unexpected_answer(what: impl std::fmt::Debug) -> CausedFault {
    CausedFault::new(Code::Internal, format!("unexpected answer: {what:?}"))
}

impl Probe<'_> {
    /// Sends a request, and retries it with the same id after retryable errors.
    async fn send_with_retries<T, F: Future<Output = NodeAnswer<T>>>(
        &self,
        send: impl Fn(RequestHeader) -> F,
    ) -> Result<T, CausedFault> {
        let head = RequestHeader { request_id: rand::random(), ..RequestHeader::default() };
        let last = self.until.min(self.begun + RETRY_WINDOW);
        loop {
            match Box::pin(send(head.clone())).await.result {
                Err(fault) if fault.retryable && Instant::now() + 2 * PAUSE < last => {
                    tokio::time::sleep(PAUSE).await;
                }
                result => return result,
            }
        }
    }

    /// Checks that the nodes of another role can be reached, by sending them a read. Any answer
    /// from them counts as success, because they run their own probes.
    async fn probe_forwarding(&self, role: Role) -> Result<(), CausedFault> {
        fn accept_any_remote_answer<T>(answer: NodeAnswer<T>, me: &Name) -> NodeAnswer<()> {
            let NodeAnswer { served_by, address, result, .. } = answer;
            let result = if served_by == me.as_str() { result.map(drop) } else { Ok(()) };
            NodeAnswer::new(served_by, address, result)
        }
        let node = self.node;
        let me = &self.node.parts().me.name;
        let until = self.until;
        let send = |head| async move {
            match role {
                Role::Lock => {
                    let request = LockRequest::Get { lock: self.name.clone() };
                    accept_any_remote_answer(node.serve_lock(&head, request, until).await, me)
                }
                Role::Queue => accept_any_remote_answer(
                    node.serve_queue(&head, QueueRequest::Ring { queue: None }, until).await,
                    me,
                ),
                Role::Cache => accept_any_remote_answer(
                    node.serve_cache(&head, CacheRequest::View, until).await,
                    me,
                ),
            }
        };
        self.send_with_retries(send).await
    }

    async fn lock_command(&self, command: lock::Command) -> Result<lock::Outcome, CausedFault> {
        let send = |head: RequestHeader| {
            let key = RequestKey::Detached(head.request_id);
            let request = Request { key, first_outstanding: 0, command: command.clone() };
            async move { self.node.serve_lock(&head, LockRequest::Do(request), self.until).await }
        };
        match self.send_with_retries(send).await? {
            LockReply::Outcome(lock::Outcome::LimitReached(why)) => {
                Err(CausedFault::new(Code::LimitReached, why))
            }
            LockReply::Outcome(outcome) => Ok(outcome),
            other => Err(unexpected_answer(other)),
        }
    }

    async fn lock(&self) -> Result<(), CausedFault> {
        // Take the lock in shared mode, because the probes of all nodes run at once.
        let wants = vec![LockSpec { lock: self.name.clone(), mode: Mode::Shared }];
        let session =
            NewSession { owner: self.name.clone(), meta: String::new(), ttl_ms: PROBE_TTL_MS };
        let requester =
            Requester::Take { session: Some(session), line: Vec::new(), self_renewing: false };
        let take =
            Acquire { waiting_ttl_ms: PROBE_TTL_MS, ..Acquire::new(wants, requester) }.into();
        let token = match self.lock_command(take).await? {
            lock::Outcome::Taken { grants, .. } => grants.first().map(|grant| grant.token),
            // The lease of an earlier probe has just run out.
            lock::Outcome::WouldBlock { .. } => return Ok(()),
            other => return Err(unexpected_answer(other)),
        };
        let lock = self.name.clone();
        self.lock_command(lock::Command::Release { lock, token, owner: None, all: false }).await?;
        Ok(())
    }

    async fn queue_command(&self, command: queue::Command) -> Result<queue::Outcome, CausedFault> {
        let queue = self.name.clone();
        let request = &QueueRequest::Do { queue, command, wait_ms: 0, durability: None };
        let send =
            |head| async move { self.node.serve_queue(&head, request.clone(), self.until).await };
        match self.send_with_retries(send).await? {
            QueueReply::Outcome { outcome: queue::Outcome::LimitReached(why), .. } => {
                Err(CausedFault::new(Code::LimitReached, why))
            }
            QueueReply::Outcome { outcome, .. } => Ok(outcome),
            other => Err(unexpected_answer(other)),
        }
    }

    async fn queue(&self) -> Result<(), CausedFault> {
        let job = NewJob {
            id: JobId::random(rand::random()),
            payload: Vec::new(),
            priority: 0,
            delay_ms: 0,
            max_attempts: 100,
            backoff: Backoff::default(),
            ttl_ms: 0,
            headers: Vec::new(),
            ..NewJob::default()
        };
        match self.queue_command(queue::Command::push(vec![job])).await? {
            queue::Outcome::Pushed(all) => {
                if let Some(Pushed::Refused(why)) = all.first() {
                    return Err(CausedFault::new(Code::LimitReached, why));
                }
            }
            other => return Err(unexpected_answer(other)),
        }
        let request = rand::random();
        let consumer = self.name.clone();
        let pop = queue::Command::Pop {
            request,
            max: POP_BATCH_MAX,
            lease_ms: PROBE_TTL_MS,
            ack: false,
            consumer,
        };
        let receipts: Vec<_> = match self.queue_command(pop).await? {
            queue::Outcome::Popped(popped) => {
                popped.jobs.into_iter().map(|job| job.receipt).collect()
            }
            other => return Err(unexpected_answer(other)),
        };
        // If the pop is empty, the probe of another node has taken the job.
        if !receipts.is_empty() {
            self.queue_command(queue::Command::ack(receipts)).await?;
        }
        Ok(())
    }

    async fn cache_request(&self, request: &CacheRequest) -> Result<(), CausedFault> {
        let send = |head| async move {
            let mut answer = self.node.serve_cache(&head, request.clone(), self.until).await;
            if let Ok(CacheReply::Done(all)) = &answer.result
                && let Some(Err(fault)) = all.first()
            {
                answer.result = Err(fault.clone().into());
            }
            answer
        };
        if let CacheReply::Done(all) = self.send_with_retries(send).await?
            && let Some(Ok(changed)) = all.first()
            && let op::Outcome::Full { used, limit } = changed.outcome
        {
            let fault = CausedFault::new(Code::LimitReached, cache_full_message(used, limit));
            return Err(fault.hint("delete keys, let it evict (dsctl cache set-policy evict), or raise CACHE_MEMORY_BYTES on all cache nodes"));
        }
        Ok(())
    }

    /// Writes and reads a key. Each node reuses its own key: probes would contend on a shared key,
    /// and new keys would evict those of users.
    async fn cache(&self) -> Result<(), CausedFault> {
        let key = op::Key::parse("key", &format!("{PROBE_NAME}/{}", self.node.parts().me.name))?;
        let value = Value::default();
        let condition = Condition::Always;
        let set = Action::Set { value, condition, ttl_ms: Some(PROBE_TTL_MS) };
        self.cache_request(&KeyRequest::Do { changes: vec![(key.clone(), set)] }.into()).await?;
        let keys = vec![key];
        self.cache_request(&KeyRequest::Get { keys, max_stale_ms: None }.into()).await
    }
}
