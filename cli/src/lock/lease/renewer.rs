//! Renews a session's lease in the background, and reports when the session or one of its grants is
//! lost.

use std::time::Duration;

use dsync::api::{LockReply, LockRequest};
use dsync::lease::{await_change, has_ended, renew};
use dsync::net::Net;
use dsync::{CallOptions, Client};
use dsync_core::lock::{Grant, GrantStatus, Holder, Lease, SessionId, Token};
use dsync_core::protocol::name::Name;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::deadline;
use super::take::Acquired;

/// The longest sleep between checks of the lease. Tokio's timers stop while the machine is
/// suspended, but the lease keeps running.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Pause after a failed request.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The minimum time between asking the command to stop and the deadline that the maximum hold time
/// imposes.
const MAX_HOLD_MARGIN: Duration = Duration::from_millis(250);

/// The state of a lease, as the renewal task last saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LeaseState {
    /// The session's current lease.
    pub(crate) lease: Lease,
    /// Why the session was lost. It is set only once the loss is certain.
    pub(crate) lost: Option<String>,
    /// Set if an older request is about to take over one of the locks.
    pub(crate) revoked: Option<Revoked>,
    /// The error of the last renewal, if it failed.
    pub(crate) trouble: Option<String>,
    /// When the command must be asked to stop, so that its grace period ends before the maximum
    /// hold time does.
    pub(crate) hold_stop_at: Option<Duration>,
    /// Whether `hold_stop_at` has been reached, after which renewals no longer help.
    pub(crate) is_at_max_hold: bool,
}

/// The reason reported when a lock is lost because of `--max-hold`.
pub(crate) const MAX_HOLD_IS_OVER: &str = "the --max-hold limit was reached";

impl LeaseState {
    /// Returns the state at `now`, with the lease limited by the maximum hold time of the grants.
    pub(crate) fn with_max_hold(self, held: &Acquired, grace: Duration, now: Duration) -> Self {
        let Some(ends) = held.hold_ends else { return self };
        // A long grace period must not shorten the time for which the command may run.
        let grace = grace.min(held.lease.ttl.min(ends.saturating_sub(held.lease.confirmed)) / 3);
        // Limit the lease locally, because the cluster does not know the maximum hold time of a
        // command that re-entered a grant.
        let ttl = self.lease.ttl.min(ends.saturating_sub(self.lease.confirmed));
        let lease = Lease { ttl, ..self.lease };
        let last_lease = Lease { confirmed: ends.saturating_sub(ttl), ttl };
        let stop_at = last_lease.deadline().saturating_sub(grace.max(MAX_HOLD_MARGIN));
        Self { lease, hold_stop_at: Some(stop_at), is_at_max_hold: now >= stop_at, ..self }
    }
}

/// A lock that is being revoked in favour of an older request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Revoked {
    /// The name of the lock that is being revoked.
    pub(crate) lock: Name,
    /// The owner of the older request.
    pub(crate) by: Name,
    /// When the lock is taken away, on the boot clock.
    pub(crate) until: Duration,
}

/// Renews the lease of a session until this is dropped.
#[derive(Debug)]
pub(crate) struct LeaseRenewer {
    state: watch::Receiver<LeaseState>,
    task: JoinHandle<()>,
}

impl Drop for LeaseRenewer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl LeaseRenewer {
    /// Starts to renew a session's lease, and to watch its grants.
    pub(crate) fn start(
        client: &Client,
        net: &Net,
        session: SessionId,
        lease: Lease,
        grants: &[Grant],
    ) -> Self {
        let (sender, state) = watch::channel(LeaseState {
            lease,
            lost: None,
            revoked: None,
            trouble: None,
            hold_stop_at: None,
            is_at_max_hold: false,
        });
        let work = RenewalTask {
            client: client.clone(),
            net: net.clone(),
            session,
            grants: grants.to_vec(),
            sender,
        };
        Self { state, task: tokio::spawn(work.run()) }
    }

    /// Returns the current state of the lease.
    pub(crate) fn state(&self) -> LeaseState {
        self.state.borrow().clone()
    }

    /// Waits until the state of the lease changes.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn changed(&mut self) {
        if self.state.changed().await.is_err() {
            // The renewal task has ended because the lease was lost, which `state` reports. The
            // state will not change again.
            std::future::pending::<()>().await;
        }
    }
}

