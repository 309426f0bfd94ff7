//! L6: a request that was cancelled or timed out is never queued or granted afterwards, and nothing
//! remains once all clients are gone.

use std::collections::BTreeMap;

use super::{Action, Answer, History, Op, Violation};

pub(super) fn check(history: &History) -> Vec<Violation> {
    let left = history.remains.iter().flatten();
    let left =
        left.map(|what| Violation::new("L6", format!("{what}, though all clients are gone")));
    left.chain(grants_after_refusal(history)).chain(stale_waiters(history)).collect()
}

/// Reports requests that were refused, but were granted or queued when they were repeated.
fn grants_after_refusal(history: &History) -> Vec<Violation> {
    let refused = history.ops.iter().filter(|op| op.was_refused());
    refused
        .filter_map(|op| {
            let alive = |again: &&Answer| matches!(again, Answer::Granted(_) | Answer::Waits);
            let again = op.again.iter().find(alive)?;
            Some(Violation::new("L6", format!("{op} was told {:?}, then {again:?}", op.answer)))
        })
        .collect()
}

/// Reports reads that list a waiter whose request had ended before the read began.
fn stale_waiters(history: &History) -> Vec<Violation> {
    let mut asked: BTreeMap<(&str, &str), Vec<&Op>> = BTreeMap::new();
    for op in &history.ops {
        for (lock, _) in op.requested_locks() {
            asked.entry((&op.owner, lock)).or_default().push(op);
        }
    }
    let mut found = Vec::new();
    for op in &history.ops {
        let (Action::Get { lock }, Answer::Holders(_, waiting)) = (&op.action, &op.answer) else {
            continue;
        };
        for owner in waiting {
            let asked = asked.get(&(owner.as_str(), lock.as_str()));
            let may_wait =
                |one: &&&Op| Some(one.called) <= op.returned && one.ended_at() >= op.called;
            if asked.into_iter().flatten().find(may_wait).is_none() {
                let text = format!("{owner} was seen waiting for {lock} at {} µs", op.called);
                found.push(Violation::new("L6", text));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use dsync_core::lock::Mode;

    use super::super::sample::{
        S, acquire, acquire_with_answer, granted_answer, history, op, violated_invariants,
    };
    use super::*;

    #[test]
    fn a_waiter_left_after_all_clients_ended_is_found() {
        let mut h = history();
        h.ops = vec![acquire(1, S, S + 1, 1)];
        h.remains = Some(Vec::new());
        assert_eq!(violated_invariants(&h), [""; 0]);
        h.remains = Some(vec!["c2/5 waits for a".to_owned()]);
        assert_eq!(violated_invariants(&h), ["L6"]);
    }

    #[test]
    fn a_grant_after_a_refusal_is_found() {
        for told in [Answer::Cancelled, Answer::Timeout, Answer::Deadlock(Vec::new())] {
            let mut h = history();
            let mut refused = acquire_with_answer(2, 2 * S, 3 * S, told.clone());
            refused.again = vec![told.clone()];
            h.ops = vec![acquire(1, S, S + 1, 1), refused];
            assert!(!violated_invariants(&h).contains(&"L6"), "{told:?}");
            h.ops[1].again.push(granted_answer(&[("a", Mode::Exclusive, 5)]));
            assert!(violated_invariants(&h).contains(&"L6"), "{told:?}");
        }
    }

    #[test]
    fn a_waiter_still_queued_after_its_timeout_is_found() {
        let mut h = history();
        let refused = acquire_with_answer(2, 2 * S, 3 * S, Answer::Timeout);
        let seen = super::super::ObservedHolder {
            owner: format!("c1/{S}"),
            mode: Mode::Exclusive,
            count: 1,
        };
        let ghost = Answer::Holders(vec![seen], vec![refused.owner.clone()]);
        let look = |at| op(3, at, at + 1, Action::Get { lock: "a".to_owned() }, ghost.clone());
        h.ops = vec![acquire(1, S, S + 1, 1), refused, look(3 * S - 5)];
        assert_eq!(violated_invariants(&h), [""; 0]);
        h.ops[2] = look(3 * S + 5);
        assert_eq!(violated_invariants(&h), ["L6"]);
    }
}
