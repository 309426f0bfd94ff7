//! Tests of the coherent cache: its backing stores, its nodes, and their behavior under faults.
#![recursion_limit = "256"]

mod backlog;
mod batches;
mod capacity;
mod chaos;
mod errors;
mod eviction;
mod histories;
mod loads;
mod losses;
mod lost_answers;
mod nodes;
mod raft_backing;
mod redis_backing;
mod redis_model;
mod redis_work;
mod restarts;
