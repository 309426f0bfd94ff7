//! Decisions about Raft: cluster formation, cluster time, and periodic actions of a leader.

pub mod advertise;
mod clock;
pub mod disk_space;
pub mod formation;
pub mod replicas;
pub mod stall;
mod ticks;

pub use clock::{LeaderClock, ObservedTime, moved};
pub use ticks::{Ticks, pause_ms};
