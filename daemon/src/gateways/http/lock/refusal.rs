//! Turns outcomes of lock requests into problems.

use dsync::documents::lock::waits;
use dsync_core::Code;
use dsync_core::lock::{CycleStep, Delay, Holder, Outcome, Token};
use http::StatusCode;
use serde_json::json;

use crate::gateways::http::context::reused;
use crate::gateways::http::problem::Problem;

/// Maximum number of holders that the text names. The field `holders` has all of them.
const NAMED: usize = 3;

/// The problem for an unsuccessful outcome; `what` is the lock, or the locks.
pub(super) fn of(outcome: &Outcome, what: &str) -> Problem {
    match outcome {
        Outcome::WouldBlock { holders, delay } => would_block(what, holders, delay.as_ref()),
        Outcome::Timeout => {
            Problem::new(Code::WouldBlock, format!("{what} was not granted in time"))
                .named(StatusCode::LOCKED, "timeout")
                .hint("GET /v1/lock/show/NAME tells who holds it and who waits")
        }
        Outcome::Deadlock(steps) => deadlock(what, steps),
        Outcome::Wounded { lock, by } => {
            Problem::new(Code::Wounded, format!("{lock} goes to an older request from {by}"))
                .hint("release what you hold and try again")
        }
        Outcome::NotHolder { current } => {
            let now = match current.as_slice() {
                [] => "nobody holds it".to_owned(),
                some => format!("it is held by {}", list(some)),
            };
            Problem::new(Code::Conflict, format!("that token does not hold {what}: {now}"))
                .hint("the lease expired, or the lock was taken away; acquire it again")
                .held_by(current)
        }
        Outcome::SessionExpired => expired(what),
        Outcome::LimitReached(why) => Problem::new(Code::LimitReached, why.clone()),
        Outcome::Invalid(why) => Problem::usage(why.clone()),
        Outcome::Cancelled => {
            Problem::new(Code::Conflict, format!("the request for {what} was cancelled"))
        }
        Outcome::StaleSeq => {
            Problem::new(Code::Conflict, format!("the request for {what} was abandoned earlier"))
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
        | Outcome::Waits { .. } => reused(what),
    }
}

/// The same for a release or renewal by token, which commands of `dsctl` may share.
pub(super) fn of_token(outcome: &Outcome, what: &str, token: Token) -> Problem {
    if let Outcome::NotHolder { current } = outcome
        && current.iter().any(|holder| holder.token == token)
    {
        let text = format!("{what} stays held by other commands with this token");
        return Problem::new(Code::Conflict, text)
            .hint("the lease of this level has ended, or all levels are those of running commands")
            .held_by(current);
    }
    of(outcome, what)
}

/// How a wait ended, for a token that may not know other names.
#[expect(clippy::wildcard_enum_match_arm, reason = "a new outcome may have names")]
pub(super) fn without_names(outcome: &Outcome, what: &str) -> Option<Problem> {
    match outcome {
        Outcome::Timeout => Some(of(outcome, what)),
        Outcome::Deadlock(_) => Some(deadlock(what, &[])),
        Outcome::Wounded { .. } => {
            let text = format!("the lock of {what} goes to an older request");
            let hint = "release what you hold and try again";
            Some(Problem::new(Code::Wounded, text).hint(hint))
        }
        _ => None,
    }
}

/// The lease of a grant or of a request has ended.
pub(super) fn expired(what: &str) -> Problem {
    let text = format!("{what}: the lease has ended, and nothing is held or waited for any more");
    Problem::new(Code::SessionExpired, text).hint("acquire the lock again")
}

fn would_block(what: &str, holders: &[Holder], delay: Option<&Delay>) -> Problem {
    let message = match (holders, delay) {
        ([], Some(delay)) => format!(
            "{what} cannot be granted for another {} ms: {}",
            delay.remaining_ms, delay.reason
        ),
        ([], None) => format!("others are already waiting for {what}"),
        (some, _) => format!("{what} is held by {}", list(some)),
    };
    Problem::new(Code::WouldBlock, message).hint("wait for it with wait=20s").held_by(holders)
}

fn deadlock(what: &str, steps: &[CycleStep]) -> Problem {
    let text = format!("waiting for {what} would cause a deadlock");
    Problem::new(Code::Deadlock, text)
        .hint("release what you hold and try again, or always take locks in the same order")
        .with(json!({"cycle": waits(steps, false).records()}))
}

fn list(holders: &[Holder]) -> String {
    let one = |holder: &Holder| {
        let (owner, token, ms) = (&holder.owner, holder.token.0, holder.expires_in_ms);
        format!("{owner} (token {token}, expires in {} s)", ms.div_ceil(1_000))
    };
    let mut parts: Vec<String> = holders.iter().take(NAMED).map(one).collect();
    if let Some(more @ 1..) = holders.len().checked_sub(NAMED) {
        parts.push(format!("{more} more"));
    }
    parts.join(", ")
}

#[cfg(test)]
mod tests {
    use dsync_core::lock::{Mode, SessionId, Token};
    use dsync_core::name::Name;

    use super::*;

    #[test]
    fn a_limited_token_learns_how_its_wait_ended_and_no_names() {
        let name = |text: &str| Name::parse("name", text).unwrap();
        let (waiter, lock) = (name("secret"), name("secret"));
        let step =
            CycleStep { waiter: waiter.clone(), session: SessionId(1), lock, holder: waiter };
        let wounded = Outcome::Wounded { lock: name("secret"), by: name("secret") };
        for (outcome, status) in
            [(Outcome::Timeout, 423), (Outcome::Deadlock(vec![step]), 409), (wounded, 409)]
        {
            let problem = without_names(&outcome, "ticket 7").unwrap();
            assert_eq!(problem.status.as_u16(), status, "{outcome:?}");
            assert!(!format!("{problem:?}").contains("secret"), "{problem:?}");
        }
        assert!(without_names(&Outcome::Granted(Vec::new()), "ticket 7").is_none());
    }

    #[test]
    fn every_refusal_has_a_status_and_says_what_is_in_the_way() {
        let name = |text: &str| Name::parse("name", text).unwrap();
        let holder = |token| Holder {
            owner: name("ci@build7"),
            session: SessionId(7),
            mode: Mode::Exclusive,
            token: Token(token),
            count: 1,
            expires_in_ms: 19_500,
        };
        let delay = Delay { remaining_ms: 800, reason: "lease of a@x expired".to_owned() };
        let held = vec![holder(4711)];
        for (outcome, status, code, words) in [
            (
                Outcome::WouldBlock { holders: held.clone(), delay: None },
                423,
                "would_block",
                "deploy is held by ci@build7 (token 4711, expires in 20 s)",
            ),
            (
                Outcome::WouldBlock { holders: (1..=5).map(holder).collect(), delay: None },
                423,
                "would_block",
                "2 more",
            ),
            (
                Outcome::WouldBlock { holders: Vec::new(), delay: Some(delay) },
                423,
                "would_block",
                "for another 800 ms: lease of a@x expired",
            ),
            (Outcome::Timeout, 423, "timeout", "not granted in time"),
            (Outcome::Deadlock(Vec::new()), 409, "deadlock", "deadlock"),
            (Outcome::NotHolder { current: held }, 409, "conflict", "held by ci@build7"),
            (Outcome::NotHolder { current: Vec::new() }, 409, "conflict", "nobody holds it"),
            (Outcome::SessionExpired, 410, "session_expired", "has ended"),
            (Outcome::LimitReached("1024 waiters".to_owned()), 429, "limit_reached", "1024"),
            (Outcome::Invalid("ttl is 1 ms".to_owned()), 400, "invalid_argument", "ttl is 1 ms"),
            (Outcome::Granted(Vec::new()), 409, "request_id_reused", "Idempotency-Key"),
        ] {
            let problem = of(&outcome, "deploy");
            assert_eq!((problem.status.as_u16(), problem.code), (status, code), "{outcome:?}");
            assert!(problem.fault.message.contains(words), "{}", problem.fault.message);
        }
    }
}
