//! The commands that manage access to a cluster: `dsctl init`, `token` and `ca`.

pub(crate) mod args;
pub(crate) mod ca;
pub(crate) mod init;
pub(crate) mod token;
mod view;
