//! End-to-end tests that run `dsd` and `dsctl` as real processes on this machine, by subject.
#![recursion_limit = "256"]

mod admission;
mod cache;
mod cli;
mod docs;
mod doctor;
mod http;
mod lock;
mod node;
mod once;
mod queue;
mod raft;
mod resp;
mod security;
