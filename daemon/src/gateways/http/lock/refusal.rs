//! Errors of requests that wait.

use dsync_core::lock::Outcome;
use dsync_core::{Code, Effect};
use dsync_ops::Error;
pub(super) use dsync_ops::lock::refusal::{id_reused, of};

/// How a wait ended, for a token that may not learn other names.
#[expect(clippy::wildcard_enum_match_arm, reason = "a new outcome may have names")]
pub(super) fn without_names(outcome: &Outcome, what: &str) -> Option<Error> {
    match outcome {
        Outcome::Timeout => Some(of(outcome, what)),
        Outcome::Deadlock(_) => Some(of(&Outcome::Deadlock(Vec::new()), what)),
        Outcome::Wounded { .. } => {
            let text = format!("{what} was preempted by an older lock request");
            Some(
                Error::new(Code::Wounded, text)
                    .hint("release the locks that you hold and try again"),
            )
        }
        _ => None,
    }
}

/// The lease of a grant or of a request has ended.
pub(super) fn expired(what: &str) -> Error {
    let text = format!(
        "{what}: the lease has ended, so the session no longer holds or waits for any lock"
    );
    Error::new(Code::SessionExpired, text).hint("acquire the lock again")
}

/// One of several locks that were granted together is not held any more.
pub(super) fn partly_lost(what: &str) -> Error {
    let text = format!("{what}: these locks were granted, but not all of them are still held");
    Error::new(Code::SessionExpired, text).hint(
        "release the remaining locks or let their lease expire, then acquire all of them again",
    )
}

/// A repetition asks for a ticket, and the first request, which still waits, has not.
pub(super) fn has_no_ticket(what: &str) -> Error {
    let text =
        format!("the request for {what} is still waiting, but no ticket can be issued to poll it");
    still_queued(Error::new(Code::Unavailable, text).retryable())
}

/// The number in the path of a ticket is that of a session of another client.
pub(super) fn no_ticket(what: &str) -> Error {
    let text =
        format!("{what} is not a valid ticket: that session belongs to dsctl or a client library");
    Error::new(Code::Conflict, text).hint(
        "pass the ticket's session id, not a token; to take a lock from its holder, use force-release",
    )
}

/// The error of a request with an `Idempotency-Key` that the cluster has queued: unless it was refused, it goes on.
pub(super) fn still_queued(mut error: Error) -> Error {
    if error.fault.code != Code::Unavailable || error.fault.effect != Effect::None {
        return error;
    }
    error.fault.effect = Effect::Unknown;
    error.hint("retry with the same Idempotency-Key: the lock may still be granted")
}

#[cfg(test)]
mod tests {
    use dsync_core::lock::{CycleStep, Delay, Holder, Mode, SessionId, Token};
    use dsync_core::protocol::name::Name;

    use super::*;
    use crate::gateways::http::problem::Problem;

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
            let problem = Problem::from(without_names(&outcome, "ticket 7").unwrap());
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
                "deploy is held by ci@build7 (token 4711, expires in 20s)",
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
                "for another 800ms: lease of a@x expired",
            ),
            (Outcome::Timeout, 423, "timeout", "not granted in time"),
            (Outcome::Deadlock(Vec::new()), 409, "deadlock", "deadlock"),
            (Outcome::NotHolder { current: held }, 409, "conflict", "held by ci@build7"),
            (Outcome::NotHolder { current: Vec::new() }, 409, "conflict", "nobody holds it"),
            (Outcome::SessionExpired, 410, "session_expired", "has ended"),
            (Outcome::LimitReached("1024 waiters".to_owned()), 429, "limit_reached", "1024"),
            (Outcome::Invalid("ttl is 1 ms".to_owned()), 400, "invalid_argument", "ttl is 1 ms"),
            (Outcome::Granted(Vec::new()), 409, "request_id_reused", "another request"),
        ] {
            let problem = Problem::from(of(&outcome, "deploy"));
            assert_eq!((problem.status.as_u16(), problem.code), (status, code), "{outcome:?}");
            assert!(problem.fault.message.contains(words), "{}", problem.fault.message);
        }
    }
}
