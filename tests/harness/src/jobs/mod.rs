//! Clients for a job queue, and checks of the guarantees that must hold despite crashes.

mod journal;
mod requests;
pub mod test_client;

pub use journal::{Findings, Journal};
pub use requests::{command, dead_ids, drain, ring, stats, wait_for_pops, wait_for_ring};
pub use test_client::QueueTestClient;
