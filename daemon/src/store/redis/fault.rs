//! Converts Redis errors and connection errors to faults.

use dsync_core::redis::errors::KnownError;
use dsync_core::{Code, Effect, Fault};
use redis::{ErrorKind, RedisError};

/// The consequences of an error for the request and the connection.
#[derive(Debug, Clone)]
pub(super) struct ErrorClass {
    pub(super) fault: Fault,
    /// True if the connection must be closed.
    pub(super) broken: bool,
    /// True if the server no longer has the script.
    pub(super) no_script: bool,
}

/// Errors after which the connection leads to the wrong server, or is of no use.
const BREAKING: [&str; 10] = [
    "READONLY",
    "REPLACED",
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
        return of_the_way(server, error);
    }
    let code = code(error);
    let said = error_message(error);
    let known = KnownError::of_code(code);
    let (fault, broken) = match known.or_else(|| is_hidden(&said).then(|| KnownError::of(&said))) {
        Some(known) => {
            // An operator must mend rights, passwords and commands: a retry does not help.
            let retryable = !matches!(known.check, "DS-REDIS-003" | "DS-REDIS-006");
            (Fault { retryable, ..worded(server, known, &said) }, BREAKING.contains(&code))
        }
        None if error.kind() == ErrorKind::Parse => {
            let text = format!("the server at {server} does not answer like Redis");
            let fault = Fault { code: Code::Unavailable, ..Fault::unknown(text) };
            let fix = KnownError::of(&fault.message).fix(server);
            (fault.hint(fix), true)
        }
        None if error.kind() == ErrorKind::AuthenticationFailed => (denied(server, &said), true),
        None => {
            let text = format!("Redis at {server} rejected a command of this node: {said}");
            (Fault { effect: Effect::Unknown, ..Fault::new(Code::Internal, text) }, false)
        }
    };
    ErrorClass { fault, broken, no_script: code == "NOSCRIPT" }
}

/// True if a command is not available there, directly or in a script.
fn is_hidden(said: &str) -> bool {
    let said = said.to_ascii_lowercase();
    said.contains("unknown command") || said.contains("unknown redis command")
}

/// Error messages of commands in scripts, with the error code that the command alone would have.
const IN_SCRIPTS: [(&str, &str); 4] = [
    ("ACL failure in script", "NOPERM"),
    ("executing the script can't", "NOPERM"),
    ("non local key in a cluster", "MOVED"),
    ("Script attempted to access keys that do not hash to the same slot", "TRYAGAIN"),
];

/// The code of an error. Before Redis 7, the code of a command in a script is inside the text: `ERR
/// Error running script (…): @user_script:7: -OOM command not allowed …`.
fn code(error: &RedisError) -> &str {
    let outer = error.code().unwrap_or_default();
    let known = IN_SCRIPTS
        .iter()
        .find(|(words, _)| error.detail().is_some_and(|said| said.contains(words)));
    if let (Some((_, code)), "ERR") = (known, outer) {
        return code;
    }
    let inner = || error.detail()?.split_once(": -")?.1.split_whitespace().next();
    match inner() {
        Some(inner) if outer == "ERR" && inner.bytes().all(|b| b.is_ascii_uppercase()) => inner,
        _ => outer,
    }
}

/// The reply is missing, so the request may have been executed.
fn of_the_way(server: &str, error: &RedisError) -> ErrorClass {
    let fault = if error.is_connection_refusal() {
        unavailable(server, "cannot be reached", &error_message(error))
    } else {
        Fault { code: Code::Unavailable, ..Fault::unknown(lost(server, &error_message(error))) }
    };
    ErrorClass { fault, broken: true, no_script: false }
}

fn lost(server: &str, why: &str) -> String {
    format!("Redis at {server} did not answer: {why}")
}

fn unavailable(server: &str, what: &str, said: &str) -> Fault {
    Fault::unavailable(format!("Redis at {server} {what}: {said}"))
}

fn worded(server: &str, known: KnownError, said: &str) -> Fault {
    unavailable(server, known.what, said).hint(known.fix(server))
}

/// The memory of Redis is full.
pub(super) fn out_of_memory(server: &str, said: &str) -> Fault {
    worded(server, KnownError::of("OOM"), said)
}

/// A retry does not help: an operator must fix this.
pub(super) fn denied(server: &str, said: &str) -> Fault {
    Fault { retryable: false, ..worded(server, KnownError::of("NOAUTH"), said) }
}

/// The message of Redis, or of the system.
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
    fn an_error_in_a_script_is_known_from_every_version() {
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
        // Of versions 6.2, 7.0 and 7.2.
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
