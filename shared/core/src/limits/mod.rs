//! Memory budgets and other limits that all roles share.

pub mod budget;
pub mod memory;
pub mod tunable_limit;
