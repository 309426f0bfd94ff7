//! Marks the only failures that `tests/run` retries: timeouts that a busy machine can cause.
//!
//! Use these for speed limits, and for waiting until processes are ready. Never use them to wait for
//! data, because a job or value that does not arrive may have been lost.

use std::fmt::Display;
use std::time::Duration;

/// Starts the panic message. `tests/scripts/attempt` looks for it.
const MARKER: &str = "retryable timeout:";

/// Fails the test in a way that allows a retry.
#[track_caller]
pub fn timed_out(message: impl Display) -> ! {
    panic!("{MARKER} {message}")
}

/// Fails the test, and allows a retry, if an operation took longer than `limit`.
#[track_caller]
pub fn assert_within(elapsed: Duration, limit: Duration) {
    if elapsed > limit {
        timed_out(format_args!("the operation took {elapsed:?}, but the limit is {limit:?}"));
    }
}

/// Makes any failure of this test final, because a timeout could now hide a wrong result.
pub fn forbid_retry(reason: impl Display) {
    eprintln!("not retryable: {reason}");
}
