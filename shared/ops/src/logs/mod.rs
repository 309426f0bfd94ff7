//! `logs` and `events`: the last lines of the nodes, sorted by time.

mod latest;
mod line;
pub mod source;

pub use latest::{Events, Latest, Logs, Tail, sort_by_time};
pub use line::{Kind, LogLineList, Logged, NodeEventList};
