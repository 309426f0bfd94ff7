//! L9: every cycle of waiters is reported within a second, with one victim, and there is no victim
//! without a cycle.

use std::collections::BTreeMap;

use dsync_core::lock::Mode;

use super::{Answer, Edge, History, Hold, Op, Us, Violation, modes_conflict};

/// How long a cycle may exist before it must be reported.
const DETECTION_LIMIT: Us = 1_000_000;
/// The longest cycle that is searched for. Each client has only one waiting request at a time.
const CYCLE_LENGTH_MAX: usize = 16;

pub(super) fn check(history: &History) -> Vec<Violation> {
    let view = View::of(history);
    let mut found = Vec::new();
    for op in &history.ops {
        let Answer::Deadlock(edges) = &op.answer else { continue };
        if let Err(why) = view.verify_reported_cycle(op, edges) {
            found.push(Violation::new("L9", format!("{op} was refused for {edges:?}: {why}")));
        }
    }
    found.extend(view.unreported_cycles());
    found
}

/// A history, indexed for finding cycles.
struct View<'a> {
    history: &'a History,
    /// Each owner's requests that can wait.
    asks: BTreeMap<&'a str, Vec<&'a Op>>,
    chains: Vec<Vec<Hold>>,
}

impl<'a> View<'a> {
    fn of(history: &'a History) -> Self {
        let mut asks: BTreeMap<&str, Vec<&Op>> = BTreeMap::new();
        for op in history.ops.iter().filter(|op| op.requested_locks().next().is_some()) {
            asks.entry(&op.owner).or_default().push(op);
        }
        Self { history, asks, chains: history.holds_by_grant() }
    }

    /// Checks that the reported cycle could have existed when `victim` was refused. The error says
    /// why it could not.
    fn verify_reported_cycle(&self, victim: &Op, edges: &[Edge]) -> Result<(), String> {
        if victim.queued.is_some() {
            return Err("it waited already, and nothing that waits is ended".to_owned());
        }
        let closed =
            edges.iter().zip(edges.iter().cycle().skip(1)).all(|(a, b)| a.holder == b.waiter);
        let begins = edges.first().is_some_and(|first| {
            first.waiter == victim.owner
                && victim.requested_locks().any(|(lock, _)| lock == first.lock)
        });
        if edges.len() < 2 || !closed || !begins {
            return Err("that is no cycle with the victim in it".to_owned());
        }
        for (at, edge) in edges.iter().enumerate() {
            let waits = if at == 0 {
                vec![victim]
            } else {
                self.possible_waiters(&edge.waiter, edge, victim)
            };
            if waits.is_empty() {
                return Err(format!("{} does not wait for {}", edge.waiter, edge.lock));
            }
            let own = edge.holder == victim.owner
                && victim.requested_locks().any(|(l, _)| l == edge.lock);
            let ahead = own || !self.possible_waiters(&edge.holder, edge, victim).is_empty();
            if !ahead && !waits.iter().any(|op| self.may_hold(edge, op, victim)) {
                return Err(format!("{} is not in the way at {}", edge.holder, edge.lock));
            }
        }
        Ok(())
    }

