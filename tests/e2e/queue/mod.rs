//! The queue service: commands, workers, backups and full stores.

mod backlog;
mod conformance;
mod full;
mod other_store;
mod queue_backups;
mod queue_export;
mod queue_lines;
mod queue_work;
mod queue_workers;
mod raft_state;
mod redis;
mod redis_backups;
mod redis_chunking;
mod redis_durability;
mod redis_errors;
mod redis_failovers;
mod redis_format;
mod redis_hosted;
mod redis_losses;
mod redis_nodes;
mod redis_topologies;
mod schedules;

mod basic {
    mod queue_cli;
}
