//! Sends a session's lock request and waits for its outcome.

use std::sync::Arc;
use std::time::Duration;

use dsync_core::Fault;
use dsync_core::lock::wait::{End, Limits, Wait};
use dsync_core::lock::{Command, DAY_MS, Lease, Outcome, RequestKey, Token};

use super::error::LockError;
use super::inner::Inner;
use crate::api::{LockReply, LockRequest};
use crate::client::CallOptions;
use crate::wait::{Waiter, drive};

/// The extra time allowed for a reply, beyond the wait that the request asks for.
const GRACE: Duration = Duration::from_secs(5);

/// A request in flight. Dropping it withdraws the request in the background, unless nothing remains
/// to be withdrawn.
struct Pending<'a> {
    session: &'a Arc<Inner>,
    key: RequestKey,
    /// The token of the grant being converted, if the request is a conversion.
    converting: Option<Token>,
    wait: Wait,
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if self.wait.withdrawal().is_some() {
            // Do not mark the request as answered yet: the cluster must keep its outcome until the
            // withdrawal completes.
            self.session.withdraw(self.key, self.converting);
        } else {
            self.session.mark_answered(self.key);
        }
    }
}

/// Sends a command that may be queued, and waits for its outcome. `waiting` is the short lease that
/// the command requests while queued. Returns `Cancelled` if the grant ended before it was
/// confirmed.
///
/// # Errors
/// `SessionLost`; `Timeout` if the cluster did not decide in time; `Fault`.
///
/// # Cancel safety
/// The request is withdrawn in the background.
pub(super) async fn send_and_await_outcome(
    session: &Arc<Inner>,
    command: Command,
    wait: Duration,
    waiting: Option<Duration>,
) -> Result<Outcome, LockError> {
    if !session.is_valid() {
        return Err(LockError::SessionLost);
    }
    // The cluster refuses longer waits.
    let time = wait.min(Duration::from_millis(DAY_MS))
        + if wait.is_zero() { session.client.call_timeout() } else { GRACE };
    let until = session.now() + time;
    // An owner can wait for only one request at a time, so let the withdrawals of earlier requests
    // finish first.
    tokio::select! {
        () = session.wait_for_background_requests() => {}
        () = session.wait_until_lost() => return Err(LockError::SessionLost),
        () = tokio::time::sleep(time) => return Err(LockError::Timeout),
    }
    let converting = if let Command::Convert { token, .. } = command { Some(token) } else { None };
    let request = session.new_request(command);
    let lease = waiting.map(|ttl| Lease { confirmed: session.now(), ttl });
    // Failed polls are retried without a limit of their own (`patience`), because the session's
    // lease already ends the wait if the cluster stops answering.
    let limits = Limits { until, parks: false, deadline: until, patience: Duration::MAX };
    let key = request.key;
    let wait = Wait::with_unsent_request(request, session.id, lease, limits);
    let mut pending = Pending { session, key, converting, wait };
    let waiter = SessionWaiter { session, until };
    let end = tokio::select! {
        end = drive(&waiter, &mut pending.wait) => end,
        () = session.wait_until_lost() => return Err(LockError::SessionLost),
    };
    if let Ok(End::Decided(Outcome::SessionExpired)) = end {
        session.end();
    }
    // After the machine resumes from suspension, the reply and the loss of the session can be ready
    // together. The loss takes precedence.
    if !session.is_valid() {
        return Err(LockError::SessionLost);
    }
    match end {
        Ok(End::Decided(outcome)) => Ok(outcome),
        Ok(End::Held { grants, .. }) => Ok(Outcome::Granted(grants)),
        Ok(_) => Ok(Outcome::Cancelled),
        Err(Failure(fault)) if fault.retryable && pending.wait.is_polling() => {
            Err(LockError::Timeout)
        }
        Err(Failure(fault)) => Err(fault.into()),
    }
}

struct SessionWaiter<'a> {
    session: &'a Inner,
    until: Duration,
}

struct Failure(Fault);

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        Self(fault)
    }
}

impl AsRef<Fault> for Failure {
    fn as_ref(&self) -> &Fault {
        &self.0
    }
}

impl Waiter for SessionWaiter<'_> {
    type Failure = Failure;

    fn now(&self) -> Duration {
        self.session.now()
    }

    async fn send(
        &self,
        request: LockRequest,
        timeout: Option<Duration>,
    ) -> Result<LockReply, Failure> {
        let usual = if let LockRequest::Await { wait_ms, .. } = request {
            Duration::from_millis(wait_ms) + GRACE
        } else {
            self.until.saturating_sub(self.now())
        };
        let options = CallOptions { timeout: timeout.unwrap_or(usual), ..CallOptions::default() };
        Ok(self.session.client.lock(request, options).await?.result?)
    }

    /// Sends the command with one of the session's sequence numbers as its idempotency key. With a
    /// random key, the cluster would have to keep the reply for minutes.
    async fn execute(&self, command: Command) -> Result<LockReply, Failure> {
        let request = self.session.new_request(command);
        let _answered = MarkAnsweredOnDrop(self.session, request.key);
        let reply = self.send(LockRequest::Do(request), None).await?;
        if reply == LockReply::Outcome(Outcome::SessionExpired) {
            self.session.end();
        }
        Ok(reply)
    }
}

/// Marks a request as answered when dropped, so that the cluster can discard the reply even if the
/// caller was cancelled.
struct MarkAnsweredOnDrop<'a>(&'a Inner, RequestKey);

impl Drop for MarkAnsweredOnDrop<'_> {
    fn drop(&mut self) {
        self.0.mark_answered(self.1);
    }
}