    /// Returns the requests of `owner` that may have been waiting for the lock when the victim was
    /// refused. Other victims never waited and are excluded, so a cycle has only one victim.
    fn possible_waiters(&self, owner: &str, edge: &Edge, victim: &Op) -> Vec<&'a Op> {
        let asks = self.asks.get(owner).into_iter().flatten();
        let wants = asks.filter(|op| op.requested_locks().any(|(lock, _)| lock == edge.lock));
        let waits = wants.filter(|op| {
            !matches!(op.answer, Answer::Deadlock(_) | Answer::WouldBlock(_))
                && Some(op.called) <= victim.returned
                && op.ended_at() >= victim.called
        });
        waits.copied().collect()
    }

    /// Returns whether the edge's holder may have held the lock when the victim was refused, in a
    /// mode that conflicts with `waiter`.
    fn may_hold(&self, edge: &Edge, waiter: &Op, victim: &Op) -> bool {
        let clashes = |mode: Mode| {
            let mut wants = waiter.requested_locks().filter(|(lock, _)| *lock == edge.lock);
            wants.any(|(_, wanted)| (wanted, mode) != (Mode::Shared, Mode::Shared))
        };
        let told = self.chains.iter().any(|chain| {
            chain.first().is_some_and(|first| {
                let free = first.freed.unwrap_or_else(|| self.history.latest_expiry(first.session));
                first.owner == edge.holder
                    && first.lock == edge.lock
                    && Some(first.called) <= victim.returned
                    && free >= victim.called
            }) && chain.iter().any(|hold| clashes(hold.mode))
        });
        told || self.asks.get(edge.holder.as_str()).into_iter().flatten().any(|op| {
            matches!(op.answer, Answer::Unknown | Answer::Cancelled)
                && Some(op.called) <= victim.returned
                && op.ended_at() >= victim.called
                && op.requested_locks().any(|(lock, mode)| lock == edge.lock && clashes(mode))
        })
    }

    /// Reports cycles of requests that certainly waited for each other for longer than the limit.
    fn unreported_cycles(&self) -> Vec<Violation> {
        let nodes: Vec<Node<'_>> = self.history.ops.iter().filter_map(Node::of).collect();
        let edges: Vec<Vec<Wait>> =
            nodes.iter().map(|node| self.edges_from(node, &nodes)).collect();
        let mut found = Vec::new();
        for start in 0..nodes.len() {
            let mut path = vec![start];
            if let Some((from, until)) = self.find_cycle(&edges, &mut path, (0, Us::MAX)) {
                let names: Vec<_> =
                    path.iter().filter_map(|at| nodes.get(*at)).map(|n| n.op.to_string()).collect();
                let text = format!("from {from} to {until} µs each waited for the next: {names:?}");
                found.push(Violation::new("L9", text));
            }
        }
        found
    }

    fn edges_from(&self, node: &Node<'_>, nodes: &[Node<'_>]) -> Vec<Wait> {
        let mut found = Vec::new();
        for (lock, mode) in node.op.requested_locks() {
            let clash = |h: &&Hold| {
                h.lock == lock && h.owner != node.op.owner && modes_conflict(h.mode, mode)
            };
            for hold in self.chains.iter().flatten().filter(clash) {
                let from = node.from.max(hold.from);
                let until = node.until.min(hold.until);
                if until <= from + DETECTION_LIMIT {
                    continue;
                }
                for (to, next) in nodes.iter().enumerate().filter(|(_, n)| n.op.owner == hold.owner)
                {
                    found.push(Wait {
                        to,
                        from: from.max(next.from),
                        until: until.min(next.until),
                    });
                }
            }
            let ahead = nodes.iter().enumerate().filter(|(_, next)| {
                let mut wants = next.op.requested_locks();
                next.from < node.op.called
                    && next.op.owner != node.op.owner
                    && !node.op.is_conversion()
                    && wants.any(|(other, its)| other == lock && modes_conflict(its, mode))
            });
            found.extend(ahead.map(|(to, next)| Wait {
                to,
                from: node.from.max(next.from),
                until: node.until.min(next.until),
            }));
        }
        found.retain(|wait| wait.until > wait.from + DETECTION_LIMIT);
        found
    }

    /// Extends `path` depth-first until it returns to its start, using only waits that overlapped
    /// for long enough. Returns the interval in which the cycle existed.
    fn find_cycle(
        &self,
        edges: &[Vec<Wait>],
        path: &mut Vec<usize>,
        within: (Us, Us),
    ) -> Option<(Us, Us)> {
        let first = *path.first()?;
        let last = *path.last()?;
        for wait in edges.get(last).into_iter().flatten() {
            let from = within.0.max(wait.from);
            let until = within.1.min(wait.until);
            // Each cycle is found once, from its first member.
            let new = wait.to > first && !path.contains(&wait.to);
            let allowed = DETECTION_LIMIT + self.history.outage_within(from, until.max(from));
            if until <= from + allowed
                || (wait.to != first && (!new || path.len() == CYCLE_LENGTH_MAX))
            {
                continue;
            }
            if wait.to == first {
                return Some((from, until));
            }
            path.push(wait.to);
            if let Some(found) = self.find_cycle(edges, path, (from, until)) {
                return Some(found);
            }
            path.pop();
        }
        None
    }
}

/// A request and the interval in which, as far as its client knew, it was waiting.
struct Node<'a> {
    op: &'a Op,
    from: Us,
    until: Us,
}

impl<'a> Node<'a> {
    fn of(op: &'a Op) -> Option<Self> {
        let until = op.returned?.min(op.withdrawn.unwrap_or(Us::MAX));
        Some(Self { op, from: op.queued?, until })
    }
}

/// An edge from a waiting request to a request that blocks it.
struct Wait {
    to: usize,
    from: Us,
    until: Us,
}

