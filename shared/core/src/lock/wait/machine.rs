//! The transitions of a wait.

use std::time::Duration;

use super::{Call, End, Limits, Next, Reply, Status, Take, Withdrawal};
use crate::fault::{Code, Effect, Fault};
use crate::lock::{
    Command, Grant, Lease, LockSpec, Lookup, Outcome, Request, RequestKey, SessionId,
};

/// Maximum wait of one poll. A node that has frozen is noticed only after it.
const POLL_MAX: Duration = Duration::from_secs(3);
/// Pause after a failed poll, and minimum time between the beginnings of two polls.
const PAUSE: Duration = Duration::from_millis(100);

/// One request, from its first attempt to its end.
#[derive(Debug, Clone)]
pub struct Wait {
    key: RequestKey,
    limits: Limits,
    stage: Stage,
    /// When the call in flight was sent.
    sent: Option<Duration>,
    /// No call is made before this time.
    not_before: Duration,
    /// When the first poll was sent of those that have failed in a row.
    failing_since: Option<Duration>,
    /// The request, if it may be sent again (W3).
    request: Option<Request>,
    session: SessionId,
    /// The lease to renew; `None` if there is none, or it has ended.
    lease: Option<Lease>,
    renewal: Renewal,
    /// See [`Take`].
    wants: Vec<LockSpec>,
    /// See [`Take`].
    ttl: Option<Duration>,
    withdrawal: Option<Withdrawal>,
}

#[derive(Debug, Clone)]
enum Stage {
    Ask,
    /// The cluster has known the request, and no longer does.
    AskAgain,
    Poll,
    /// The last renewal before the caller leaves this place in the queue.
    Park(u32),
    Confirm(Vec<Grant>, Check),
    Over(End),
}

/// The steps of a confirmation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Check {
    /// A session outlasts all but the last of its grants, so its renewal says nothing about the others.
    Group,
    /// A command, because keep-alives are batched, which would delay each handover of a lock.
    Level,
    /// For a cluster that has no levels yet.
    Legacy,
}

#[derive(Debug, Clone, Copy)]
enum Renewal {
    /// Not until a poll has shown that the request waits.
    Suspended,
    NotBefore(Duration),
    Sent(Duration),
}

impl Wait {
    /// A request of a session that outlasts it. `lease`: the short one that it waits under, if it has one.
    pub fn ask(request: Request, session: SessionId, lease: Option<Lease>, limits: Limits) -> Self {
        let wait = Self::new(request.key, limits);
        Self { stage: Stage::Ask, request: Some(request), session, lease, ..wait }
    }

    /// A request that the caller sends itself, or has sent earlier. It is driven once it is queued or granted.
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

    /// A session was opened for the request.
    pub fn opened(&mut self, session: SessionId) {
        self.withdrawal = Some(Withdrawal::Close(session));
    }

    /// The request has failed with this effect, before it was known to wait.
    pub fn ask_failed(&mut self, effect: Effect) {
        if effect == Effect::None {
            self.leaves_nothing();
        }
    }

    /// Renews this lease while the request waits.
    pub fn keep(&mut self, session: SessionId, lease: Lease) {
        (self.session, self.lease) = (session, Some(lease));
    }

    /// Goes on with a request that has a session of its own.
    pub fn resume(&mut self, take: Take, now: Duration) {
        let Take { key, session, lease, wants, ttl, status } = take;
        (self.key, self.wants, self.ttl) = (key, wants, ttl);
        self.opened(session);
        self.keep(session, lease);
        match status {
            Status::Queued => {}
            Status::Decided => self.renewal = Renewal::Suspended,
            Status::Granted { grants, asked, may_be_repeated } => {
                let is_fresh = !may_be_repeated && lease.ttl >= asked && !lease.left(now).is_zero();
                self.granted(grants, is_fresh.then_some(lease));
            }
        }
    }

    /// What to do now.
    pub fn next(&mut self, now: Duration) -> Next {
        if let Stage::Over(end) = &self.stage {
            return Next::End(end.clone());
        }
        let call_at = self.sent.is_none().then_some(self.not_before);
        if call_at.is_some_and(|at| at <= now)
            && let Some(call) = self.call(now)
        {
            self.sent = Some(now);
            return Next::Call(call);
        }
        let renew_at = match (self.lease, self.renewal) {
            (Some(lease), Renewal::NotBefore(earliest)) if self.is_undecided() => {
                let due = lease.renew_at().max(earliest);
                if due <= now {
                    self.renewal = Renewal::Sent(now);
                    return Next::Renew { session: self.session, timeout: lease.attempt() };
                }
                Some(due)
            }
            _ => None,
        };
        Next::Idle(call_at.into_iter().chain(renew_at).min())
    }

