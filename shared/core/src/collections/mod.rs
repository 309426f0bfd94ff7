//! General-purpose containers.

#[cfg_attr(promised, doc(hidden))]
pub mod priority_queue;
pub(crate) mod rank_map;
pub(crate) mod tree;
#[cfg_attr(promised, doc(hidden))]
pub mod vec_map;
