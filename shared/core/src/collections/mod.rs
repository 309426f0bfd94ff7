//! General-purpose containers.

pub mod priority_queue;
pub(crate) mod rank_map;
pub(crate) mod sequence;
pub(crate) mod tree;
pub mod vec_map;