    fn call(&self, now: Duration) -> Option<Call> {
        Some(match &self.stage {
            Stage::Ask | Stage::AskAgain => Call::Ask(self.request.clone()?),
            Stage::Poll => {
                let wait = self.limits.until.saturating_sub(now).min(POLL_MAX);
                Call::Poll { key: self.key, wait }
            }
            Stage::Park(_) => Call::KeepAlive(self.session),
            Stage::Confirm(grants, check) => {
                // A grant that was entered is held either way, so a new one is asked for.
                let Grant { lock, token, .. } = grants.iter().min_by_key(|g| g.count)?.clone();
                let ttl_ms = self.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
                let session = self.session;
                match check {
                    Check::Group => Call::Validate(grants.clone()),
                    Check::Level => {
                        Call::Confirm(Command::RenewLevel { lock, token, session, ttl_ms })
                    }
                    Check::Legacy if ttl_ms.is_none() => Call::KeepAlive(session),
                    Check::Legacy => Call::Confirm(Command::Renew { lock, token, ttl_ms }),
                }
            }
            Stage::Over(_) => return None,
        })
    }

    /// The call was answered.
    pub fn answered(&mut self, reply: Reply, now: Duration) {
        let Some(sent) = self.sent.take() else { return };
        self.failing_since = None;
        match (self.stage.clone(), reply) {
            (Stage::Ask | Stage::AskAgain, Reply::Outcome(outcome))
            | (Stage::Poll, Reply::Lookup(Lookup::Done(outcome))) => self.decided(outcome),
            (Stage::Poll, Reply::Lookup(Lookup::Pending { position })) => {
                self.pending(position, sent, now);
            }
            (Stage::Poll, Reply::Lookup(Lookup::Unknown)) => self.unknown(sent, now),
            (Stage::Park(position), Reply::KeptAlive(left)) => {
                self.acknowledge(sent, left);
                // A session ends with its only request, so that may have been decided.
                let parked = |lease| Stage::Over(End::Parked { position, lease });
                self.stage = self.lease.map_or(Stage::Poll, parked);
            }
            (Stage::Confirm(grants, _), Reply::Valid(true)) => {
                self.stage = Stage::Confirm(grants, Check::Level);
            }
            (Stage::Confirm(..), Reply::Valid(false)) => self.end(End::PartlyLost),
            (Stage::Confirm(grants, _), Reply::Outcome(Outcome::Renewed { expires_in_ms, .. })) => {
                let ttl = Duration::from_millis(expires_in_ms);
                self.confirmed(grants, Lease { confirmed: sent, ttl }, now);
            }
            (Stage::Confirm(grants, _), Reply::KeptAlive(Some(ttl))) => {
                self.confirmed(grants, Lease { confirmed: sent, ttl }, now);
            }
            (Stage::Confirm(..), _) => self.end(End::Lapsed),
            // It answers no call of this stage, which is made again.
            _ => self.not_before = now + PAUSE,
        }
    }

    /// The call has failed. Returns whether the wait goes on; if not, this failure is its result.
    #[must_use]
    pub fn failed(&mut self, fault: &Fault, now: Duration) -> bool {
        let sent = self.sent.take().unwrap_or(now);
        match &mut self.stage {
            Stage::Poll => {
                // One failure ends no patience: the machine may have been suspended during the poll.
                let silence = self.failing_since.map(|since| now.saturating_sub(since));
                self.failing_since.get_or_insert(sent);
                self.not_before = now + PAUSE;
                (fault.retryable || fault.effect == Effect::Unknown)
                    && self.not_before < self.limits.deadline
                    && silence.is_none_or(|silence| silence < self.limits.patience)
            }
            Stage::Confirm(_, check @ Check::Level) if fault.code == Code::Incompatible => {
                *check = Check::Legacy;
                true
            }
            Stage::Ask => {
                self.ask_failed(fault.effect);
                false
            }
            Stage::AskAgain | Stage::Park(_) | Stage::Confirm(..) | Stage::Over(_) => false,
        }
    }

    /// The result of a [`Next::Renew`]: what is left of the lease, or `None` if the session has ended.
    pub fn renewed(&mut self, left: Result<Option<Duration>, &Fault>, now: Duration) {
        let (Renewal::Sent(sent), Some(lease)) = (self.renewal, self.lease) else { return };
        self.renewal = Renewal::NotBefore(now + lease.retry_after());
        if let Ok(left) = left {
            self.acknowledge(sent, left);
        }
    }

