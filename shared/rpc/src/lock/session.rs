//! Sessions: the lease that all locks of a client depend on.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dsync_core::lock::{
    Command, DEFAULT_TTL_MS, Holder, Lease, Mode, Outcome, Policy, Request, RequestKey, SessionId,
    Token,
};
use dsync_core::protocol::name::Name;
use dsync_core::time::millis;
use dsync_core::{Code, Fault};

use super::close_on_drop::CloseOnDrop;
use super::error::LockError;
use super::guard::LockGuard;
use super::inner::{Inner, send_lock_command};
use super::keepalive::keep_alive;
use crate::api::{LockReply, LockRequest};
use crate::client::{CallOptions, Client};
use crate::lease::unexpected_reply_error;

/// Options of a new session.
#[derive(Debug, Clone)]
pub struct SessionOptions {
    /// The duration of the lease, from 1 s to 24 h. The session ends if the cluster receives no
    /// keep-alive for this long.
    pub ttl: Duration,
    /// A human-readable label for the owner, such as `user@host`.
    pub owner: String,
    /// A free-form description of at most 4 096 bytes.
    pub meta: String,
}

impl SessionOptions {
    /// Creates options with a lease of 15 s for this owner.
    pub fn new(owner: impl Into<String>) -> Self {
        let ttl = Duration::from_millis(DEFAULT_TTL_MS);
        Self { ttl, owner: owner.into(), meta: String::new() }
    }

    /// Sets the lease.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = ttl;
        self
    }

    /// Sets the description.
    #[must_use]
    pub fn meta(mut self, meta: impl Into<String>) -> Self {
        self.meta = meta.into();
        self
    }
}

/// Options of a request for a lock. To attach a note to the grant, use [`Session::with_note`].
#[derive(Debug, Clone)]
pub struct Acquire {
    /// The mode in which the lock is requested.
    pub mode: Mode,
    /// The maximum wait, up to 24 h. Zero fails immediately if the lock is unavailable.
    pub wait: Duration,
    /// What to do if the lock is held.
    pub policy: Policy,
    /// The age for wound-wait and wait-die, or 0 for the session's age. Use the same age for
    /// retries.
    pub age: u64,
    /// The lock is released after this time, even if the session is still valid.
    pub max_hold: Option<Duration>,
    /// The name of the owner within the session. With `None`, the request is an owner of its own.
    pub owner: Option<String>,
}

impl Acquire {
    /// Creates options for this mode, with a wait of 30 s.
    pub const fn mode(mode: Mode) -> Self {
        let wait = Duration::from_secs(30);
        Self { mode, wait, policy: Policy::Detect, age: 0, max_hold: None, owner: None }
    }

    /// Creates options for an exclusive lock.
    pub const fn exclusive() -> Self {
        Self::mode(Mode::Exclusive)
    }

    /// Creates options for a shared lock.
    pub const fn shared() -> Self {
        Self::mode(Mode::Shared)
    }

    /// Sets the maximum wait.
    #[must_use]
    pub const fn wait(mut self, wait: Duration) -> Self {
        self.wait = wait;
        self
    }

    /// Sets the maximum time for which the lock is held, even if the session is still valid. This
    /// keeps a hung task from holding the lock forever.
    #[must_use]
    pub const fn max_hold(mut self, max_hold: Duration) -> Self {
        self.max_hold = Some(max_hold);
        self
    }

    /// Sets the policy, which decides what happens if the lock is already held.
    #[must_use]
    pub const fn policy(mut self, policy: Policy) -> Self {
        self.policy = policy;
        self
    }

    /// Names the owner, which stands for one thread of execution. An owner re-enters the locks that
    /// it holds, and waits for one request at a time. The cluster detects deadlocks between owners,
    /// so give one name to locks that are acquired one after another.
    #[must_use]
    pub fn owner(mut self, name: impl Into<String>) -> Self {
        self.owner = Some(name.into());
        self
    }
}

/// A lease under which a client acquires locks. See the [module documentation](crate::lock) for an
/// example.
///
/// Tasks can share a session through its clones. Each request is an owner of its own, and so
/// excludes the others, unless it [names its owner](Acquire::owner()). Owners that are active at
/// the same time are shown with a number after the session's label, as in `billing#2`.
///
/// The session renews its lease in the background each time a third of the lease has elapsed. When
/// the last clone and the last guard are dropped, the session is closed in the background. A
/// runtime that is shutting down waits up to a second for that.
#[derive(Clone)]
pub struct Session {
    pub(super) inner: Arc<Inner>,
    /// The note of the locks that this handle acquires.
    pub(super) note: Arc<str>,
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("id", &self.inner.id)
            .field("owner", &self.inner.owner)
            .field("valid", &self.is_valid())
            .finish_non_exhaustive()
    }
}

impl Session {
    /// Opens a session.
    ///
    /// # Errors
    /// `Fault`: `InvalidArgument` if the owner is not a valid name or the lease is out of range;
    /// `Unavailable` or `Timeout` if no node answers for the cluster within the client's timeout.
    ///
    /// # Cancel safety
    /// If the session was already opened, it ends with its lease.
    pub async fn open(client: &Client, options: SessionOptions) -> Result<Self, LockError> {
        let owner = Name::parse("owner", &options.owner)?;
        let request = Request {
            key: RequestKey::Detached(rand::random()),
            first_outstanding: 0,
            command: Command::OpenSession {
                ttl_ms: millis(options.ttl),
                owner: owner.clone(),
                meta: options.meta,
                ephemeral: false,
            },
        };
        let sent = client.net().boot_time();
        let outcome = send_lock_command(client, request, client.call_timeout()).await?;
        let Outcome::SessionOpened { session: id, ttl_ms } = outcome else {
            return Err(LockError::from_outcome(outcome));
        };
        let lease = Lease { confirmed: sent, ttl: Duration::from_millis(ttl_ms) };
        let inner = Arc::new(Inner::new(client.clone(), id, owner, lease));
        tokio::spawn(keep_alive(Arc::downgrade(&inner)));
        Ok(Self { inner, note: Arc::default() })
    }

