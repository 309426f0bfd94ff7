//! Waiting for the decision on a request, while its session is kept alive.

use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync::oneshot_acquire::keep_alive;
use dsync_core::Effect;
use dsync_core::lock::{Lookup, Outcome, RequestKey, SessionId, SessionView};
use dsync_ops::human::millis;
use dsync_ops::lock::service::{Locks, decided};
use dsync_ops::{Backend, Error, Result};
use tokio::time::Instant;

use super::acquire::Session;
use super::refusal;
use crate::gateways::http::backend::NodeBackend;
use crate::gateways::node::ANSWER_TIMEOUT;

/// Maximum wait of one request to a node.
const SLICE: Duration = Duration::from_secs(3);
/// Time for a node to answer, besides that wait. Then another one is asked, while the lease still lasts.
const ATTEMPT: Duration = Duration::from_secs(2);
/// Pause after a failed attempt.
const PAUSE: Duration = Duration::from_millis(100);
/// The subject of errors.
const WHAT: &str = "the request";
/// Maximum number of retries while a node does not know the request yet.
const UNKNOWN_MAX: u32 = 20;
/// Pause before that.
const SOON: Duration = Duration::from_millis(5);

/// The lease of a session, as far as this node knows: counted from when its renewal was asked for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lease {
    pub(super) confirmed: Instant,
    pub(super) ttl: Duration,
}

impl Lease {
    /// The lease of a session, by a view that was `asked` for then.
    pub(super) fn of(session: &SessionView, asked: Instant) -> Self {
        let [ttl, left] = [session.ttl_ms, session.expires_in_ms].map(Duration::from_millis);
        match asked.checked_sub(ttl.saturating_sub(left)) {
            Some(confirmed) => Self { confirmed, ttl },
            None => Self { confirmed: asked, ttl: left },
        }
    }

    /// Time until it ends.
    pub(super) fn left(&self) -> Duration {
        (self.confirmed + self.ttl).saturating_duration_since(Instant::now())
    }

    /// Renews the lease.
    ///
    /// # Errors
    /// 410: it has ended.
    pub(super) async fn renew(
        &mut self,
        backend: &dyn Backend,
        session: SessionId,
        what: &str,
    ) -> Result<()> {
        let confirmed = Instant::now();
        let ttl = keep_alive(&Locks(backend), session).await?;
        *self = Self { confirmed, ttl: ttl.ok_or_else(|| refusal::expired(what))? };
        Ok(())
    }
}

/// The state of a request after a wait.
#[derive(Debug)]
pub(super) enum Wait {
    /// It has an outcome.
    Decided(Outcome),
    /// It waits at that position.
    Pending(u32),
}

/// Waits for the decision until that time, and renews the session's lease by then.
pub(super) async fn wait(
    backend: &NodeBackend,
    key: RequestKey,
    session: &mut Session,
    position: u32,
    until: Instant,
) -> Result<Wait> {
    // Side by side: a poll of a node that has frozen must not hold up the renewal.
    let error = tokio::select! {
        polled = poll(backend, key, position, until) => match polled? {
            // A keep-alive waits for company in the log, which would delay a grant that comes now.
            pending @ Wait::Pending(_) if session.lease.left() > session.lease.ttl * 9 / 10 => {
                return Ok(pending);
            }
            Wait::Pending(position) => {
                match session.lease.renew(&backend.clone().renewed(), session.id, WHAT).await {
                    Ok(()) => return Ok(Wait::Pending(position)),
                    Err(error) => error,
                }
            }
            decided @ Wait::Decided(_) => return Ok(decided),
        },
        error = keep(backend, session) => error,
    };
    // A session ends with its only request, so the request may have been decided.
    let outcome = decided(&backend.clone().renewed(), key).await?;
    outcome.map(Wait::Decided).ok_or(error)
}

/// Renews the lease whenever that is due, and returns why that has failed for good.
async fn keep(backend: &NodeBackend, session: &mut Session) -> Error {
    // The interval never grows: a conversion renews other levels too, whose leases may be shorter.
    let mut pace = session.lease.ttl / 3;
    loop {
        pace = pace.min(session.lease.ttl / 3);
        tokio::time::sleep_until(session.lease.confirmed + pace.max(SOON)).await;
        match session.lease.renew(&within(backend, ATTEMPT), session.id, WHAT).await {
            Ok(()) => {}
            Err(error) if is_passing(backend, &error) => tokio::time::sleep(PAUSE).await,
            Err(error) => return error,
        }
    }
}

/// Asks for the decision until that time, or until no node has answered for as long as any request may take.
async fn poll(
    backend: &NodeBackend,
    key: RequestKey,
    mut position: u32,
    until: Instant,
) -> Result<Wait> {
    let (mut unknown, mut heard) = (0, Instant::now());
    loop {
        let slice = until.saturating_duration_since(Instant::now()).min(SLICE);
        let request = LockRequest::Await { key, wait_ms: millis(slice) };
        let served = match within(backend, slice + ATTEMPT).lock(request).await {
            Err(error) if is_passing(backend, &error) && heard.elapsed() < ANSWER_TIMEOUT => {
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            served => served?,
        };
        heard = Instant::now();
        let LockReply::Lookup(found) = served.reply else {
            return Err(Error::unexpected(&served.by));
        };
        match found {
            Lookup::Done(outcome) => return Ok(Wait::Decided(outcome)),
            Lookup::Pending { position: now } => position = now,
            Lookup::Unknown if unknown == UNKNOWN_MAX => return Err(refusal::expired(WHAT)),
            Lookup::Unknown => {
                unknown += 1;
                tokio::time::sleep(SOON).await;
            }
        }
        if Instant::now() >= until {
            return Ok(Wait::Pending(position));
        }
    }
}

/// The backend for one attempt.
fn within(backend: &NodeBackend, limit: Duration) -> NodeBackend {
    let mut attempt = backend.clone();
    attempt.until = backend.until.min(Instant::now() + limit);
    attempt
}

/// True if another attempt may succeed, and this request has the time for one.
fn is_passing(backend: &NodeBackend, error: &Error) -> bool {
    (error.fault.retryable || error.fault.effect == Effect::Unknown)
        && !backend.node.stop.is_cancelled()
        && Instant::now() + PAUSE < backend.until
}
