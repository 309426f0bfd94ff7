//! The roles of a node. Roles never import each other.

pub mod cache;
pub mod isolation;
pub mod leader;
mod leader_route;
pub mod lock;
pub mod proposer;
pub mod queue;
