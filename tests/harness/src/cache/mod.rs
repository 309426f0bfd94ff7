//! Test support for the cache: clusters, clients, and a linearizability checker.

pub mod fifo;
pub mod journal;
pub mod nodes;
pub mod random;
pub mod test_client;

pub use journal::{Journal, Observed};
pub use random::Random;
pub use test_client::CacheTestClient;
