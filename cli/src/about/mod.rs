//! The commands that describe `dsctl` itself: `help`, `man`, `completion` and `version`.

pub(crate) mod args;
mod commands;
pub(crate) mod completion;
pub(crate) mod help;
pub(crate) mod man;
pub(crate) mod version;
pub(crate) mod view;
