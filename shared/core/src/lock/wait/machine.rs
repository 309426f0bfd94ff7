//! The state transitions of [`Wait`].

use std::time::Duration;

use super::{Call, End, Limits, Next, Reply, Status, Take, Withdrawal};
use crate::lock::{
    Command, Grant, Lease, LockSpec, Lookup, Outcome, Request, RequestKey, SessionId,
};
use crate::protocol::fault::{Effect, Fault};
use crate::time::millis;

/// Maximum duration of one long poll. It is short so that an unresponsive node is noticed soon.
const POLL_MAX: Duration = Duration::from_secs(3);
/// The delay after a failed poll. It also paces the polls if a node replies without waiting.
const POLL_DELAY: Duration = Duration::from_millis(100);

/// The client-side state of one lock request, from the first attempt to the final outcome.
#[derive(Debug, Clone)]
pub struct Wait {
    key: RequestKey,
    limits: Limits,
    stage: Stage,
    /// When the call in flight was sent.
    sent: Option<Duration>,
    /// The earliest time at which the next call to the cluster may be sent.
    not_before: Duration,
    /// When the first poll in the current run of consecutive failures was sent.
    failing_since: Option<Duration>,
    /// The original request, if it is safe to resend (rule W3 in the module documentation).
    request: Option<Request>,
    session: SessionId,
    /// The lease to renew; `None` if there is none, or it has ended.
    lease: Option<Lease>,
    renewal: Renewal,
    /// The requested locks, or empty if the caller does not know them.
    wants: Vec<LockSpec>,
    /// The lease duration to renew the grants with, or `None` if the cluster already knows it.
    ttl: Option<Duration>,
    withdrawal: Option<Withdrawal>,
}

#[derive(Debug, Clone)]
enum Stage {
    Ask,
    /// The request must be resent, because the cluster no longer knows it.
    AskAgain,
    Poll,
    /// Renewing the lease a last time before returning [`End::Parked`] with this queue position.
    Park(u32),
    Confirm(Vec<Grant>, ConfirmStep),
    Finished(End),
}

/// The steps that confirm that granted locks are still held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConfirmStep {
    /// Validates every grant of a group. A session lives until its last grant ends, so a successful
    /// renewal does not prove that all grants are still held.
    Group,
    /// Renews the grant with a `RenewLevel` command. Keep-alives are batched, so using one would
    /// delay every handover of a lock.
    Level,
}

#[derive(Debug, Clone, Copy)]
enum Renewal {
    /// No renewal is sent until a poll shows that the request is still queued.
    Suspended,
    NotBefore(Duration),
    Sent(Duration),
}

impl Wait {
    /// Creates a wait that sends `request` in a session that outlives it. `lease` is the short
    /// lease to renew while the request is queued, if there is one.
    pub fn with_unsent_request(
        request: Request,
        session: SessionId,
        lease: Option<Lease>,
        limits: Limits,
    ) -> Self {
        let wait = Self::new(request.key, limits);
        Self { stage: Stage::Ask, request: Some(request), session, lease, ..wait }
    }

    /// Creates a wait for a request that the caller sends itself, or has already sent. The caller
    /// starts driving the wait once the request is queued or granted.
    pub fn new(key: RequestKey, limits: Limits) -> Self {
        Self {
            key,
            limits,
            stage: Stage::Poll,
            sent: None,
            not_before: Duration::ZERO,
            failing_since: None,
            request: None,
            session: SessionId::default(),
            lease: None,
            renewal: Renewal::NotBefore(Duration::ZERO),
            wants: Vec::new(),
            ttl: None,
            withdrawal: Some(Withdrawal::Cancel(key)),
        }
    }

    /// Records that a session was opened for the request, so that a withdrawal closes the session.
    pub fn on_session_opened(&mut self, session: SessionId) {
        self.withdrawal = Some(Withdrawal::Close(session));
    }

    /// Records that the request failed before it was known to be queued. If it had no effect, there
    /// is nothing to cancel.
    pub fn on_request_failed(&mut self, effect: Effect) {
        if effect == Effect::None {
            self.mark_cancel_unnecessary();
        }
    }

    /// Renews this lease while the request waits.
    pub fn keep_renewing(&mut self, session: SessionId, lease: Lease) {
        (self.session, self.lease) = (session, Some(lease));
    }

    /// Resumes waiting for a request that has a dedicated session.
    pub fn resume(&mut self, take: Take, now: Duration) {
        let Take { key, session, lease, wants, ttl, status } = take;
        (self.key, self.wants, self.ttl) = (key, wants, ttl);
        self.on_session_opened(session);
        self.keep_renewing(session, lease);
        match status {
            Status::Queued => {}
            Status::Decided => self.renewal = Renewal::Suspended,
            Status::Granted { grants, asked, may_be_repeated } => {
                let is_fresh =
                    !may_be_repeated && lease.ttl >= asked && !lease.time_remaining(now).is_zero();
                self.on_granted(grants, is_fresh.then_some(lease));
            }
        }
    }

