//! The lock state machine. For each log entry it advances the time, and then handles keep-alives,
//! expired deadlines and requests, in this order.
//!
//! Labels such as T3 and L8 refer to the specification in the parent module.

use std::collections::{BTreeMap, BTreeSet};

use super::check::{check_command, check_key};
use super::deadlines::{Deadline, Deadlines};
use super::dedup::repetition_outcome;
use super::nested_owners::NestingIndex;
use super::nested_waiters::Rechecks;
use super::notes::GrantStarts;
use super::state::{State, TicketId};
use super::{
    Applied, Batch, Command, Event, EventKind, Outcome, Request, RequestKey, SessionId, Settings,
    Token,
};
use crate::compat::format::Format;
use crate::migrate::Replay;
use crate::protocol::fault::{Code, Fault};
use crate::protocol::name::Name;
use crate::raft::LogPosition;

/// How many expirations and their events one log entry processes. After an outage, a million leases
/// can be due at once, and ending them all would take longer than an election timeout.
const EXPIRY_BUDGET: usize = 5_000;

/// The replicated state of the lock service.
///
/// A pure function of the log: equal entries give equal states on every node, byte by byte in a
/// [`Snapshot`](super::Snapshot).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LockMachine {
    pub(crate) state: State,
    /// The ticket of each waiting request, by request key. A ticket is the request's place in the
    /// queues of its locks.
    pub(super) pending: BTreeMap<RequestKey, TicketId>,
    pub(super) deadlines: Deadlines,
    /// Indexes of the sessions of nested commands, which run inside another command's lock.
    pub(super) nested: NestingIndex,
    /// Locks with waiters.
    pub(super) awaited: BTreeSet<Name>,
    /// For each lock, the waiting requests that will re-enter it.
    pub(super) reentering: BTreeMap<Name, BTreeSet<TicketId>>,
    /// Total number of grants.
    pub(super) grants: usize,
    pub(super) grant_starts: GrantStarts,
    /// The estimated memory use of all sessions, grants and tickets, in bytes.
    pub(super) tracked_bytes: u64,
    /// The active format.
    pub(super) format: Format,
}

/// Intermediate results of applying one entry.
#[derive(Debug)]
pub(crate) struct Step {
    pub(super) index: u64,
    pub(super) now_ms: u64,
    pub(super) settings: Settings,
    pub(super) applied: Applied,
    /// Locks whose queues must be served again, for example after a release.
    pub(super) touched: BTreeSet<Name>,
    /// Ephemeral sessions that may have no grants or waiting requests left.
    pub(super) maybe_idle: BTreeSet<SessionId>,
    /// Waiting requests to check again, because a nested command has entered or left a grant.
    pub(super) rechecks: Rechecks,
}

impl Step {
    /// Adds an event for watchers.
    pub(super) fn emit_event(&mut self, kind: EventKind) {
        self.applied.events.push(Event { index: self.index, at_ms: self.now_ms, kind });
    }
}

impl LockMachine {
    /// Creates an empty machine with the rules of the latest format.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the active format.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Activates a format.
    pub fn set_format(&mut self, format: Format) {
        let other_rules = self.format.has(Replay::Levels) != format.has(Replay::Levels);
        self.format = format;
        if other_rules {
            self.nested = NestingIndex::from_sessions(&self.state.nesting, format);
        }
    }

    /// Applies a log entry. Never panics, whatever the entry contains.
    ///
    /// An empty batch is a tick, or the first entry of a term: it advances the time and ends what
    /// has expired.
    pub fn apply(&mut self, at: LogPosition, batch: &Batch) -> Applied {
        let is_first = self.state.index == 0;
        self.advance(at, &batch.settings);
        let mut step = Step {
            index: at.index,
            now_ms: self.state.now_ms,
            settings: batch.settings,
            applied: Applied::default(),
            touched: BTreeSet::new(),
            maybe_idle: BTreeSet::new(),
            rechecks: Rechecks::default(),
        };
        if is_first && self.format.has(Replay::RestoreMergesLocks) {
            // A restore may have freed locks that have waiters.
            step.touched.clone_from(&self.awaited);
            let entered = self.reentering.keys().filter(|lock| self.has_reentering_tickets(lock));
            step.touched.extend(entered.cloned());
        }
        if is_first && self.format.has(Replay::Levels) {
            self.recount_levels();
            self.recheck_all(&mut step);
        }
        step.applied.keep_alives =
            batch.keep_alives.iter().map(|s| self.keep_alive_with_levels(*s)).collect();
        self.end_what_is_due(&mut step);
        for request in &batch.requests {
            let outcome = self.handle_request(&mut step, request);
            step.applied.outcomes.push(outcome);
        }
        self.state.remembered.prune(self.state.now_ms);
        step.applied
    }

    /// Returns the log index of the last entry, or 0 before the first entry and after a restore.
    pub fn index(&self) -> u64 {
        self.state.index
    }

    /// Returns the cluster time of the last entry.
    pub fn now_ms(&self) -> u64 {
        self.state.now_ms
    }

    /// Returns the earliest cluster time at which an empty batch would have an effect, if any.
    pub fn next_deadline(&self) -> Option<u64> {
        self.deadlines.next(self.state.no_expiry_before_ms)
    }

