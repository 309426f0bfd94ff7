//! L2: the intervals in which two clients certainly hold a lock in conflicting modes never overlap.

use std::collections::BTreeMap;

use dsync_core::lock::Mode;

use super::{Action, Answer, Granted, History, Hold, Lease, Op, Us, Violation, modes_conflict};

pub(super) fn check(history: &History) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut by_lock: BTreeMap<String, Vec<Hold>> = BTreeMap::new();
    for hold in history.holds() {
        by_lock.entry(hold.lock.clone()).or_default().push(hold);
    }
    for mut holds in by_lock.into_values() {
        holds.retain(|h| h.from < h.until);
        holds.sort_by_key(|h| h.from);
        let mut open: Vec<Hold> = Vec::new();
        for hold in holds {
            open.retain(|earlier| earlier.until > hold.from);
            let clash =
                open.iter().find(|e| e.token != hold.token && modes_conflict(e.mode, hold.mode));
            if let Some(earlier) = clash {
                let text = format!("{}, and {}", describe_hold(earlier), describe_hold(&hold));
                found.push(Violation::new("L2", text));
            } else if let Mode::Permits { of, .. } = hold.mode
                && permits_taken(&open) + permits_taken(std::slice::from_ref(&hold)) > of
            {
                let text = format!("with {} more than {of} permits are held", describe_hold(&hold));
                found.push(Violation::new("L2", text));
            }
            open.push(hold);
        }
    }
    found
}

fn permits_taken(holds: &[Hold]) -> u32 {
    let taken =
        holds.iter().map(|h| if let Mode::Permits { take, .. } = h.mode { take } else { 0 });
    taken.sum()
}

fn describe_hold(hold: &Hold) -> String {
    format!(
        "{} held {} {:?} with token {} from {} to {} µs",
        hold.owner, hold.lock, hold.mode, hold.token, hold.from, hold.until
    )
}

/// The lifetime of one grant, including its conversions.
struct Chain<'a> {
    lease: &'a Lease,
    /// One hold for each mode of the grant. The last hold is still open unless `over` is set.
    holds: Vec<Hold>,
    over: bool,
}

impl Chain<'_> {
    fn begin<'a>(op: &Op, grant: &Granted, lease: &'a Lease, from: Us) -> Chain<'a> {
        let hold = Hold {
            client: op.client,
            session: op.session,
            owner: op.owner.clone(),
            lock: grant.lock.clone(),
            mode: grant.mode,
            token: grant.token,
            called: op.called,
            from,
            until: lease.sure_until(from),
            freed: lease.closed,
        };
        Chain { lease, holds: vec![hold], over: false }
    }

    /// Ends the current hold at `at`, unless it has ended earlier.
    fn end(&mut self, at: Us) {
        if let Some(hold) = self.holds.last_mut() {
            hold.until = hold.until.min(at);
        }
    }

    fn record_conversion(&mut self, op: &Op, to: Mode) {
        let Some(last) = self.holds.last().cloned() else { return };
        match (&op.answer, op.returned) {
            (Answer::NotHolder, _) => {
                self.end(op.called);
                self.over = true;
            }
            // A client that downgrades relies only on the shared mode from the moment that it sends
            // the request.
            (_, _) if to == Mode::Shared => {
                self.end(op.called);
                self.holds.push(Hold { mode: to, called: op.called, from: op.called, ..last });
            }
            (Answer::Granted(grants), Some(at)) => {
                let token = grants.first().map_or(last.token, |g| g.token);
                let until = self.lease.sure_until(at);
                self.end(at);
                let mode = to;
                let called = op.called;
                self.holds.push(Hold { mode, token, called, from: at, until, ..last });
            }
            _ => {}
        }
    }

    fn record_release(&mut self, op: &Op) {
        match op.answer {
            Answer::Released { remaining } if remaining > 0 => return,
            Answer::Released { .. } => {
                for hold in &mut self.holds {
                    hold.freed = op.returned;
                }
            }
            _ => {}
        }
        self.end(op.called);
        self.over = true;
    }
}