/// The background task that renews the lease and watches the grants.
struct RenewalTask {
    client: Client,
    net: Net,
    session: SessionId,
    grants: Vec<Grant>,
    sender: watch::Sender<LeaseState>,
}

impl RenewalTask {
    async fn run(self) {
        let mut watched: FuturesUnordered<_> =
            self.grants.iter().map(|grant| self.watch(grant)).collect();
        let lost = tokio::select! {
            why = self.renew() => why,
            Some(why) = watched.next() => why,
        };
        drop(watched);
        self.sender.send_modify(|lease_state| lease_state.lost = Some(lost));
    }

    /// Renews the lease. Returns the reason when the session is lost.
    async fn renew(&self) -> String {
        loop {
            let lease = self.sender.borrow().lease;
            let due = deadline::next_renewal_time(lease).saturating_sub(self.net.boot_time());
            tokio::time::sleep(due.min(POLL_INTERVAL)).await;
            if self.net.boot_time() >= deadline::next_renewal_time(lease)
                && let Some(why) = self.keep_alive(lease).await
            {
                return why;
            }
        }
    }

    /// Sends a keep-alive. Returns the reason if the session is lost.
    async fn keep_alive(&self, lease: Lease) -> Option<String> {
        let sent = self.net.boot_time();
        match renew(&self.client, self.session, lease).await {
            Ok(expires_in) => {
                self.sender.send_modify(|lease_state| {
                    lease_state.lease.acknowledge(sent, expires_in);
                    lease_state.trouble = None;
                });
                None
            }
            Err(fault) if has_ended(&fault) => Some(fault.message),
            Err(fault) => {
                self.sender.send_modify(|lease_state| lease_state.trouble = Some(fault.message));
                tokio::time::sleep(lease.retry_after().min(Duration::from_millis(500))).await;
                None
            }
        }
    }

    /// Watches a grant, which can be taken away by force or by wound-wait while the session is
    /// valid. Returns the reason when it is lost.
    async fn watch(&self, grant: &Grant) -> String {
        let mut known = GrantStatus::Held;
        let mut token = grant.token;
        // A re-entered lock is held by the session of an enclosing command.
        let holders = if grant.count > 1 { self.holders(&grant.lock).await } else { None };
        let holders = holders.unwrap_or_default();
        let of = holders.iter().find(|holder| holder.token == token).map(|holder| holder.session);
        loop {
            match await_change(&self.client, &grant.lock, token, &known).await {
                Some(GrantStatus::Gone) => match self.current_token(&grant.lock, of, token).await {
                    Some(new) => (known, token) = (GrantStatus::Held, new),
                    None => return lock_taken_away_message(&grant.lock, token.0),
                },
                Some(GrantStatus::Revoked { by, grace_ms }) => {
                    let until = self.net.boot_time() + Duration::from_millis(grace_ms);
                    let revoked = Revoked { lock: grant.lock.clone(), by: by.clone(), until };
                    self.sender.send_modify(|lease_state| {
                        lease_state.revoked.get_or_insert(revoked);
                    });
                    known = GrantStatus::Revoked { by, grace_ms };
                }
                Some(GrantStatus::Held) | None => {}
            }
        }
    }

    /// Returns the token with which this session, or the enclosing session `of`, still holds the
    /// lock. An upgrade changes the token. Returns `old` if the lookup fails.
    async fn current_token(&self, lock: &Name, of: Option<SessionId>, old: Token) -> Option<Token> {
        let Some(holders) = self.holders(lock).await else {
            tokio::time::sleep(RETRY_DELAY).await;
            return Some(old);
        };
        let is_own =
            |holder: &&Holder| holder.session == self.session || Some(holder.session) == of;
        holders.iter().find(is_own).map(|held| held.token)
    }

    /// Returns the holders of a lock, or `None` if the request fails.
    async fn holders(&self, lock: &Name) -> Option<Vec<Holder>> {
        let request = LockRequest::Get { lock: lock.clone() };
        let answer = self.client.lock(request, CallOptions::default()).await.ok()?;
        let LockReply::Lock(view) = answer.result.ok()? else { return None };
        Some(view.map_or_default(|view| view.holders))
    }
}

fn lock_taken_away_message(lock: &Name, token: u64) -> String {
    format!("{lock} was taken away: token {token} no longer holds it")
}
