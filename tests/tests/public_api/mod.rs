//! Uses every public name of the crate `dsync` as a user's program would.
//!
//! The code is compiled but not run, so removing a name or changing its type breaks the build. Add
//! new names here, and never remove any. `complete.rs` reports the names that are missing.
//!
//! Enum variants without fields need not be listed, because `tests/suites/api` checks them.
#![expect(dead_code, reason = "it is enough that it compiles")]

mod cache;
mod client;
mod complete;
mod former_names;
mod lock;
mod message;
mod queue;
mod schedules;
mod secure;

/// Stands in for a value of any type. It is never called.
fn any<T>() -> T {
    unreachable!("this program is not run")
}
