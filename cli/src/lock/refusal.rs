//! Converts unsuccessful lock outcomes into failures.

use dsync_core::lock::Outcome;
use dsync_core::protocol::name::Name;
use dsync_ops::lock::refusal;

use crate::error::Failure;

/// Returns the failure for an unsuccessful outcome. `what` names the lock or locks in the message.
pub(crate) fn failure_for_outcome(outcome: &Outcome, what: &str) -> Failure {
    refusal::error_from_outcome(outcome, what).into()
}

/// Adds a hint for an owner that holds the lock itself, and may expect to get it again.
pub(crate) fn add_hint_if_owner_holds_lock(
    failure: Failure,
    outcome: &Outcome,
    owner: &Name,
) -> Failure {
    let Outcome::WouldBlock { holders, .. } = outcome else { return failure };
    if holders.iter().all(|holder| holder.owner != *owner) {
        return failure;
    }
    failure.hint(
        "wait for it with --wait 30s; commands that belong together share their locks if all of \
         them have the same --id",
    )
}

#[cfg(test)]
mod tests {
    use dsync_core::lock::{CycleStep, Delay, Grant, Holder, Mode, SessionId, Token};

    use super::*;

    fn name(text: &str) -> Name {
        Name::parse("name", text).unwrap()
    }

    fn holder(token: u64) -> Holder {
        Holder {
            owner: name("ci@build7"),
            session: SessionId(7),
            mode: Mode::Exclusive,
            token: Token(token),
            count: 1,
            expires_in_ms: 20_000,
        }
    }

    #[test]
    fn owner_blocked_by_its_own_lock_gets_a_hint_about_the_id_flag() {
        let outcome = Outcome::WouldBlock { holders: vec![holder(4711)], delay: None };
        let hint = |owner| {
            add_hint_if_owner_holds_lock(
                failure_for_outcome(&outcome, "deploy"),
                &outcome,
                &name(owner),
            )
            .fault
            .hint
            .unwrap()
        };
        assert!(hint("ci@build7").contains("the same --id"));
        assert_eq!(hint("other@x"), "wait for it with --wait 30s");
    }

    #[test]
    fn refusal_messages_and_exit_codes_match_snapshot() {
        let delay = Delay { remaining_ms: 800, reason: "lease of a@x expired".to_owned() };
        let step = CycleStep {
            waiter: name("a@x"),
            session: SessionId(1),
            lock: name("two"),
            holder: name("b@x"),
        };
        let grant = Grant { lock: name("other"), mode: Mode::Shared, token: Token(1), count: 1 };
        let outcomes = [
            Outcome::WouldBlock { holders: vec![holder(4711)], delay: None },
            Outcome::WouldBlock { holders: (1..=5).map(holder).collect(), delay: None },
            Outcome::WouldBlock { holders: Vec::new(), delay: Some(delay) },
            Outcome::WouldBlock { holders: Vec::new(), delay: None },
            Outcome::Timeout,
            Outcome::Deadlock(vec![step]),
            Outcome::Wounded { lock: name("deploy"), by: name("old@x") },
            Outcome::NotHolder { current: Vec::new() },
            Outcome::NotHolder { current: vec![holder(4712)] },
            Outcome::SessionExpired,
            Outcome::LimitReached("lock deploy has 1024 waiters".to_owned()),
            Outcome::Invalid("ttl 1 ms is below 1 s".to_owned()),
            Outcome::Cancelled,
            Outcome::StaleSeq,
            Outcome::Granted(vec![grant]),
        ];
        let lines: Vec<_> = outcomes
            .iter()
            .map(|outcome| {
                let failure = failure_for_outcome(outcome, "deploy");
                format!("{} {}", failure.exit.number(), failure.fault.message)
            })
            .collect();
        insta::with_settings!({ prepend_module_to_snapshot => false, omit_expression => true }, {
            insta::assert_snapshot!("refusals", lines.join("\n"));
        });
    }
}
