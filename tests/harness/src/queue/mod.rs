//! Test support for comparing the queue's two stores: the state machine, and the Lua scripts in a
//! real Redis.

pub mod differential;
pub mod promises;
pub mod random;
mod random_options;
pub mod scripts;

pub use differential::Differential;
pub use random::Random;
pub use scripts::Scripts;
