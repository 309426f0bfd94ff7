//! Locks for shell commands: acquiring them, renewing the lease, and stopping a child process
//! before its lease expires.

pub(crate) mod deadline;
pub(crate) mod renewer;
pub(crate) mod service;
pub(crate) mod take;
