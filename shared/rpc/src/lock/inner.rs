//! The state that the handles of a session share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use dsync_core::lock::{Command, Grant, Lease, Outcome, Request, RequestKey, SessionId, Token};
use dsync_core::protocol::name::Name;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::close_on_drop::CloseOnDrop;
use super::error::LockError;
use super::owners::Owners;
use super::seqs::Seqs;
use crate::api::{LockReply, LockRequest};
use crate::client::{CallOptions, Client};
use crate::lease::{CLOCK_CHECK_INTERVAL, unexpected_reply_error};

/// The state that a session's handles, guards and background tasks share.
pub(super) struct Inner {
    pub(super) client: Client,
    pub(super) id: SessionId,
    pub(super) owner: Name,
    pub(super) owners: Owners,
    /// Set once any lock was requested with `max_hold`, after which a re-entered lock may have one
    /// too.
    pub(super) has_max_hold: AtomicBool,
    lease: Mutex<Lease>,
    seqs: Mutex<Seqs>,
    /// Maps each token that a conversion has replaced to its new token, because guards may still
    /// hold the old one.
    upgraded: Mutex<BTreeMap<Token, Token>>,
    /// The number of request withdrawals that the cluster has not confirmed yet.
    withdrawals: watch::Sender<usize>,
    /// The number of lock releases that the cluster has not confirmed yet.
    releases: watch::Sender<usize>,
    /// Cancelled when the session is lost or closed.
    over: CancellationToken,
    /// The runtime that opened the session, because guards may be dropped on threads without a
    /// runtime.
    home: Option<Handle>,
}

impl Inner {
    pub(super) fn new(client: Client, id: SessionId, owner: Name, lease: Lease) -> Self {
        let seqs = Mutex::default();
        let over = CancellationToken::new();
        let lease = Mutex::new(lease);
        let withdrawals = watch::Sender::new(0);
        let releases = watch::Sender::new(0);
        let upgraded = Mutex::default();
        let home = Handle::try_current().ok();
        let has_max_hold = AtomicBool::new(false);
        Self {
            client,
            id,
            owner,
            owners: Owners::default(),
            has_max_hold,
            lease,
            seqs,
            upgraded,
            withdrawals,
            releases,
            over,
            home,
        }
    }

    /// Returns the runtime on which to send background requests.
    fn runtime(&self) -> Option<Handle> {
        Handle::try_current().ok().or_else(|| self.home.clone())
    }

    pub(super) fn lease(&self) -> Lease {
        *self.lease.lock()
    }

    pub(super) fn now(&self) -> Duration {
        self.client.net().boot_time()
    }

    pub(super) fn time_left(&self) -> Duration {
        if self.over.is_cancelled() {
            return Duration::ZERO;
        }
        self.lease().time_remaining(self.now())
    }

    pub(super) fn is_valid(&self) -> bool {
        !self.time_left().is_zero()
    }

    pub(super) async fn wait_until_lost(&self) {
        loop {
            let left = self.time_left();
            if left.is_zero() {
                return;
            }
            tokio::select! {
                () = self.over.cancelled() => return,
                () = tokio::time::sleep(left.min(CLOCK_CHECK_INTERVAL)) => {}
            }
        }
    }

    /// Ends the session.
    pub(super) fn end(&self) {
        self.over.cancel();
    }

    /// Returns whether the session is closed or lost.
    pub(super) fn is_over(&self) -> bool {
        self.over.is_cancelled()
    }

    /// Returns a token that is cancelled when the session ends.
    pub(super) fn cancellation_token(&self) -> CancellationToken {
        self.over.clone()
    }

    /// Records an acknowledged keep-alive that was sent at `sent` and extended the lease by
    /// `expires_in`.
    pub(super) fn record_keep_alive(&self, sent: Duration, expires_in: Duration) {
        self.lease.lock().acknowledge(sent, expires_in);
    }

    /// Creates a request with the next sequence number. It is outstanding until [`Self::mark_answered`].
    pub(super) fn new_request(&self, command: Command) -> Request {
        let mut seqs = self.seqs.lock();
        let key = RequestKey::Session { session: self.id, seq: seqs.next_outstanding() };
        Request { key, first_outstanding: seqs.first_outstanding(), command }
    }

    /// Marks a request as no longer outstanding, so that the cluster can discard its reply.
    pub(super) fn mark_answered(&self, key: RequestKey) {
        let RequestKey::Session { seq, .. } = key else { return };
        let mut seqs = self.seqs.lock();
        seqs.end(seq);
        if let Some(awaited) = seqs.poll_reply_backlog() {
            let key = RequestKey::Session { session: self.id, seq: seqs.next_untracked() };
            let first_outstanding = seqs.first_outstanding();
            drop(seqs);
            self.acknowledge_answers(Request {
                key,
                first_outstanding,
                command: Command::Acknowledge { awaited },
            });
        }
    }

    /// Tells the cluster in the background which answers it can delete. A failure does not matter,
    /// because the next call repeats it.
    fn acknowledge_answers(&self, request: Request) {
        let Some(runtime) = self.runtime() else { return };
        let client = self.client.clone();
        runtime.spawn(async move {
            if let Err(error) = send_lock_command(&client, request, client.call_timeout()).await {
                tracing::debug!(
                    %error,
                    "could not acknowledge lock replies, which the cluster keeps for retries"
                );
            }
        });
    }

