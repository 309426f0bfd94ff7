//! Waiting for the decision on a request, while its session is kept alive.

use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync::oneshot_acquire::keep_alive;
use dsync_core::lock::{Lookup, Outcome, RequestKey, SessionId};
use dsync_ops::human::millis;
use dsync_ops::lock::service::{Locks, decided};
use dsync_ops::{Backend, Error, Result};
use tokio::time::Instant;

use super::acquire::Session;
use super::refusal;

/// Maximum wait of one request to a node.
const SLICE: Duration = Duration::from_secs(5);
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
    backend: &dyn Backend,
    key: RequestKey,
    session: &mut Session,
    mut position: u32,
    until: Instant,
) -> Result<Wait> {
    let mut unknown = 0;
    // The interval never grows: a conversion renews other levels too, whose leases may be shorter.
    let pace = session.lease.ttl / 3;
    loop {
        let left = until.saturating_duration_since(Instant::now());
        let slice = left.min(SLICE).min(pace).min(session.lease.ttl / 3);
        let served = backend.lock(LockRequest::Await { key, wait_ms: millis(slice) }).await?;
        let LockReply::Lookup(found) = served.reply else {
            return Err(Error::unexpected(&served.by));
        };
        match found {
            Lookup::Done(outcome) => return Ok(Wait::Decided(outcome)),
            Lookup::Pending { position: now } => position = now,
            Lookup::Unknown if unknown == UNKNOWN_MAX => {
                return Err(refusal::expired("the request"));
            }
            Lookup::Unknown => {
                unknown += 1;
                tokio::time::sleep(SOON).await;
            }
        }
        let is_over = left.is_zero();
        if (is_over || session.lease.confirmed.elapsed() > pace.min(session.lease.ttl / 3))
            && let Err(error) = session.lease.renew(backend, session.id, "the request").await
        {
            // A session ends with its only request, so the request may have been decided.
            let outcome = decided(backend, key).await?;
            return outcome.map(Wait::Decided).ok_or(error);
        }
        if is_over {
            return Ok(Wait::Pending(position));
        }
    }
}
