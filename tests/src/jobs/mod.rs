//! Load on a job queue, and what must hold of it whatever is killed meanwhile.

mod journal;
pub mod test_client;
mod work;

pub use journal::{Findings, Journal};
pub use test_client::QueueTestClient;
pub use work::{Load, Mix, command, dead_ids, drain, ring, stats, wait_for_pops, wait_for_ring};
