//! The queue's two stores side by side: the machine, and its scripts in a real Redis.

pub mod differential;
pub mod promises;
pub mod random;
mod random_options;
pub mod scripts;

pub use differential::Differential;
pub use random::Random;
pub use scripts::Scripts;
