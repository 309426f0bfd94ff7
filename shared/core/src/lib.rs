//! All decisions of dsync, as pure code.
//!
//! The state machines take the time as an input and return their effects as values. This crate has
//! no clock, randomness, environment variables, IO or unordered collections, so that the daemon,
//! the simulation and the model checkers can run the same code.

// The code of `#[derive(Record)]` names this crate.
extern crate self as dsync_core;

// `tests/suites/api` builds with `--cfg promised` to compare only the public API.
#[cfg_attr(promised, doc(hidden))]
pub mod access;
#[cfg_attr(promised, doc(hidden))]
pub mod budget;
#[cfg_attr(promised, doc(hidden))]
pub mod cache;
#[cfg_attr(promised, doc(hidden))]
pub mod config;
#[cfg_attr(promised, doc(hidden))]
pub mod doctor;
#[cfg_attr(promised, doc(hidden))]
pub mod error;
#[cfg_attr(promised, doc(hidden))]
pub mod fault;
#[cfg_attr(promised, doc(hidden))]
pub mod format;
#[cfg_attr(promised, doc(hidden))]
pub mod lanes;
#[cfg_attr(promised, doc(hidden))]
pub mod lock;
#[cfg_attr(promised, doc(hidden))]
pub mod logs;
#[cfg_attr(promised, doc(hidden))]
pub mod memory;
#[cfg_attr(promised, doc(hidden))]
pub mod name;
#[cfg_attr(promised, doc(hidden))]
pub mod node;
pub mod public_api;
#[cfg_attr(promised, doc(hidden))]
pub mod queue;
#[cfg_attr(promised, doc(hidden))]
pub mod raft;
mod rank_map;
#[cfg_attr(promised, doc(hidden))]
pub mod record;
#[cfg_attr(promised, doc(hidden))]
pub mod redis;
#[cfg_attr(promised, doc(hidden))]
pub mod released_texts;
#[cfg_attr(promised, doc(hidden))]
pub mod resp;
#[cfg_attr(promised, doc(hidden))]
pub mod schedule;
#[cfg_attr(promised, doc(hidden))]
pub mod spec;
#[cfg_attr(promised, doc(hidden))]
pub mod text;
mod tree;
#[cfg_attr(promised, doc(hidden))]
pub mod tunable_limit;
#[cfg_attr(promised, doc(hidden))]
pub mod unique_numbers;
#[cfg_attr(promised, doc(hidden))]
pub mod unknown_outcome;
#[cfg_attr(promised, doc(hidden))]
pub mod vec_map;
#[doc(hidden)]
pub mod work;

pub use fault::{Code, Effect, Fault};
/// The name of [`public_api`] in releases up to 0.1.0.
pub use public_api as promised;

/// The model checkers copy millions of small states.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
