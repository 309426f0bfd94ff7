//! `logs` and `events`: the last lines of the nodes, sorted by time.

mod latest;
mod line;
pub mod source;

pub use latest::{Events, Latest, Logs, Tail, in_order};
pub use line::{Kind, LogLineList, Logged, NodeEventList};
