//! L4: a waiter is granted the lock within one lease plus 2 s after nothing blocks it any more.

use std::collections::BTreeMap;

use dsync_core::lock::Mode;

use super::{Answer, History, Hold, Op, Us, Violation};

/// The time that the invariant allows in addition to the lease.
const PATIENCE: Us = 2_000_000;

pub(super) fn check(history: &History) -> Vec<Violation> {
    let mut by_lock: BTreeMap<&str, Vec<Tenure<'_>>> = BTreeMap::new();
    let chains = history.holds_by_grant();
    for chain in &chains {
        for hold in chain {
            by_lock.entry(&hold.lock).or_default().push(Tenure::of(history, hold, chain));
        }
    }
    for tenures in by_lock.values_mut() {
        // Keep only the first hold of each token, which has the mode that was originally granted.
        tenures.sort_by_key(|t| t.token);
        tenures.dedup_by_key(|t| t.token);
    }
    let quitters: Vec<(&Op, Us)> =
        history.ops.iter().filter_map(|op| Some((op, history.left_queue_at(op)?))).collect();
    let waited = history.ops.iter().filter(|op| op.grants_with_new_token().next().is_some());
    let late = waited.filter_map(|op| late_grant(history, op, &by_lock, &quitters));
    late.chain(unanswered_requests(history)).collect()
}

/// The period during which one token held a lock.
struct Tenure<'a> {
    token: u64,
    owner: &'a str,
    session: u64,
    exclusive: bool,
    /// When the holder's downgrade was answered, after which shared requests could be granted.
    opened: Option<Us>,
    /// The time by which this token had certainly stopped holding the lock.
    free: Us,
}

impl<'a> Tenure<'a> {
    fn of(history: &History, hold: &'a Hold, chain: &[Hold]) -> Self {
        let down = chain.iter().find(|h| h.token == hold.token && h.called > hold.called);
        Self {
            token: hold.token,
            owner: &hold.owner,
            session: hold.session,
            exclusive: hold.mode == Mode::Exclusive,
            opened: down
                .filter(|h| h.mode == Mode::Shared)
                .and_then(|h| history.conversion_answered_at(h)),
            free: hold.freed.unwrap_or_else(|| history.latest_expiry(hold.session)),
        }
    }
}

/// Returns a violation if the grant came too long after the last request or holder that blocked it
/// was gone.
fn late_grant(
    history: &History,
    op: &Op,
    by_lock: &BTreeMap<&str, Vec<Tenure<'_>>>,
    quitters: &[(&Op, Us)],
) -> Option<Violation> {
    let at = op.returned?;
    let mut begin = op.called;
    let mut ttl = history.ttl_of(op.session);
    let mut after = "nobody";
    for grant in op.grants_with_new_token() {
        let shared = grant.mode == Mode::Shared;
        let earlier = by_lock.get(grant.lock.as_str())?.iter().rev();
        // All holders before the last exclusive one were gone by the time that it was granted.
        for tenure in earlier.skip_while(|t| t.token >= grant.token) {
            let free = tenure.opened.filter(|_| shared).unwrap_or(tenure.free);
            if free > begin && tenure.owner != op.owner {
                (begin, ttl, after) = (free, history.ttl_of(tenure.session), tenure.owner);
            }
            if tenure.exclusive {
                break;
            }
        }
    }
    for (quitter, gone) in quitters {
        if *gone > begin && quitter.called < at && *gone < at && may_be_blocked_by(op, quitter) {
            (begin, after) = (*gone, &quitter.owner);
        }
    }
    let allowed = ttl + PATIENCE + history.outage_within(begin, at);
    let took = at.saturating_sub(begin);
    (took > allowed).then(|| {
        let text =
            format!("{op} waited {took} µs after {after} was gone; {allowed} µs are allowed");
        Violation::new("L4", text)
    })
}

/// Returns whether `op` may have been blocked by the waiting request `quitter`, and not only by the
/// same holder.
fn may_be_blocked_by(op: &Op, quitter: &Op) -> bool {
    let exclusive = Mode::Exclusive;
    let group = quitter.is_group();
    op.owner != quitter.owner
        && op.grants_with_new_token().any(|grant| {
            quitter.requested_locks().any(|(lock, _)| {
                lock == grant.lock
                    && (group || grant.mode != exclusive || quitter.answer == Answer::Unknown)
            })
        })
}