    /// Returns the next action for the driver to perform.
    pub fn next(&mut self, now: Duration) -> Next {
        if let Stage::Finished(end) = &self.stage {
            return Next::End(end.clone());
        }
        let call_at = self.sent.is_none().then_some(self.not_before);
        if call_at.is_some_and(|at| at <= now)
            && let Some(call) = self.next_call(now)
        {
            self.sent = Some(now);
            return Next::Call(call);
        }
        let renew_at = match (self.lease, self.renewal) {
            (Some(lease), Renewal::NotBefore(earliest)) if self.is_awaiting_grant() => {
                let due = lease.renew_at().max(earliest);
                if due <= now {
                    self.renewal = Renewal::Sent(now);
                    return Next::Renew {
                        session: self.session,
                        timeout: lease.keep_alive_timeout(),
                    };
                }
                Some(due)
            }
            _ => None,
        };
        Next::Idle(call_at.into_iter().chain(renew_at).min())
    }

    fn next_call(&self, now: Duration) -> Option<Call> {
        Some(match &self.stage {
            Stage::Ask | Stage::AskAgain => Call::Ask(self.request.clone()?),
            Stage::Poll => {
                let wait = self.limits.until.saturating_sub(now).min(POLL_MAX);
                Call::Poll { key: self.key, wait }
            }
            Stage::Park(_) => Call::KeepAlive(self.session),
            Stage::Confirm(grants, check) => {
                // Prefer to confirm a new grant, because a re-entered one is held in any case.
                let Grant { lock, token, .. } = grants.iter().min_by_key(|g| g.count)?.clone();
                let ttl_ms = self.ttl.map(millis);
                let session = self.session;
                match check {
                    ConfirmStep::Group => Call::Validate(grants.clone()),
                    ConfirmStep::Level => {
                        Call::Confirm(Command::RenewLevel { lock, token, session, ttl_ms })
                    }
                }
            }
            Stage::Finished(_) => return None,
        })
    }

    /// Handles the reply to the call in flight.
    pub fn on_reply(&mut self, reply: Reply, now: Duration) {
        let Some(sent) = self.sent.take() else { return };
        self.failing_since = None;
        match (self.stage.clone(), reply) {
            (Stage::Ask | Stage::AskAgain, Reply::Outcome(outcome))
            | (Stage::Poll, Reply::Lookup(Lookup::Done(outcome))) => self.on_outcome(outcome),
            (Stage::Poll, Reply::Lookup(Lookup::Pending { position })) => {
                self.on_still_queued(position, sent, now);
            }
            (Stage::Poll, Reply::Lookup(Lookup::Unknown)) => self.on_unknown_request(sent, now),
            (Stage::Park(position), Reply::KeptAlive(left)) => {
                self.update_lease(sent, left);
                // A dedicated session ends with its request. If the session has ended, the request
                // may have been decided, so poll again.
                let parked = |lease| Stage::Finished(End::Parked { position, lease });
                self.stage = self.lease.map_or(Stage::Poll, parked);
            }
            (Stage::Confirm(grants, _), Reply::Valid(true)) => {
                self.stage = Stage::Confirm(grants, ConfirmStep::Level);
            }
            (Stage::Confirm(..), Reply::Valid(false)) => self.end(End::PartlyLost),
            (Stage::Confirm(grants, _), Reply::Outcome(Outcome::Renewed { expires_in_ms, .. })) => {
                let ttl = Duration::from_millis(expires_in_ms);
                self.on_grants_confirmed(grants, Lease { confirmed: sent, ttl }, now);
            }
            (Stage::Confirm(..), _) => self.end(End::Lapsed),
            // The reply does not match the current stage, so retry the call after a delay.
            _ => self.not_before = now + POLL_DELAY,
        }
    }

    /// Handles a failure of the call in flight. Returns whether the wait continues. If not, `fault`
    /// is the result of the wait.
    #[must_use]
    pub fn on_call_failed(&mut self, fault: &Fault, now: Duration) -> bool {
        let sent = self.sent.take().unwrap_or(now);
        match &self.stage {
            Stage::Poll => {
                // The first failure never exceeds `patience`, however long it took, because the
                // computer may have been suspended during the poll.
                let silence = self.failing_since.map(|since| now.saturating_sub(since));
                self.failing_since.get_or_insert(sent);
                self.not_before = now + POLL_DELAY;
                (fault.retryable || fault.effect == Effect::Unknown)
                    && self.not_before < self.limits.deadline
                    && silence.is_none_or(|silence| silence < self.limits.patience)
            }
            Stage::Ask => {
                self.on_request_failed(fault.effect);
                false
            }
            Stage::AskAgain | Stage::Park(_) | Stage::Confirm(..) | Stage::Finished(_) => false,
        }
    }

    /// Handles the result of a [`Next::Renew`]. `left` is the remaining lease, or `None` if the
    /// session has ended.
    pub fn on_renewal_result(&mut self, left: Result<Option<Duration>, &Fault>, now: Duration) {
        let (Renewal::Sent(sent), Some(lease)) = (self.renewal, self.lease) else { return };
        self.renewal = Renewal::NotBefore(now + lease.retry_after());
        if let Ok(left) = left {
            self.update_lease(sent, left);
        }
    }

