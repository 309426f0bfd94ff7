//! Checks the README and the manual, and runs their examples.

mod documents;
mod guides;
mod kubernetes;
pub(crate) mod manual;
mod manual_start;
mod openapi_values;
mod readme;
mod recorded;
mod shell_recipes;
mod transcript;
