//! Acquiring locks without an existing session: the request opens one, which ends with its last
//! grant. Used by `dsctl` and the HTTP gateway; programs use a [`Session`](crate::lock::Session).

use std::future::Future;
use std::time::Duration;

use dsync_core::Fault;
use dsync_core::lock::wait::{Status, Take, Wait, Withdrawal};
use dsync_core::lock::{
    Acquire, Command, Grant, Holder, Lease, LockSpec, NewSession, Outcome, Policy, Request,
    RequestKey, Requester, SessionId,
};
use dsync_core::protocol::name::Name;
use dsync_core::time::millis;

use crate::api::{LockReply, LockRequest};
use crate::wait::Waiter;

/// Maximum lease of a waiting request, which its caller renews. A shorter one would cancel waits on
/// machines that are briefly suspended or overloaded.
pub const WAITING: Duration = Duration::from_secs(10);

/// Sequence number of the request that closes a session.
const LAST_REQUEST: u64 = 0xffff_ffff;

/// Access to the lock service: through a client, or inside a node.
pub trait Service {
    /// The error type that the caller reports to its user.
    type Failure: AsRef<Fault>;

    /// Sends a request, and returns the reply with the NODE_ID of the node that answered.
    fn ask(
        &self,
        request: LockRequest,
    ) -> impl Future<Output = Result<(LockReply, String), Self::Failure>>;

    /// Builds the error for an unsuccessful outcome. `what` names the locks or the session
    /// concerned.
    fn refusal(&self, outcome: &Outcome, what: &str) -> Self::Failure;

    /// Builds the error for a request that was not granted. Implementations may add details about
    /// the holders.
    fn not_granted(
        &self,
        outcome: &Outcome,
        request: &AcquireRequest,
    ) -> impl Future<Output = Self::Failure> {
        std::future::ready(self.refusal(outcome, &request.what()))
    }

    /// Builds the error for a reply from `served_by` that does not match the request.
    fn unexpected(&self, served_by: &str) -> Self::Failure;
}

/// Sends a command. It is idempotent: retries with the same key have no further effect.
///
/// # Errors
/// Any error of the service.
pub async fn change<S: Service>(
    service: &S,
    key: RequestKey,
    command: Command,
) -> Result<(Outcome, String), S::Failure> {
    // These callers have only one request in flight per session.
    let first_outstanding = match key {
        RequestKey::Session { seq, .. } => seq,
        RequestKey::Detached(_) => 0,
    };
    let request = Request { key, first_outstanding, command };
    match service.ask(LockRequest::Do(request)).await? {
        (LockReply::Outcome(outcome), served_by) => Ok((outcome, served_by)),
        (_, served_by) => Err(service.unexpected(&served_by)),
    }
}

/// A request for one lock, or for several of which all or none are granted.
#[derive(Debug, Clone)]
pub struct AcquireRequest {
    /// The locks to acquire, with their modes.
    pub wants: Vec<LockSpec>,
    /// The owner, as shown to other clients.
    pub owner: Name,
    /// Description of the session.
    pub meta: String,
    /// The lease that starts with the grant.
    pub ttl: Duration,
    /// The lease while the request is queued. If the client dies, its request can block a free lock
    /// for this long.
    pub waiting: Duration,
    /// How long the request may wait for the locks.
    pub wait: Duration,
    /// What to do if the request would have to wait.
    pub policy: Policy,
    /// The ids of the enclosing commands, outermost first, followed by this request's own id.
    pub line: Vec<u128>,
    /// Whether the caller renews the session itself until it closes it.
    pub self_renewing: bool,
    /// A note that other clients can read with the grant. Empty means no note.
    pub note: String,
    /// The grant ends after this time, however often it is renewed.
    pub max_hold: Option<Duration>,
}

/// A request that was granted or queued.
#[derive(Debug)]
pub struct PendingAcquire {
    /// The idempotency key of the request.
    pub key: RequestKey,
    /// The session that the request belongs to.
    pub session: SessionId,
    /// The current lease: the waiting lease while the request is queued.
    ttl: Duration,
    /// The grants, or `Err` if the request is queued.
    pub grants: Result<Vec<Grant>, Waiting>,
    /// Whether the outcome may be that of an earlier call with the same id, whose lease is older
    /// and whose options may differ.
    pub may_be_repeated: bool,
    /// NODE_ID of the node that answered.
    pub served_by: String,
}

/// A queued request.
#[derive(Debug, Clone)]
pub struct Waiting {
    /// The request's position in the queue.
    pub position: u32,
    /// The holders that block the request.
    pub blockers: Vec<Holder>,
}

/// Returns a new random idempotency key.
pub fn new_key() -> RequestKey {
    RequestKey::Detached(rand::random::<u128>().max(1))
}

impl AcquireRequest {
    /// Returns the comma-separated names of the locks, for messages.
    pub fn what(&self) -> String {
        let names: Vec<_> = self.wants.iter().map(|want| want.lock.as_str()).collect();
        names.join(", ")
    }

    /// Sends the request with the idempotency key `id`, and prepares `wait` for
    /// [`drive`](crate::wait::drive).
    ///
    /// # Errors
    /// Fails if the request was refused or the service failed. [`Wait::withdrawal`] then returns
    /// any cleanup that is needed.
    pub async fn start<S: Service>(
        &self,
        service: &S,
        waiter: &impl Waiter,
        id: u128,
        may_be_repeated: bool,
        wait: &mut Wait,
    ) -> Result<PendingAcquire, S::Failure> {
        let sent = waiter.now();
        let is_resumable = wait.limits().parks;
        let opened = |session| wait.on_session_opened(session);
        let pending = self.begin(service, id, may_be_repeated, is_resumable, opened).await;
        let pending =
            pending.inspect_err(|failure| wait.on_request_failed(failure.as_ref().effect))?;
        let may_be_repeated = pending.may_be_repeated;
        let granted = |grants| Status::Granted { grants, asked: self.ttl, may_be_repeated };
        let take = Take {
            key: pending.key,
            session: pending.session,
            lease: Lease { confirmed: sent, ttl: pending.ttl },
            wants: self.wants.clone(),
            ttl: None,
            status: pending.grants.clone().map_or(Status::Queued, granted),
        };
        wait.resume(take, waiter.now());
        Ok(pending)
    }

