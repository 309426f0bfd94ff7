//! Checks that each request takes effect once (L8), and leaves nothing behind when it ends (L6).

use dsync_core::lock::{
    Applied, Batch, Command, LockMachine, Lookup, Outcome, Request, RequestKey, Requester,
    SessionId,
};

use super::super::suite::Violation;
use super::{Checkers, Waiting, violation};

impl Checkers {
    /// Checks that a repeated request gets the same answer and takes effect once (L8).
    pub(super) fn check_idempotency(
        &mut self,
        batch: &Batch,
        applied: &Applied,
    ) -> Result<(), Violation> {
        if self.expect_no_effect && !(applied.events.is_empty() && applied.settled.is_empty()) {
            return Err(violation("L8", format!("{:?} acted again: {applied:?}", batch.requests)));
        }
        for (request, outcome) in batch.requests.iter().zip(&applied.outcomes) {
            if let Outcome::Queued { .. } | Outcome::Waits { .. } = outcome {
                self.check_and_record_queued(request, outcome)?;
            } else {
                self.check_and_record_outcome(request.key, outcome)?;
            }
            if let (Command::Cancel { target }, Outcome::Cancelled) = (&request.command, outcome) {
                self.decided.insert(*target, Outcome::Cancelled);
            }
        }
        for (key, outcome) in &applied.settled {
            if self.pending.remove(key).is_none() {
                return Err(violation("L8", format!("{key:?} did not wait, got {outcome:?}")));
            }
            if self.decided.get(key) != Some(&Outcome::Cancelled) {
                self.check_and_record_outcome(*key, outcome)?;
            }
        }
        Ok(())
    }

    fn check_and_record_queued(
        &mut self,
        request: &Request,
        outcome: &Outcome,
    ) -> Result<(), Violation> {
        if let Some(first) = self.decided.get(&request.key) {
            return Err(violation("L8", format!("{request:?} waits again, was {first:?}")));
        }
        let waiting = match &request.command {
            Command::Acquire(ask) => match (&ask.requester, request.key, outcome) {
                (Requester::Take { session: new, .. }, _, Outcome::Waits { session, .. }) => {
                    let owner = new.as_ref().map(|new| &new.owner).or(self.owners.get(session));
                    let owner = owner.unwrap_or(&ask.wants[0].lock).clone();
                    Waiting { session: *session, owner }
                }
                (Requester::Owner { owner, .. }, RequestKey::Session { session, .. }, _) => {
                    Waiting { session, owner: owner.clone() }
                }
                _ => return Err(violation("L8", format!("{request:?} got {outcome:?}"))),
            },
            Command::Convert { lock, token, .. } => {
                // Two upgrades can wait at one lock if one of the grants is wounded, so identify
                // the waiter by its token.
                let mut holders =
                    self.locks.iter().filter(|l| l.name == *lock).flat_map(|l| &l.holders);
                let waiter = holders.find(|h| h.token == *token).map(|h| (h.session, &h.owner));
                // If no holder has this token, the request must be settled in this entry. Otherwise
                // a later check reports that it has lost its queue position.
                let (session, owner) = waiter.unwrap_or((SessionId(0), lock));
                Waiting { session, owner: owner.clone() }
            }
            _ => return Err(violation("L8", format!("{request:?} cannot wait"))),
        };
        self.pending.insert(request.key, waiting);
        Ok(())
    }

    fn check_and_record_outcome(
        &mut self,
        key: RequestKey,
        outcome: &Outcome,
    ) -> Result<(), Violation> {
        match self.decided.get(&key) {
            None => {
                self.decided.insert(key, outcome.clone());
                Ok(())
            }
            Some(first) if first == outcome => Ok(()),
            // The client no longer awaits the answer, or the session that stored it has ended.
            Some(_) if matches!(outcome, Outcome::StaleSeq | Outcome::SessionExpired) => Ok(()),
            // The client did not confirm the grant in time.
            Some(Outcome::Taken { .. })
                if *outcome == Outcome::Cancelled && matches!(key, RequestKey::Session { .. }) =>
            {
                Ok(())
            }
            Some(first) => {
                Err(violation("L8", format!("{key:?} was {first:?}, repeated it is {outcome:?}")))
            }
        }
    }

    /// Checks that the views list exactly the waiting requests, each of them once (L6).
    pub(super) fn check_no_stale_waiters(&self, machine: &LockMachine) -> Result<(), Violation> {
        for lock in &self.locks {
            let total = lock.waiters.len();
            for w in &lock.waiters {
                let known = self.pending.values();
                if !known.clone().any(|p| p.session == w.session && p.owner == w.owner) {
                    return Err(violation("L6", format!("{w:?} is a ghost at {}", lock.name)));
                }
                let of_owner = lock
                    .waiters
                    .iter()
                    .filter(|o| o.session == w.session && o.owner == w.owner)
                    .count();
                if of_owner != 1 {
                    return Err(violation("L8", format!("{w:?} waits {of_owner} times")));
                }
            }
            let last = lock.waiters.last().map_or(0, |w| usize::try_from(w.position).unwrap());
            if last != total {
                return Err(violation("L6", format!("{} has places without a waiter", lock.name)));
            }
        }
        for (key, waiting) in &self.pending {
            let queued = self.locks.iter().flat_map(|lock| &lock.waiters);
            let shown = queued.chain(self.turns.iter().map(|(_, waiter)| waiter));
            let mut own =
                shown.filter(|w| w.session == waiting.session && w.owner == waiting.owner);
            if own.next().is_none() || !matches!(machine.lookup(key), Lookup::Pending { .. }) {
                return Err(violation("L6", format!("{key:?} lost its place")));
            }
        }
        for step in machine.wait_graph().0 {
            let mut waiting = self.pending.values();
            if !waiting.any(|p| p.session == step.session && p.owner == step.waiter) {
                return Err(violation("L6", format!("{step:?} is of one who does not wait")));
            }
        }
        let counts = machine.counts();
        // A leaked entry for an unused lock is visible only in these counts.
        if counts.tickets != self.pending.len() || counts.locks != self.locks.len() {
            return Err(violation("L6", format!("{counts:?}, {} wait", self.pending.len())));
        }
        let empty = |l: &&super::LockView| {
            l.holders.is_empty() && l.waiters.is_empty() && l.delay.is_none()
        };
        match self.locks.iter().find(empty) {
            Some(lock) => Err(violation("L6", format!("{lock:?} is kept though it is empty"))),
            None => Ok(()),
        }
    }
}
