//! Converts Redis errors and connection errors to faults.

use std::error::Error;
use std::io;
use std::sync::Arc;

use dsync::net::NameError;
use dsync_core::problem::CheckId;
use dsync_core::protocol::error::CausedFault;
use dsync_core::redis::errors::{KnownError, RedisFailure, effective_error_code};
use dsync_core::{Code, Effect};
use redis::{ErrorKind, RedisError};

/// The consequences of an error for the request and the connection.
#[derive(Debug, Clone)]
pub(super) struct ErrorClass {
    pub(super) fault: CausedFault,
    /// True if the connection must be closed.
    pub(super) broken: bool,
    /// True if the server no longer has the script.
    pub(super) no_script: bool,
}

/// Error codes that mean that the connection leads to the wrong server, or is unusable.
const BREAKING: [&str; 9] = [
    "READONLY",
    "DSYNCFORMAT",
    "MASTERDOWN",
    "CLUSTERDOWN",
    "MOVED",
    "ASK",
    "NOAUTH",
    "WRONGPASS",
    "DENIED",
];

/// Classifies an error of a command that was sent to `server`.
pub(super) fn classify(server: &str, error: &RedisError) -> ErrorClass {
    if error.kind() == ErrorKind::Io || error.is_io_error() || error.is_timeout() {
        return ErrorClass {
            fault: transport_fault(server, error),
            broken: true,
            no_script: false,
        };
    }
    let code =
        effective_error_code(error.code().unwrap_or_default(), error.detail().unwrap_or_default());
    let said = error_message(error);
    let by_words = KnownError::from_phrase(&said);
    let missing = by_words.filter(|kind| *kind == KnownError::MissingCommand);
    let (fault, broken) = match KnownError::from_code(code).or(missing) {
        Some(known) => {
            // Retrying does not help with permissions, passwords or missing commands, which an
            // operator must fix.
            let retryable =
                !matches!(known.check_id(), CheckId::RedisPassword | CheckId::RedisAccess);
            (
                CausedFault { retryable, ..outage_fault_with_hint(known.at(server)).detail(said) },
                BREAKING.contains(&code),
            )
        }
        None if error.kind() == ErrorKind::Parse => (
            CausedFault {
                effect: Effect::Unknown,
                ..outage_fault_with_hint(KnownError::Foreign.at(server))
            },
            true,
        ),
        None if error.kind() == ErrorKind::AuthenticationFailed => {
            (authentication_fault(server, &said), true)
        }
        None => {
            let text = format!("{} of this node: {said}", KnownError::Rejected.at(server));
            let fault =
                CausedFault { effect: Effect::Unknown, ..CausedFault::new(Code::Internal, text) };
            (fault.because(by_words.unwrap_or(KnownError::Rejected).at(server)), false)
        }
    };
    ErrorClass { fault, broken, no_script: code == "NOSCRIPT" }
}

fn transport_fault(server: &str, error: &RedisError) -> CausedFault {
    if error.is_connection_refusal() {
        return unreachable_fault(server, error);
    }
    // The reply is missing, so the request may have been executed.
    let fault = unavailable_fault(classify_transport_error(error).at(server), "did not answer");
    CausedFault { effect: Effect::Unknown, ..fault.detail(error_message(error)) }
}

/// Returns the error for a request that was not sent because there is no connection.
pub(super) fn unreachable_fault(server: &str, error: &RedisError) -> CausedFault {
    unavailable_fault(classify_transport_error(error).at(server), "cannot be reached")
        .detail(error_message(error))
}

fn classify_transport_error(error: &RedisError) -> KnownError {
    if let Some(kind) = wrapped_failure_kind(error) {
        kind
    } else if error.is_connection_refusal()
        || wrapped_error(error).is_some_and(<dyn Error + Send + Sync>::is::<NameError>)
    {
        KnownError::Unreachable
    } else {
        KnownError::from_phrase(&error_message(error)).unwrap_or(KnownError::Silent)
    }
}

/// Returns the kind of failure, if `error` wraps a fault of ours.
pub(super) fn wrapped_failure_kind(error: &RedisError) -> Option<KnownError> {
    Some(wrapped_error(error)?.downcast_ref::<CausedFault>()?.redis()?.kind)
}