    /// Sends the request with the idempotency key `id`. Calls `opened` with the session id before
    /// any later step can fail.
    ///
    /// The ticket with which an HTTP client resumes its wait identifies only the session. With
    /// `is_resumable`, any node can find the request from the session id.
    async fn begin<S: Service>(
        &self,
        service: &S,
        id: u128,
        may_be_repeated: bool,
        is_resumable: bool,
        mut opened: impl FnMut(SessionId),
    ) -> Result<PendingAcquire, S::Failure> {
        let key = RequestKey::Detached(id);
        let send = |reports_repetition| {
            let session = NewSession {
                owner: self.owner.clone(),
                meta: self.meta.clone(),
                ttl_ms: millis(self.ttl),
            };
            let ask = self.acquire_command(Some(session));
            change(service, key, Acquire { is_resumable, reports_repetition, ..ask }.into())
        };
        let mut answer = send(may_be_repeated || is_resumable).await?;
        let is_repeated = answer.0 == Outcome::Repeated;
        if is_repeated {
            answer = send(false).await?;
        }
        // An earlier attempt with this key was resumable, and was queued under its session's key.
        if let Outcome::SessionOpened { session, .. } = answer.0 {
            opened(session);
            let key = RequestKey::only_request(session);
            let answer = change(service, key, self.acquire_command(None).into()).await?;
            return self.pending_from_outcome(service, key, answer, may_be_repeated).await;
        }
        let key = if let Outcome::Waits { session, .. } = answer.0
            && is_resumable
            && !is_repeated
        {
            RequestKey::only_request(session)
        } else {
            key
        };
        let pending =
            self.pending_from_outcome(service, key, answer, may_be_repeated && is_repeated);
        pending.await.inspect(|pending| opened(pending.session))
    }

    /// Builds the acquire command. The command opens `session` if that is set, and otherwise uses
    /// the existing session that its request key names.
    fn acquire_command(&self, session: Option<NewSession>) -> Acquire {
        let line = self.line.clone();
        let requester = Requester::Take { session, line, self_renewing: self.self_renewing };
        Acquire {
            wait_ms: millis(self.wait),
            policy: self.policy,
            waiting_ttl_ms: millis(self.waiting),
            max_hold_ms: self.max_hold.map_or(0, millis),
            note: self.note.clone(),
            ..Acquire::new(self.wants.clone(), requester)
        }
    }

    /// Converts the outcome of the acquire command to a pending request, or to an error if it was
    /// refused.
    async fn pending_from_outcome<S: Service>(
        &self,
        service: &S,
        key: RequestKey,
        (outcome, served_by): (Outcome, String),
        may_be_repeated: bool,
    ) -> Result<PendingAcquire, S::Failure> {
        let (session, ttl_ms, grants) = if let Outcome::Taken { session, ttl_ms, grants } = outcome
        {
            (session, ttl_ms, Ok(grants))
        } else if let Outcome::Waits { session, ttl_ms, position, blockers } = outcome {
            (session, ttl_ms, Err(Waiting { position, blockers }))
        } else {
            return Err(service.not_granted(&outcome, self).await);
        };
        let ttl = Duration::from_millis(ttl_ms);
        Ok(PendingAcquire { key, session, ttl, grants, may_be_repeated, served_by })
    }
}

/// Schedules the close of a session, and sets its description to `meta`. Returns false if the
/// session had already ended.
///
/// # Errors
/// Any error of the service.
pub async fn close_later<S: Service>(
    service: &S,
    session: SessionId,
    after: Duration,
    meta: &str,
) -> Result<bool, S::Failure> {
    let key = RequestKey::Session { session, seq: LAST_REQUEST - 1 };
    let command = Command::CloseLater { after_ms: millis(after), meta: meta.to_owned() };
    Ok(matches!(change(service, key, command).await?, (Outcome::Renewed { .. }, _)))
}

/// Withdraws a request, or releases its locks if it was already granted.
///
/// # Errors
/// Any error of the service. The request then ends when its lease expires.
pub async fn withdraw<S: Service>(service: &S, withdrawal: Withdrawal) -> Result<(), S::Failure> {
    let session = match withdrawal {
        Withdrawal::Close(session) => session,
        Withdrawal::Cancel(target) => {
            let (outcome, _) = change(service, new_key(), Command::Cancel { target }).await?;
            let Outcome::SessionOpened { session, .. } = outcome else { return Ok(()) };
            session
        }
    };
    close(service, session).await.map(drop)
}

/// Closes a session, which releases its locks and withdraws its requests. Returns whether it was
/// still open, and the node that answered.
///
/// # Errors
/// Any error of the service.
pub async fn close<S: Service>(
    service: &S,
    session: SessionId,
) -> Result<(bool, String), S::Failure> {
    let key = RequestKey::Session { session, seq: LAST_REQUEST };
    let (outcome, served_by) = change(service, key, Command::CloseSession).await?;
    let was_open = outcome == Outcome::SessionClosed;
    if was_open || outcome == Outcome::SessionExpired {
        return Ok((was_open, served_by));
    }
    Err(service.refusal(&outcome, "the session"))
}
