//! Memory budgets and other limits that all roles share.

#[cfg_attr(promised, doc(hidden))]
pub mod budget;
#[cfg_attr(promised, doc(hidden))]
pub mod memory;
#[cfg_attr(promised, doc(hidden))]
pub mod tunable_limit;
