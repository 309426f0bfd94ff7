//! Acquires locks for a `Session`: builds the `Acquire` command from the caller's options, and
//! wraps each grant in a `LockGuard`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dsync_core::Fault;
use dsync_core::lock::{
    self, Command, DAY_MS, DEFAULT_TTL_MS, Grant, LockSpec, Mode, Outcome, Requester,
};
use dsync_core::protocol::name::Name;
use dsync_core::time::millis;
use tokio::time::Instant;

use super::error::LockError;
use super::guard::LockGuard;
use super::holders::holders;
use super::pending::send_and_await_outcome;
use super::session::{Acquire, Session};
use crate::oneshot_acquire::WAITING;

/// If a grant arrives within this time, its `max_hold` is counted from the request. For a slower
/// grant, the cluster is asked for the remaining hold time.
const IMMEDIATE_GRANT_MAX: Duration = Duration::from_millis(100);

impl Session {
    pub(super) async fn request_locks(
        &self,
        locks: &[(&str, Mode)],
        how: &Acquire,
    ) -> Result<Vec<LockGuard>, LockError> {
        let wants: Result<Vec<_>, Fault> = locks
            .iter()
            .map(|(lock, mode)| Ok(LockSpec { lock: Name::parse("lock", lock)?, mode: *mode }))
            .collect();
        let name = how.owner.as_deref().map(|name| Name::parse("owner", name)).transpose()?;
        let owner = self.inner.owners.claim(name, &self.inner.owner)?;
        let sent = self.inner.now();
        let grants = self.request_grants(&wants?, owner.label(), how).await?;
        // Create the guards first, so that they release the locks if this future is cancelled.
        let guard = |grant| LockGuard::new(Arc::clone(&self.inner), owner.clone(), grant);
        let mut guards: Vec<_> = grants.into_iter().map(guard).collect();
        let max_hold = how.max_hold.filter(|hold| !hold.is_zero());
        if max_hold.is_some() {
            self.inner.has_max_hold.store(true, Ordering::Relaxed);
        }
        for guard in &mut guards {
            if let Some(end) = self.max_hold_deadline(guard, sent, max_hold).await {
                guard.set_hold_deadline(end);
            }
        }
        Ok(guards)
    }

    async fn request_grants(
        &self,
        wants: &[LockSpec],
        owner: &Name,
        how: &Acquire,
    ) -> Result<Vec<Grant>, LockError> {
        // While a request is queued it can use a short lease, so that a dead waiter soon leaves the
        // queue. Confirming the grant then costs an extra round trip, so ask for that only if the
        // session's own lease is long.
        let is_short = millis(self.ttl()) > DEFAULT_TTL_MS && !how.wait.is_zero();
        let began = Instant::now();
        let mut wait = how.wait;
        loop {
            let command = self.acquire_command(wants.to_vec(), owner.clone(), how, wait, is_short);
            match send_and_await_outcome(&self.inner, command, wait, is_short.then_some(WAITING))
                .await
            {
                Ok(Outcome::Granted(grants)) => return Ok(grants),
                // This program was paused for longer than the short lease of its queued request, so
                // the cluster has cancelled the request. Queue again for the rest of the wait.
                Ok(Outcome::Cancelled) if is_short => {
                    wait = how.wait.min(Duration::from_millis(DAY_MS));
                    wait = wait.saturating_sub(began.elapsed());
                    if wait.is_zero() {
                        return Err(LockError::Timeout);
                    }
                }
                other => return Err(LockError::from_outcome(other?)),
            }
        }
    }

    fn acquire_command(
        &self,
        wants: Vec<LockSpec>,
        owner: Name,
        &Acquire { policy, age, max_hold, .. }: &Acquire,
        wait: Duration,
        is_short: bool,
    ) -> Command {
        Command::from(lock::Acquire {
            wait_ms: millis(wait),
            policy,
            max_hold_ms: max_hold.map_or(0, millis),
            waiting_ttl_ms: if is_short { millis(WAITING) } else { 0 },
            note: self.note.to_string(),
            ..lock::Acquire::new(wants, Requester::Owner { owner, age })
        })
    }

    /// Returns the time on the boot clock at which the grant's `max_hold` expires, if it has one.
    /// `sent` is the time at which the lock was requested.
    async fn max_hold_deadline(
        &self,
        guard: &LockGuard,
        sent: Duration,
        max_hold: Option<Duration>,
    ) -> Option<Duration> {
        // A re-entered lock keeps its original hold time.
        let asked = self.inner.now();
        let is_new = guard.count() == 1;
        let own = max_hold.filter(|_| is_new);
        if own.is_some() && asked.saturating_sub(sent) <= IMMEDIATE_GRANT_MAX {
            return own.map(|hold| sent.saturating_add(hold));
        }
        if own.is_none() && (is_new || !self.inner.has_max_hold.load(Ordering::Relaxed)) {
            return None;
        }
        let Ok(all) = holders(&self.inner.client, guard.name().as_str()).await else {
            // The holders could not be read, so count the hold time from now. The lock-delay covers
            // the usual latency of the grant's reply.
            return own.map(|hold| asked.saturating_add(hold));
        };
        let found = all.iter().find(|one| one.holder.token == guard.token());
        let left = found.map_or(own, |found| found.hold_left_ms.map(Duration::from_millis));
        left.map(|left| asked.saturating_add(left))
    }
}