impl History {
    /// Returns every interval in which a client could be sure to hold a lock.
    pub fn holds(&self) -> Vec<Hold> {
        self.holds_by_grant().into_iter().flatten().collect()
    }

    /// Returns the holds grouped by grant, with one hold for each mode that the grant had.
    pub fn holds_by_grant(&self) -> Vec<Vec<Hold>> {
        let leases: BTreeMap<u64, &Lease> = self.leases.iter().map(|l| (l.session, l)).collect();
        let mut ops: Vec<&Op> = self.ops.iter().collect();
        ops.sort_by_key(|op| op.called);
        let mut chains: Vec<Chain<'_>> = Vec::new();
        let mut by_token: BTreeMap<(String, u64), usize> = BTreeMap::new();
        for op in ops {
            match &op.action {
                Action::Acquire(_) => {
                    let (Some(lease), Some(at)) = (leases.get(&op.session), op.returned) else {
                        continue;
                    };
                    for grant in op.granted().iter().filter(|g| g.count == 1) {
                        by_token.insert((grant.lock.clone(), grant.token), chains.len());
                        chains.push(Chain::begin(op, grant, lease, at));
                    }
                }
                Action::Convert { lock, token, to } => {
                    let Some(at) = by_token.get(&(lock.clone(), *token)).copied() else { continue };
                    for grant in op.granted() {
                        by_token.insert((lock.clone(), grant.token), at);
                    }
                    if let Some(chain) = chains.get_mut(at).filter(|chain| !chain.over) {
                        chain.record_conversion(op, *to);
                    }
                }
                Action::Release { lock, token, .. } => {
                    let at = by_token.get(&(lock.clone(), *token));
                    let chain = at.and_then(|at| chains.get_mut(*at)).filter(|chain| !chain.over);
                    if let Some(chain) = chain {
                        chain.record_release(op);
                    }
                }
                Action::Get { .. } => {}
            }
        }
        chains.into_iter().map(|chain| chain.holds).collect()
    }
}

