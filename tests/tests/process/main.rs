//! Real processes on this machine: nodes, `dsctl`, and what becomes of them.

mod admission;
mod cli;
mod docs;
mod http;
mod lock;
mod node;
mod queue;
mod raft;
mod security;