#[cfg(test)]
mod tests {
    use super::super::sample::{
        S, acquire_action, granted_answer, history, op, violated_invariants,
    };
    use super::*;

    const E: Mode = Mode::Exclusive;

    /// Returns a deadlock: clients 1 and 2 hold a and b, and each asks for the other's lock, client
    /// 2 first.
    fn two_client_deadlock() -> History {
        let mut h = history();
        let taken = |client, lock, token| {
            let mut op = op(
                client,
                S,
                S + 1,
                acquire_action(&[(lock, E)]),
                granted_answer(&[(lock, E, token)]),
            );
            op.owner = format!("c{client}");
            op
        };
        let more = |client, at, until, lock, answer| {
            let mut op = op(client, at, until, acquire_action(&[(lock, E)]), answer);
            op.owner = format!("c{client}");
            op
        };
        let edge = |waiter: &str, lock: &str, holder: &str| Edge {
            waiter: waiter.to_owned(),
            lock: lock.to_owned(),
            holder: holder.to_owned(),
        };
        let cycle = vec![edge("c1", "b", "c2"), edge("c2", "a", "c1")];
        let mut waits = more(2, 2 * S, 9 * S, "a", Answer::Timeout);
        waits.queued = Some(2 * S + 5);
        let refused = more(1, 3 * S, 3 * S + 5, "b", Answer::Deadlock(cycle));
        h.ops = vec![taken(1, "a", 1), taken(2, "b", 2), waits, refused];
        h
    }

    #[test]
    fn a_deadlock_with_one_victim_is_accepted() {
        assert_eq!(violated_invariants(&two_client_deadlock()), [""; 0]);
    }

    #[test]
    fn an_unreported_deadlock_is_found() {
        let mut h = two_client_deadlock();
        h.ops[3].answer = Answer::Timeout;
        h.ops[3].queued = Some(3 * S + 5);
        h.ops[3].returned = Some(3 * S + 5 + S);
        assert_eq!(violated_invariants(&h), [""; 0]);
        h.ops[3].returned = Some(3 * S + 6 + S);
        assert_eq!(violated_invariants(&h), ["L9"]);
        h.outages = vec![(3 * S, 4 * S)];
        assert_eq!(violated_invariants(&h), [""; 0]);
    }

    #[test]
    fn an_unreported_deadlock_through_a_queued_waiter_is_found() {
        let mut h = two_client_deadlock();
        h.ops[3].answer = Answer::Timeout;
        h.ops[3].queued = Some(3 * S + 5);
        h.ops[3].returned = Some(9 * S);
        // Client 1 waits for c behind client 3, which also waits for a.
        h.ops[3].action = acquire_action(&[("c", E)]);
        let mut third = h.ops[2].clone();
        (third.client, third.session, third.owner) = (3, 3, "c3".to_owned());
        (third.called, third.queued) = (2 * S + 8, Some(2 * S + 9));
        third.action = acquire_action(&[("a", E), ("c", E)]);
        h.ops.push(third);
        assert_eq!(violated_invariants(&h), ["L9"]);
    }

    #[test]
    fn a_second_victim_of_one_deadlock_is_found() {
        let mut h = two_client_deadlock();
        let cycle = h.ops[3].answer.clone();
        h.ops[2].answer = cycle;
        h.ops[2].queued = None;
        if let Answer::Deadlock(edges) = &mut h.ops[2].answer {
            edges.rotate_left(1);
        }
        assert_eq!(violated_invariants(&h), ["L9"]);
        // A request that is already queued must not be the victim either.
        let mut h = two_client_deadlock();
        h.ops[3].queued = Some(3 * S + 1);
        assert_eq!(violated_invariants(&h), ["L9"]);
    }

    #[test]
    fn a_deadlock_report_without_a_cycle_is_found() {
        // Nobody waits for a.
        let mut h = two_client_deadlock();
        h.ops.remove(2);
        assert_eq!(violated_invariants(&h), ["L9"]);
        // A different owner holds b.
        let mut h = two_client_deadlock();
        h.ops[1].owner = "c3".to_owned();
        assert_eq!(violated_invariants(&h), ["L9"]);
        // The reported edges do not form a cycle.
        let mut h = two_client_deadlock();
        if let Answer::Deadlock(edges) = &mut h.ops[3].answer {
            edges.pop();
        }
        assert_eq!(violated_invariants(&h), ["L9"]);
    }
}
