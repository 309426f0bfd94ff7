//! Idempotency (L8): repeated requests, lookups and cancellations.

use super::grant::EndReason;
use super::machine::{LockMachine, Step};
use super::release::session_of;
use super::{Command, HOLDERS_SHOWN_MAX, Holder, Lookup, Outcome, Request, RequestKey};
use crate::migrate::Replay;
use crate::protocol::name::Name;

/// Once this many outcomes without a live session are stored, further refusals of that kind omit
/// their list of holders. Otherwise a client that polls a semaphore would fill the memory.
const FULL_REFUSALS_MAX: usize = 1_000;

const fn lock_holders_in_refusal_mut(outcome: &mut Outcome) -> Option<&mut Vec<Holder>> {
    if let Outcome::WouldBlock { holders, delay: None } | Outcome::NotHolder { current: holders } =
        outcome
    {
        Some(holders)
    } else {
        None
    }
}

/// Returns the answer to a command whose key already has the outcome `known`.
pub(super) fn repetition_outcome(command: &Command, known: Outcome) -> Outcome {
    let reports = matches!(command, Command::Acquire(ask) if ask.reports_repetition);
    let has_lease = matches!(known, Outcome::Taken { .. } | Outcome::Waits { .. });
    if reports && has_lease { Outcome::Repeated } else { known }
}

impl LockMachine {
    /// Looks up the state of a request.
    pub fn lookup(&self, key: &RequestKey) -> Lookup {
        if let Some(ticket) = self.pending.get(key) {
            return Lookup::Pending { position: self.position(*ticket) };
        }
        let known = match key {
            RequestKey::Detached(_) => self.state.remembered.get(key).cloned(),
            RequestKey::Session { session, seq } => match self.state.sessions.get(session) {
                Some(live) => match live.saved.get(*seq) {
                    None if live.saved.is_stale(*seq) => Some(Outcome::StaleSeq),
                    saved => saved.cloned(),
                },
                None if *session > self.state.last_session => None,
                None => Some(self.outcome_for_ended_session(key)),
            },
        };
        known.map_or(Lookup::Unknown, Lookup::Done)
    }

    /// Returns the saved outcome of a repeated request, or `None` for a new request.
    pub(super) fn outcome_if_repeated(&mut self, request: &Request) -> Option<Outcome> {
        let key = request.key;
        if let RequestKey::Session { session, .. } = key
            && let Some(live) = self.state.sessions.get_mut(&session)
        {
            if self.format.has(Replay::Acknowledge) {
                live.saved.discard_below(request.first_outstanding);
            } else {
                live.saved.raise_floor(request.first_outstanding);
            }
        }
        if let Some(ticket) = self.pending.get(&key) {
            return Some(self.queued(*ticket));
        }
        let RequestKey::Session { session, seq } = key else {
            return Some(
                self.with_current_holders(request, self.state.remembered.get(&key)?.clone()),
            );
        };
        let Some(live) = self.state.sessions.get(&session) else {
            return Some(self.with_current_holders(request, self.outcome_for_ended_session(&key)));
        };
        match live.saved.get(seq) {
            None => live.saved.is_stale(seq).then_some(Outcome::StaleSeq),
            saved => saved.cloned(),
        }
    }

    fn outcome_for_ended_session(&self, key: &RequestKey) -> Outcome {
        self.state.remembered.get(key).cloned().unwrap_or(Outcome::SessionExpired)
    }

    /// Saves the outcome of a request, so that a retry gets the same answer.
    pub(super) fn save_outcome(&mut self, key: RequestKey, outcome: Outcome) {
        if let RequestKey::Session { session, seq } = key
            && let Some(live) = self.state.sessions.get_mut(&session)
        {
            live.saved.store(seq, outcome);
            live.saved.trim_to_capacity(self.format);
        } else {
            self.save_detached_outcome(self.state.now_ms, key, outcome);
        }
    }

    fn omits_holders_from_stored_refusals(&self) -> bool {
        self.format.has(Replay::CompactRefusals) && self.state.remembered.len() >= FULL_REFUSALS_MAX
    }

