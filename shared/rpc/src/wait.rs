//! Performs the I/O for the [`Wait`] state machine: sends the requests that it asks for, and passes
//! it the replies and the current time.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use dsync_core::Fault;
use dsync_core::lock::wait::{Call, End, Next, Reply, Wait};
use dsync_core::lock::{Command, Grant, Request, SessionId};
use dsync_core::time::millis;
use futures::FutureExt as _;
use futures::future::{Fuse, try_join_all};

use crate::api::{LockReply, LockRequest};
use crate::lease::{CLOCK_CHECK_INTERVAL, has_ended, unexpected_reply_error};
use crate::oneshot_acquire::new_key;

/// Provides the clock and the access to the lock service for a caller that waits for a lock.
pub trait Waiter {
    /// The error type that the caller reports to its user.
    type Failure: AsRef<Fault> + From<Fault>;

    /// Returns the current time on the caller's clock.
    fn now(&self) -> Duration;

    /// Sends a request. If `timeout` is `None`, the caller's default timeout applies.
    fn send(
        &self,
        request: LockRequest,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<LockReply, Self::Failure>>;

    /// Sends a command with a new idempotency key.
    fn execute(&self, command: Command) -> impl Future<Output = Result<LockReply, Self::Failure>> {
        self.send(LockRequest::Do(Request { key: new_key(), first_outstanding: 0, command }), None)
    }

    /// Returns true if the caller is stopping, so that failed calls must not be retried.
    fn is_stopping(&self) -> bool {
        false
    }
}

/// Runs the `wait` state machine to completion.
///
/// # Errors
/// Returns the error of the last call if that call cannot be retried.
///
/// # Cancel safety
/// Whether the future completes or is dropped, [`Wait::withdrawal`] returns any cleanup that the
/// cluster still needs.
pub async fn drive<W: Waiter>(waiter: &W, wait: &mut Wait) -> Result<End, W::Failure> {
    let (mut call, mut renewal) = (pin!(Fuse::terminated()), pin!(Fuse::terminated()));
    loop {
        let now = waiter.now();
        match wait.next(now) {
            Next::End(end) => return Ok(end),
            Next::Call(next) => call.set(perform_call(waiter, next).fuse()),
            // The future is boxed because few requests wait long enough to need a renewal.
            Next::Renew { session, timeout } => {
                renewal.set(Box::pin(keep_alive(waiter, session, Some(timeout))).fuse());
            }
            Next::Idle(until) => tokio::select! {
                biased;
                reply = &mut call => match reply {
                    Ok(reply) => wait.on_reply(reply, waiter.now()),
                    Err(failure) => {
                        if !wait.on_call_failed(failure.as_ref(), waiter.now()) || waiter.is_stopping() {
                            return Err(failure);
                        }
                    }
                },
                left = &mut renewal => {
                    wait.on_renewal_result(left.as_ref().copied().map_err(AsRef::as_ref), waiter.now());
                }
                () = sleep(until.map(|until| until.saturating_sub(now))) => {}
            },
        }
    }
}

async fn sleep(time: Option<Duration>) {
    match time {
        Some(time) => tokio::time::sleep(time.min(CLOCK_CHECK_INTERVAL)).await,
        None => std::future::pending().await,
    }
}

async fn perform_call<W: Waiter>(waiter: &W, call: Call) -> Result<Reply, W::Failure> {
    let reply = match call {
        Call::Ask(request) => waiter.send(LockRequest::Do(request), None).await?,
        Call::Poll { key, wait } => {
            waiter.send(LockRequest::Await { key, wait_ms: millis(wait) }, None).await?
        }
        Call::Confirm(command) => waiter.execute(command).await?,
        Call::KeepAlive(session) => {
            return keep_alive(waiter, session, None).await.map(Reply::KeptAlive);
        }
        Call::Validate(grants) => {
            let checks: Vec<_> = grants.into_iter().map(|grant| is_held(waiter, grant)).collect();
            return Ok(Reply::Valid(!try_join_all(checks).await?.contains(&false)));
        }
    };
    if let LockReply::Lookup(found) = reply {
        return Ok(Reply::Lookup(found));
    }
    let LockReply::Outcome(outcome) = reply else {
        return Err(unexpected_reply_error(&reply).into());
    };
    Ok(Reply::Outcome(outcome))
}

async fn is_held<W: Waiter>(waiter: &W, grant: Grant) -> Result<bool, W::Failure> {
    let request = LockRequest::Validate { lock: grant.lock, token: grant.token };
    let reply = waiter.send(request, None).await?;
    let LockReply::Valid(holder) = reply else { return Err(unexpected_reply_error(&reply).into()) };
    Ok(holder.is_some())
}

/// Renews the session. Returns the remaining lease, or `None` if the session has ended.
async fn keep_alive<W: Waiter>(
    waiter: &W,
    session: SessionId,
    timeout: Option<Duration>,
) -> Result<Option<Duration>, W::Failure> {
    match waiter.send(LockRequest::KeepAlive { session }, timeout).await {
        Ok(LockReply::KeptAlive { expires_in_ms }) => {
            Ok(Some(Duration::from_millis(expires_in_ms)))
        }
        Ok(reply) => Err(unexpected_reply_error(&reply).into()),
        Err(failure) if has_ended(failure.as_ref()) => Ok(None),
        Err(failure) => Err(failure),
    }
}
