//! The environment of a node: its machine, and the Redis that it uses.

use dsync_core::problem::RedisObservation;
use serde::{Deserialize, Serialize};

/// The environment of a node at the time of the request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEnvironment {
    /// Whether the node runs in a container.
    pub container: bool,
    /// Host name of the node's machine.
    pub host_name: String,
    /// Free bytes and size of the disk that the node's data is on.
    pub disk: Option<(u64, u64)>,
    /// Maximum number of open files and sockets; `None`: no limit.
    pub open_files: Option<u64>,
    /// The node's wall-clock time in milliseconds since 1970.
    pub wall_ms: u64,
    /// The state of the node's Redis, from a recent check over a separate connection, or `None` if
    /// the node does not use Redis.
    pub redis: Option<RedisObservation>,
}