    /// Advances the index, term and time. Time never goes back (T3), and a new term starts with a
    /// grace period (T2).
    fn advance(&mut self, at: LogPosition, settings: &Settings) {
        if self.state.index == 0 {
            self.start_clock_at(at.t_ms);
        }
        let state = &mut self.state;
        state.index = state.index.max(at.index);
        state.now_ms = state.now_ms.max(at.t_ms);
        if at.term > state.term {
            state.term = at.term;
            let until = state.now_ms.saturating_add(settings.new_term_grace_ms);
            state.no_expiry_before_ms = state.no_expiry_before_ms.max(until);
        }
    }

    /// Ends whatever has expired, and only then grants locks to waiters, so that nothing is granted
    /// to an owner that ends in the same entry.
    fn end_what_is_due(&mut self, step: &mut Step) {
        let clock = self.state.now_ms;
        let budget = if self.format.has(Replay::ExpiryBudget) { EXPIRY_BUDGET } else { usize::MAX };
        let mut ended = 0;
        while ended + step.applied.events.len() < budget
            && let Some(due) = self.deadlines.pop(clock, self.state.no_expiry_before_ms)
        {
            ended += 1;
            match due {
                Deadline::Session(session) if self.is_scheduled_to_close(session) => {
                    self.end_session(step, session);
                }
                Deadline::Session(session) => self.expire_session(step, session),
                Deadline::Hold(lock, token) => self.handle_max_hold_expiry(step, &lock, token),
                Deadline::Wound(lock, token) => self.handle_wound_grace_expiry(step, &lock, token),
                Deadline::WaitingLease(session) => self.end_waiting_lease(step, session),
                Deadline::Delay(lock, token) => self.handle_lock_delay_expiry(step, lock, token),
                Deadline::Wait(ticket) => self.complete_ticket(step, ticket, Outcome::Timeout),
            }
        }
        self.finish(step);
    }

    /// Executes a request. A repeated request gets its saved outcome instead (L8).
    fn handle_request(&mut self, step: &mut Step, request: &Request) -> Outcome {
        if let Err(fault) = check_key(request) {
            return refusal_outcome(fault);
        }
        if let Some(known) = self.outcome_if_repeated(request) {
            return repetition_outcome(&request.command, known);
        }
        let outcome = match check_command(&request.command) {
            Ok(()) => self.execute(step, request.key, &request.command),
            Err(fault) => refusal_outcome(fault),
        };
        if !matches!(outcome, Outcome::Queued { .. } | Outcome::Waits { .. }) {
            self.save_outcome(request.key, outcome.clone());
        }
        self.finish(step);
        outcome
    }

    /// Serves the queues of released locks, and ends idle ephemeral sessions.
    fn finish(&mut self, step: &mut Step) {
        self.serve(step);
        while self.recheck_next_request(step) {
            self.serve(step);
        }
        self.end_idle_sessions(step);
    }

    fn execute(&mut self, step: &mut Step, key: RequestKey, command: &Command) -> Outcome {
        match command {
            Command::OpenSession { ttl_ms, owner, meta, ephemeral } => {
                self.initialize_history_name(key);
                self.open_session(step, *ttl_ms, owner, meta, *ephemeral)
            }
            Command::CloseSession => self.close_session(step, key),
            Command::Acquire(request) => self.request_locks(step, key, request),
            Command::Cancel { target } => self.cancel(step, key, *target),
            Command::Release { lock, token, owner, all } => {
                self.release(step, key, lock, *token, owner.as_ref(), *all)
            }
            Command::Renew { lock, token, ttl_ms } => self.renew(step, key, lock, *token, *ttl_ms),
            Command::Convert { lock, token, to, wait_ms } => {
                self.convert(step, key, lock, *token, *to, *wait_ms)
            }
            Command::ForceRelease { lock, token, actor, reason } => {
                self.force_release(step, lock, *token, actor, reason)
            }
            Command::Acknowledge { awaited } => self.acknowledge(key, awaited),
            Command::ReleaseLevel { lock, token, session } => {
                self.release_level(step, lock, *token, *session)
            }
            Command::RenewLevel { lock, token, session, ttl_ms } => {
                self.renew_level(step, lock, *token, *session, *ttl_ms)
            }
            Command::CloseLater { after_ms, meta } => self.close_later(step, key, *after_ms, meta),
            Command::RaiseToken { to } => {
                self.state.last_token = self.state.last_token.max(*to);
                // Raise the session counter too, so that clients of the lost cluster are not
                // mistaken for clients of this one.
                self.state.last_session = self.state.last_session.max(SessionId(to.0));
                Outcome::TokenRaised { last: self.state.last_token }
            }
        }
    }

    /// Gives this cluster's history a unique name, which is derived from the request key of its
    /// first session. Does nothing if the history has a name already.
    pub(super) fn initialize_history_name(&mut self, key: RequestKey) {
        if let RequestKey::Detached(id) = key
            && self.state.history.name == 0
            && self.format.has(Replay::LockHistory)
        {
            let [half, other] =
                [id >> 64, id].map(|bits| u64::try_from(bits & u128::from(u64::MAX)));
            self.state.history.name = half.unwrap_or(0) ^ other.unwrap_or(0) | 1;
        }
    }

    /// Returns the next fencing token, larger than all earlier ones (L1).
    pub(super) fn new_token(&mut self) -> Token {
        self.state.last_token = Token(self.state.last_token.0.saturating_add(1));
        self.state.last_token
    }
}

/// Converts a validation error to an outcome.
fn refusal_outcome(fault: Fault) -> Outcome {
    let text = match fault.hint {
        Some(hint) => format!("{}: {hint}", fault.message),
        None => fault.message,
    };
    if fault.code == Code::LimitReached {
        Outcome::LimitReached(text)
    } else {
        Outcome::Invalid(text)
    }
}
