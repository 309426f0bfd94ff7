//! Locks for a caller that has no session: the request opens one, which ends with its last grant. `dsctl` and
//! the nodes' HTTP ask like this; a program has a [`Session`](crate::lock::Session).

use std::future::Future;
use std::time::Duration;

use dsync_core::lock::{
    Command, Grant, Holder, LockSpec, Outcome, Policy, Request, RequestKey, SessionId,
};
use dsync_core::name::Name;
use dsync_core::{Code, Fault};

use crate::api::{LockReply, LockRequest};
use crate::dial::millis;
use crate::lease::has_ended;

/// Longest lease of a request that waits at a living caller, which renews it. A shorter one would end waits on
/// machines that are suspended or overloaded for a moment.
pub const WAITING: Duration = Duration::from_secs(10);

/// Number of the request that closes a session.
const LAST_REQUEST: u64 = 0xffff_ffff;

/// The lock service, as its caller reaches it.
pub trait Service {
    /// An error, as the caller's user is told of it.
    type Failure: AsRef<Fault>;

    /// Sends a request, and returns the reply with the NODE_ID of the node that answered.
    fn ask(
        &self,
        request: LockRequest,
    ) -> impl Future<Output = Result<(LockReply, String), Self::Failure>>;

    /// The failure for an unsuccessful outcome of a request for these locks.
    fn refusal(&self, outcome: &Outcome, what: &str) -> Self::Failure;

    /// The failure for a reply of this node that does not match the request.
    fn unexpected(&self, served_by: &str) -> Self::Failure;
}

