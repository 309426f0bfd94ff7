//! Uses every documented name of the crate `dsync` as a user's program would.
//!
//! The code is compiled but not run, so removing a name or changing its type breaks the build.
//! `complete.rs` reports the names that are missing. The wire messages are not public API.
//!
//! `tests/suites/api` compiles the programs that the manuals of earlier releases show.
#![expect(dead_code, reason = "it is enough that it compiles")]

mod cache;
mod client;
mod complete;
mod lock;
mod queue;
mod schedules;
mod secure;

/// Stands in for a value of any type. It is never called.
fn any<T>() -> T {
    unreachable!("this program is not run")
}
