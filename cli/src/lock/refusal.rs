//! Turns outcomes of lock requests into failures with an exit code and a hint.

use dsync_core::Code;
use dsync_core::lock::{Delay, Holder, Outcome, SessionId, Token};
use dsync_core::name::Name;

use crate::error::Failure;
use crate::output::human;

use super::view::cycle;

/// The failure for an unsuccessful outcome; `what` is the lock, or the locks.
pub(crate) fn of(outcome: &Outcome, what: &str) -> Failure {
    match outcome {
        Outcome::WouldBlock { holders, delay } => would_block(what, holders, delay.as_ref()),
        Outcome::Timeout => Failure::new(Code::Timeout, format!("{what} was not granted in time"))
            .hint("`dsctl lock show NAME` shows who holds it and who waits")
            .busy(),
        Outcome::Deadlock(steps) => Failure::new(
            Code::Deadlock,
            format!("waiting for {what} would cause a deadlock: {}", cycle(steps)),
        )
        .hint("release what you hold and try again, or always take locks in the same order"),
        Outcome::Wounded { lock, by } => {
            Failure::new(Code::Wounded, format!("{lock} goes to an older request from {by}"))
                .hint("release what you hold and try again")
        }
        Outcome::NotHolder { current } => stale_token(what, current),
        Outcome::SessionExpired => Failure::new(
            Code::SessionExpired,
            format!("{what}: the session has ended, and its locks were released"),
        )
        .hint("acquire the lock again"),
        Outcome::LimitReached(why) => Failure::new(Code::LimitReached, why.clone()),
        Outcome::Invalid(why) => Failure::new(Code::InvalidArgument, why.clone()),
        Outcome::Cancelled => {
            Failure::new(Code::Conflict, format!("the request for {what} was cancelled"))
        }
        Outcome::StaleSeq => {
            Failure::new(Code::Conflict, format!("the request for {what} was abandoned earlier"))
        }
        Outcome::SessionOpened { .. }
        | Outcome::SessionClosed
        | Outcome::Granted(_)
        | Outcome::Queued { .. }
        | Outcome::Released { .. }
        | Outcome::Renewed { .. }
        | Outcome::Converted(_)
        | Outcome::Acknowledged
        | Outcome::TokenRaised { .. }
        | Outcome::Taken { .. }
        | Outcome::Waits { .. } => other_request(what),
    }
}

/// Name of the failure "the request id was used twice".
pub(crate) const REUSED: &str = "request_id_reused";

/// The stored answer belongs to another request with the same id.
pub(crate) fn other_request(what: &str) -> Failure {
    Failure::new(
        Code::Conflict,
        format!("{what}: this request id was already used for another request"),
    )
    .hint("use a request id again only to repeat the same command")
    .named(REUSED)
}

fn would_block(what: &str, holders: &[Holder], delay: Option<&Delay>) -> Failure {
    let message = match (holders, delay) {
        // Not "free": the one who converts a lock holds it.
        ([], Some(delay)) => format!(
            "{what} cannot be granted for another {}: {}",
            human::ms(delay.remaining_ms),
            delay.reason
        ),
        ([], None) => format!("others are already waiting for {what}"),
        (some, _) => format!("{what} is held by {}", holder_list(some)),
    };
    Failure::new(Code::WouldBlock, message).hint("wait for it with --wait 30s").busy()
}

/// The same for a request of this owner. If it holds the lock itself, it may expect to get it again.
pub(crate) fn of_owner(outcome: &Outcome, what: &str, owner: &Name) -> Failure {
    let failure = of(outcome, what);
    let Outcome::WouldBlock { holders, .. } = outcome else { return failure };
    if holders.iter().all(|holder| holder.owner != *owner) {
        return failure;
    }
    failure.hint(
        "wait for it with --wait 30s; commands that belong together share their locks if all of \
         them have the same --id",
    )
}

fn stale_token(what: &str, current: &[Holder]) -> Failure {
    let now = match current {
        [] => "nobody holds it".to_owned(),
        some => format!("it is held by {}", holder_list(some)),
    };
    Failure::new(Code::Conflict, format!("that token does not hold {what}: {now}"))
        .hint("the lease expired, or the lock was taken away; acquire it again")
}

/// The grant of a token, if a request with it was refused although it holds the lock.
pub(super) fn still_held(outcome: &Outcome, token: Token) -> Option<&Holder> {
    let Outcome::NotHolder { current } = outcome else { return None };
    current.iter().find(|holder| holder.token == token)
}

/// Several commands have shared a grant, and the level that a request was for has ended.
pub(super) fn level_is_over(name: &Name, token: Token, session: Option<SessionId>) -> Failure {
    let what = match session {
        Some(session) => format!("session {} has no level of {name}", session.0),
        None => format!("the lease of a level of {name} has ended"),
    };
    let text = format!("{what}; other commands still hold it with token {}", token.0);
    Failure::new(Code::Conflict, text).hint(
        "each command that acquires the lock has a lease of its own: give it a longer --ttl, or \
         renew it; --session names the level that is meant",
    )
}

/// The holders, at most three by name.
pub(crate) fn holder_list(holders: &[Holder]) -> String {
    let mut parts: Vec<_> = holders
        .iter()
        .take(3)
        .map(|h| {
            format!("{} (token {}, expires in {})", h.owner, h.token.0, human::ms(h.expires_in_ms))
        })
        .collect();
    if let Some(more @ 1..) = holders.len().checked_sub(3) {
        parts.push(format!("{more} more"));
    }
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use dsync_core::lock::{CycleStep, Grant, Mode};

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
    fn who_is_in_his_own_way_learns_of_ids() {
        let outcome = Outcome::WouldBlock { holders: vec![holder(4711)], delay: None };
        let hint = |owner| of_owner(&outcome, "deploy", &name(owner)).fault.hint.unwrap();
        assert!(hint("ci@build7").contains("the same --id"));
        assert_eq!(hint("other@x"), "wait for it with --wait 30s");
    }

    #[test]
    fn every_refusal_has_its_exit_code_and_says_what_is_in_the_way() {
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
                let failure = of(outcome, "deploy");
                format!("{} {}", failure.exit.number(), failure.fault.message)
            })
            .collect();
        insta::with_settings!({ prepend_module_to_snapshot => false, omit_expression => true }, {
            insta::assert_snapshot!("refusals", lines.join("\n"));
        });
    }
}
