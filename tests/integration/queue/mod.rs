//! The rules of job queues, in the state machine and in the scripts of a real Redis.

mod dead_letter_ids;
mod expired;
mod late_copies;
mod long_log;
mod promises;
mod redis_backups;
mod redis_fence;
mod redis_model;
mod redis_options;
mod redis_rest;
mod redis_store;
mod redis_work;
mod retries;
mod stuck_groups;
mod upgraded_groups;