    /// Stores the outcome of a request that has no live session, so that a retry is not executed
    /// again. A refusal may lose its list of holders; see [`FULL_REFUSALS_MAX`].
    pub(super) fn save_detached_outcome(
        &mut self,
        now_ms: u64,
        key: RequestKey,
        mut outcome: Outcome,
    ) {
        if self.omits_holders_from_stored_refusals()
            && let Some(holders) = lock_holders_in_refusal_mut(&mut outcome)
        {
            *holders = Vec::new();
        }
        self.state.remembered.store(now_ms, key, outcome);
    }

    /// Fills in the current holders of a refusal that lists none, as long as new refusals are being
    /// stored without their holders.
    fn with_current_holders(&self, request: &Request, mut outcome: Outcome) -> Outcome {
        if self.omits_holders_from_stored_refusals()
            && let Some(holders) =
                lock_holders_in_refusal_mut(&mut outcome).filter(|holders| holders.is_empty())
        {
            let names = request.command.locks().unwrap_or_default().into_iter();
            let names = names.filter_map(|name| Name::parse("lock", name).ok());
            holders.extend(
                names.flat_map(|name| self.truncated_holder_list(&name)).take(HOLDERS_SHOWN_MAX),
            );
        }
        outcome
    }

    /// Handles an acknowledgement: the client has all answers below the number of this request,
    /// except for those listed.
    pub(super) fn acknowledge(&mut self, key: RequestKey, awaited: &[u64]) -> Outcome {
        let RequestKey::Session { session, seq } = key else { return Outcome::SessionExpired };
        let Some(live) = self.state.sessions.get_mut(&session) else {
            return Outcome::SessionExpired;
        };
        live.saved.acknowledge(seq, awaited);
        Outcome::Acknowledged
    }

    /// Cancels a request, or releases what it was granted. An unknown request is marked, so that it
    /// has no effect if it arrives later.
    ///
    /// Returns the result for the target: `Cancelled`, or an outcome that cannot be undone.
    pub(super) fn cancel(
        &mut self,
        step: &mut Step,
        key: RequestKey,
        target: RequestKey,
    ) -> Outcome {
        if key == target {
            return Outcome::Invalid("a request cannot cancel itself: name another".to_owned());
        }
        if let RequestKey::Session { session, seq } = target {
            let own = matches!(key, RequestKey::Session { session: s, .. } if s == session);
            if !own || seq == 0 {
                return Outcome::Invalid(format!(
                    "request {seq} of session {} is not the caller's: \
                     cancel it with a key of its own session",
                    session.0
                ));
            }
        }
        self.cancel_without_owner_check(step, target, &EndReason::released())
    }

    /// Cancels a request without checking that the caller owns it.
    pub(super) fn cancel_without_owner_check(
        &mut self,
        step: &mut Step,
        target: RequestKey,
        end: &EndReason,
    ) -> Outcome {
        if let Some(ticket) = self.pending.get(&target) {
            self.complete_ticket(step, *ticket, Outcome::Cancelled);
            return Outcome::Cancelled;
        }
        // Only an ephemeral session ends with the request, because any other session may have
        // further requests.
        let is_take = session_of(target).is_none_or(|session| self.is_ephemeral(session));
        match self.lookup(&target) {
            Lookup::Done(Outcome::Taken { session, .. }) if is_take => {
                self.end_session(step, session);
                self.save_outcome(target, Outcome::Cancelled);
                Outcome::Cancelled
            }
            Lookup::Done(Outcome::Granted(grants) | Outcome::Taken { grants, .. }) => {
                for grant in grants {
                    self.release_one_or_all(step, &grant.lock, grant.token, false, end);
                }
                self.save_outcome(target, Outcome::Cancelled);
                Outcome::Cancelled
            }
            Lookup::Done(outcome) => outcome,
            Lookup::Unknown | Lookup::Pending { .. } => {
                self.save_outcome(target, Outcome::Cancelled);
                Outcome::Cancelled
            }
        }
    }
}
