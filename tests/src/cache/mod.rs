//! Test support for the cache: differential tests of its two backing stores, workloads, and a
//! linearizability checker.

pub mod differential;
mod impatient;
pub mod journal;
pub mod load;
pub mod nodes;
pub mod random;
pub mod resp_load;
pub mod steps;
pub mod test_client;

pub use differential::Differential;
pub use journal::{Journal, Observed};
pub use random::Random;
pub use test_client::CacheTestClient;