    /// Returns a clone that acquires its locks with a note, such as the address of a leader. Others
    /// read it with [`holders`](super::holders) or `dsctl lock show`. A note has at most 1 024
    /// bytes.
    #[must_use]
    pub fn with_note(&self, note: &str) -> Self {
        Self { inner: Arc::clone(&self.inner), note: note.into() }
    }

    /// Returns the session's id.
    pub fn id(&self) -> SessionId {
        self.inner.id
    }

    /// Returns the session's owner label.
    pub fn owner(&self) -> &Name {
        &self.inner.owner
    }

    /// Returns the duration of the lease.
    pub fn ttl(&self) -> Duration {
        self.inner.lease().ttl
    }

    /// Returns the time, on the network's boot clock, after which others may get the locks. Every
    /// acknowledged keep-alive extends it.
    pub fn deadline(&self) -> Duration {
        self.inner.lease().deadline()
    }

    /// Returns the time until [`Self::deadline`].
    pub fn time_left(&self) -> Duration {
        self.inner.time_left()
    }

    /// Returns whether the lease is still valid. While it is, nobody else can be granted this
    /// session's locks unless they are revoked, which [`LockGuard::lost`] reports.
    ///
    /// The result can be outdated immediately: see the module's documentation on fencing.
    pub fn is_valid(&self) -> bool {
        self.inner.is_valid()
    }

    /// Waits until the session is no longer valid: it was closed, has expired at the cluster, or
    /// its deadline has passed without an acknowledged keep-alive.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn lost(&self) {
        self.inner.wait_until_lost().await;
    }

    /// Closes the session: withdraws its requests and releases its locks, without the lock-delay
    /// that follows an expired lease.
    ///
    /// # Errors
    /// Returns `Fault` if the cluster did not confirm the close. The session then ends when its
    /// lease expires.
    ///
    /// # Cancel safety
    /// The session is no longer valid in any case, and is closed in the background.
    pub async fn close(self) -> Result<(), LockError> {
        if self.inner.is_over() {
            return Ok(());
        }
        let request = self.inner.new_request(Command::CloseSession);
        self.inner.end();
        let close_on_drop =
            CloseOnDrop::new(self.inner.client.clone(), request, self.inner.client.call_timeout());
        let outcome = close_on_drop.send().await?;
        if matches!(outcome, Outcome::SessionClosed | Outcome::SessionExpired) {
            return Ok(());
        }
        Err(LockError::from_outcome(outcome))
    }

    /// Acquires a lock, and waits for it if necessary.
    ///
    /// # Errors
    /// `Timeout`, `WouldBlock` (with a wait of zero), `Deadlock`, `Wounded`, `SessionLost`; `Fault`
    /// for an invalid request (`InvalidArgument`, `LimitReached`), or if no node answers. After an
    /// error nothing is held; a lock that was granted nevertheless is released in the background.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the request in the background, or releases the lock if it was
    /// already granted.
    pub async fn acquire(&self, lock: &str, how: &Acquire) -> Result<LockGuard, LockError> {
        self.acquire_many(&[(lock, how.mode)], how).await?.pop().ok_or_else(missing_grant_error)
    }

    /// Acquires a lock without waiting. Returns `None` if the request would have to wait.
    ///
    /// # Errors
    /// Same as [`Self::acquire`].
    ///
    /// # Cancel safety
    /// Like [`Self::acquire`].
    pub async fn try_acquire(
        &self,
        lock: &str,
        how: &Acquire,
    ) -> Result<Option<LockGuard>, LockError> {
        match self.acquire(lock, &how.clone().wait(Duration::ZERO)).await {
            Ok(guard) => Ok(Some(guard)),
            Err(LockError::WouldBlock { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Acquires several locks, either all or none, so that two such requests never deadlock each
    /// other.
    ///
    /// `how.mode` is ignored. The guards are in the order of the locks; the limit is 64.
    ///
    /// # Errors
    /// Same as [`Self::acquire`].
    ///
    /// # Cancel safety
    /// Like [`Self::acquire`].
    pub async fn acquire_many(
        &self,
        locks: &[(&str, Mode)],
        how: &Acquire,
    ) -> Result<Vec<LockGuard>, LockError> {
        self.request_locks(locks, how).await
    }

    /// Returns the holder that has `token`, or `None` if the token does not currently hold the
    /// lock.
    ///
    /// # Errors
    /// Returns `Fault` if the name is invalid or the request fails.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn validate(&self, lock: &str, token: Token) -> Result<Option<Holder>, LockError> {
        let request = LockRequest::Validate { lock: Name::parse("lock", lock)?, token };
        let options =
            CallOptions { timeout: self.inner.client.call_timeout(), ..CallOptions::default() };
        let reply = self.inner.client.lock(request, options).await?.result?;
        let LockReply::Valid(holder) = reply else {
            return Err(unexpected_reply_error(&reply).into());
        };
        Ok(holder)
    }
}

fn missing_grant_error() -> LockError {
    Fault::new(Code::Internal, "the node reported success but returned no lock grant").into()
}
