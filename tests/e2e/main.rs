//! End-to-end tests that run `dsd` and `dsctl` as real processes on this machine.

mod admission;
mod cli;
mod docs;
mod http;
mod lock;
mod node;
mod queue;
mod raft;
mod security;
