//! Errors for lock requests that wait.

use dsync_core::lock::Outcome;
use dsync_core::{Code, Effect};
use dsync_ops::Error;
pub(super) use dsync_ops::lock::refusal::{error_from_outcome, reused_id_error};

/// Converts the outcome of a wait into an error that reveals no other names, for a prefix-limited
/// token.
#[expect(clippy::wildcard_enum_match_arm, reason = "a new outcome may have names")]
pub(super) fn error_without_names(outcome: &Outcome, what: &str) -> Option<Error> {
    match outcome {
        Outcome::Timeout => Some(error_from_outcome(outcome, what)),
        Outcome::Deadlock(_) => Some(error_from_outcome(&Outcome::Deadlock(Vec::new()), what)),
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

/// Returns the error for a grant or request whose lease has expired.
pub(super) fn lease_expired_error(what: &str) -> Error {
    let text = format!(
        "{what}: the lease has ended, so the session no longer holds or waits for any lock"
    );
    Error::new(Code::SessionExpired, text).hint("acquire the lock again")
}

/// Returns the error for locks that were granted together but are no longer all held.
pub(super) fn partly_lost_error(what: &str) -> Error {
    let text = format!("{what}: these locks were granted, but not all of them are still held");
    Error::new(Code::SessionExpired, text).hint(
        "release the remaining locks or let their lease expire, then acquire all of them again",
    )
}

/// Returns the error for a retry that needs a ticket, when the original request is still waiting
/// and did not ask for one.
pub(super) fn ticket_unavailable_error(what: &str) -> Error {
    let text =
        format!("the request for {what} is still waiting, but no ticket can be issued to poll it");
    mark_queued_outcome_unknown(Error::new(Code::Unavailable, text).retryable())
}

/// Returns the error for a ticket number that identifies a session not opened over HTTP.
pub(super) fn invalid_ticket_error(what: &str) -> Error {
    let text =
        format!("{what} is not a valid ticket: that session belongs to dsctl or a client library");
    Error::new(Code::Conflict, text).hint(
        "pass the ticket's session id, not a token; to take a lock from its holder, use force-release",
    )
}

/// Marks the outcome of an `Unavailable` error as unknown. A queued request with an
/// `Idempotency-Key` stays queued, so it may still be granted.
pub(super) fn mark_queued_outcome_unknown(mut error: Error) -> Error {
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
    fn wait_errors_for_limited_tokens_keep_their_status_and_hide_names() {
        let name = |text: &str| Name::parse("name", text).unwrap();
        let (waiter, lock) = (name("secret"), name("secret"));
        let step =
            CycleStep { waiter: waiter.clone(), session: SessionId(1), lock, holder: waiter };
        let wounded = Outcome::Wounded { lock: name("secret"), by: name("secret") };
        for (outcome, status) in
            [(Outcome::Timeout, 423), (Outcome::Deadlock(vec![step]), 409), (wounded, 409)]
        {
            let problem = Problem::from(error_without_names(&outcome, "ticket 7").unwrap());
            assert_eq!(problem.status.as_u16(), status, "{outcome:?}");
            assert!(!format!("{problem:?}").contains("secret"), "{problem:?}");
        }
        assert!(error_without_names(&Outcome::Granted(Vec::new()), "ticket 7").is_none());
    }

    #[test]
    fn lock_refusals_map_to_a_status_code_and_message() {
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
            let problem = Problem::from(error_from_outcome(&outcome, "deploy"));
            assert_eq!((problem.status.as_u16(), problem.code), (status, code), "{outcome:?}");
            assert!(problem.fault.message.contains(words), "{}", problem.fault.message);
        }
    }
}