    /// Returns the current token of the grant that was issued with `token`, following any
    /// conversions.
    pub(super) fn current_token(&self, mut token: Token) -> Token {
        let upgraded = self.upgraded.lock();
        while let Some(next) = upgraded.get(&token) {
            token = *next;
        }
        token
    }

    /// Records that a grant was converted, even if nobody waited for it any more.
    pub(super) fn record_conversion(&self, from: Token, grant: &Grant) {
        if grant.token != from {
            self.upgraded.lock().insert(from, grant.token);
        }
    }

    /// Forgets the conversions that led to `token`, after its grant was fully released.
    pub(super) fn forget_conversions(&self, token: Token) {
        let mut upgraded = self.upgraded.lock();
        let mut last = Some(token);
        while let Some(gone) = last {
            last = upgraded.iter().find(|(_, to)| **to == gone).map(|(from, _)| *from);
            last.and_then(|from| upgraded.remove(&from));
        }
    }

    /// Creates a request that releases one re-entry level of a grant.
    pub(super) fn new_release_request(&self, lock: Name, token: Token) -> Request {
        let token = Some(self.current_token(token));
        self.new_request(Command::Release { lock, token, owner: None, all: false })
    }

    /// Releases a grant in the background, after pending withdrawals, which may have changed its
    /// token. `begun` is the release request, if one was already sent.
    pub(super) fn release_in_background(
        self: &Arc<Self>,
        begun: Option<Request>,
        lock: Name,
        token: Token,
    ) {
        let Some(runtime) = self.runtime() else { return };
        let inner = Arc::clone(self);
        let at_once = || {
            (*self.withdrawals.borrow() == 0).then(|| self.new_release_request(lock.clone(), token))
        };
        let request = begun.or_else(at_once);
        self.releases.send_modify(|count| *count += 1);
        runtime.spawn(async move {
            let request = if let Some(request) = request {
                request
            } else {
                inner.wait_for_withdrawals().await;
                inner.new_release_request(lock, token)
            };
            inner.send(request, None).await;
            inner.releases.send_modify(|count| *count -= 1);
        });
    }

    /// Waits until no withdrawal or release is pending. A new request must not overtake them,
    /// because the cluster would count it as another acquisition by the current holder.
    pub(super) async fn wait_for_background_requests(&self) {
        self.wait_for_withdrawals().await;
        let mut releases = self.releases.subscribe();
        drop(releases.wait_for(|count| *count == 0).await);
    }

    /// Waits until no withdrawal is pending.
    pub(super) async fn wait_for_withdrawals(&self) {
        let mut withdrawals = self.withdrawals.subscribe();
        // The sender lives as long as `self`, so this cannot fail.
        drop(withdrawals.wait_for(|count| *count == 0).await);
    }

    /// Withdraws a request in the background. If the request is a conversion, `converting` is the
    /// token of the grant being converted.
    pub(super) fn withdraw(self: &Arc<Self>, target: RequestKey, converting: Option<Token>) {
        let Some(runtime) = self.runtime() else { return };
        let request = self.new_request(Command::Cancel { target });
        let inner = Arc::clone(self);
        self.withdrawals.send_modify(|count| *count += 1);
        runtime.spawn(async move {
            inner.send(request, converting).await;
            // Mark the target as answered only now. Otherwise a request that overtakes the
            // withdrawal could let the cluster delete the outcome that the withdrawal needs.
            inner.mark_answered(target);
            inner.withdrawals.send_modify(|count| *count -= 1);
        });
    }

    /// Sends a request until it is answered or the session ends.
    async fn send(&self, request: Request, converting: Option<Token>) {
        while self.is_valid() {
            match send_lock_command(&self.client, request.clone(), self.client.call_timeout()).await
            {
                Err(LockError::Fault(fault)) if fault.retryable => {
                    tracing::debug!(%fault, "a background lock request failed; retrying");
                    tokio::time::sleep(self.lease().retry_after()).await;
                }
                Ok(Outcome::Converted(grant)) => {
                    // The conversion completed before it could be withdrawn.
                    if let Some(from) = converting {
                        self.record_conversion(from, &grant);
                    }
                    break;
                }
                Ok(Outcome::Released { token, remaining: 0 }) => {
                    self.forget_conversions(token);
                    break;
                }
                _ => break,
            }
        }
        self.mark_answered(request.key);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if self.is_valid() {
            let request = self.new_request(Command::CloseSession);
            drop(CloseOnDrop::new(self.client.clone(), request, self.time_left()));
        }
    }
}

/// Sends one command. The client retries it if needed.
pub(super) async fn send_lock_command(
    client: &Client,
    request: Request,
    timeout: Duration,
) -> Result<Outcome, LockError> {
    let options = CallOptions { timeout, ..CallOptions::default() };
    let reply = client.lock(LockRequest::Do(request), options).await?.result?;
    let LockReply::Outcome(outcome) = reply else {
        return Err(unexpected_reply_error(&reply).into());
    };
    Ok(outcome)
}
