//! Guards of held locks.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::lock::{Command, Grant, GrantStatus, Mode, Outcome, Request, Token};
use dsync_core::protocol::name::Name;
use dsync_core::time::millis;

use super::error::LockError;
use super::inner::{Inner, send_lock_command};
use super::owners::Owner;
use super::pending::send_and_await_outcome;
use crate::lease::{CLOCK_CHECK_INTERVAL, await_change};

/// How a lock was lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    /// The session's lease has expired, or was not renewed in time.
    Session,
    /// The lock was acquired with wound-wait, and an older request wants it: it is taken away after
    /// `grace`, unless it is released before.
    Revoked {
        /// The owner of the older request.
        by: Name,
        /// The time until the lock is revoked, measured when the node sent this notification.
        /// Slightly less remains when it arrives.
        grace: Duration,
    },
    /// The lock was force-released, or was held for longer than its `max_hold`.
    Taken,
}

/// A held lock. It is released when the guard is released or dropped, or when the session ends.
///
/// Dropping the guard releases the lock in the background; [`LockGuard::release`] waits until it is
/// released.
pub struct LockGuard {
    session: Arc<Inner>,
    /// Keeps other requests from getting the holder's label, with which they would enter the lock.
    /// The label is free once the release has begun, because new requests wait for it.
    owner: Owner,
    grant: Grant,
    /// The release request, once it has been sent. A retry must resend the same request.
    releasing: Option<Request>,
    released: bool,
    /// The time on the boot clock at which the grant's `max_hold` expires.
    ends_at: Option<Duration>,
}

impl fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockGuard")
            .field("grant", &self.grant)
            .field("valid", &self.is_valid())
            .finish_non_exhaustive()
    }
}

impl LockGuard {
    pub(super) fn new(session: Arc<Inner>, owner: Owner, grant: Grant) -> Self {
        Self { session, owner, grant, releasing: None, released: false, ends_at: None }
    }

    /// Records when the grant's `max_hold` expires.
    pub(super) const fn set_hold_deadline(&mut self, at: Duration) {
        self.ends_at = Some(at);
    }

    fn hold_left(&self) -> Duration {
        self.ends_at.map_or(Duration::MAX, |at| at.saturating_sub(self.session.now()))
    }

    /// Returns the lock's name.
    pub fn name(&self) -> &Name {
        &self.grant.lock
    }

    /// Returns the fencing token. Pass it to the resource that the lock protects.
    pub fn token(&self) -> Token {
        self.grant.token
    }

    /// Returns the mode of the lock.
    pub fn mode(&self) -> Mode {
        self.grant.mode
    }

    /// Returns the owner's reentrant hold count at the time of this grant, which is 1 for the first
    /// acquisition.
    pub fn count(&self) -> u32 {
        self.grant.count
    }

    /// Returns whether the [session's lease is valid](super::Session::is_valid) and `max_hold` has
    /// not elapsed. A lock can also be revoked from a valid session, by force or by wound-wait,
    /// which [`LockGuard::lost`] reports.
    pub fn is_valid(&self) -> bool {
        self.session.is_valid() && !self.hold_left().is_zero()
    }