    /// What undoes the request now; `None`: there is nothing to undo, or what was granted is the caller's to
    /// release. A session of its own can be closed even after the grant.
    pub const fn withdrawal(&self) -> Option<Withdrawal> {
        self.withdrawal
    }

    /// How long the caller waits.
    pub const fn limits(&self) -> Limits {
        self.limits
    }

    /// True while the request is polled.
    pub const fn is_polling(&self) -> bool {
        matches!(self.stage, Stage::Poll)
    }

    /// True while its grants are confirmed.
    pub const fn is_confirming(&self) -> bool {
        matches!(self.stage, Stage::Confirm(..))
    }

    const fn is_undecided(&self) -> bool {
        matches!(self.stage, Stage::Ask | Stage::AskAgain | Stage::Poll)
    }

    fn acknowledge(&mut self, sent: Duration, left: Option<Duration>) {
        match (&mut self.lease, left) {
            (Some(lease), Some(left)) => lease.acknowledge(sent, left),
            _ => self.lease = None,
        }
    }

    fn pending(&mut self, position: u32, sent: Duration, now: Duration) {
        if let Renewal::Suspended = self.renewal {
            self.renewal = Renewal::NotBefore(now);
        }
        if now < self.limits.until {
            self.not_before = (sent + PAUSE).min(self.limits.until);
            return;
        }
        match self.lease {
            _ if !self.limits.parks => self.end(End::Decided(Outcome::Timeout)),
            // Keep-alives are batched: one that is not needed would delay a grant that comes now.
            Some(lease) if now < lease.confirmed + lease.ttl / 10 => {
                self.end(End::Parked { position, lease });
            }
            Some(_) => self.stage = Stage::Park(position),
            // This answer is older than the end of the session.
            None if now < self.limits.deadline => self.not_before = sent + PAUSE,
            None => self.end(End::Lapsed),
        }
    }

    fn unknown(&mut self, sent: Duration, now: Duration) {
        if self.request.is_none() {
            self.end(End::Forgotten);
        } else if now < self.limits.until {
            (self.stage, self.not_before) = (Stage::AskAgain, sent + PAUSE);
        } else {
            self.end(End::Decided(Outcome::Timeout));
        }
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the caller reads all other outcomes")]
    fn decided(&mut self, outcome: Outcome) {
        let has_own_session = matches!(self.withdrawal, Some(Withdrawal::Close(_)));
        match outcome {
            Outcome::Queued { .. } | Outcome::Waits { .. } => self.stage = Stage::Poll,
            Outcome::Granted(grants) if has_own_session => self.granted(grants, None),
            Outcome::Taken { grants, .. } => self.granted(grants, None),
            outcome => {
                self.leaves_nothing();
                self.end(End::Decided(outcome));
            }
        }
    }

    /// `fresh`: the lease, if it needs no confirmation.
    fn granted(&mut self, grants: Vec<Grant>, fresh: Option<Lease>) {
        if !self.is_answered_by(&grants) {
            // The session belongs to the other request.
            self.withdrawal = None;
            self.end(End::KeyReused);
        } else if let Some(lease) = fresh {
            self.end(End::Held { grants, lease });
        } else {
            let first = if grants.len() > 1 { Check::Group } else { Check::Level };
            self.stage = Stage::Confirm(grants, first);
        }
    }

    fn is_answered_by(&self, grants: &[Grant]) -> bool {
        // A grant that is entered keeps its own mode.
        let fits = |(grant, want): (&Grant, &LockSpec)| {
            grant.lock == want.lock
                && (grant.mode == want.mode || grant.count > 1 && grant.mode.covers(want.mode))
        };
        let are_same = grants.len() == self.wants.len() && grants.iter().zip(&self.wants).all(fits);
        !grants.is_empty() && (self.wants.is_empty() || are_same)
    }

    fn confirmed(&mut self, grants: Vec<Grant>, lease: Lease, now: Duration) {
        if lease.left(now).is_zero() {
            return self.end(End::Lapsed);
        }
        self.leaves_nothing();
        self.end(End::Held { grants, lease });
    }

    /// There is nothing to cancel. A session that was opened for the request may still be open.
    fn leaves_nothing(&mut self) {
        self.withdrawal.take_if(|withdrawal| matches!(withdrawal, Withdrawal::Cancel(_)));
    }

    fn end(&mut self, end: End) {
        self.stage = Stage::Over(end);
    }
}
