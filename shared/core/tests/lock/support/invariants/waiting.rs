//! Checks that waiters are granted promptly (L4) and in order (L5), and that deadlocks are detected
//! exactly (L9).

use std::collections::BTreeMap;

use dsync_core::lock::{
    Applied, Batch, Command, CycleStep, EventKind, Holder, LockView, Mode, Outcome, RequestKey,
    Requester, SessionId, Waiter,
};
use dsync_core::protocol::name::Name;

use super::super::suite::Violation;
use super::{Checkers, Waiting, are_compatible, is_nested, is_upgrade, modes_conflict, violation};

fn is_same_owner(a: &Waiter, b: &Waiter) -> bool {
    a.session == b.session && a.owner == b.owner
}

fn find_lock_view<'a>(locks: &'a [LockView], name: &Name) -> Option<&'a LockView> {
    locks.iter().find(|lock| lock.name == *name)
}

impl Checkers {
    /// Checks that no grant overtakes an earlier incompatible request that is still waiting (L5).
    pub(super) fn check_fifo_order(
        &self,
        before: &[LockView],
        pending_before: &BTreeMap<RequestKey, Waiting>,
        applied: &Applied,
    ) -> Result<(), Violation> {
        for event in &applied.events {
            let EventKind::Granted { grant, owner, session } = &event.kind else { continue };
            let (Some(was), Some(is)) =
                (find_lock_view(before, &grant.lock), find_lock_view(&self.locks, &grant.lock))
            else {
                continue;
            };
            let of_grantee = |s: SessionId, o: &Name| s == *session && o == owner;
            if is_upgrade(grant, applied) {
                continue; // Upgrades take priority over all waiters.
            }
            let place = was.waiters.iter().find(|w| of_grantee(w.session, &w.owner));
            for passed in
                was.waiters.iter().filter(|w| is.waiters.iter().any(|o| is_same_owner(o, w)))
            {
                let still = pending_before.iter().any(|(key, p)| {
                    p.session == passed.session
                        && p.owner == passed.owner
                        && self.pending.contains_key(key)
                });
                let both_permits = matches!(
                    (grant.mode, passed.mode),
                    (Mode::Permits { .. }, Mode::Permits { .. })
                );
                let behind = place.is_none_or(|w| w.position > passed.position);
                let shares = !modes_conflict(grant.mode, passed.mode)
                    || (both_permits && !passed.group.is_empty());
                if still && behind && !shares {
                    return Err(violation("L5", format!("{event:?} overtakes {passed:?}")));
                }
            }
        }
        Ok(())
    }

    /// Checks that no deadlock goes unreported: among the current waiters, one can always make
    /// progress (L9).
    pub(super) fn check_no_undetected_deadlock(&self) -> Result<(), Violation> {
        let mut stuck: Vec<(SessionId, Name)> =
            self.pending.values().map(|p| (p.session, p.owner.clone())).collect();
        stuck.retain(|who| !self.depends_on_revoked_grant(who));
        loop {
            let count = stuck.len();
            let snapshot = stuck.clone();
            stuck.retain(|who| self.is_blocked(who, Some(&snapshot)));
            if stuck.is_empty() {
                return Ok(());
            }
            if stuck.len() == count {
                return Err(violation("L9", format!("{stuck:?} wait for each other for ever")));
            }
        }
    }

    /// Checks that no request is still waiting although it could be granted (L4).
    pub(super) fn check_no_grantable_waiter(&self) -> Result<(), Violation> {
        for waiting in self.pending.values() {
            let who = (waiting.session, waiting.owner.clone());
            let waits_for_turn = self.turns.iter().any(|(_, w)| w.session == waiting.session);
            if !waits_for_turn && !self.is_blocked(&who, None) {
                return Err(violation("L4", format!("{who:?} could be granted")));
            }
        }
        Ok(())
    }

    /// Returns whether the owner waits to re-enter or upgrade a grant that is being revoked. Such a
    /// wait ends with the grant.
    fn depends_on_revoked_grant(&self, who: &(SessionId, Name)) -> bool {
        let waiters = self.locks.iter().flat_map(|l| l.waiters.iter().map(move |w| (l, w)));
        let mut own = waiters.filter(|(_, w)| w.session == who.0 && w.owner == who.1);
        own.any(|(lock, w)| {
            let names = w.group.iter().chain(w.upgrade.then_some(&lock.name));
            names.filter_map(|name| find_lock_view(&self.locks, name)).any(|lock| {
                let enters = is_nested(&who.1) && !lock.waiters.iter().any(|o| is_same_owner(o, w));
                let own = |h: &&Holder| enters || h.session == who.0 && h.owner == who.1;
                lock.holders.iter().filter(own).any(|h| self.is_revoked(lock, h))
            })
        })
    }

