//! Test support for the cache: clusters, workloads, and a linearizability checker.

pub mod fifo;
mod impatient;
pub mod journal;
pub mod load;
pub mod nodes;
pub mod random;
pub mod resp_load;
pub mod test_client;

pub use journal::{Journal, Observed};
pub use random::Random;
pub use test_client::CacheTestClient;