/// Has something changed, once, however often that is asked.
///
/// # Errors
/// Those of the service.
pub async fn change<S: Service>(
    service: &S,
    key: RequestKey,
    command: Command,
) -> Result<(Outcome, String), S::Failure> {
    // A caller without a session waits for all answers to one before the next.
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

/// Renews the lease of a session, and returns how long it is now; `None`: it has ended.
///
/// # Errors
/// Those of the service.
pub async fn keep_alive<S: Service>(
    service: &S,
    session: SessionId,
) -> Result<Option<Duration>, S::Failure> {
    match service.ask(LockRequest::KeepAlive { session }).await {
        Ok((LockReply::KeptAlive { expires_in_ms }, _)) => {
            Ok(Some(Duration::from_millis(expires_in_ms)))
        }
        Ok((_, served_by)) => Err(service.unexpected(&served_by)),
        Err(failure) if has_ended(failure.as_ref()) => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// A request for one lock, or for several of which all or none are granted.
#[derive(Debug, Clone)]
pub struct AcquireRequest {
    /// The locks.
    pub wants: Vec<LockSpec>,
    /// A label for people.
    pub owner: Name,
    /// Description of the session.
    pub meta: String,
    /// Lease from the grant on.
    pub ttl: Duration,
    /// Lease while the request waits: if its client is dead, a free lock waits for it this long.
    pub waiting: Duration,
    /// Maximum wait.
    pub wait: Duration,
    /// What to do if the request would have to wait.
    pub policy: Policy,
    /// Ids of the commands around this one, and its own.
    pub line: Vec<u128>,
    /// The caller renews the session itself, until it closes it.
    pub self_renewing: bool,
}

/// A request that was granted, or waits.
#[derive(Debug)]
pub struct PendingAcquire {
    /// Names the request.
    pub key: RequestKey,
    /// Its session.
    pub session: SessionId,
    /// The lease: that of a waiting request, if it waits.
    pub ttl: Duration,
    /// The cluster itself begins the lease that was asked for.
    by_itself: bool,
    /// What it was granted; `Err`: it waits.
    pub grants: Result<Vec<Grant>, Waiting>,
    /// NODE_ID of the node that answered.
    pub served_by: String,
}

/// A request that waits.
#[derive(Debug, Clone)]
pub struct Waiting {
    /// Its position in the queue.
    pub position: u32,
    /// Those who are in its way.
    pub blockers: Vec<Holder>,
}

/// A new name for a request.
pub fn new_key() -> RequestKey {
    RequestKey::Detached(rand::random::<u128>().max(1))
}

impl AcquireRequest {
    /// The names of the locks, for messages.
    pub fn what(&self) -> String {
        let names: Vec<_> = self.wants.iter().map(|want| want.lock.as_str()).collect();
        names.join(", ")
    }

    /// Makes the request under this id. `opened` hears of the session before anything else can fail.
    ///
    /// # Errors
    /// Nothing is held and nothing waits, unless it is unknown whether the request had an effect, or `opened`
    /// was called: then [`withdraw`] or [`close`] ends that.
    pub async fn begin<S: Service>(
        &self,
        service: &S,
        id: u128,
        opened: impl Fn(SessionId),
    ) -> Result<PendingAcquire, S::Failure> {
        // A cluster that has not finished an upgrade knows only the earlier ways to ask.
        let ways: &[bool] = if self.self_renewing { &[true, false] } else { &[false] };
        for self_renewing in ways {
            match self.begin_at_once(service, id, *self_renewing).await {
                Err(failure) if failure.as_ref().code == Code::Incompatible => {}
                pending => return pending.inspect(|pending| opened(pending.session)),
            }
        }
        self.begin_in_steps(service, id, opened).await
    }

    fn command(&self, self_renewing: bool) -> Command {
        let Self { wants, owner, meta, policy, line, .. } = self.clone();
        let [ttl_ms, waiting_ttl_ms, wait_ms] = [self.ttl, self.waiting, self.wait].map(millis);
        if self_renewing {
            Command::TakeAndKeep {
                wants,
                owner,
                meta,
                ttl_ms,
                waiting_ttl_ms,
                wait_ms,
                policy,
                line,
            }
        } else {
            Command::Take { wants, owner, meta, ttl_ms, waiting_ttl_ms, wait_ms, policy, line }
        }
    }

    async fn begin_at_once<S: Service>(
        &self,
        service: &S,
        id: u128,
        self_renewing: bool,
    ) -> Result<PendingAcquire, S::Failure> {
        let key = RequestKey::Detached(id);
        let (outcome, served_by) = change(service, key, self.command(self_renewing)).await?;
        let (session, ttl_ms, grants) = if let Outcome::Taken { session, ttl_ms, grants } = outcome
        {
            (session, ttl_ms, Ok(grants))
        } else if let Outcome::Waits { session, ttl_ms, position, blockers } = outcome {
            (session, ttl_ms, Err(Waiting { position, blockers }))
        } else {
            return Err(service.refusal(&outcome, &self.what()));
        };
        let ttl = Duration::from_millis(ttl_ms);
        Ok(PendingAcquire { key, session, ttl, by_itself: true, grants, served_by })
    }

    /// The same in two steps, which all versions know. The request is named by its session, so whoever knows
    /// that one can go on to wait.
    ///
    /// # Errors
    /// See [`Self::begin`].
    pub async fn begin_in_steps<S: Service>(
        &self,
        service: &S,
        id: u128,
        opened: impl Fn(SessionId),
    ) -> Result<PendingAcquire, S::Failure> {
        let lease = if self.wait.is_zero() { self.ttl } else { self.waiting };
        let command = Command::OpenSession {
            ttl_ms: millis(lease),
            owner: self.owner.clone(),
            meta: self.meta.clone(),
            ephemeral: true,
        };
        let (outcome, _) = change(service, RequestKey::Detached(id), command).await?;
        let Outcome::SessionOpened { session, ttl_ms } = outcome else {
            return Err(service.refusal(&outcome, &self.what()));
        };
        opened(session);
        let key = only_request(session);
        let command = Command::Acquire {
            wants: self.wants.clone(),
            owner: self.owner.clone(),
            wait_ms: millis(self.wait),
            policy: self.policy,
            age: 0,
            max_hold_ms: 0,
        };
        let (outcome, served_by) = change(service, key, command).await?;
        let grants = if let Outcome::Granted(grants) = outcome {
            Ok(grants)
        } else if let Outcome::Queued { position, blockers } = outcome {
            Err(Waiting { position, blockers })
        } else {
            return Err(service.refusal(&outcome, &self.what()));
        };
        let ttl = Duration::from_millis(ttl_ms);
        Ok(PendingAcquire { key, session, ttl, by_itself: lease == self.ttl, grants, served_by })
    }

    /// Begins the lease that was asked for, once the request was granted after a wait, and returns how long it
    /// is; `None`: the locks are not held any more.
    ///
    /// # Errors
    /// Those of the service.
    pub async fn begin_lease<S: Service>(
        &self,
        service: &S,
        pending: &PendingAcquire,
        grants: &[Grant],
    ) -> Result<Option<Duration>, S::Failure> {
        let Some(grant) = grants.first().filter(|_| !pending.by_itself) else {
            return keep_alive(service, pending.session).await;
        };
        let (lock, ttl_ms) = (grant.lock.clone(), Some(millis(self.ttl)));
        let command = Command::Renew { lock, token: grant.token, ttl_ms };
        Ok(match change(service, new_key(), command).await? {
            (Outcome::Renewed { expires_in_ms, .. }, _) => {
                Some(Duration::from_millis(expires_in_ms))
            }
            _ => None,
        })
    }
}

/// The key of the only request in a session that [`AcquireRequest::begin_in_steps`] has opened.
pub const fn only_request(session: SessionId) -> RequestKey {
    RequestKey::Session { session, seq: 1 }
}

/// Has the cluster close a session after a time, and describe it by `meta` until then. False: it had ended.
///
/// # Errors
/// Those of the service; `Incompatible` until an upgrade is finished.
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

/// Withdraws a request whose answer has not arrived, or releases what it was granted.
///
/// # Errors
/// Those of the service. Then it ends with its lease.
pub async fn withdraw<S: Service>(service: &S, id: u128) -> Result<(), S::Failure> {
    let command = Command::Cancel { target: RequestKey::Detached(id) };
    let (outcome, _) = change(service, new_key(), command).await?;
    if let Outcome::SessionOpened { session, .. } = outcome {
        close(service, session).await?;
    }
    Ok(())
}

/// Ends a session: its locks are released, and its requests withdrawn. False: it had ended. With the node that
/// answered.
///
/// # Errors
/// Those of the service.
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