/// Extracts the custom error that we wrapped in an I/O error to pass it through the client library.
fn wrapped_error(error: &RedisError) -> Option<&(dyn Error + Send + Sync + 'static)> {
    let source = error.source()?.downcast_ref::<Arc<dyn Error + Send + Sync>>()?;
    source.downcast_ref::<io::Error>()?.get_ref()
}

/// Returns a retryable Redis error that uses `what` instead of the default description.
pub(super) fn unavailable_fault(failure: RedisFailure, what: &str) -> CausedFault {
    CausedFault::unavailable(format!("Redis at {} {what}", failure.server)).because(failure)
}

fn outage_fault_with_hint(failure: RedisFailure) -> CausedFault {
    let fix = failure.kind.fix(&failure.server);
    CausedFault::outage(failure).hint(fix)
}

/// Returns the error for a server that has reached its memory limit.
pub(super) fn out_of_memory_fault(server: &str) -> CausedFault {
    outage_fault_with_hint(KnownError::OutOfMemory.at(server))
}

/// Returns the error for failed authentication. It is not retryable, because an operator must fix
/// the credentials.
pub(super) fn authentication_fault(server: &str, said: &str) -> CausedFault {
    CausedFault {
        retryable: false,
        ..outage_fault_with_hint(KnownError::Unauthenticated.at(server)).detail(said)
    }
}

/// Returns the error for a Redis server that was restarted or replaced since this node checked it.
pub(super) fn server_restarted_fault(server: &str) -> CausedFault {
    unavailable_fault(KnownError::Silent.at(server), "was restarted, or is a different server")
}

/// Returns the error text from Redis, including its code, or the text of the system error.
pub(super) fn error_message(error: &RedisError) -> String {
    match (error.code(), error.detail()) {
        (Some(code), Some(detail)) => format!("{code} {detail}"),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_fault_keeps_its_kind_through_the_client_library() {
        let kind = |error: io::Error| classify("r:1", &error.into()).fault.redis().unwrap().kind;
        let refused = io::ErrorKind::ConnectionRefused;
        let outage =
            CausedFault::unavailable("any words").because(KnownError::MasterDown.at("r:2"));
        assert_eq!(kind(io::Error::new(refused, outage)), KnownError::MasterDown);
        assert_eq!(kind(refused.into()), KnownError::Unreachable);
        assert_eq!(kind(io::ErrorKind::TimedOut.into()), KnownError::Silent);
    }

    #[test]
    fn script_errors_of_all_redis_versions_are_classified() {
        let error_class = |answer: &str| {
            let value = redis::parse_redis_value(format!("-{answer}\r\n").as_bytes()).unwrap();
            let fault = classify("r:6379", &value.extract_error().unwrap_err()).fault;
            (fault.code, fault.effect, fault.retryable)
        };
        let full = (Code::Unavailable, Effect::None, true);
        assert_eq!(error_class("OOM command not allowed. script: f0, on @user_script:184."), full);
        let of_6_2 = "ERR Error running script (call to f_0): @user_script:7: -OOM command not \
                      allowed when used memory > 'maxmemory'.";
        assert_eq!(error_class(of_6_2), full);
        // Permission errors as worded by Redis 6.2, 7.0 and 7.2.
        for rights in [
            "ERR Error running script (call to f_0): @user_script:7: -NOPERM this user has no permissions",
            "ERR The user executing the script can't run this command or subcommand script: f0, on @user_script:9.",
            "ERR ACL failure in script: User dsync has no permissions to run the 'info' command script: f0",
        ] {
            assert_eq!(error_class(rights), (Code::Unavailable, Effect::None, false), "{rights}");
        }
        let moved = "ERR Script attempted to access a non local key in a cluster node script: f0";
        assert_eq!(error_class(moved), full, "it is there again in a moment");
        for hidden in [
            "ERR unknown command 'INFO', with args beginning with: ",
            "ERR Unknown Redis command called from script script: f0",
        ] {
            assert_eq!(error_class(hidden), (Code::Unavailable, Effect::None, false), "{hidden}");
        }
        let own =
            "ERR Error running script (call to f_0): @user_script:7: attempt to index - a nil";
        assert_eq!(error_class(own).0, Code::Internal);
    }
}
