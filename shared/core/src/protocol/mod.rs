//! Types and rules that the requests of all roles share, such as names, errors and retries.

#[cfg_attr(promised, doc(hidden))]
pub mod error;
#[cfg_attr(promised, doc(hidden))]
pub mod fault;
#[cfg_attr(promised, doc(hidden))]
pub mod name;
#[cfg_attr(promised, doc(hidden))]
pub mod spec;
#[cfg_attr(promised, doc(hidden))]
pub mod unique_numbers;
#[cfg_attr(promised, doc(hidden))]
pub mod unknown_outcome;
