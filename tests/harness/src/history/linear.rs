//! L10: acquire, convert, release and get are linearizable for each lock.

use std::collections::{BTreeMap, BTreeSet};

use dsync_core::lock::Mode;

use super::model::{Lock, Owner, Step};
use super::search::{Operation, Verdict, search};
use super::{Action, Answer, Granted, History, Hold, Op, Us, Violation};

/// The step limit of the search for each lock. Exceeding it counts as a violation.
const SEARCH: u64 = 20_000_000;
/// A time later than every event.
const NEVER: i64 = i64::MAX;

pub(super) fn check(history: &History) -> Vec<Violation> {
    let mut found = Vec::new();
    for (lock, operations) in operations(history) {
        match search::<Lock>(&operations, SEARCH) {
            Verdict::Explained => {}
            Verdict::Impossible => found.push(Violation::new(
                "L10",
                format!("{lock}: no order of its {} operations explains them", operations.len()),
            )),
            Verdict::Unknown => found.push(Violation::new(
                "L10",
                format!(
                    "{lock}: no verdict on {} operations in {SEARCH} steps: use more names or fewer clients",
                    operations.len()
                ),
            )),
        }
    }
    found
}

fn operations(history: &History) -> BTreeMap<&str, Vec<Operation<Step>>> {
    let mut all = Operations::of(history);
    for op in &history.ops {
        all.add(op);
    }
    for chain in history.holds_by_grant() {
        all.add_implicit_release(&chain);
    }
    all.by_lock
}

