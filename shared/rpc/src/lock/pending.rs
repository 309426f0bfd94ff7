//! Waits until a request is decided, also across lost connections and changes of leader.

use std::sync::Arc;
use std::time::Duration;

use dsync_core::lock::{Command, DAY_MS, Lookup, Outcome, Request};
use tokio::time::{Instant, sleep, sleep_until};

use super::error::LockError;
use super::inner::{Inner, ask};
use super::waiting_lease;
use crate::api::{LockReply, LockRequest};
use crate::client::CallOptions;
use crate::dial::millis;
use crate::lease::unexpected;

/// Maximum wait of one `Await`.
const SLICE: Duration = Duration::from_secs(5);
/// How much longer to wait for the `Timeout` of the cluster.
const GRACE: Duration = Duration::from_secs(5);
/// Pause before the next `Await` if one returned early.
const PAUSE: Duration = Duration::from_millis(50);

/// A request that is withdrawn in the background when this is dropped, unless it was decided.
struct Pending<'a> {
    session: &'a Arc<Inner>,
    request: Request,
    decided: bool,
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        if self.decided {
            self.session.answered(self.request.key);
            return;
        }
        let converting = if let Command::Convert { token, .. } = &self.request.command {
            Some(*token)
        } else {
            None
        };
        // It stays outstanding until it is withdrawn.
        self.session.withdraw(self.request.key, converting);
    }
}

/// Sends a command that may have to wait, and waits for its outcome.
///
/// # Errors
/// `SessionLost`; `Timeout` if the cluster did not decide in time; `Fault`.
///
/// # Cancel safety
/// The request is withdrawn in the background.
pub(super) async fn decide(
    session: &Arc<Inner>,
    command: Command,
    wait: Duration,
) -> Result<Outcome, LockError> {
    if !session.is_valid() {
        return Err(LockError::SessionLost);
    }
    // The cluster refuses longer waits.
    let longest = wait.min(Duration::from_millis(DAY_MS));
    let end = Instant::now()
        + longest
        + if wait.is_zero() { session.client.call_timeout() } else { GRACE };
    // An owner can wait for only one thing at a time, so earlier requests must be withdrawn first.
    tokio::select! {
        () = session.settled() => {}
        () = session.lost() => return Err(LockError::SessionLost),
        () = sleep_until(end) => return Err(LockError::Timeout),
    }
    let request = session.request(command);
    let mut pending = Pending { session, request, decided: false };
    let outcome = tokio::select! {
        outcome = confirmed(session, &pending.request, end) => outcome?,
        () = session.lost() => return Err(LockError::SessionLost),
    };
    // After the machine was suspended, the answer and the loss are there at the same time.
    if !session.is_valid() {
        return Err(LockError::SessionLost);
    }
    pending.decided = true;
    if outcome == Outcome::SessionExpired {
        session.end();
    }
    Ok(outcome)
}

/// The outcome of a request. If it has a short lease, that is renewed meanwhile, and its grant is confirmed.
async fn confirmed(
    session: &Arc<Inner>,
    request: &Request,
    end: Instant,
) -> Result<Outcome, LockError> {
    if !matches!(&request.command, Command::Lock(ask) if ask.waiting_ttl_ms > 0) {
        return settle(session, request, end).await;
    }
    let outcome = tokio::select! {
        outcome = settle(session, request, end) => outcome?,
        never = waiting_lease::keep(session) => match never {},
    };
    if let Outcome::Taken { grants, .. } = &outcome {
        waiting_lease::confirm(session, grants, end.saturating_duration_since(Instant::now()))
            .await?;
    }
    Ok(outcome)
}

async fn settle(
    session: &Arc<Inner>,
    request: &Request,
    end: Instant,
) -> Result<Outcome, LockError> {
    loop {
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(LockError::Timeout);
        }
        // It is sent again only if the cluster does not know it. The sequence number is the same,
        // so it takes effect once.
        let outcome = ask(&session.client, request.clone(), left).await?;
        if !matches!(outcome, Outcome::Queued { .. }) {
            return Ok(outcome);
        }
        if let Some(outcome) = await_decision(session, request, end).await? {
            return Ok(outcome);
        }
        sleep(PAUSE).await;
    }
}

/// Waits with several polls; `None`: the node does not know the request.
async fn await_decision(
    session: &Arc<Inner>,
    request: &Request,
    end: Instant,
) -> Result<Option<Outcome>, LockError> {
    loop {
        let began = Instant::now();
        let slice = end.saturating_duration_since(began).min(SLICE);
        if slice.is_zero() {
            return Err(LockError::Timeout);
        }
        let wait = LockRequest::Await { key: request.key, wait_ms: millis(slice) };
        let options = CallOptions { timeout: slice + GRACE, ..CallOptions::default() };
        let answer = session.client.lock(wait, options).await;
        match answer.and_then(|answer| answer.result) {
            Ok(LockReply::Lookup(Lookup::Done(outcome)))
                if !matches!(outcome, Outcome::Queued { .. }) =>
            {
                return Ok(Some(outcome));
            }
            Ok(LockReply::Lookup(Lookup::Unknown)) => return Ok(None),
            Ok(LockReply::Lookup(Lookup::Pending { .. } | Lookup::Done(_))) => {}
            Ok(other) => return Err(unexpected(&other).into()),
            Err(fault) if fault.retryable => tracing::debug!(%fault, "waiting on"),
            Err(fault) => return Err(fault.into()),
        }
        sleep(PAUSE.saturating_sub(began.elapsed())).await;
    }
}
