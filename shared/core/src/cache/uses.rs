//! Counts how often keys are used at one node, so that eviction can spare the popular ones.

mod hash;
mod sketch;

pub use self::hash::hash_of;
pub use self::sketch::Sketch;
