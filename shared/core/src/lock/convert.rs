//! Conversion of grants to another mode.

use super::acquire::describe_mode;
use super::machine::{LockMachine, Step};
use super::mode_compatibility::Occupancy;
use super::state::{Ticket, TicketLock, TicketOptions, TicketStatus};
use super::{Grant, LockSpec, Mode, Outcome, Policy, RequestKey, Token};
use crate::protocol::name::Name;

impl LockMachine {
    /// Converts a grant. A downgrade is immediate and keeps the token. An upgrade is granted when
    /// no other holder is left, before all other waiters, with a new token.
    pub(super) fn convert(
        &mut self,
        step: &mut Step,
        key: RequestKey,
        lock: &Name,
        token: Token,
        to: Mode,
        wait_ms: u64,
    ) -> Outcome {
        let token = self.authorized_token(key, lock, token, None);
        let Some((token, held)) = token.and_then(|token| Some((token, self.held(lock, token)?)))
        else {
            return self.not_holder_outcome(lock);
        };
        // The request may come from a command whose lease has expired, which must not change the
        // mode for the other commands that share the grant.
        if !held.expired.is_empty() {
            return self.not_holder_outcome(lock);
        }
        if to == Mode::Exclusive
            && let Some(refusal) = self.refuse_if_shared_by_siblings(lock, token)
        {
            return refusal;
        }
        match (held.mode, to) {
            (Mode::Exclusive, Mode::Shared) => self.downgrade(step, lock, token),
            (Mode::Shared, Mode::Exclusive) => {
                let ticket = Ticket {
                    key,
                    session: held.session,
                    owner: held.owner.clone(),
                    wants: vec![TicketLock {
                        want: LockSpec { lock: lock.clone(), mode: to },
                        status: TicketStatus::Upgrade,
                    }],
                    since_ms: step.now_ms,
                    until_ms: step.now_ms.saturating_add(wait_ms),
                    age: held.age,
                    max_hold_ms: 0,
                    options: TicketOptions::default(),
                };
                self.request_upgrade(step, lock, token, ticket)
            }
            (from, to) if from == to => {
                let count = held.count;
                self.end_sharing(step, lock, token);
                Outcome::Converted(Grant { lock: lock.clone(), mode: to, token, count })
            }
            (from, to) => Outcome::Invalid(format!(
                "lock {:?} is held with {} and cannot be converted to {}: release and acquire",
                lock.as_str(),
                describe_mode(from),
                describe_mode(to),
            )),
        }
    }

    fn request_upgrade(
        &mut self,
        step: &mut Step,
        name: &Name,
        token: Token,
        ticket: Ticket,
    ) -> Outcome {
        let Some(lock) = self.state.locks.get(name) else {
            return Outcome::NotHolder { current: Vec::new() };
        };
        // Each owner waits for at most one request, so only the newest request can close a cycle.
        if let Some(refusal) = self.refuse_if_already_waiting(ticket.session, &ticket.owner) {
            return refusal;
        }
        let second = lock.queue.first_key_value().is_some_and(|(position, _)| !position.ordinary);
        if !second && lock.occupancy == Occupancy::ONE_SHARER {
            return match self.upgrade(step, name, token) {
                Some(grant) => Outcome::Converted(grant),
                None => Outcome::NotHolder { current: Vec::new() },
            };
        }
        // A second upgrade continues here even if it does not want to wait, because it must be told
        // about the deadlock.
        if ticket.until_ms <= step.now_ms && !second {
            return self.would_block_outcome(ticket.session, &ticket.owner, &ticket.wants);
        }
        self.wait(step, ticket, Policy::Detect, false)
    }

    fn downgrade(&mut self, step: &mut Step, name: &Name, token: Token) -> Outcome {
        let lock = self.state.locks.get_mut(name);
        let Some((held, occupancy)) =
            lock.and_then(|l| Some((l.holders.get_mut(&token)?, &mut l.occupancy)))
        else {
            return Outcome::NotHolder { current: Vec::new() };
        };
        occupancy.remove(held.mode);
        held.mode = Mode::Shared;
        occupancy.add(held.mode);
        let session = held.session;
        let owner = held.owner.clone();
        let count = held.count;
        step.touched.insert(name.clone());
        self.levels(name, token)
            .for_each(|level| self.schedule_recheck_for_level_change(step, level, name));
        self.end_dependent_request(step, session, &owner, name, Some(Mode::Shared));
        Outcome::Converted(Grant { lock: name.clone(), mode: Mode::Shared, token, count })
    }
}
