//! What earlier releases wrote: logs of the state machines, with what they came to.
//!
//! Nodes of two releases run side by side while a cluster is upgraded, and apply the same log: they must
//! come to the same state, byte for byte, and give the same answers. A log that was recorded with the code
//! of a release, and is replayed with that of today, shows it.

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
pub use recording::{Recording, recorded, releases};
pub use replay::replay;
