//! Tests of job queues on Raft and on Redis, with and without faults.

mod backlog;
mod expired;
mod long_log;
mod promises;
mod raft;
mod raft_state;
mod redis;
mod redis_chunking;
mod redis_durability;
mod redis_errors;
mod redis_failovers;
mod redis_fence;
mod redis_format;
mod redis_hosted;
mod redis_losses;
mod redis_model;
mod redis_nodes;
mod redis_options;
mod redis_rest;
mod redis_store;
mod redis_topologies;
mod redis_work;
mod retries;
mod schedules;
mod stuck_groups;
mod upgraded_groups;
