//! Tests of the backing store's machine through its public API.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::panic, reason = "a test fails by panicking")]
#![expect(clippy::wildcard_enum_match_arm, reason = "a test is about the variants it names")]

mod bench;
mod marks;
mod properties;
mod reference;
mod removals;
mod rules;
