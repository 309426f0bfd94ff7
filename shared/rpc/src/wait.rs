//! Drives a [`Wait`], which has the rules: sends what it says, and tells it the answers and the time.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use dsync_core::Fault;
use dsync_core::lock::wait::{Call, End, Next, Reply, Wait};
use dsync_core::lock::{Command, Grant, Request, SessionId};
use futures::FutureExt as _;
use futures::future::{Fuse, try_join_all};

use crate::api::{LockReply, LockRequest};
use crate::dial::millis;
use crate::lease::{CLOCK_CHECK_INTERVAL, has_ended, unexpected};
use crate::oneshot_acquire::new_key;

/// The clock of a caller that waits, and its way to the lock service.
pub trait Waiter {
    /// The error type that the caller reports to its user.
    type Failure: AsRef<Fault> + From<Fault>;

    /// The time.
    fn now(&self) -> Duration;

    /// Sends a request. Without a `timeout`, it has the caller's usual one.
    fn send(
        &self,
        request: LockRequest,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<LockReply, Self::Failure>>;

    /// Sends a command under a new key.
    fn execute(&self, command: Command) -> impl Future<Output = Result<LockReply, Self::Failure>> {
        self.send(LockRequest::Do(Request { key: new_key(), first_outstanding: 0, command }), None)
    }

    /// True if nothing that fails may be tried again.
    fn is_stopping(&self) -> bool {
        false
    }
}

/// Runs a wait to its end.
///
/// # Errors
/// The failure of the last call.
///
/// # Cancel safety
/// However it ends, [`Wait::withdrawal`] says what may be left in the cluster.
pub async fn drive<W: Waiter>(waiter: &W, wait: &mut Wait) -> Result<End, W::Failure> {
    let (mut call, mut renewal) = (pin!(Fuse::terminated()), pin!(Fuse::terminated()));
    loop {
        let now = waiter.now();
        match wait.next(now) {
            Next::End(end) => return Ok(end),
            Next::Call(next) => call.set(perform(waiter, next).fuse()),
            // Boxed, because few requests wait for so long.
            Next::Renew { session, timeout } => {
                renewal.set(Box::pin(keep_alive(waiter, session, Some(timeout))).fuse());
            }
            Next::Idle(until) => tokio::select! {
                biased;
                reply = &mut call => match reply {
                    Ok(reply) => wait.answered(reply, waiter.now()),
                    Err(failure) => {
                        if !wait.failed(failure.as_ref(), waiter.now()) || waiter.is_stopping() {
                            return Err(failure);
                        }
                    }
                },
                left = &mut renewal => {
                    wait.renewed(left.as_ref().copied().map_err(AsRef::as_ref), waiter.now());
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

async fn perform<W: Waiter>(waiter: &W, call: Call) -> Result<Reply, W::Failure> {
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
    let LockReply::Outcome(outcome) = reply else { return Err(unexpected(&reply).into()) };
    Ok(Reply::Outcome(outcome))
}

async fn is_held<W: Waiter>(waiter: &W, grant: Grant) -> Result<bool, W::Failure> {
    let request = LockRequest::Validate { lock: grant.lock, token: grant.token };
    let reply = waiter.send(request, None).await?;
    let LockReply::Valid(holder) = reply else { return Err(unexpected(&reply).into()) };
    Ok(holder.is_some())
}

/// Returns what is left of the lease; `None`: the session has ended.
async fn keep_alive<W: Waiter>(
    waiter: &W,
    session: SessionId,
    timeout: Option<Duration>,
) -> Result<Option<Duration>, W::Failure> {
    match waiter.send(LockRequest::KeepAlive { session }, timeout).await {
        Ok(LockReply::KeptAlive { expires_in_ms }) => {
            Ok(Some(Duration::from_millis(expires_in_ms)))
        }
        Ok(reply) => Err(unexpected(&reply).into()),
        Err(failure) if has_ended(failure.as_ref()) => Ok(None),
        Err(failure) => Err(failure),
    }
}
