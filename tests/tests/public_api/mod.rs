//! Every name that the crate `dsync` promises, used as a program of its users would. It is compiled, not
//! run: a name that is gone, or has another type, breaks the build. What is new is added here, what is
//! here is not taken away; `complete.rs` finds what is missing.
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

/// A value that the program would have from somewhere.
fn any<T>() -> T {
    unreachable!("this program is not run")
}