    /// Returns the action that undoes the request. Returns `None` if there is nothing to undo, or
    /// if the caller must release the grants itself. A dedicated session can be closed even after
    /// the grant.
    pub const fn withdrawal(&self) -> Option<Withdrawal> {
        self.withdrawal
    }

    /// Returns the time limits of this wait.
    pub const fn limits(&self) -> Limits {
        self.limits
    }

    /// Returns whether the request is being polled.
    pub const fn is_polling(&self) -> bool {
        matches!(self.stage, Stage::Poll)
    }

    /// Returns whether the locks were granted and are being confirmed.
    pub const fn is_confirming_grants(&self) -> bool {
        matches!(self.stage, Stage::Confirm(..))
    }

    const fn is_awaiting_grant(&self) -> bool {
        matches!(self.stage, Stage::Ask | Stage::AskAgain | Stage::Poll)
    }

    fn update_lease(&mut self, sent: Duration, left: Option<Duration>) {
        match (&mut self.lease, left) {
            (Some(lease), Some(left)) => lease.acknowledge(sent, left),
            _ => self.lease = None,
        }
    }

    fn on_still_queued(&mut self, position: u32, sent: Duration, now: Duration) {
        if let Renewal::Suspended = self.renewal {
            self.renewal = Renewal::NotBefore(now);
        }
        if now < self.limits.until {
            self.not_before = (sent + POLL_DELAY).min(self.limits.until);
            return;
        }
        match self.lease {
            _ if !self.limits.parks => self.end(End::Decided(Outcome::Timeout)),
            // The lease is still fresh, so skip the keep-alive. Keep-alives are batched, and
            // waiting for one would delay a grant that arrives now.
            Some(lease) if now < lease.confirmed + lease.ttl / 10 => {
                self.end(End::Parked { position, lease });
            }
            Some(_) => self.stage = Stage::Park(position),
            // The session has ended since this reply was produced, so poll again for the outcome.
            None if now < self.limits.deadline => self.not_before = sent + POLL_DELAY,
            None => self.end(End::Lapsed),
        }
    }

    fn on_unknown_request(&mut self, sent: Duration, now: Duration) {
        if self.request.is_none() {
            self.end(End::Forgotten);
        } else if now < self.limits.until {
            (self.stage, self.not_before) = (Stage::AskAgain, sent + POLL_DELAY);
        } else {
            self.end(End::Decided(Outcome::Timeout));
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the caller reads all other outcomes")]
    fn on_outcome(&mut self, outcome: Outcome) {
        let has_own_session = matches!(self.withdrawal, Some(Withdrawal::Close(_)));
        match outcome {
            Outcome::Queued { .. } | Outcome::Waits { .. } => self.stage = Stage::Poll,
            Outcome::Granted(grants) if has_own_session => self.on_granted(grants, None),
            Outcome::Taken { grants, .. } => self.on_granted(grants, None),
            outcome => {
                self.mark_cancel_unnecessary();
                self.end(End::Decided(outcome));
            }
        }
    }

    /// Handles the grant of the requested locks. `fresh` holds their lease if that lease needs no
    /// confirmation.
    fn on_granted(&mut self, grants: Vec<Grant>, fresh: Option<Lease>) {
        if !self.matches_requested_locks(&grants) {
            // The key was reused, so the session belongs to another request and must stay open.
            self.withdrawal = None;
            self.end(End::KeyReused);
        } else if let Some(lease) = fresh {
            self.end(End::Held { grants, lease });
        } else {
            let first = if grants.len() > 1 { ConfirmStep::Group } else { ConfirmStep::Level };
            self.stage = Stage::Confirm(grants, first);
        }
    }

    fn matches_requested_locks(&self, grants: &[Grant]) -> bool {
        // A re-entered grant keeps its original mode, which may be stronger than requested.
        let fits = |(grant, want): (&Grant, &LockSpec)| {
            grant.lock == want.lock
                && (grant.mode == want.mode || grant.count > 1 && grant.mode.covers(want.mode))
        };
        let are_same = grants.len() == self.wants.len() && grants.iter().zip(&self.wants).all(fits);
        !grants.is_empty() && (self.wants.is_empty() || are_same)
    }

    fn on_grants_confirmed(&mut self, grants: Vec<Grant>, lease: Lease, now: Duration) {
        if lease.time_remaining(now).is_zero() {
            return self.end(End::Lapsed);
        }
        self.mark_cancel_unnecessary();
        self.end(End::Held { grants, lease });
    }

    /// Records that the request no longer needs to be cancelled. A session that was opened for it
    /// may still need to be closed.
    fn mark_cancel_unnecessary(&mut self) {
        self.withdrawal.take_if(|withdrawal| matches!(withdrawal, Withdrawal::Cancel(_)));
    }

    fn end(&mut self, end: End) {
        self.stage = Stage::Finished(end);
    }
}
