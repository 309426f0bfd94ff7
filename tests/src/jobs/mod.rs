//! A workload for a job queue, and checks of the guarantees that must hold despite crashes.

mod journal;
pub mod test_client;
mod work;

pub use journal::{Findings, Journal};
pub use test_client::QueueTestClient;
pub use work::{Load, Mix, command, dead_ids, drain, ring, stats, wait_for_pops, wait_for_ring};
