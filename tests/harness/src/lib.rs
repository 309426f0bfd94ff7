//! What the test programs share: clusters of real processes, workloads, and history checkers.
#![recursion_limit = "256"]
#![expect(clippy::wildcard_enum_match_arm, reason = "a test looks for one variant")]

pub mod cache;
pub mod fuzz;
pub mod history;
pub mod jobs;
// All load generators live in `tests/load`.
#[path = "../../load/workloads/mod.rs"]
pub mod load;
pub mod process;
pub mod queue;
pub mod released;
pub mod source;
pub mod timeouts;
pub mod wire;
