//! Decisions about Raft: cluster formation, cluster time, and periodic actions of a leader.

pub mod called;
mod clock;
pub mod formation;
pub mod replicas;
pub mod room;
pub mod stall;
mod ticks;

pub use clock::{LeaderClock, TimeSeen, moved};
pub use ticks::{Ticks, pause_ms};