impl Lease {
    /// Returns the time until which a client can rely on a lease that is valid at `from`.
    ///
    /// Each keep-alive counts from when it was sent, less a margin of ttl/50 + 50 ms, and only if
    /// it was acknowledged in time.
    pub fn sure_until(&self, from: Us) -> Us {
        let margin = self.ttl / 50 + 50_000;
        let deadline = |sent: Us| (sent + self.ttl).saturating_sub(margin);
        let mut limit = 0;
        for (sent, acknowledged) in &self.renewals {
            if *acknowledged <= limit.max(from) {
                limit = limit.max(deadline(*sent));
            }
        }
        self.ended.map_or(limit, |ended| limit.min(ended))
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::{
        S, acquire, acquire_in_mode, convert, history, release, violated_invariants,
    };
    use super::*;

    #[test]
    fn two_holders_at_once_are_found() {
        let mut h = history();
        h.ops = vec![
            acquire(1, S, S + 1, 1),
            acquire(2, 2 * S, 2 * S + 1, 2),
            release(1, 3 * S, 3 * S + 1, 1),
        ];
        assert_eq!(violated_invariants(&h), ["L2", "L10"]);
    }

    #[test]
    fn shared_holders_may_overlap_but_not_with_an_exclusive_one() {
        let mut h = history();
        let shared = |client, at, token| acquire_in_mode(client, at, at + 1, token, Mode::Shared);
        h.ops = vec![shared(1, S, 1), shared(2, 2 * S, 2)];
        assert_eq!(violated_invariants(&h), [""; 0]);
        h.ops.push(acquire(3, 3 * S, 3 * S + 1, 3));
        assert_eq!(violated_invariants(&h), ["L2", "L10"]);
    }

    #[test]
    fn one_permit_too_many_is_found() {
        let mut h = history();
        let some = |client, at, token, take| {
            acquire_in_mode(client, at, at + 1, token, Mode::Permits { take, of: 3 })
        };
        h.ops = vec![some(1, S, 1, 1), some(2, 2 * S, 2, 1), some(3, 3 * S, 3, 1)];
        assert_eq!(violated_invariants(&h), [""; 0]);
        h.ops[2] = some(3, 3 * S, 3, 2);
        assert_eq!(violated_invariants(&h), ["L2", "L10"]);
    }

    #[test]
    fn a_downgrade_counts_when_sent_and_an_upgrade_when_granted() {
        let mut h = history();
        let shared = acquire_in_mode(2, 5 * S, 5 * S + 1, 2, Mode::Shared);
        h.ops = vec![
            acquire(1, S, S + 1, 1),
            convert(1, 3 * S, 6 * S, (1, 1), Mode::Shared),
            shared.clone(),
            release(2, 7 * S, 7 * S + 1, 2),
            convert(1, 8 * S, 8 * S + 1, (1, 3), Mode::Exclusive),
        ];
        for op in &mut h.ops {
            op.owner = format!("c{}", op.client);
        }
        assert_eq!(violated_invariants(&h), [""; 0]);
        let times: Vec<_> =
            h.holds_by_grant()[0].iter().map(|h| (h.from, h.token, h.mode)).collect();
        let e = Mode::Exclusive;
        let s = Mode::Shared;
        assert_eq!(times, [(S + 1, 1, e), (3 * S, 1, s), (8 * S + 1, 3, e)]);
        // The shared lock is granted before the exclusive holder has asked to downgrade.
        h.ops[2].called = 2 * S;
        h.ops[2].returned = Some(2 * S + 1);
        assert_eq!(violated_invariants(&h), ["L2", "L10"]);
        // The upgrade is granted while another client still shares the lock.
        (h.ops[2].called, h.ops[2].returned) = (shared.called, shared.returned);
        h.ops[3].called = 9 * S;
        h.ops[3].returned = Some(9 * S + 1);
        assert_eq!(violated_invariants(&h), ["L2", "L10"]);
    }

    #[test]
    fn a_reentered_lock_is_held_until_both_levels_are_released() {
        let mut h = history();
        let mut again = acquire(1, 2 * S, 2 * S + 1, 1);
        again.owner = format!("c1/{S}");
        if let Answer::Granted(grants) = &mut again.answer {
            grants[0].count = 2;
        }
        let level = |at, remaining| {
            let mut one = release(1, at, at + 1, 1);
            one.action = Action::Release { lock: "a".to_owned(), token: 1, all: false };
            one.answer = Answer::Released { remaining };
            one
        };
        h.ops = vec![acquire(1, S, S + 1, 1), again, level(3 * S, 1), level(5 * S, 0)];
        h.ops.push(acquire(2, 6 * S, 6 * S + 1, 2));
        assert_eq!(violated_invariants(&h), [""; 0]);
        h.ops[4] = acquire(2, 4 * S, 4 * S + 1, 2);
        assert_eq!(violated_invariants(&h), ["L2", "L10"]);
    }

    #[test]
    fn a_hold_ends_with_the_clients_own_deadline() {
        let lease = Lease {
            ttl: 10 * S,
            renewals: vec![(0, 1), (5 * S, 5 * S + 1), (30 * S, 30 * S + 1)],
            ..Lease::default()
        };
        // The third keep-alive was acknowledged after the second one's deadline, so it does not
        // extend the hold.
        assert_eq!(lease.sure_until(2), 15 * S - 250_000);
        assert_eq!(lease.sure_until(31 * S), 40 * S - 250_000);
        let dead = Lease { ended: Some(7 * S), ..lease };
        assert_eq!(dead.sure_until(2), 7 * S);
    }
}
