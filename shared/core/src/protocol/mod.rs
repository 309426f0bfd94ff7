//! Types and rules that the requests of all roles share, such as names, errors and retries.

pub mod error;
pub mod expiry;
pub mod fault;
pub mod name;
pub mod spec;
pub mod unique_numbers;
pub mod unknown_outcome;
