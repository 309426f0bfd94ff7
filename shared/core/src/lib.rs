//! All decisions of dsync, as pure code.
//!
//! The state machines take the time as an input and return their effects as values. This crate has
//! no clock, randomness, environment variables, IO or unordered collections, so that the daemon,
//! the simulation and the model checkers can run the same code.

// `tests/api` builds with `--cfg promised` to compare only the public API.
#[cfg_attr(promised, doc(hidden))]
pub mod access;
#[cfg_attr(promised, doc(hidden))]
pub mod bound;
#[cfg_attr(promised, doc(hidden))]
pub mod cache;
#[cfg_attr(promised, doc(hidden))]
pub mod config;
#[cfg_attr(promised, doc(hidden))]
pub mod doctor;
#[cfg_attr(promised, doc(hidden))]
pub mod doubt;
#[cfg_attr(promised, doc(hidden))]
pub mod fault;
#[cfg_attr(promised, doc(hidden))]
pub mod format;
#[cfg_attr(promised, doc(hidden))]
pub mod lock;
#[cfg_attr(promised, doc(hidden))]
pub mod logs;
#[cfg_attr(promised, doc(hidden))]
pub mod name;
#[cfg_attr(promised, doc(hidden))]
pub mod node;
#[cfg_attr(promised, doc(hidden))]
pub mod numbers;
pub mod promised;
#[cfg_attr(promised, doc(hidden))]
pub mod queue;
#[cfg_attr(promised, doc(hidden))]
pub mod raft;
mod ranked;
#[cfg_attr(promised, doc(hidden))]
pub mod redis;
#[cfg_attr(promised, doc(hidden))]
pub mod text;
mod tree;
#[cfg_attr(promised, doc(hidden))]
pub mod vec_map;

pub use fault::{Code, Effect, Fault};

/// The model checkers copy millions of small states.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
