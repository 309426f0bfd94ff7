//! Decisions about Raft: cluster formation, changes of members, cluster time, and periodic actions
//! of a leader.

pub mod admission;
pub mod advertise;
mod backlog;
mod catching_up;
pub mod change;
mod clock;
pub mod disk_space;
pub mod downtime;
pub mod formation;
pub mod founding;
mod pipeline;
mod position;
pub mod replicas;
pub mod roster;
pub mod slow_disks;
pub mod stall;
mod ticks;

pub use backlog::Backlog;
pub use catching_up::{Believed, CatchingUp};
pub use clock::{LeaderClock, ObservedTime, timestamp_shifter};
pub use pipeline::Pipeline;
pub use position::LogPosition;
pub use ticks::{Ticks, pause_ms};