    /// Waits until the lock is lost or will be soon: stop using what it protects.
    ///
    /// # Time
    /// A loss by force or wound-wait is reported within a round trip after its commit, or some
    /// seconds later if the node that is asked is cut off. After a force-release, nobody gets the
    /// lock for the cluster's lock-delay.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn lost(&self) -> Loss {
        tokio::select! {
            () = self.session.wait_until_lost() => Loss::Session,
            () = self.wait_for_hold_expiry() => Loss::Taken,
            loss = self.wait_for_revocation() => loss,
        }
    }

    /// Waits until `max_hold` expires. This uses only the local clock, because the node that is
    /// polled may be partitioned from the cluster.
    async fn wait_for_hold_expiry(&self) {
        if self.ends_at.is_none() {
            return std::future::pending().await;
        }
        while !self.hold_left().is_zero() {
            tokio::time::sleep(self.hold_left().min(CLOCK_CHECK_INTERVAL)).await;
        }
    }

    async fn wait_for_revocation(&self) -> Loss {
        loop {
            let token = self.session.current_token(self.grant.token);
            let client = &self.session.client;
            match await_change(client, &self.grant.lock, token, &GrantStatus::Held).await {
                // The token is gone only because another guard of the same grant has converted the
                // grant.
                Some(GrantStatus::Gone)
                    if self.session.current_token(self.grant.token) != token => {}
                Some(GrantStatus::Gone) => return Loss::Taken,
                Some(GrantStatus::Revoked { by, grace_ms }) => {
                    return Loss::Revoked { by, grace: Duration::from_millis(grace_ms) };
                }
                Some(GrantStatus::Held) | None => {}
            }
        }
    }

    /// Releases the lock, and waits for the confirmation.
    ///
    /// # Errors
    /// Returns `NotHolder` or `SessionLost` if the lock was already lost. Returns `Fault` if the
    /// release was not confirmed, in which case it is retried in the background.
    ///
    /// # Cancel safety
    /// The release continues in the background.
    pub async fn release(mut self) -> Result<(), LockError> {
        // A withdrawn conversion may still have changed the token.
        drop(
            tokio::time::timeout(
                self.session.client.call_timeout(),
                self.session.wait_for_withdrawals(),
            )
            .await,
        );
        let session = &self.session;
        let grant = &self.grant;
        let release = || session.new_release_request(grant.lock.clone(), grant.token);
        let request = self.releasing.get_or_insert_with(release).clone();
        let outcome = send_lock_command(
            &self.session.client,
            request.clone(),
            self.session.client.call_timeout(),
        )
        .await?;
        self.released = true;
        self.session.mark_answered(request.key);
        if let Outcome::Released { token, remaining: 0 } = outcome {
            self.session.forget_conversions(token);
        }
        if outcome == Outcome::SessionExpired {
            self.session.end();
        }
        if matches!(outcome, Outcome::Released { .. }) {
            return Ok(());
        }
        Err(LockError::from_outcome(outcome))
    }

    /// Converts the lock between the shared and exclusive modes. A conversion to `Shared` is
    /// immediate. A conversion to `Exclusive` waits, ahead of all other requests, until the other
    /// shared holders have released the lock, and assigns a new token.
    ///
    /// # Errors
    /// `Deadlock`: another shared holder is already converting. `Timeout`, `NotHolder`,
    /// `SessionLost`, `Fault`. After an error the lock is held as before, except after `NotHolder`
    /// and `SessionLost`.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the conversion in the background. It may already have
    /// happened: then [`Self::token`] is stale, and the resource rejects it. The guard still
    /// releases the lock.
    pub async fn convert(&mut self, to: Mode, wait: Duration) -> Result<(), LockError> {
        // A withdrawn conversion may still have changed the token.
        drop(
            tokio::time::timeout(
                self.session.client.call_timeout(),
                self.session.wait_for_withdrawals(),
            )
            .await,
        );
        let lock = self.grant.lock.clone();
        let token = self.session.current_token(self.grant.token);
        let command = Command::Convert { lock, token, to, wait_ms: millis(wait) };
        let outcome = send_and_await_outcome(&self.session, command, wait, None).await?;
        if let Outcome::Converted(grant) = outcome {
            self.session.record_conversion(token, &grant);
            self.grant = grant;
            return Ok(());
        }
        Err(LockError::from_outcome(outcome))
    }

    /// Keeps the lock without a guard. It is held until the session ends, or until someone releases
    /// it with the returned token.
    pub fn leak(mut self) -> Token {
        self.released = true;
        self.owner.add_user();
        self.session.current_token(self.grant.token)
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        if !self.released {
            let lock = self.grant.lock.clone();
            let token = self.grant.token;
            self.session.release_in_background(self.releasing.take(), lock, token);
        }
    }
}