/// Reports requests that were never answered although their session stayed alive.
fn unanswered_requests(history: &History) -> Vec<Violation> {
    let alive = |op: &&Op| {
        history
            .leases
            .iter()
            .any(|l| l.session == op.session && l.ended.is_none() && l.told_expired.is_none())
    };
    history
        .ops
        .iter()
        .filter(|op| op.returned.is_none() && op.answer != Answer::Unknown)
        .filter(alive)
        .map(|op| Violation::new("L4", format!("{op} was never answered")))
        .collect()
}

impl History {
    /// Returns when an unsuccessful request had certainly left every queue, or `None` if it was
    /// granted.
    fn left_queue_at(&self, op: &Op) -> Option<Us> {
        match op.answer {
            Answer::Granted(_) => None,
            Answer::Unknown => Some(self.latest_expiry(op.session)),
            _ => Some(op.returned.unwrap_or_else(|| self.latest_expiry(op.session))),
        }
    }

    /// Returns when the conversion that began a hold was answered.
    fn conversion_answered_at(&self, hold: &Hold) -> Option<Us> {
        let of = |op: &&Op| op.session == hold.session && op.called == hold.called;
        self.ops.iter().find(|op| of(op) && op.is_conversion())?.returned
    }

    fn ttl_of(&self, session: u64) -> Us {
        self.leases.iter().find(|l| l.session == session).map_or(0, |l| l.ttl)
    }

    /// Returns the time by which a session that was not closed must have expired. The last
    /// keep-alive may have been committed without an answer, at the latest when its client stopped
    /// trying.
    pub(super) fn latest_expiry(&self, session: u64) -> Us {
        let lease = self.leases.iter().find(|l| l.session == session);
        lease.map_or(0, |l| {
            let acknowledged = l.renewals.iter().map(|(_, acked)| *acked).max().unwrap_or(0);
            acknowledged.max(l.last_sent) + l.ttl + self.lock_delay
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::Action;
    use super::super::sample::{
        S, acquire, acquire_action, acquire_in_mode, acquire_with_answer, granted_answer, history,
        op, release, violated_invariants,
    };
    use super::*;

    #[test]
    fn a_grant_that_comes_too_late_is_found_and_an_outage_excuses_it() {
        let mut h = history();
        h.ops = vec![
            acquire(1, S, S + 1, 1),
            release(1, 2 * S, 2 * S + 1, 1),
            acquire(2, S + 5, 15 * S, 2),
        ];
        assert_eq!(violated_invariants(&h), ["L4"]);
        h.outages = vec![(3 * S, 6 * S)];
        assert_eq!(violated_invariants(&h), [""; 0]);
    }

    #[test]
    fn a_waiter_that_is_never_answered_is_found() {
        let mut h = history();
        let mut lost = acquire_with_answer(2, S + 5, 0, Answer::NotGranted);
        lost.returned = None;
        h.ops = vec![acquire(1, S, S + 1, 1), lost];
        assert_eq!(violated_invariants(&h), ["L4"]);
        h.leases[1].ended = Some(5 * S);
        assert_eq!(violated_invariants(&h), [""; 0]);
    }

    #[test]
    fn late_shared_and_group_grants_are_found() {
        let mut h = history();
        let taken = |client, at, lock, token| {
            let wants = acquire_action(&[(lock, Mode::Exclusive)]);
            op(client, at, at + 1, wants, granted_answer(&[(lock, Mode::Exclusive, token)]))
        };
        let late = acquire_in_mode(2, S + 5, 15 * S, 3, Mode::Shared);
        let mut free = release(1, 2 * S, 2 * S + 1, 1);
        free.session = 1;
        h.ops = vec![taken(1, S, "a", 1), free.clone(), late];
        assert_eq!(violated_invariants(&h), ["L4"]);
        let both = [("a", Mode::Exclusive), ("b", Mode::Exclusive)];
        let got = granted_answer(&[("a", Mode::Exclusive, 3), ("b", Mode::Exclusive, 4)]);
        let mut other = release(3, 5 * S, 5 * S + 1, 2);
        other.action = Action::Release { lock: "b".to_owned(), token: 2, all: true };
        h.ops = vec![taken(1, S, "a", 1), free, taken(3, S, "b", 2), other];
        h.ops.push(op(2, S + 5, 16 * S, acquire_action(&both), got));
        // The wait is measured from when the group's second lock became free.
        assert_eq!(violated_invariants(&h), [""; 0]);
        h.ops[4].returned = Some(18 * S);
        assert_eq!(violated_invariants(&h), ["L4"]);
    }
}