/// The operations of a history grouped by lock, with owner labels mapped to numbers.
struct Operations<'a> {
    history: &'a History,
    owners: BTreeMap<&'a str, Owner>,
    /// The owner of each (lock, token).
    of_token: BTreeMap<(&'a str, u64), &'a str>,
    /// Tokens that were fully released.
    released: BTreeSet<(&'a str, u64)>,
    /// The (lock, owner) pairs that some answer listed as holders.
    seen: BTreeSet<(&'a str, &'a str)>,
    by_lock: BTreeMap<&'a str, Vec<Operation<Step>>>,
}

impl<'a> Operations<'a> {
    fn of(history: &'a History) -> Self {
        let mut owners = BTreeMap::new();
        let mut seen = BTreeSet::new();
        let mut of_token = BTreeMap::new();
        let mut released = BTreeSet::new();
        for op in &history.ops {
            let next = owners.len();
            owners.entry(op.owner.as_str()).or_insert(next);
            for grant in op.granted() {
                of_token.insert((grant.lock.as_str(), grant.token), op.owner.as_str());
            }
            match (&op.action, &op.answer) {
                (Action::Release { lock, token, .. }, Answer::Released { remaining: 0 }) => {
                    released.insert((lock.as_str(), *token));
                }
                (Action::Get { lock }, Answer::Holders(holders, _)) => {
                    seen.extend(holders.iter().map(|h| (lock.as_str(), h.owner.as_str())));
                }
                (_, Answer::WouldBlock(holders)) => {
                    let locks = op.requested_locks().map(|(lock, _)| lock);
                    seen.extend(locks.flat_map(|l| holders.iter().map(move |h| (l, h.as_str()))));
                }
                _ => {}
            }
        }
        Self { history, owners, of_token, released, seen, by_lock: BTreeMap::new() }
    }

    /// Returns the number of an owner label. A label that no request used matches no real owner.
    fn owner_number(&self, label: &str) -> Owner {
        self.owners.get(label).copied().unwrap_or(Owner::MAX)
    }

    fn push_step(&mut self, lock: &'a str, (called, returned): (Us, Option<Us>), step: Step) {
        let time = |us: Us| i64::try_from(us).unwrap_or(NEVER);
        let returned = returned.map_or(NEVER, time);
        let operation = Operation { called: time(called), returned, step };
        self.by_lock.entry(lock).or_default().push(operation);
    }

    fn add(&mut self, op: &'a Op) {
        match &op.action {
            Action::Acquire(_) => self.add_acquire(op),
            Action::Convert { lock, token, to } => self.add_convert(op, (lock, *token), *to),
            Action::Release { lock, token, all } => self.add_release(op, (lock, *token), *all),
            Action::Get { lock } => {
                if let Answer::Holders(seen, _) = &op.answer {
                    let holders =
                        seen.iter().map(|h| (self.owner_number(&h.owner), (h.mode, h.count)));
                    let step = Step::Holders(holders.collect());
                    self.push_step(lock, (op.called, op.returned), step);
                }
            }
        }
    }

    /// Adds an acquire, treating each lock of a group separately. L5 checks that groups are atomic.
    fn add_acquire(&mut self, op: &'a Op) {
        let owner = self.owner_number(&op.owner);
        let whole = (op.called, op.returned);
        match &op.answer {
            Answer::Granted(grants) => {
                for Granted { lock, mode, count, .. } in grants {
                    let step = Step::Granted { owner, mode: *mode, count: *count };
                    self.push_step(lock, whole, step);
                }
            }
            Answer::WouldBlock(holders) if !op.is_group() && !holders.is_empty() => {
                self.add_blocked(op, holders);
            }
            Answer::Unknown => {
                // The client knows of no grant and cannot release it, so only the expiry of its
                // lease ends it.
                let lease = self.history.leases.iter().find(|l| l.session == op.session);
                let sure = lease.map_or(op.called, |lease| lease.sure_until(op.called));
                for (lock, mode) in op.requested_locks() {
                    let step = Step::MaybeGranted { owner, mode };
                    self.push_step(lock, (op.called, None), step);
                    let end = (op.called.max(sure), None);
                    self.push_step(lock, end, Step::MaybeReleased { owner });
                }
            }
            Answer::Cancelled => {
                // The lock may have been granted and released again before the cancellation
                // returned. That matters only if a read saw the grant, because leaving it out never
                // makes the history harder to explain.
                for (lock, mode) in op.requested_locks() {
                    if !self.seen.contains(&(lock, op.owner.as_str())) {
                        continue;
                    }
                    self.push_step(lock, whole, Step::MaybeGranted { owner, mode });
                    self.push_step(lock, whole, Step::MaybeReleased { owner });
                    let after = op.returned.map(|at| at + 1);
                    let gone = (after.unwrap_or(op.called), after);
                    self.push_step(lock, gone, Step::NotHolder { owner });
                }
            }
            // The session ended while the request waited, so the lock may have been granted just
            // before.
            Answer::NotGranted => {
                for (lock, mode) in op.requested_locks() {
                    if self.seen.contains(&(lock, op.owner.as_str())) {
                        self.push_step(lock, (op.called, None), Step::MaybeGranted { owner, mode });
                        self.push_step(lock, (op.called, None), Step::MaybeReleased { owner });
                    }
                }
            }
            _ => {}
        }
    }

    fn add_blocked(&mut self, op: &'a Op, holders: &[String]) {
        let by = holders.iter().map(|holder| self.owner_number(holder)).collect();
        let step = Step::Blocked { owner: self.owner_number(&op.owner), by };
        for (lock, _) in op.requested_locks() {
            self.push_step(lock, (op.called, op.returned), step.clone());
        }
    }

    fn add_convert(&mut self, op: &'a Op, (lock, token): (&'a str, u64), to: Mode) {
        let owner =
            self.owner_number(self.of_token.get(&(lock, token)).unwrap_or(&op.owner.as_str()));
        let whole = (op.called, op.returned);
        match &op.answer {
            Answer::Granted(_) => self.push_step(lock, whole, Step::Converted { owner, to }),
            Answer::NotHolder => self.push_step(lock, whole, Step::NotHolder { owner }),
            Answer::WouldBlock(holders) if !holders.is_empty() => self.add_blocked(op, holders),
            // The session may have ended while the request waited, just after the conversion took
            // effect.
            Answer::Unknown | Answer::NotGranted => {
                let step = Step::MaybeConverted { owner, to };
                self.push_step(lock, (op.called, None), step);
            }
            _ => {}
        }
    }

    fn add_release(&mut self, op: &'a Op, (lock, token): (&'a str, u64), all: bool) {
        let owner =
            self.owner_number(self.of_token.get(&(lock, token)).unwrap_or(&op.owner.as_str()));
        let whole = (op.called, op.returned);
        let open = (op.called, None);
        match &op.answer {
            Answer::Released { remaining } => {
                let step = Step::Released { owner, remaining: *remaining, all };
                self.push_step(lock, whole, step);
            }
            Answer::NotHolder => self.push_step(lock, whole, Step::NotHolder { owner }),
            Answer::Unknown if all => {
                self.push_step(lock, open, Step::MaybeReleased { owner });
            }
            Answer::Unknown => self.push_step(lock, open, Step::MaybeReleasedLevel { owner }),
            _ => {}
        }
    }

    /// Adds the end of a grant that was never released. Either its session was closed, or its lease
    /// expired some time after the client's own deadline.
    fn add_implicit_release(&mut self, chain: &[Hold]) {
        let Some(last) = chain.last() else { return };
        let given_up = |hold: &Hold| self.released.contains(&(hold.lock.as_str(), hold.token));
        let Some((lock, _)) = self.by_lock.get_key_value(last.lock.as_str()) else { return };
        if !chain.iter().any(given_up) {
            let step = Step::MaybeReleased { owner: self.owner_number(&last.owner) };
            let lock = *lock;
            self.push_step(lock, (last.until.max(last.from), None), step);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::ObservedHolder;
    use super::super::sample::{
        S, acquire, acquire_action, acquire_in_mode, acquire_with_answer, convert, history, op,
        release, violated_invariants,
    };
    use super::*;

    const E: Mode = Mode::Exclusive;

    fn read_holders(called: Us, seen: &[(&str, Mode, u32)]) -> Op {
        let one = |(owner, mode, count): &(&str, Mode, u32)| ObservedHolder {
            owner: (*owner).to_owned(),
            mode: *mode,
            count: *count,
        };
        let seen = seen.iter().map(one).collect();
        let action = Action::Get { lock: "a".to_owned() };
        op(3, called, called + 1, action, Answer::Holders(seen, Vec::new()))
    }

    fn get(called: Us, seen: &[&str]) -> Op {
        let seen: Vec<_> = seen.iter().map(|owner| (*owner, E, 1)).collect();
        read_holders(called, &seen)
    }

    #[test]
    fn a_stale_read_is_found() {
        let mut h = history();
        h.ops = vec![acquire(1, S, S + 1, 1), get(2 * S, &["c1/1000000"])];
        assert_eq!(violated_invariants(&h), [""; 0]);
        h.ops.push(get(3 * S, &[]));
        assert_eq!(violated_invariants(&h), ["L10"]);
    }

    #[test]
    fn a_read_with_the_wrong_mode_or_reentry_depth_is_found() {
        let mut h = history();
        let name = "c1/1000000";
        h.ops = vec![
            acquire_in_mode(1, S, S + 1, 1, Mode::Shared),
            read_holders(2 * S, &[(name, Mode::Shared, 1)]),
        ];
        let mut up = convert(1, 3 * S, 3 * S + 1, (1, 2), E);
        up.owner = name.to_owned();
        h.ops.extend([up, read_holders(4 * S, &[(name, E, 1)])]);
        assert_eq!(violated_invariants(&h), [""; 0]);
        h.ops[3] = read_holders(4 * S, &[(name, Mode::Shared, 1)]);
        assert_eq!(violated_invariants(&h), ["L10"]);
        h.ops[3] = read_holders(4 * S, &[(name, E, 2)]);
        assert_eq!(violated_invariants(&h), ["L10"]);
    }

    #[test]
    fn a_refusal_of_a_free_lock_is_found() {
        let mut h = history();
        let by = |who: &str| Answer::WouldBlock(vec![who.to_owned()]);
        let refused = |at, who| acquire_with_answer(2, at, at + 1, by(who));
        h.ops = vec![
            acquire(1, S, S + 1, 1),
            refused(2 * S, "c1/1000000"),
            release(1, 3 * S, 3 * S + 1, 1),
        ];
        assert_eq!(violated_invariants(&h), [""; 0]);
        h.ops.push(refused(4 * S, "c1/1000000"));
        assert_eq!(violated_invariants(&h), ["L10"]);
        h.ops.pop();
        h.ops[1] = refused(2 * S, "another");
        assert_eq!(violated_invariants(&h), ["L10"]);
    }

    #[test]
    fn a_lost_answer_explains_either_outcome_but_not_both() {
        let mut h = history();
        let lost = acquire_with_answer(2, S, 0, Answer::Unknown);
        let owner = lost.owner.clone();
        h.ops = vec![lost, get(2 * S, &[]), get(3 * S, &[&owner]), acquire(1, 40 * S, 50 * S, 9)];
        // The unanswered acquire was granted after the first read, so its grant must end before the
        // lock is granted again.
        assert_eq!(violated_invariants(&h), ["L10"]);
        // Once the holder's lease may have expired, the lock may be granted again.
        h.leases[1].renewals.truncate(20);
        h.leases[1].last_sent = 19 * S;
        assert_eq!(violated_invariants(&h), [""; 0]);
        h = History { ops: h.ops, ..history() };
        h.ops.pop();
        h.ops.push(acquire(1, S / 2, S / 2 + 1, 1));
        h.ops.push(release(1, S / 2 + 5, S / 2 + 6, 1));
        assert_eq!(violated_invariants(&h), [""; 0]);
    }

    #[test]
    fn a_grant_that_survives_its_cancellation_is_found() {
        let mut h = history();
        let gone = acquire_with_answer(2, S, 3 * S, Answer::Cancelled);
        let owner = gone.owner.clone();
        let first = acquire(1, S / 2, S / 2 + 1, 1);
        let free = release(1, S + 5, S + 6, 1);
        h.ops = vec![first, free, gone, get(2 * S, &[&owner]), get(4 * S, &[])];
        assert_eq!(violated_invariants(&h), [""; 0]);
        h.ops[4] = get(4 * S, &[&owner]);
        assert_eq!(violated_invariants(&h), ["L10"]);
    }

    /// The client learns only that its session has ended, and not whether it was granted the lock.
    #[test]
    fn a_waiter_whose_session_ends_may_have_been_granted() {
        let mut h = history();
        let first = acquire_in_mode(1, S, S + 1, 1, Mode::Shared);
        let name = first.owner.clone();
        let mut up = convert(1, 2 * S, 5 * S, (1, 2), E);
        (up.owner, up.answer) = (name.clone(), Answer::NotGranted);
        h.ops = vec![first, up, read_holders(3 * S, &[(&name, E, 1)])];
        assert_eq!(violated_invariants(&h), [""; 0]);
        let late = acquire_with_answer(2, S, 5 * S, Answer::NotGranted);
        let owner = late.owner.clone();
        let before = [acquire(1, S / 2, S / 2 + 1, 1), release(1, S / 2 + 5, S / 2 + 6, 1)];
        h.ops = before.to_vec();
        h.ops.extend([late, get(2 * S, &[]), get(3 * S, &[&owner])]);
        assert_eq!(violated_invariants(&h), [""; 0]);
        h.ops.push(get(4 * S, &["another"]));
        assert_eq!(violated_invariants(&h), ["L10"]);
    }

    #[test]
    fn a_group_grant_that_includes_a_held_lock_is_found() {
        let mut h = history();
        let both = acquire_action(&[("a", E), ("b", E)]);
        let got = super::super::sample::granted_answer(&[("a", E, 2), ("b", E, 3)]);
        h.ops = vec![op(2, 2 * S, 2 * S + 1, both, got)];
        assert_eq!(violated_invariants(&h), [""; 0]);
        h.ops.push(acquire(1, S, S + 1, 1));
        assert_eq!(violated_invariants(&h), ["L2", "L10"]);
    }

    #[test]
    fn an_expired_lease_frees_a_lock_without_a_release() {
        let mut h = history();
        h.leases[0].renewals.truncate(3);
        h.leases[0].last_sent = 2 * S;
        h.leases[0].ended = Some(3 * S);
        h.ops = vec![acquire(1, S, S + 1, 1), acquire(2, 2 * S, 14 * S, 2)];
        assert_eq!(violated_invariants(&h), [""; 0]);
    }
}
