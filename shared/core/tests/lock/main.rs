//! Tests the lock machine through its public API.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
#![expect(clippy::indexing_slicing, reason = "a test fails by panicking")]
#![expect(clippy::panic, reason = "a test fails by panicking")]
#![expect(clippy::wildcard_enum_match_arm, reason = "a test is about the variants it names")]

mod budget;
mod golden;
mod levels;
mod limits;
mod model;
mod pages;
mod promises;
mod properties;
mod script;
mod support;
mod transcripts;
mod turns;
mod wait;

mod slow {
    mod speed;
}