    fn is_revoked(&self, lock: &LockView, holder: &Holder) -> bool {
        self.revoked.contains_key(&(lock.name.clone(), holder.token))
    }

    /// Returns whether the waiter is blocked at any lock. If `stuck` is given, only those owners
    /// count as blockers.
    fn is_blocked(&self, who: &(SessionId, Name), stuck: Option<&[(SessionId, Name)]>) -> bool {
        let counts = |session: SessionId, owner: &Name| {
            stuck.is_none_or(|stuck| stuck.iter().any(|s| s.0 == session && s.1 == *owner))
        };
        self.locks.iter().any(|lock| {
            let Some(place) =
                lock.waiters.iter().position(|w| w.session == who.0 && w.owner == who.1)
            else {
                return false;
            };
            let waiter = &lock.waiters[place];
            if stuck.is_none() && lock.delay.is_some() {
                return true; // The view does not show the mode of a delayed grant.
            }
            let holders = lock
                .holders
                .iter()
                .filter(|h| stuck.is_none() || !self.is_revoked(lock, h))
                .filter(|h| !(waiter.upgrade && h.session == who.0 && h.owner == who.1))
                .filter(|h| counts(h.session, &h.owner));
            let ahead = lock.waiters[..place].iter().filter(|w| counts(w.session, &w.owner));
            let mut modes: Vec<Mode> = holders.map(|h| h.mode).collect();
            modes.extend(ahead.map(|w| w.mode));
            modes.push(waiter.mode);
            !are_compatible(&modes)
        })
    }
}

/// Checks that each reported deadlock is a real cycle: every step is valid, and the last leads back
/// to the first (L9).
pub(super) fn check_reported_cycles(
    before: &[LockView],
    turns: &[(Name, Waiter)],
    batch: &Batch,
    applied: &Applied,
) -> Result<(), Violation> {
    for (request, outcome) in batch.requests.iter().zip(&applied.outcomes) {
        let Outcome::Deadlock(cycle) = outcome else { continue };
        let [first, ..] = cycle.as_slice() else {
            return Err(violation("L9", format!("{request:?}: a deadlock without a cycle")));
        };
        let next = cycle.iter().skip(1).chain([first]);
        if cycle.iter().zip(next).any(|(step, next)| step.holder != next.waiter) {
            return Err(violation("L9", format!("{cycle:?} does not close")));
        }
        if let Command::Acquire(ask) = &request.command
            && let Requester::Owner { owner, .. } = &ask.requester
            && first.waiter != *owner
        {
            return Err(violation("L9", format!("{cycle:?} is not of {owner}")));
        }
        // Intermediate states within an entry are not observable, so check the steps only if the
        // entry did nothing else.
        let alone = batch.requests.len() == 1
            && applied.settled.is_empty()
            && matches!(applied.events.as_slice(), [e] if matches!(e.kind, EventKind::Deadlock(_)));
        let is_valid = |step: &CycleStep| {
            turns.iter().any(|(lock, w)| *lock == step.lock && w.owner == step.waiter)
                || is_valid_cycle_step(step, step == first, before)
        };
        if alone && !cycle.iter().all(is_valid) {
            return Err(violation("L9", format!("{cycle:?} is not true of {before:?}")));
        }
    }
    Ok(())
}

/// Returns whether the step's waiter is waiting and its holder blocks it. The first step's waiter
/// is the refused request, which is not queued.
fn is_valid_cycle_step(step: &CycleStep, first: bool, locks: &[LockView]) -> bool {
    let Some(lock) = find_lock_view(locks, &step.lock) else { return false };
    let waits = first || lock.waiters.iter().any(|w| w.owner == step.waiter);
    // A nested command may be reported in place of the holder that encloses it.
    let is_for =
        |owner: &Name| *owner == step.holder || is_nested(owner) && is_nested(&step.holder);
    let in_way = lock.holders.iter().any(|h| is_for(&h.owner))
        || lock.waiters.iter().any(|w| w.owner == step.holder);
    waits && in_way
}
