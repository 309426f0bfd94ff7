//! Compatibility with earlier releases: their recorded state machine logs, and the results of those
//! logs.
//!
//! After an upgrade, a node replays the log that the earlier release wrote. It must reach the same
//! state, byte for byte, and give the same answers. This is tested by recording a log with the code
//! of a release, and replaying it with the current code.

pub mod cache;
pub mod covered;
pub mod data;
pub mod lock;
pub mod machine;
pub mod queue;
pub mod record;
pub mod recording;
pub mod replay;
pub mod script;

pub use machine::Machine;
pub use record::{Source, record};
pub use recording::{Recording, folders_with_logs, releases};
pub use replay::replay;
